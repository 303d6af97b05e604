"""Access control errors."""


class AuthError(Exception):
    """Base class for errors involving users, roles or permissions."""


class RootUserMissingError(AuthError):
    """Access control can't be enabled without the "root" user."""


class RootRoleMissingError(AuthError):
    """Access control can't be enabled until the "root" user has the "root" role."""


class NotEnabledError(AuthError):
    """Access control is disabled, so clients can't log in."""


class UserNameMissingError(AuthError):
    """A new user has no name, or a request has no token."""


class UserExistsError(AuthError):
    """There is already a user with that name."""


class UserNotFoundError(AuthError):
    """There is no user with that name."""


class RoleNameMissingError(AuthError):
    """A new role needs a name."""


class RoleExistsError(AuthError):
    """There is already a role with that name."""


class RoleNotFoundError(AuthError):
    """There is no role with that name."""


class RoleNotGrantedError(AuthError):
    """The user doesn't have that role."""


class PermissionMissingError(AuthError):
    """The grant request does not specify a permission."""


class PermissionNotGrantedError(AuthError):
    """The role has no permission for exactly that range."""


class PermissionDeniedError(AuthError):
    """The user does not have permission for this request."""


class InvalidChangeError(AuthError):
    """The change would lock out root, or a permission's range is invalid."""


class LoginFailedError(AuthError):
    """The user name or password is incorrect."""


class NoPasswordError(AuthError):
    """The user has no password, or the given hash isn't base64."""


class OldRevisionError(AuthError):
    """Users, roles or permissions have changed since the request was checked or the token was issued."""

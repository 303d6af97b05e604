"""Users, roles and permissions: the part of the replicated state that decides who may do what.

Each successful change increases the auth revision.  Requests carry the revision at which they were checked,
so a request that was checked before a change can be refused after it.

The rules match etcd's (``server/auth/store.go``).
"""

import base64

from etcdpb import auth_pb2, rpc_pb2, rusd_pb2
from rusd.store.auth.errors import (
    InvalidChangeError,
    LoginFailedError,
    NoPasswordError,
    NotEnabledError,
    OldRevisionError,
    PermissionDeniedError,
    PermissionMissingError,
    PermissionNotGrantedError,
    RoleExistsError,
    RoleNameMissingError,
    RoleNotFoundError,
    RoleNotGrantedError,
    RootRoleMissingError,
    RootUserMissingError,
    UserExistsError,
    UserNameMissingError,
    UserNotFoundError,
)
from rusd.store.auth.permissions import READWRITE, Rights, is_valid_range
from rusd.store.auth.records import Role, User
from rusd.store.auth.tokens import Identity

ROOT = "root"
"""The user that always exists while access control is enabled, and the role that allows everything."""

FIRST_REVISION = 1


_ROOT_PERMISSION = auth_pb2.Permission(permType=READWRITE, key=b"", range_end=b"\0")


class AuthStore:
    """The replicated users and roles.  They change only when log entries are applied.

    The mutating methods take API requests, and raise an :class:`~rusd.store.auth.errors.AuthError` if the
    change is impossible.  ``bytes_in_use`` estimates the space that etcd's database would need.

    ``is_prepared`` is true if the "root" user exists.  In that case, access control may be enabled on other
    members even if it is disabled on this one.
    """

    def __init__(self) -> None:
        self.enabled = False
        self.is_prepared = False
        self.revision = FIRST_REVISION
        self.bytes_in_use = 0
        self._users: dict[str, User] = {}
        self._roles: dict[str, Role] = {}
        self._holders: dict[str, set[str]] = {}  # role → names of the users who have it
        self._shared_rights: dict[tuple[str, ...], Rights] = {}  # by roles, valid for this revision

    @property
    def version(self) -> int:
        """A counter that increases with every change.  Unlike the revision, it counts ``auth enable``."""
        return 2 * self.revision + int(self.enabled)

    # -- checks ------------------------------------------------------------------------

    def check_read(self, identity: Identity | None, key: bytes, range_end: bytes = b"") -> None:
        """Raise an error unless the user may read every key in the range."""
        if self.enabled:
            rights = self._rights_for_keys(identity)
            if not rights.is_root and not rights.readable.contains(key, range_end):
                raise PermissionDeniedError

    def check_write(self, identity: Identity | None, key: bytes, range_end: bytes = b"") -> None:
        """Raise an error unless the user may write every key in the range."""
        if self.enabled:
            rights = self._rights_for_keys(identity)
            if not rights.is_root and not rights.writable.contains(key, range_end):
                raise PermissionDeniedError

    def _rights_for_keys(self, identity: Identity | None) -> Rights:
        if identity is None:
            raise UserNameMissingError
        name, revision = identity
        if revision < self.revision:
            raise OldRevisionError
        user = self._users.get(name)
        if user is None:
            raise PermissionDeniedError
        rights = user.rights
        if rights is None or user.checked_at != self.revision:
            rights = user.rights = self._current_rights(user)
            user.checked_at = self.revision
        return rights

    def _current_rights(self, user: User) -> Rights:
        """Return a user's combined permissions, recomputing them only if one of its roles changed."""
        if ROOT in user.roles:
            return Rights([], self.revision, is_root=True)
        names = tuple(sorted(user.roles))
        roles = [self._roles[name] for name in names if name in self._roles]
        known = user.rights
        if known is not None and all(role.changed_at <= known.made_at for role in roles):
            return known
        if names not in self._shared_rights:
            granted = [permission for role in roles for permission in role.permissions]
            self._shared_rights[names] = Rights(granted, self.revision)
        return self._shared_rights[names]

    def check_unchanged(self, revision: int) -> None:
        """Raise an error if users or permissions have changed since ``revision``.  0 skips the check."""
        if revision and revision != self.revision:
            raise OldRevisionError

    def check_admin(self, identity: Identity | None) -> None:
        """Raise an error unless the user has the "root" role.

        As in etcd, the revision doesn't matter here.
        """
        if not self.enabled:
            return
        if identity is None or not identity.user:
            raise UserNameMissingError
        if identity.user not in self._users:
            raise UserNotFoundError
        if not self.has_role(identity.user, ROOT):
            raise PermissionDeniedError

    def is_admin(self, identity: Identity | None) -> bool:
        """Return whether :meth:`check_admin` would succeed."""
        return not self.enabled or (identity is not None and self.has_role(identity.user, ROOT))

    def has_role(self, user: str, role: str) -> bool:
        """Return whether the user exists and has the role."""
        stored = self._users.get(user)
        return stored is not None and role in stored.roles

    # -- enabling and logging in -----------------------------------------------------------

    def enable(self, _request: rpc_pb2.AuthEnableRequest) -> None:
        """Enable access control.  The "root" user must have the "root" role."""
        if self.enabled:
            return
        if ROOT not in self._users:
            raise RootUserMissingError
        if not self.has_role(ROOT, ROOT):
            raise RootRoleMissingError
        self.enabled = True

    def disable(self, _request: rpc_pb2.AuthDisableRequest) -> None:
        """Disable access control.  Users and roles are kept."""
        if self.enabled:
            self.enabled = False
            self._changed()

    def password_hash(self, name: str) -> bytes:
        """Return a user's bcrypt password hash, for verifying a login."""
        if not self.enabled:
            raise NotEnabledError
        user = self._users.get(name)
        if user is None:
            raise LoginFailedError
        if user.account.options.no_password:
            raise NoPasswordError
        return user.account.password

    def grant_token(self, request: rusd_pb2.TokenGrant) -> None:
        """Check whether a user can still log in.  The password was verified before the proposal."""
        if not self.enabled:
            raise NotEnabledError
        user = self._users.get(request.user)
        if user is None or user.account.options.no_password:
            raise LoginFailedError

    # -- users -----------------------------------------------------------------------------

    def users(self) -> list[str]:
        """Return the names of all users, sorted."""
        return sorted(self._users)

    def roles_of(self, name: str) -> list[str]:
        """Return a user's roles, sorted by name."""
        return sorted(self._user(name).roles)

    def add_user(self, request: rpc_pb2.AuthUserAddRequest) -> None:
        """Add a user with no roles.  The request contains the password hash, if any."""
        if not request.name:
            raise UserNameMissingError
        if request.name in self._users:
            raise UserExistsError
        no_password = request.options.no_password
        stored = auth_pb2.User(
            name=request.name.encode(),
            password=b"" if no_password else _decode_hash(request.hashedPassword),
            options=auth_pb2.UserAddOptions(no_password=no_password),
        )
        user = self._users[request.name] = User(stored)
        self._changed(user.size)

    def delete_user(self, request: rpc_pb2.AuthUserDeleteRequest) -> None:
        """Delete a user."""
        if self.enabled and request.name == ROOT:
            raise InvalidChangeError
        user = self._user(request.name)
        del self._users[request.name]
        for role in user.roles:
            self._holders[role].remove(request.name)
        self._changed(-user.size)

    def change_password(self, request: rpc_pb2.AuthUserChangePasswordRequest) -> None:
        """Replace a user's password hash.  A passwordless user stays passwordless."""
        user = self._user(request.name)
        before = user.size
        user.set_password(b"" if user.account.options.no_password else _decode_hash(request.hashedPassword))
        self._changed(user.size - before)

    def grant_role(self, request: rpc_pb2.AuthUserGrantRoleRequest) -> None:
        """Grant a role to a user.  The "root" role need not exist."""
        user = self._user(request.user)
        if request.role != ROOT and request.role not in self._roles:
            raise RoleNotFoundError
        if request.role in user.roles:
            return
        before = user.size
        user.add_role(request.role)
        self._holders.setdefault(request.role, set()).add(request.user)
        self._changed(user.size - before)

    def revoke_role(self, request: rpc_pb2.AuthUserRevokeRoleRequest) -> None:
        """Revoke a role from a user."""
        if self.enabled and request.name == ROOT and request.role == ROOT:
            raise InvalidChangeError
        user = self._user(request.name)
        if request.role not in user.roles:
            raise RoleNotGrantedError
        before = user.size
        user.remove_role(request.role)
        self._holders[request.role].remove(request.name)
        self._changed(user.size - before)

    def _user(self, name: str) -> User:
        if name not in self._users:
            raise UserNotFoundError
        return self._users[name]

    # -- roles -----------------------------------------------------------------------------

    def roles(self) -> list[str]:
        """Return the names of all roles, sorted."""
        return sorted(self._roles)

    def permissions_of(self, name: str) -> list[auth_pb2.Permission]:
        """Return a role's permissions, sorted by key.  The "root" role has one that covers everything."""
        role = self._role(name)
        return [_ROOT_PERMISSION] if name == ROOT else list(role.permissions)

    def add_role(self, request: rpc_pb2.AuthRoleAddRequest) -> None:
        """Add a role without permissions."""
        if not request.name:
            raise RoleNameMissingError
        if request.name in self._roles:
            raise RoleExistsError
        role = self._roles[request.name] = Role(auth_pb2.Role(name=request.name.encode()))
        self._changed(role.size)

    def delete_role(self, request: rpc_pb2.AuthRoleDeleteRequest) -> None:
        """Delete a role and revoke it from all users."""
        if self.enabled and request.role == ROOT:
            raise InvalidChangeError
        growth = -self._role(request.role).size
        del self._roles[request.role]
        for name in self._holders.pop(request.role, set()):
            user = self._users[name]
            before = user.size
            user.remove_role(request.role)
            growth += user.size - before
        self._changed(growth)

    def grant_permission(self, request: rpc_pb2.AuthRoleGrantPermissionRequest) -> None:
        """Grant a permission to a role, or change the type of an existing one."""
        if not request.HasField("perm"):
            raise PermissionMissingError
        if not is_valid_range(request.perm.key, request.perm.range_end):
            raise InvalidChangeError
        role = self._role(request.name)
        before = role.size
        role.grant(request.perm)
        self._changed(role.size - before)
        role.changed_at = self.revision

    def would_keep(self, request: rpc_pb2.AuthRoleGrantPermissionRequest) -> bool:
        """Return whether the role would keep a permission that this grant should replace.

        The result is the same before and after the grant.
        """
        role, perm = self._roles.get(request.name), request.perm
        return role is not None and is_valid_range(perm.key, perm.range_end) and role.would_keep(perm)

    def revoke_permission(self, request: rpc_pb2.AuthRoleRevokePermissionRequest) -> None:
        """Revoke a role's permission for exactly this range."""
        role = self._role(request.role)
        before = role.size
        if not role.revoke(request.key, request.range_end):
            raise PermissionNotGrantedError
        self._changed(role.size - before)
        role.changed_at = self.revision

    def _role(self, name: str) -> Role:
        if name not in self._roles:
            raise RoleNotFoundError
        return self._roles[name]

    def _changed(self, growth_bytes: int = 0) -> None:
        self.revision += 1
        self.bytes_in_use += growth_bytes
        self.is_prepared = ROOT in self._users
        self._shared_rights.clear()

    # -- snapshots -------------------------------------------------------------------------

    def state(self) -> rusd_pb2.AuthState:
        """Return the complete auth state for a snapshot, with users and roles sorted by name."""
        return rusd_pb2.AuthState(
            enabled=self.enabled,
            revision=self.revision,
            users=[self._users[name].message() for name in self.users()],
            roles=[self._roles[name].message() for name in self.roles()],
        )

    def load(self, state: rusd_pb2.AuthState) -> list[str]:
        """Replace the auth state with the one from a snapshot.

        Returns the users whose tokens must be invalidated, because they were deleted or their password
        changed.  Access control may also have been disabled and re-enabled, which invalidates all tokens but
        is visible only in the revision.  So if the visible changes don't explain the new revision, all users
        are returned.
        """
        former, former_roles, former_revision = self._users, self._roles, self.revision
        self.enabled = state.enabled
        self.revision = state.revision or FIRST_REVISION
        self._users = {user.name.decode(): User(user) for user in state.users}
        self._roles = {role.name.decode(): Role(role) for role in state.roles}
        self._holders = self._find_holders()
        self.bytes_in_use = self._add_up_sizes()
        self.is_prepared = ROOT in self._users
        self._shared_rights.clear()
        if self.enabled and self.revision > former_revision + self._fewest_changes(former, former_roles):
            return list(former)
        return [
            name
            for name, user in former.items()
            if name not in self._users or self._users[name].account.password != user.account.password
        ]

    def _fewest_changes(self, users: dict[str, User], roles: dict[str, Role]) -> int:
        """Return a lower bound on the number of changes from ``users`` and ``roles`` to the current state.

        All revoked roles and permissions together count as one change, because deleting and re-adding a role
        or user can revoke any number of them.
        """
        deleted_roles = roles.keys() - self._roles.keys()
        changes = len(deleted_roles) + len(users.keys() - self._users.keys())
        has_lost = False
        for name, user in self._users.items():
            old_user = users.get(name)
            if old_user is None:
                changes += 1 + len(user.roles)
                continue
            changes += len(user.roles - old_user.roles)
            if user.account.password != old_user.account.password:
                changes += 1
            if old_user.roles - user.roles - deleted_roles:
                has_lost = True
        for name, role in self._roles.items():
            old_role = roles.get(name)
            if old_role is None:
                changes += 1 + len(role.permissions)
            elif role.permissions != old_role.permissions:
                changes += len(role.grants() - old_role.grants())
                if old_role.ranges() - role.ranges():
                    has_lost = True
        return changes + int(has_lost)

    def _find_holders(self) -> dict[str, set[str]]:
        holders: dict[str, set[str]] = {}
        for name, user in self._users.items():
            for role in user.roles:
                holders.setdefault(role, set()).add(name)
        return holders

    def _add_up_sizes(self) -> int:
        return sum(
            [user.size for user in self._users.values()] + [role.size for role in self._roles.values()]
        )

    def check(self) -> None:
        """Raise :class:`AssertionError` if an invariant is broken."""
        assert not self.enabled or self.has_role(ROOT, ROOT), "access control is enabled without root"
        for name, user in self._users.items():
            assert user.account.name == name.encode(), "a user is stored under the wrong name"
            assert user.size == User(user.message()).size, "the size of a user is wrong"
        holders = {held: names for held, names in self._holders.items() if names}
        assert holders == self._find_holders(), "the roles of the users and the users of the roles differ"
        assert holders.keys() <= {ROOT, *self._roles}, "a user has a deleted role"
        for name, role in self._roles.items():
            assert role.name == name.encode(), "a role is stored under the wrong name"
            role.check()
        assert self.bytes_in_use == self._add_up_sizes(), "bytes_in_use is wrong"
        assert self.is_prepared == (ROOT in self._users), "is_prepared is wrong"
        for name, user in self._users.items():
            self._check_cached_rights(name, user)

    def _check_cached_rights(self, name: str, user: User) -> None:
        """Check that the user's next request would get exactly the permissions of the user's roles."""
        caches = user.rights, user.checked_at, dict(self._shared_rights)
        cached = self._rights_for_keys(Identity(name, self.revision))
        user.rights, user.checked_at, self._shared_rights = caches  # refreshing them could hide a bug
        assert cached.is_root == (ROOT in user.roles), f"the cached root role of {name} is stale"
        if not cached.is_root:
            granted = [each for role in sorted(user.roles) for each in self._roles[role].permissions]
            fresh = Rights(granted, self.revision)
            assert cached.readable.equals(fresh.readable), f"the cached read permissions of {name} are stale"
            assert cached.writable.equals(fresh.writable), f"the cached write permissions of {name} are stale"


def _decode_hash(text: str) -> bytes:
    """Decode a base64-encoded bcrypt hash from a request."""
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:  # not only binascii.Error, because the text may not be ASCII
        raise NoPasswordError from None

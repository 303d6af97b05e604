"""In-memory users and roles, stored so that an update takes about the same time regardless of their size.

Their ``size`` attribute estimates how many bytes they would use in etcd's database.
"""

from bisect import bisect_left, bisect_right
from typing import Final

from etcdpb import auth_pb2
from rusd.store.auth.permissions import READ, READWRITE, WRITE, Rights

RECORD_BYTES: Final = 64
"""The fixed overhead of a user or role, including its share of the unused space in etcd's pages."""

_FIELD_BYTES: Final = 2  # the tag and length of a user's role or a role's permission


class User:
    """A user.  ``account`` is the message that etcd stores, without the roles.

    ``rights`` caches the user's permissions.  ``checked_at`` is the auth revision at which that cache was
    last validated.
    """

    __slots__ = ("account", "checked_at", "rights", "roles", "size")

    def __init__(self, stored: auth_pb2.User) -> None:
        self.account = auth_pb2.User()
        self.account.CopyFrom(stored)
        self.account.ClearField("roles")
        self.roles = set(stored.roles)
        self.size = RECORD_BYTES + 2 * len(stored.name) + len(stored.password)
        self.size += sum(map(_size_of_name, self.roles))
        self.rights: Rights | None = None
        self.checked_at = 0

    def set_password(self, password: bytes) -> None:
        """Replace the password hash."""
        self.size += len(password) - len(self.account.password)
        # Use a new message, because protobuf doesn't free replaced values until their message is freed.
        self.account = auth_pb2.User(name=self.account.name, password=password, options=self.account.options)

    def add_role(self, role: str) -> None:
        """Add a role that the user doesn't have yet."""
        self.roles.add(role)
        self.size += _size_of_name(role)
        self._roles_changed()

    def remove_role(self, role: str) -> None:
        """Remove a role that the user has."""
        self.roles.remove(role)
        self.size -= _size_of_name(role)
        self._roles_changed()

    def _roles_changed(self) -> None:
        self.rights = None
        self.account.options.SetInParent()  # users from an old etcd have no options until they are changed

    def message(self) -> auth_pb2.User:
        """Return the user as etcd stores it."""
        stored = auth_pb2.User(roles=sorted(self.roles))
        stored.MergeFrom(self.account)
        return stored


class Role:
    """A role and its permissions, which are sorted by key.

    ``changed_at`` is the auth revision at which the permissions last changed.
    """

    __slots__ = ("_keys", "changed_at", "name", "permissions", "size")

    def __init__(self, stored: auth_pb2.Role) -> None:
        self.name = stored.name
        self.permissions = list(stored.keyPermission)
        self._keys = [permission.key for permission in self.permissions]
        self.size = RECORD_BYTES + 2 * len(stored.name) + sum(map(_size_of_permission, self.permissions))
        self.changed_at = 0

    def grant(self, granted: auth_pb2.Permission) -> None:
        """Add a permission, or replace one for the same range.

        As in etcd, an existing permission is found only if it is the first one with its key.  Suppose a role
        has permissions for ``a`` and ``[a, c)``, in that order.  If ``[a, c)`` is granted again, the role has
        it twice.  Old logs rely on this, so the fix is in the Auth service instead (:meth:`would_keep`).
        """
        permission = auth_pb2.Permission()
        permission.CopyFrom(granted)  # a reference would keep the whole request in memory
        key = permission.key
        first, end = bisect_left(self._keys, key), bisect_right(self._keys, key)
        if first < end and self.permissions[first].range_end == permission.range_end:
            self.size -= _size_of_permission(self.permissions[first])
            self.permissions[first] = permission
        else:
            self.permissions.insert(end, permission)
            self._keys.insert(end, key)
        self.size += _size_of_permission(permission)

    def would_keep(self, granted: auth_pb2.Permission) -> bool:
        """Return whether :meth:`grant` would leave an old permission with access that ``granted`` lacks."""
        first, end = bisect_left(self._keys, granted.key), bisect_right(self._keys, granted.key)
        hidden = self.permissions[first + 1 : end]
        types = {each.permType for each in hidden if each.range_end == granted.range_end}
        return granted.permType != READWRITE and bool(types & ({READ, WRITE, READWRITE} - {granted.permType}))

    def revoke(self, key: bytes, range_end: bytes) -> bool:
        """Remove the permissions for exactly this range.  Return whether there were any."""
        before = len(self._keys)
        for position in range(bisect_right(self._keys, key) - 1, bisect_left(self._keys, key) - 1, -1):
            if self.permissions[position].range_end == range_end:
                self.size -= _size_of_permission(self.permissions.pop(position))
                del self._keys[position]
        return len(self._keys) < before

    def ranges(self) -> set[tuple[bytes, bytes]]:
        """Return each permission's key and range end."""
        return {(each.key, each.range_end) for each in self.permissions}

    def grants(self) -> set[tuple[bytes, bytes, int]]:
        """Return each permission's key, range end and type."""
        return {(each.key, each.range_end, each.permType) for each in self.permissions}

    def message(self) -> auth_pb2.Role:
        """Return the role as etcd stores it."""
        return auth_pb2.Role(name=self.name, keyPermission=self.permissions)

    def check(self) -> None:
        """Raise :class:`AssertionError` if an invariant is broken."""
        assert self._keys == [permission.key for permission in self.permissions], "the keys are wrong"
        assert self._keys == sorted(self._keys), "the permissions of a role are out of order"
        assert self.size == Role(self.message()).size, "the size of a role is wrong"


def _size_of_name(role: str) -> int:
    return _FIELD_BYTES + len(role.encode())


def _size_of_permission(permission: auth_pb2.Permission) -> int:
    return _FIELD_BYTES + permission.ByteSize()

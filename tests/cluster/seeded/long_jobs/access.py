"""The model's users and roles, and what they may do.  This shares no code with rusd's access control."""

from collections.abc import Iterable

import attrs
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from tests.support.access import READ, READWRITE, WRITE

DENIED = "etcdserver: permission denied"
NO_USER = "etcdserver: user name is empty"
OLD_REVISION = "etcdserver: revision of auth store is old"

Identity = tuple[str, int]
"""A user's name, and the auth revision at which the user's member accepted the request."""

Ranges = dict[tuple[bytes, bytes], int]

Need = tuple[int, bytes, bytes]
"""A type of permission, a key and a range end."""


@attrs.frozen
class Access:
    """The state of access control after one entry.  Roles map their ranges to the type of permission."""

    enabled: bool = False
    revision: int = 1
    users: dict[str, frozenset[str]] = attrs.Factory(dict)
    roles: dict[str, Ranges] = attrs.Factory(dict)

    def is_admin(self, user: str) -> bool:
        return not self.enabled or "root" in self.users.get(user, ())

    def allows(self, user: str, needs: list[Need]) -> bool:
        return self.is_admin(user) or all(self._covers(user, *need) for need in needs)

    def refusal(self, identity: Identity | None, needs: list[Need]) -> str | None:
        """Return why a write from the log is refused, or None if it is allowed."""
        if not self.enabled or not needs:
            return None
        if identity is None:
            return NO_USER
        if identity[1] < self.revision:
            return OLD_REVISION
        return None if self.allows(identity[0], needs) else DENIED

    def _covers(self, user: str, kind: int, key: bytes, end: bytes) -> bool:
        granted = sorted(
            (start, stop or start + b"\0")
            for role in self.users.get(user, ())
            for (start, stop), its_kind in self.roles.get(role, {}).items()
            if its_kind in (kind, READWRITE)
        )
        covered_up_to = key
        for start, stop in granted:
            if start <= covered_up_to < stop:
                covered_up_to = stop
        return covered_up_to >= (end or key + b"\0")

    def after(self, request: Message) -> Access:
        """Return the state after an administrator's request.  An impossible request changes nothing."""
        users, roles, enabled = dict(self.users), dict(self.roles), self.enabled
        match request:
            case rpc_pb2.AuthEnableRequest():
                return attrs.evolve(self, enabled=True)  # the only change without a new revision
            case rpc_pb2.AuthDisableRequest() if enabled:
                enabled = False
            case rpc_pb2.AuthUserAddRequest(name=name) if name not in users:
                users[name] = frozenset()
            case rpc_pb2.AuthUserDeleteRequest(name=name) if name in users:
                del users[name]
            case rpc_pb2.AuthUserChangePasswordRequest(name=name) if name in users:
                pass
            case rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role) if name in users:
                if role in users[name] or role not in (*roles, "root"):
                    return self
                users[name] |= {role}
            case rpc_pb2.AuthUserRevokeRoleRequest(name=name, role=role) if role in users.get(name, ()):
                users[name] -= {role}
            case rpc_pb2.AuthRoleAddRequest(name=role) if role not in roles:
                roles[role] = {}
            case rpc_pb2.AuthRoleDeleteRequest(role=role) if role in roles:
                del roles[role]
                users = {name: its_roles - {role} for name, its_roles in users.items()}
            case rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission) if role in roles:
                roles[role] = roles[role] | {(permission.key, permission.range_end): permission.permType}
            case rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end):
                if (key, end) not in roles.get(role, {}):
                    return self
                roles[role] = {each: kind for each, kind in roles[role].items() if each != (key, end)}
            case _:
                return self
        return Access(enabled, self.revision + 1, users, roles)


def ranges_of(permissions: Iterable[Message]) -> Ranges:
    """Convert a role's permissions.  A range may be listed twice, as in etcd, and then has both types."""
    ranges: Ranges = {}
    for each in permissions:
        if ranges.setdefault((each.key, each.range_end), each.permType) != each.permType:
            ranges[each.key, each.range_end] = READWRITE
    return ranges


def access_of(state: Message) -> Access:
    """Convert a member's ``AuthState``."""
    users = {user.name.decode(): frozenset(user.roles) for user in state.users}
    roles = {role.name.decode(): ranges_of(role.keyPermission) for role in state.roles}
    return Access(state.enabled, state.revision, users, roles)


def needs_of(request: Message) -> list[Need]:
    """Return the permissions that a request on keys needs, apart from those for its leases."""
    match request:
        case rpc_pb2.RangeRequest() | rpc_pb2.Compare():
            return [(READ, request.key, request.range_end)]
        case rpc_pb2.PutRequest() | rpc_pb2.DeleteRangeRequest():
            bounds = request.key, getattr(request, "range_end", b"")
            return [(WRITE, *bounds), *[(READ, *bounds)] * request.prev_kv]
        case rpc_pb2.TxnRequest():
            return [need for each in (*request.compare, *operations_of(request)) for need in needs_of(each)]
    return []


def operations_of(request: Message) -> list[Message]:
    """Return the operations in both branches of a transaction."""
    return [getattr(op, op.WhichOneof("request")) for op in (*request.success, *request.failure)]

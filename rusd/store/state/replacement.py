"""Replaces a permission atomically, using a pair of log entries: a revocation and a grant.

A grant alone can leave the old permission in place (:meth:`rusd.store.auth.records.Role.grant`).  A new kind
of entry would fix that, but it could be used only once all members understand it.  Every release applies the
pair the same way.  Four rules hide the intermediate state from clients:

1. A member proposes only the grant, with a marker.  So the pair can't be split on its way to the leader.
2. The leader appends the revocation and the grant together.
3. A message or a write can still end between them.  So a new leader whose log ends with the revocation
   appends the grant before anything else.
4. A member applies the revocation and the next entry in a single step, with no snapshot in between.

Both entries end with a protobuf field that their request types don't define.
"""

import struct
from typing import Final, cast

from etcdpb import auth_pb2, rpc_pb2
from rusd.base.wire import LENGTH_DELIMITED, length_delimited, tag
from rusd.store.state import proposal
from rusd.store.state.proposal import WITH_IDENTITY, RequestKind

_FIELD: Final = tag(1000, LENGTH_DELIMITED)
_MARK: Final = length_delimited(_FIELD, b"replace")
_REST_OF_GRANT: Final = struct.Struct("<Qi")
"""The revocation's trailer: the number from the grant's request id, and the permission type."""

_NO_CALLER: Final = 0
"""The counter value in a revocation's request id.  All other requests are numbered from 1."""

_GRANT: Final = int(RequestKind.ROLE_GRANT_PERMISSION)
_REVOKE: Final = int(RequestKind.ROLE_REVOKE_PERMISSION)


def marked(grant: rpc_pb2.AuthRoleGrantPermissionRequest) -> rpc_pb2.AuthRoleGrantPermissionRequest:
    """Return a copy of ``grant`` that asks the leader to revoke its range first."""
    return rpc_pb2.AuthRoleGrantPermissionRequest.FromString(grant.SerializeToString() + _MARK)


def revocation_of(grant: rpc_pb2.AuthRoleGrantPermissionRequest) -> rpc_pb2.AuthRoleRevokePermissionRequest:
    """Build a request that revokes all permissions on the range in ``grant``."""
    return rpc_pb2.AuthRoleRevokePermissionRequest(
        role=grant.name, key=grant.perm.key, range_end=grant.perm.range_end
    )


def is_marked(data: bytes) -> bool:
    """Return whether an encoded proposal is a grant created by :func:`marked`."""
    return data[0] & ~WITH_IDENTITY == _GRANT and data.endswith(_MARK)


def first_half(data: bytes) -> bytes:
    """Return the encoded revocation that must precede a grant created by :func:`marked`."""
    _, member, boot, number, _ = proposal.read_head(data)
    decoded = proposal.decode(data)
    grant = cast("rpc_pb2.AuthRoleGrantPermissionRequest", decoded.request)
    entry = proposal.encode(
        _REVOKE, member, boot, _NO_CALLER, revocation_of(grant), identity=decoded.identity
    )
    return entry + length_delimited(_FIELD, _REST_OF_GRANT.pack(number, grant.perm.permType))


def is_first_half(data: bytes) -> bool:
    """Return whether a normal log entry is a revocation created by :func:`first_half`."""
    return bool(data) and data[0] & ~WITH_IDENTITY == _REVOKE and proposal.read_head(data)[3] == _NO_CALLER


def second_half(data: bytes) -> bytes:
    """Return the encoded grant that must follow a normal log entry, or b"" if none is required."""
    if not is_first_half(data):
        return b""
    _, member, boot, _, _ = proposal.read_head(data)
    decoded = proposal.decode(data)
    revoke = cast("rpc_pb2.AuthRoleRevokePermissionRequest", decoded.request)
    number, kind = _REST_OF_GRANT.unpack(data[-_REST_OF_GRANT.size :])
    permission = auth_pb2.Permission(permType=kind, key=revoke.key, range_end=revoke.range_end)
    grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=revoke.role, perm=permission)
    return proposal.encode(_GRANT, member, boot, number, grant, identity=decoded.identity)

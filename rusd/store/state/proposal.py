"""How a request is encoded as a log entry.

An entry is a fixed-size header, followed by the request's protobuf bytes::

    kind (1)  member (8)  boot (4)  number (8)  term (8)  request (rest)

``(member, boot, number)`` is the **request id**: the member that proposed the entry, a random number that its
process chose at startup, and a counter.  When an entry is applied, the waiting call is found by this id.  The
log index would not work, because after a leader change another entry can have the same index.

If access control is enabled, the user who sent the request follows the header, and ``kind`` has the
:data:`WITH_IDENTITY` bit set::

    revision (8)  length of the name (4)  name

``term`` is 0 for client requests.  Requests that the leader itself initiates (to revoke expired leases, for
example) carry its term.  They are dropped if they are applied in a later term, because then another leader
may have decided differently.
"""

import enum
import struct
from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError, Message

from etcdpb import rpc_pb2, rusd_pb2
from rusd.store.auth.tokens import Identity
from rusd.store.mvcc.requests import (
    FORMAT_1_DEPTH,
    Request,
    TxnRequest,
    WideTxn,
    as_message,
    decode_delete_range,
    decode_put,
    decode_txn,
    decode_txn_lazily,
)

_HEAD: Final = struct.Struct("<BQIQQ")
_IDENTITY: Final = struct.Struct("<QI")

WITH_IDENTITY: Final = 0x80

DEEP_TXN: Final = 25
"""The entry kind for a ``TXN`` that is nested too deeply for format 1 (:mod:`rusd.member.formats`)."""


class RequestKind(enum.IntEnum):
    """The type of the request in an entry.  Never reuse a number, because the numbers are stored on disk.

    :data:`DEEP_TXN` also uses one of these numbers.  A new kind needs a format version
    (:mod:`rusd.member.formats`).
    """

    PUT = 1
    DELETE_RANGE = 2
    TXN = 3
    COMPACT = 4
    LEASE_GRANT = 5
    LEASE_REVOKE = 6
    LEASE_CHECKPOINT = 7
    ALARM = 8
    CLUSTER_VERSION = 9
    MEMBER_ATTRIBUTES = 10
    MEMBER_UPDATE = 11
    DOWNGRADE = 12
    AUTH_ENABLE = 13
    AUTH_DISABLE = 14
    TOKEN_GRANT = 15
    USER_ADD = 16
    USER_DELETE = 17
    USER_CHANGE_PASSWORD = 18
    USER_GRANT_ROLE = 19
    USER_REVOKE_ROLE = 20
    ROLE_ADD = 21
    ROLE_DELETE = 22
    ROLE_GRANT_PERMISSION = 23
    ROLE_REVOKE_PERMISSION = 24


_TXN: Final = int(RequestKind.TXN)
_KINDS: Final = {int(kind): kind for kind in RequestKind} | {DEEP_TXN: RequestKind.TXN}

AnyRequest = Message | Request
"""A request that can be proposed."""

DECODERS: Final[dict[RequestKind, Callable[[bytes], AnyRequest]]] = {
    RequestKind.PUT: decode_put,
    RequestKind.DELETE_RANGE: decode_delete_range,
    RequestKind.TXN: decode_txn,
    RequestKind.COMPACT: rpc_pb2.CompactionRequest.FromString,
    RequestKind.LEASE_GRANT: rpc_pb2.LeaseGrantRequest.FromString,
    RequestKind.LEASE_REVOKE: rpc_pb2.LeaseRevokeRequest.FromString,
    RequestKind.LEASE_CHECKPOINT: rpc_pb2.LeaseCheckpointRequest.FromString,
    RequestKind.ALARM: rpc_pb2.AlarmRequest.FromString,
    RequestKind.CLUSTER_VERSION: rusd_pb2.ClusterVersion.FromString,
    RequestKind.MEMBER_ATTRIBUTES: rusd_pb2.MemberAttributes.FromString,
    RequestKind.MEMBER_UPDATE: rusd_pb2.Member.FromString,
    RequestKind.DOWNGRADE: rpc_pb2.DowngradeInfo.FromString,
    RequestKind.AUTH_ENABLE: rpc_pb2.AuthEnableRequest.FromString,
    RequestKind.AUTH_DISABLE: rpc_pb2.AuthDisableRequest.FromString,
    RequestKind.TOKEN_GRANT: rusd_pb2.TokenGrant.FromString,
    RequestKind.USER_ADD: rpc_pb2.AuthUserAddRequest.FromString,
    RequestKind.USER_DELETE: rpc_pb2.AuthUserDeleteRequest.FromString,
    RequestKind.USER_CHANGE_PASSWORD: rpc_pb2.AuthUserChangePasswordRequest.FromString,
    RequestKind.USER_GRANT_ROLE: rpc_pb2.AuthUserGrantRoleRequest.FromString,
    RequestKind.USER_REVOKE_ROLE: rpc_pb2.AuthUserRevokeRoleRequest.FromString,
    RequestKind.ROLE_ADD: rpc_pb2.AuthRoleAddRequest.FromString,
    RequestKind.ROLE_DELETE: rpc_pb2.AuthRoleDeleteRequest.FromString,
    RequestKind.ROLE_GRANT_PERMISSION: rpc_pb2.AuthRoleGrantPermissionRequest.FromString,
    RequestKind.ROLE_REVOKE_PERMISSION: rpc_pb2.AuthRoleRevokePermissionRequest.FromString,
}
"""The decoder for each request kind.  Each may raise :class:`google.protobuf.message.DecodeError`."""

_LAZY_DECODERS: Final[dict[RequestKind, Callable[[bytes], AnyRequest]]] = DECODERS | {
    RequestKind.TXN: decode_txn_lazily
}


class Proposal:
    """A decoded entry.  :func:`read_head` returns its request id.

    ``term`` is the leader's term if the leader itself initiated the request, else 0.  ``identity`` is the
    user who sent the request, or None if access control was disabled or the client had not logged in.
    """

    # Not an attrs class, because attrs constructors can't be compiled and a follower creates one per entry.
    __slots__ = ("identity", "kind", "request", "term")

    def __init__(self, kind: RequestKind, term: int, request: AnyRequest, identity: Identity | None) -> None:
        self.kind = kind
        self.term = term
        self.request = request
        self.identity = identity


def encode(
    kind: int,
    member: int,
    boot: int,
    number: int,
    request: AnyRequest,
    *,
    term: int = 0,
    identity: Identity | None = None,
) -> bytes:
    """Encode ``request`` as a log entry's payload."""
    if kind == _TXN and isinstance(request, (TxnRequest, WideTxn)) and request.depth > FORMAT_1_DEPTH:
        kind = DEEP_TXN
    if identity is None:
        return _HEAD.pack(kind, member, boot, number, term) + _content(request)
    name = identity.user.encode()
    head = _HEAD.pack(kind | WITH_IDENTITY, member, boot, number, term)
    return head + _IDENTITY.pack(identity.revision, len(name)) + name + _content(request)


_OF_KV: Final = frozenset({RequestKind.PUT, RequestKind.DELETE_RANGE, RequestKind.TXN})


def prepare(kind: RequestKind, request: AnyRequest) -> AnyRequest:
    """Convert ``request`` to the type that the state machine expects for this ``kind``.

    The state machine uses its own classes for KV requests, but callers other than the KV service may still
    propose protobuf messages.
    """
    if isinstance(request, Request) or kind not in _OF_KV:
        return request
    return DECODERS[kind](request.SerializeToString())


def _content(request: AnyRequest) -> bytes:
    return request.encoded if isinstance(request, Request) else request.SerializeToString()


def size_of(request: AnyRequest) -> int:
    """Return the encoded size of ``request`` in a log entry, in bytes."""
    return len(request.encoded) if isinstance(request, Request) else request.ByteSize()


def smallest_size_of(request: AnyRequest) -> int:
    """Return the size of ``request`` in bytes when protobuf re-encodes it.

    This can be less than the client sent, because some clients also encode fields that are 0, for example.
    """
    return as_message(request).ByteSize()


def read_head(data: bytes) -> tuple[int, int, int, int, int]:
    """Return an entry's header: kind (with :data:`WITH_IDENTITY`), member, boot, number and term."""
    return _HEAD.unpack_from(data)


def decode(data: bytes, *, lazily: bool = False) -> Proposal:
    """Decode a log entry's payload.  If ``lazily`` is true, a large Txn is left as a :class:`WideTxn`.

    Raises :class:`ValueError` if ``data`` wasn't produced by :func:`encode`, which indicates a bug or a
    corrupt log.
    """
    if len(data) < _HEAD.size:
        raise ValueError(f"log entry of {len(data)} bytes is shorter than its head")
    kind_number, _, _, _, term = _HEAD.unpack_from(data)
    kind = _KINDS.get(kind_number & ~WITH_IDENTITY)
    if kind is None:
        raise ValueError(f"{kind_number & ~WITH_IDENTITY} is not a valid RequestKind")
    start = _HEAD.size
    identity = None
    if kind_number & WITH_IDENTITY:
        identity, start = _decode_identity(data, start)
    try:
        request = (_LAZY_DECODERS if lazily else DECODERS)[kind](data[start:])
    except DecodeError as error:  # it is not a ValueError
        raise ValueError(f"log entry of kind {kind.name} has no valid request: {error}") from error
    return Proposal(kind, term, request, identity)


def _decode_identity(data: bytes, start: int) -> tuple[Identity, int]:
    """Decode the identity at offset ``start``, and return it with its end offset."""
    name = start + _IDENTITY.size
    if len(data) < name:
        raise ValueError("log entry ends before the name of the user who sent its request")
    revision, length = _IDENTITY.unpack_from(data, start)
    end = name + length
    if len(data) < end:
        raise ValueError("log entry ends within the name of the user who sent its request")
    return Identity(data[name:end].decode(), revision), end

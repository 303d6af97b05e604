"""Keep a client away from the existing data in the user's cluster.

A confined client sees its own empty store.  A prefix is added to each key that it sends, and stripped from
each key that it receives, so even a request for all keys covers only those under the prefix.

This is applied to each serialized message just before it is sent.  Methods and fields that are not in this
module's allowlists are rejected, so that a new workload can't do harm by accident.
"""

import secrets
from typing import Any, Self

from google.protobuf.message import DecodeError, Message

from etcdpb import kv_pb2, rpc_pb2, v3lock_pb2
from rusd.rpc.grpc import Code, StatusError
from rusd.rpc.net import ClientStream

_METHODS: dict[str, tuple[type[Message], type[Message]]] = {
    "/etcdserverpb.KV/Range": (rpc_pb2.RangeRequest, rpc_pb2.RangeResponse),
    "/etcdserverpb.KV/Put": (rpc_pb2.PutRequest, rpc_pb2.PutResponse),
    "/etcdserverpb.KV/DeleteRange": (rpc_pb2.DeleteRangeRequest, rpc_pb2.DeleteRangeResponse),
    "/etcdserverpb.KV/Txn": (rpc_pb2.TxnRequest, rpc_pb2.TxnResponse),
    "/etcdserverpb.Watch/Watch": (rpc_pb2.WatchRequest, rpc_pb2.WatchResponse),
    "/etcdserverpb.Lease/LeaseGrant": (rpc_pb2.LeaseGrantRequest, rpc_pb2.LeaseGrantResponse),
    "/etcdserverpb.Lease/LeaseRevoke": (rpc_pb2.LeaseRevokeRequest, rpc_pb2.LeaseRevokeResponse),
    "/etcdserverpb.Lease/LeaseKeepAlive": (rpc_pb2.LeaseKeepAliveRequest, rpc_pb2.LeaseKeepAliveResponse),
    "/v3lockpb.Lock/Lock": (v3lock_pb2.LockRequest, v3lock_pb2.LockResponse),
    "/v3lockpb.Lock/Unlock": (v3lock_pb2.UnlockRequest, v3lock_pb2.UnlockResponse),
    "/etcdserverpb.Maintenance/Status": (rpc_pb2.StatusRequest, rpc_pb2.StatusResponse),
    "/etcdserverpb.Cluster/MemberList": (rpc_pb2.MemberListRequest, rpc_pb2.MemberListResponse),
}
_FIELDS = {
    "RangeRequest": "key range_end revision serializable",
    "PutRequest": "key value lease",
    "DeleteRangeRequest": "key range_end",
    "TxnRequest": "compare success failure",
    "Compare": "key range_end result target version create_revision mod_revision value lease",
    "RequestOp": "request_range request_put request_delete_range request_txn",
    "WatchRequest": "create_request progress_request",
    "WatchCreateRequest": "key range_end start_revision progress_notify filters prev_kv",
    "LeaseGrantRequest": "ID TTL",
    "LeaseRevokeRequest": "ID",
    "LeaseKeepAliveRequest": "ID",
    "LockRequest": "name lease",
    "UnlockRequest": "key",
}
"""The fields that a request may set."""
_LEASE_IDS = 1 << 32
OUTSIDE = b"(a key outside of the prefix)"
"""The placeholder for a key outside the prefix, in case a faulty server returns one.

The checks can then report the error, without revealing the user's key.
"""


class TrespassError(Exception):
    """A request was blocked because it could touch other clients' data.  This is a bug in this tool."""


class Confinement:
    """The keys and lease ids that one run may use.

    The keys share a new, random prefix that starts with ``under``.  The lease ids are a random block.
    """

    def __init__(self, under: str) -> None:
        self.prefix = f"{under}{secrets.token_hex(6)}/"  # not from the seed, because a run can be repeated
        self.first_lease = (1 + secrets.randbits(30)) * _LEASE_IDS
        self.leases: dict[int, None] = {}
        """The leases that this run may have granted, oldest first."""
        self._start = self.prefix.encode()
        self._end = self._start[:-1] + b"0"  # the character after the slash

    def check_method(self, path: str) -> None:
        """Raise :class:`TrespassError` unless a confined client may call this gRPC method."""
        if path not in _METHODS:
            raise TrespassError(f"{path} is not allowed in the user's cluster")

    def enter(self, request: Any) -> None:
        """Move all keys in ``request`` under the prefix.  Raises :class:`TrespassError`."""
        kind = request.DESCRIPTOR.name
        for field, _ in request.ListFields():
            if field.name not in _FIELDS.get(kind, "").split():
                raise TrespassError(f"{kind}.{field.name} is not allowed in the user's cluster")
        match request:
            case rpc_pb2.LeaseGrantRequest() if 0 <= request.ID - self.first_lease < _LEASE_IDS:
                self.leases[request.ID] = None
            case rpc_pb2.LeaseGrantRequest() | rpc_pb2.LeaseRevokeRequest() | rpc_pb2.LeaseKeepAliveRequest():
                self._check_lease(request.ID)
            case rpc_pb2.PutRequest() if request.lease:
                self._check_lease(request.lease)
            case v3lock_pb2.LockRequest():
                self._check_lease(request.lease)
                request.name = self._start + request.name
        if hasattr(request, "key"):
            request.key = self._start + request.key
        if end := getattr(request, "range_end", b""):
            request.range_end = self._end if end == b"\0" else self._start + end
        for part in _parts(request):
            self.enter(part)

    def leave(self, response: Message) -> None:
        """Remove the prefix from all keys in ``response``."""
        if isinstance(response, kv_pb2.KeyValue | v3lock_pb2.LockResponse):
            is_own = response.key.startswith(self._start)
            response.key = response.key.removeprefix(self._start) if is_own else OUTSIDE
            if not is_own and isinstance(response, kv_pb2.KeyValue):
                response.value = b""
        else:
            for part in _parts(response):
                self.leave(part)

    def _check_lease(self, lease: int) -> None:
        if lease not in self.leases:
            raise TrespassError(f"lease {lease:x} does not belong to this run")


def _parts(message: Message) -> list[Message]:
    """Return the messages nested directly inside ``message``."""
    values = (value for field, value in message.ListFields() if field.message_type is not None)
    return [part for value in values for part in ([value] if isinstance(value, Message) else value)]


class ConfinedStream:
    """A call to the gRPC method ``path`` whose messages all pass through ``confinement``."""

    def __init__(self, stream: ClientStream, path: str, confinement: Confinement) -> None:
        self._stream = stream
        self._request_type, self._response_type = _METHODS[path]
        self._confinement = confinement
        self._request: Message | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stream.__aexit__(None, None, None)

    async def send(self, payload: bytes) -> None:
        """Send a message.  Raises :class:`TrespassError`."""
        self._request = self._request_type.FromString(payload)
        self._request.DiscardUnknownFields()
        self._confinement.enter(self._request)
        await self._stream.send(self._request.SerializeToString())

    def end(self) -> None:
        """Tell the server that there are no more messages."""
        self._stream.end()

    async def receive(self) -> bytes | None:
        """Return the next message, or None at the end of the stream.  Raises :class:`StatusError`."""
        try:
            if (payload := await self._stream.receive()) is None:
                return None
            response = self._response_type.FromString(payload)
        except DecodeError as error:
            raise StatusError(Code.INTERNAL, f"the response cannot be decoded: {error}") from error
        except StatusError as error:
            if isinstance(self._request, rpc_pb2.LeaseGrantRequest) and "already exists" in error.message:
                self._confinement.leases.pop(self._request.ID, None)
            raise
        self._confinement.leave(response)
        return response.SerializeToString()

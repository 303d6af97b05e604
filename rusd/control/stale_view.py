"""What a member still knows during a leaderless outage: its state at the beginning, and nothing newer.

The server's data keeps changing, so a call that the member answers by itself is read from the history.
"""

import operator
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

import trio
from google.protobuf.message import Message

from etcdpb import kv_pb2, rpc_pb2
from rusd.api.services import errors
from rusd.control.backend import LocalState
from rusd.control.calls import SeenCall
from rusd.control.methods import response_type
from rusd.rpc.grpc import StatusError

Ask = Callable[[Message], Awaitable[bytes]]
"""Passes a request to the handler of the current call."""

_CAPTURE_SECONDS = 5.0
"""How long to wait for the state.  A cluster needs a leader for that."""

_Compare = rpc_pb2.Compare
_RELATIONS = {
    _Compare.EQUAL: operator.eq,
    _Compare.GREATER: operator.gt,
    _Compare.LESS: operator.lt,
    _Compare.NOT_EQUAL: operator.ne,
}
_TARGETS = {
    _Compare.VERSION: "version",
    _Compare.CREATE: "create_revision",
    _Compare.MOD: "mod_revision",
    _Compare.VALUE: "value",
    _Compare.LEASE: "lease",
}
_STATUS_FIELDS = "raftIndex", "raftAppliedIndex", "raftTerm", "dbSize", "dbSizeInUse"


class StateLostError(Exception):
    """The server no longer has the state that a call needs.  The call must time out instead."""


class StaleView:
    """Answers calls from the state that ``read_state`` returned in :meth:`capture`."""

    def __init__(self, read_state: Callable[[], Awaitable[LocalState]]) -> None:
        self.captured = trio.Event()
        self.revision = 0
        """The member's last revision, or 0 if its state is unknown."""
        self._read_state = read_state
        self._state = LocalState(rpc_pb2.StatusResponse(), (), frozenset())

    async def capture(self) -> None:
        """Remember the current state.  It stays unknown if the server is paused or stopped, for example."""
        try:
            self._state = await self._try_reading() or self._state
            self.revision = self._state.status.header.revision
        finally:
            self.captured.set()

    async def can_serve(self, call: SeenCall) -> bool:
        """Return whether a call that needs no leader can begin.  A backup can, until the data changes."""
        if call != "Maintenance/Snapshot":
            return bool(self.revision) or call.startswith("Health/")
        now = await self._try_reading()
        return (
            now is not None
            and now.status.header.revision == self.revision
            and set(now.leases) == set(self._state.leases)
        )

    async def _try_reading(self) -> LocalState | None:
        with trio.move_on_after(_CAPTURE_SECONDS), suppress(ValueError, RuntimeError):
            return await self._read_state()
        return None

    def backdate(self, header: rpc_pb2.ResponseHeader) -> None:
        """Remove the newer revision and term from ``header``."""
        header.revision = min(header.revision, self.revision)
        header.raft_term = min(header.raft_term, self._state.status.header.raft_term)

    def pin(self, request: Any) -> None:
        """Make a range or a hash read this view's revision, unless it names an older one."""
        if request.revision > self.revision:
            raise errors.FUTURE_REVISION()
        if request.revision <= 0:
            request.revision = self.revision

    async def respond(self, call: SeenCall, fresh: Callable[[], Awaitable[bytes]], ask: Ask) -> bytes:
        """Return the response to a unary call that needs no leader.  Raises :class:`StateLostError`.

        ``fresh`` serves the client's own request.  That comes first, because it checks the request and the
        user's rights.  Its response stands if the server has nothing newer, as on a follower that lags.
        """
        try:
            response: Any = response_type(call).FromString(await fresh())
        except StatusError as error:
            if not is_compacted(error):
                raise
            response = await self._read_history(call, ask)
        else:
            if response.header.revision > self.revision:
                response = await self._read_history(call, ask) or response
        match call:
            case "Maintenance/Status":
                for name in _STATUS_FIELDS:
                    setattr(response, name, getattr(self._state.status, name))
            case "Lease/LeaseLeases":
                del response.leases[:]
                response.leases.extend(rpc_pb2.LeaseStatus(ID=lease) for lease in self._state.leases)
            case "Cluster/MemberList" if {member.ID for member in response.members} != self._state.members:
                raise StateLostError
        self.backdate(response.header)
        return bytes(response.SerializeToString())

    async def _read_history(self, call: SeenCall, ask: Ask) -> Any:
        """Return the response as of this view's revision, or None if it doesn't depend on the keys."""
        if call == "Maintenance/Hash":
            raise StateLostError
        if call not in ("KV/Range", "KV/Txn", "Maintenance/HashKV"):
            return None
        request = type(call.request)()
        request.CopyFrom(call.request)
        if call == "KV/Txn":
            return await self._read_txn(request, ask)
        return response_type(call).FromString(await self._ask_pinned(request, [request], ask))

    async def _read_txn(self, request: rpc_pb2.TxnRequest, ask: Ask) -> rpc_pb2.TxnResponse:
        """Run a read-only transaction in two steps, because a comparison can't name a revision."""

        async def read(ranges: Sequence[rpc_pb2.RangeRequest]) -> rpc_pb2.TxnResponse:
            txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=each) for each in ranges])
            parts = [each.request_range for each in txn.success]
            return rpc_pb2.TxnResponse.FromString(await self._ask_pinned(txn, parts, ask))

        compared = await read([
            rpc_pb2.RangeRequest(key=each.key, range_end=each.range_end, serializable=True)
            for each in request.compare
        ])  # fmt: skip
        found = (each.response_range.kvs for each in compared.responses)
        succeeded = all(map(_holds, request.compare, found, strict=False))
        response = await read([each.request_range for each in (request.failure, request.success)[succeeded]])
        response.succeeded = succeeded
        for each in response.responses:
            self.backdate(each.response_range.header)
        return response

    async def _ask_pinned(self, request: Message, reads: Sequence[Any], ask: Ask) -> bytes:
        for each in reads:
            self.pin(each)
        try:
            return await ask(request)
        except StatusError as error:
            # An older revision may have been compacted before the outage, so its error reveals nothing.
            if is_compacted(error) and all(each.revision == self.revision for each in reads):
                raise StateLostError from error
            raise


def is_compacted(error: StatusError) -> bool:
    """Return whether ``error`` says that a revision has been compacted."""
    return error.message == errors.COMPACTED.text


def _holds(compare: rpc_pb2.Compare, found: Sequence[kv_pb2.KeyValue]) -> bool:
    """Evaluate a comparison.  As in etcd, a missing key has no value, and its other fields are 0."""
    field, relation = _TARGETS.get(compare.target), _RELATIONS.get(compare.result)
    if field == "value" and not found:
        return False
    if field is None or relation is None:  # etcd takes an unknown target as equal, and accepts any relation
        return relation is None or bool(relation(0, 0))
    return all(relation(getattr(kv, field), getattr(compare, field)) for kv in found or [kv_pb2.KeyValue()])

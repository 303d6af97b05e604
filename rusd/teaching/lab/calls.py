"""Tracks client calls: their requests, the log entries that they become, and their outcomes.

The timeline in :mod:`rusd.control` can't be used for this.  It is read after the fact, but a write's index is
known only when it is appended.  Also, the load generator's writes don't go through a handler.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import attrs

from etcdpb import rpc_pb2
from rusd.raft import Entry
from rusd.rpc.grpc import Code, LongAnswer, StatusError
from rusd.store.mvcc.nesting import parse
from rusd.store.mvcc.requests import as_message
from rusd.teaching.events.recorder import Event
from rusd.teaching.events.requests import describe_request, describe_response, request_id, shorten
lazy from rusd.teaching.lab.member import Member

_RESPONSE_TYPES: dict[str, Any] = {
    "KV/Put": rpc_pb2.PutResponse,
    "KV/Range": rpc_pb2.RangeResponse,
    "KV/DeleteRange": rpc_pb2.DeleteRangeResponse,
    "KV/Txn": rpc_pb2.TxnResponse,
}

_UNKNOWN = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.UNKNOWN})
"""Status codes that leave it unknown whether a write was applied."""


MAX_REMEMBERED = 1000
"""The maximum number of keys whose value is remembered, and of writes that wait for their entry."""


@attrs.frozen
class SeenValue:
    """The state of one key at ``revision``, such as ``a=1`` or ``no such key``."""

    revision: int
    text: str


@attrs.define(eq=False)
class SeenCall:
    """A client call.

    ``known_revision`` is the newest revision any client had seen when the call began.  ``known_value`` is the
    newest state of the call's key that a client had seen by then, if the call is about one key.
    """

    id: int
    member: Member
    method: str
    request: Any
    known_revision: int
    known_value: SeenValue | None = None

    @property
    def key(self) -> bytes | None:
        """The key of a put, or of a read or a delete of one key."""
        match self.request:
            case rpc_pb2.PutRequest(key=key):
                return key
            case rpc_pb2.RangeRequest(key=key, range_end=b"", revision=0, keys_only=False, count_only=False):
                return key
            case rpc_pb2.DeleteRangeRequest(key=key, range_end=b""):
                return key
        return None

    @property
    def writes(self) -> bool:
        """Whether the call may change keys."""
        return self.method in _RESPONSE_TYPES and self.reads is None

    @property
    def reads(self) -> list[rpc_pb2.RangeRequest] | None:
        """The key ranges requested by a read-only call, or None for any other call."""
        if isinstance(self.request, rpc_pb2.RangeRequest):
            return [self.request]
        if isinstance(self.request, rpc_pb2.TxnRequest):
            operations = [*self.request.success, *self.request.failure]
            if all(each.HasField("request_range") for each in operations):
                return [each.request_range for each in operations]
        return None


class Calls:
    """Emits an event when each call starts and when it ends.

    Also checks that no response is older than what clients saw before the call, because etcd guarantees
    linearizable reads.  For a stale response, ``warn`` is called with a description and the call's id.
    """

    def __init__(
        self, now: Callable[[], float], emit: Callable[[Event], None], warn: Callable[[str, int], None]
    ) -> None:
        self._now = now
        self._emit = emit
        self._warn = warn
        self._last_id = 0
        self._open: dict[int, SeenCall] = {}  # the calls that have no outcome yet
        self._unplaced: dict[tuple[int, int, int], int] = {}  # the ids of writes in no log yet, by request id
        self._newest_revision = 0
        self._values: dict[bytes, SeenValue] = {}

    def begin(self, member: Member, client: str, method: str, request: Any) -> SeenCall:
        """Record that a client has called ``method``."""
        self._last_id += 1
        call = SeenCall(self._last_id, member, method, as_message(request), self._newest_revision)
        call.known_value = self._values.get(call.key or b"")
        self._open[call.id] = call
        text = describe_request(call.request)
        self._report(
            call.id, client=client, member=member.number, method=method, text=text, writes=call.writes
        )
        return call

    @contextmanager
    def proposing(self, call: SeenCall) -> Iterator[None]:
        """Find out which proposal the block makes for a write, so that :meth:`appended` knows its entry."""
        expected = call.member.next_request_id() if call.writes else None
        if expected is not None:
            _remember(self._unplaced, expected, call.id)
        try:
            yield
        finally:
            if expected is not None and expected == call.member.next_request_id():
                self._unplaced.pop(expected, None)  # the block has proposed nothing

    def appended(self, entry: Entry) -> None:
        """Record that a log has a new entry.  If it is the first copy of a write, report its position."""
        if self._unplaced and (found := request_id(entry)) in self._unplaced:
            self._report(self._unplaced.pop(found), index=entry.index, term=entry.term)

    def end(self, call: SeenCall, payload: bytes | LongAnswer | None) -> None:
        """Record a call's response."""
        response_type = _RESPONSE_TYPES.get(call.method)
        if response_type is None or not isinstance(payload, bytes):
            self._finish(call, "ok")
            return
        response = parse(response_type, payload)
        answer = describe_response(response)
        self._finish(call, "ok", answer=answer, **(_applied_index(call.member) if call.writes else {}))
        self._check(call, SeenValue(response.header.revision, answer))

    def applied(self, call: SeenCall) -> None:
        """Record that a write was applied.

        This replaces :meth:`end` for writes that were proposed directly, instead of over the network.
        """
        self._finish(call, "ok", **_applied_index(call.member))

    def fail(self, call: SeenCall, error: StatusError) -> None:
        """Record that a call has failed."""
        outcome = "unknown" if error.code in _UNKNOWN and call.reads is None else "failed"
        self._finish(call, outcome, answer=error.message)

    def stopped(self, member: Member) -> None:
        """Fail the calls that a stopped member has not answered."""
        for call in [call for call in self._open.values() if call.member is member]:
            self.fail(call, StatusError(Code.UNAVAILABLE, f"{member.name} has stopped"))

    def forget(self) -> None:
        """Forget what clients have written and seen, because a new cluster is starting."""
        self._newest_revision = 0
        self._values.clear()
        self._unplaced.clear()

    def _report(self, call_id: int, **fields: Any) -> None:
        self._emit({"at": self._now(), "kind": "call", "id": call_id} | fields)

    def _finish(self, call: SeenCall, outcome: str, **fields: Any) -> None:
        if self._open.pop(call.id, None) is not None:
            self._report(call.id, outcome=outcome, **fields)

    def _check(self, call: SeenCall, response: SeenValue) -> None:
        """Warn if a response is stale, and remember what it has told its client."""
        may_be_old = call.reads is not None and all(read.serializable for read in call.reads)
        if not may_be_old and response.revision < call.known_revision:
            self._warn(_describe_stale(call, response), call.id)
        self._newest_revision = max(self._newest_revision, response.revision)
        if (key := call.key) is not None:
            known = self._values.get(key)
            if known is None or known.revision < response.revision:
                _remember(self._values, key, _value_after(call, response))


def _value_after(call: SeenCall, response: SeenValue) -> SeenValue:
    """Return the state of a call's key, as its client knows it from the response."""
    match call.request:
        case rpc_pb2.PutRequest(key=key, ignore_value=True):
            return SeenValue(response.revision, shorten(key))
        case rpc_pb2.PutRequest(key=key, value=value):
            return SeenValue(response.revision, f"{shorten(key)}={shorten(value)}")
        case rpc_pb2.DeleteRangeRequest(key=key):
            return SeenValue(response.revision, f"the deletion of {shorten(key)}")
    return response


def _describe_stale(call: SeenCall, response: SeenValue) -> str:
    old, new = f"revision {response.revision}", f"revision {call.known_revision}"
    known = None if call.writes else call.known_value
    if known is not None and known.revision > response.revision and known.text != response.text:
        old, new = f"{response.text} ({old})", f"{known.text} (revision {known.revision})"
    return f"{call.member.name} responded with {old}, which is stale: a client had already seen {new}"


def _remember[K, V](memory: dict[K, V], key: K, value: V) -> None:
    """Store a value, and drop the oldest one if there are too many."""
    memory.pop(key, None)
    memory[key] = value
    if len(memory) > MAX_REMEMBERED:
        del memory[next(iter(memory))]


def _applied_index(member: Member) -> Event:
    """Return an event's ``index`` field for the entry that ``member`` just applied."""
    replica = member.replica
    return {} if replica is None else {"index": replica.core.answering_index - member.hidden_entries}

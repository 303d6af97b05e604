"""Tracks client calls: their requests, the log entries that they become, and their outcomes.

The timeline in :mod:`rusd.control` can't be used for this.  It is read after the fact, but a write's index is
known only when it is appended.  Also, the load generator's writes don't go through a handler.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import attrs

from etcdpb import rpc_pb2
from rusd.raft import Role
from rusd.rpc.grpc import Code, LongAnswer, StatusError
from rusd.store.mvcc.nesting import parse
from rusd.store.mvcc.requests import as_message
from rusd.teaching.events.recorder import Event
from rusd.teaching.events.requests import describe_request, describe_response

if TYPE_CHECKING:
    from rusd.teaching.lab.member import Member

_RESPONSE_TYPES: dict[str, Any] = {
    "KV/Put": rpc_pb2.PutResponse,
    "KV/Range": rpc_pb2.RangeResponse,
    "KV/DeleteRange": rpc_pb2.DeleteRangeResponse,
    "KV/Txn": rpc_pb2.TxnResponse,
}

_UNKNOWN = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.UNKNOWN})
"""Status codes that leave it unknown whether a write was applied."""


@attrs.define(eq=False)
class SeenCall:
    """A client call.  ``known_revision`` is the newest revision any client had seen when the call began."""

    id: int
    member: Member
    method: str
    request: Any
    known_revision: int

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
        self._newest_revision = 0

    def begin(self, member: Member, client: str, method: str, request: Any) -> SeenCall:
        """Record that a client has called ``method``."""
        request = as_message(request)
        self._last_id += 1
        self._emit(
            {
                "at": self._now(),
                "kind": "call",
                "id": self._last_id,
                "client": client,
                "member": member.number,
                "method": method,
                "text": describe_request(request),
            }
        )
        return SeenCall(self._last_id, member, method, request, self._newest_revision)

    def appended(self, call: SeenCall) -> None:
        """Record the index of a write's log entry, if the member that received the call is the leader."""
        node = call.member.node
        is_write = call.method in _RESPONSE_TYPES and call.reads is None
        if is_write and node is not None and node.role is Role.LEADER:
            self._emit({"at": self._now(), "kind": "call", "id": call.id, "index": node.last_index})

    def end(self, call: SeenCall, payload: bytes | LongAnswer | None) -> None:
        """Record a call's response."""
        event: Event = {"at": self._now(), "kind": "call", "id": call.id, "outcome": "ok"}
        response_type = _RESPONSE_TYPES.get(call.method)
        if response_type is not None and isinstance(payload, bytes):
            response = parse(response_type, payload)
            event["answer"] = describe_response(response)
            self._check_revision(call, response.header.revision)
            if call.reads is None:
                event |= _applied_index(call.member)
        self._emit(event)

    def applied(self, call: SeenCall) -> None:
        """Record that a write was applied.

        This replaces :meth:`end` for writes that were proposed directly, instead of over the network.
        """
        event = {"at": self._now(), "kind": "call", "id": call.id, "outcome": "ok"}
        self._emit(event | _applied_index(call.member))

    def fail(self, call: SeenCall, error: StatusError) -> None:
        """Record that a call has failed."""
        outcome = "unknown" if error.code in _UNKNOWN and call.reads is None else "failed"
        event = {
            "at": self._now(),
            "kind": "call",
            "id": call.id,
            "outcome": outcome,
            "answer": error.message,
        }
        self._emit(event)

    def _check_revision(self, call: SeenCall, revision: int) -> None:
        may_be_old = call.reads is not None and all(read.serializable for read in call.reads)
        if not may_be_old and revision < call.known_revision:
            self._warn(
                f"{call.member.name} responded with revision {revision}, but a client had already seen"
                f" revision {call.known_revision}",
                call.id,
            )
        self._newest_revision = max(self._newest_revision, revision)

    def forget(self) -> None:
        """Forget the revisions that clients have seen, because a new cluster is starting."""
        self._newest_revision = 0


def _applied_index(member: Member) -> Event:
    """Return an event's ``index`` field for the entry that ``member`` just applied."""
    replica = member.replica
    return {} if replica is None else {"index": replica.core.answering_index - member.hidden_entries}

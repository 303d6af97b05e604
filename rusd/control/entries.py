"""Timeline entries: calls with their outcomes, watch events, ended leases, and test actions."""

from collections.abc import Sequence
from typing import Any, Literal

import attrs
import trio
from google.protobuf.message import DecodeError

from rusd.control.calls import KeyRange, SeenCall
from rusd.control.methods import RANGE_STREAM, RENEWAL, WATCH, response_type
from rusd.rpc.grpc import Call, StatusError
from rusd.store.mvcc.nesting import parse


@attrs.define(eq=False)
class Entry:
    """One line of a timeline.  ``time`` is in seconds since the timeline began.

    * ``client``: the name of the client that made the call, received the event, or was granted the lease
    * ``endpoint``: the zero-based index of the client endpoint that the call (or an event's watch) arrived on
    * ``peer``, ``agent``: the address and the user agent of that call's connection
    * ``member``: the member's name, in a cluster
    * ``call``: the call; for an event, the request that created the watch
    * ``text``: for an action, what the test did; for an effect, what happened
    * ``lease``: the lease that ended, or that rusd granted for a ``Lock`` or ``Campaign`` without one
    * ``is_fault``: for an action, whether it begins or ends a fault
    * ``keys``, ``revisions``: for an action that writes, its keys and the revisions that it created
    * ``error``: the error sent to the client, or the one that etcd returned after the client had left
    * ``stream_error``: the error that later ended the stream on which this call had succeeded
    * ``applied``: whether the server applied the call successfully
    * ``faults``: the faults injected into the call or event
    * ``is_done``: whether the call has finished
    * ``is_waiting``: whether the call is queued for a lock or election (which the proxy can't detect), or is
      waiting for its client to read more of a large streamed range
    * ``is_hindered``: whether the call was held or delayed, or arrived during an outage
    * ``was_paused``, ``is_paused``: whether the call arrived at a paused member, and if it is still paused
    * ``misses_leader``: whether the pause was so long that the member had lost its peers when the call began
    * ``is_unanswered``: whether a fault drops the call's response
    * ``lacks_request``: whether the call ended before the server could read its request, which is then empty
    * ``is_proxied``: whether the call goes through the proxy
    * ``cut_bytes``: the original size of a response that was too large to store in full, otherwise 0
    * ``parsed``: a cache for :attr:`response`, which is set only while the timeline page formats the entry
    """

    kind: Literal["call", "event", "lease", "action", "effect"]
    client: str = ""
    member: str = ""
    call: SeenCall | None = None
    text: str = ""
    lease: int = 0
    error: StatusError | None = None
    applied: bool = False
    faults: list[str] = attrs.Factory(list)
    is_done: bool = True
    is_waiting: bool = False
    is_proxied: bool = False
    cut_bytes: int = 0
    number: int = 0
    time: float = 0.0
    size: int = attrs.field(default=0, repr=False)
    payload: bytes | None = attrs.field(default=None, repr=False)
    source: Call | None = attrs.field(default=None, repr=False)  # until the call is done
    endpoint: int = attrs.field(default=0, kw_only=True)
    is_hindered: bool = attrs.field(default=False, kw_only=True)
    was_paused: bool = attrs.field(default=False, kw_only=True)
    is_paused: bool = attrs.field(default=False, kw_only=True)
    misses_leader: bool = attrs.field(default=False, kw_only=True)
    is_unanswered: bool = attrs.field(default=False, kw_only=True)
    lacks_request: bool = attrs.field(default=False, kw_only=True)
    peer: str = attrs.field(default="", kw_only=True)
    agent: bytes | None = attrs.field(default=None, kw_only=True)
    keys: KeyRange | None = attrs.field(default=None, kw_only=True)
    revisions: Sequence[int] = attrs.field(default=(), kw_only=True)
    is_fault: bool = attrs.field(default=False, kw_only=True)
    stream_error: StatusError | None = attrs.field(default=None, kw_only=True)
    parsed: Any = attrs.field(default=None, init=False, repr=False)
    _gave_up: bool = False
    _revision: int = 0
    _settled: trio.Event | None = attrs.field(default=None, repr=False)

    @property
    def id(self) -> int:
        """The entry's first ``number``.  A held or delayed call gets a new number when it continues."""
        return self.call.number if self.kind == "call" and self.call is not None else self.number

    @property
    def response(self) -> Any:
        """The response or watch events as an etcd protobuf message, or None if there is no response.

        The chunks of a streamed range are merged into one message.
        """
        if (parsed := self.parsed) is not None or self.call is None or self.payload is None:
            return parsed
        kind = response_type(self.call)
        try:
            return parse(kind, self.payload)
        except DecodeError:
            return kind()

    @property
    def found(self) -> Any:
        """The ``RangeResponse`` of a range call, streamed or not.  None for other or unanswered calls."""
        if self.call is None or not self.call.is_range or (response := self.response) is None:
            return None
        return response.range_response if self.call == RANGE_STREAM else response

    @property
    def revision(self) -> int:
        """The revision of the response, of the last event, or after the lease ended.  0 if unknown."""
        response = self.response
        if self.kind == "event" and response.events:
            return self._revision or int(response.events[-1].kv.mod_revision)
        header = getattr(getattr(response, "range_response", response), "header", None)
        return self._revision if header is None else int(header.revision)

    @property
    def gave_up(self) -> bool:
        """Whether the client abandoned the call before it finished."""
        source = self.source
        return self._gave_up if source is None else source.cancelled

    def finish(self) -> None:
        """Mark the call as finished."""
        if self.kind == "call" and self.call is not None and not self.call.has_succeeded:
            self.call.has_succeeded = self._has_succeeded()
        self._gave_up, self.source = self.gave_up, None
        self.is_done = True
        self.set_waiting(False)

    def _has_succeeded(self) -> bool:
        """Return whether the client gets a response without an error, now that the call is finished."""
        if not self.applied or self.error is not None or self.is_unanswered or self.gave_up:
            return False
        if self.payload is not None and self.call == RENEWAL:
            return bool(self.response.TTL > 0)
        return self.payload is None or self.call != WATCH or not self.response.canceled

    @property
    def is_settled(self) -> bool:
        """Whether the call has finished, or is blocked on a lock or on its client."""
        return self.is_done or self.is_waiting

    def set_waiting(self, is_waiting: bool) -> None:
        """Record whether the call is blocked on a lock, an election or its client."""
        self.is_waiting = is_waiting
        if self._settled is not None and self.is_settled:
            self._settled.set()
            self._settled = None

    async def wait_settled(self) -> None:
        """Wait until :attr:`is_settled`.  Unlike :meth:`Timeline.changed`, other calls don't wake this."""
        if not self.is_settled:
            if self._settled is None:
                self._settled = trio.Event()
            await self._settled.wait()

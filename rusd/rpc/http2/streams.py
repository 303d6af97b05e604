"""Streams: their states (RFC 9113 §5.1) and flow-control windows (§5.2, §6.9).

The state machine is a table: (state, input) -> next state.  Server push is never enabled, so the two
*reserved* states can't occur.  A pair that is not in the table is illegal.  The calling code decides whether
that is a stream error or a connection error.

A *send window* is how many bytes the peer still lets us send.  The peer's settings may make it negative
(§6.9.2).  A *receive window* is how many bytes we still let the peer send.  Received bytes go through three
stages before the peer gets their credit back:

    delivered      handed to the receiver, which has not consumed them
    returned       consumed, but not announced yet
    (announced)    part of the receive window again, by a WINDOW_UPDATE

For the connection's window, bytes skip the first stage.  WINDOW_UPDATEs are batched: one is sent when half of
the window has been returned.
"""

from collections import deque
from enum import Enum, IntEnum
from typing import Final

DEFAULT_WINDOW: Final = 65_535
MAX_WINDOW: Final = 0x7FFF_FFFF


class StreamState(IntEnum):
    """A stream's state.  *Local* and *remote* refer to the side that has finished sending."""

    IDLE = 0
    OPEN = 1
    HALF_CLOSED_LOCAL = 2
    HALF_CLOSED_REMOTE = 3
    CLOSED = 4


class Input(IntEnum):
    """An input to the stream state machine.

    Each END_STREAM variant is numbered one higher than the plain input, so a frame's END_STREAM flag (1) can
    simply be added.
    """

    RECEIVE_HEADERS = 0
    RECEIVE_HEADERS_END = 1
    RECEIVE_DATA = 2
    RECEIVE_DATA_END = 3
    SEND_HEADERS = 4
    SEND_HEADERS_END = 5
    SEND_DATA = 6
    SEND_DATA_END = 7
    RECEIVE_RESET = 8
    SEND_RESET = 9


TRANSITIONS: Final[dict[tuple[StreamState, Input], StreamState]] = {
    # A first HEADERS frame opens the stream.
    (StreamState.IDLE, Input.RECEIVE_HEADERS): StreamState.OPEN,
    (StreamState.IDLE, Input.RECEIVE_HEADERS_END): StreamState.HALF_CLOSED_REMOTE,
    (StreamState.IDLE, Input.SEND_HEADERS): StreamState.OPEN,
    (StreamState.IDLE, Input.SEND_HEADERS_END): StreamState.HALF_CLOSED_LOCAL,
    # Open: either side may send, or finish sending.
    (StreamState.OPEN, Input.RECEIVE_HEADERS): StreamState.OPEN,
    (StreamState.OPEN, Input.RECEIVE_HEADERS_END): StreamState.HALF_CLOSED_REMOTE,
    (StreamState.OPEN, Input.RECEIVE_DATA): StreamState.OPEN,
    (StreamState.OPEN, Input.RECEIVE_DATA_END): StreamState.HALF_CLOSED_REMOTE,
    (StreamState.OPEN, Input.SEND_HEADERS): StreamState.OPEN,
    (StreamState.OPEN, Input.SEND_HEADERS_END): StreamState.HALF_CLOSED_LOCAL,
    (StreamState.OPEN, Input.SEND_DATA): StreamState.OPEN,
    (StreamState.OPEN, Input.SEND_DATA_END): StreamState.HALF_CLOSED_LOCAL,
    (StreamState.OPEN, Input.RECEIVE_RESET): StreamState.CLOSED,
    (StreamState.OPEN, Input.SEND_RESET): StreamState.CLOSED,
    # We have finished sending, but the peer has not.
    (StreamState.HALF_CLOSED_LOCAL, Input.RECEIVE_HEADERS): StreamState.HALF_CLOSED_LOCAL,
    (StreamState.HALF_CLOSED_LOCAL, Input.RECEIVE_HEADERS_END): StreamState.CLOSED,
    (StreamState.HALF_CLOSED_LOCAL, Input.RECEIVE_DATA): StreamState.HALF_CLOSED_LOCAL,
    (StreamState.HALF_CLOSED_LOCAL, Input.RECEIVE_DATA_END): StreamState.CLOSED,
    (StreamState.HALF_CLOSED_LOCAL, Input.RECEIVE_RESET): StreamState.CLOSED,
    (StreamState.HALF_CLOSED_LOCAL, Input.SEND_RESET): StreamState.CLOSED,
    # The peer has finished sending, but we have not.
    (StreamState.HALF_CLOSED_REMOTE, Input.SEND_HEADERS): StreamState.HALF_CLOSED_REMOTE,
    (StreamState.HALF_CLOSED_REMOTE, Input.SEND_HEADERS_END): StreamState.CLOSED,
    (StreamState.HALF_CLOSED_REMOTE, Input.SEND_DATA): StreamState.HALF_CLOSED_REMOTE,
    (StreamState.HALF_CLOSED_REMOTE, Input.SEND_DATA_END): StreamState.CLOSED,
    (StreamState.HALF_CLOSED_REMOTE, Input.RECEIVE_RESET): StreamState.CLOSED,
    (StreamState.HALF_CLOSED_REMOTE, Input.SEND_RESET): StreamState.CLOSED,
}

NEXT: Final[tuple[tuple[StreamState | None, ...], ...]] = tuple(
    tuple(TRANSITIONS.get((state, event)) for event in Input) for state in StreamState
)
"""``TRANSITIONS`` as nested tuples, for fast lookup by ``NEXT[state][input]``.  None means illegal."""

Queued = tuple[bool, bytes | memoryview, bool]
"""A frame that is blocked on flow control: (is a header block, payload, END_STREAM)."""


class FlowControl:
    """The send and receive windows of a stream or a connection, in bytes.

    The frame handlers decrement the windows directly, because that happens for every DATA frame.
    """

    __slots__ = ("delivered", "receive_limit", "receive_window", "returned", "send_window")

    def __init__(self, send_window: int, receive_window: int) -> None:
        self.send_window = send_window
        self.receive_window = receive_window
        self.receive_limit = receive_window
        self.delivered = 0
        self.returned = 0

    def widen_send_window(self, increment: int) -> bool:
        """Apply a WINDOW_UPDATE.  Return False if the window would exceed 2**31 - 1 (§6.9.1)."""
        window = self.send_window + increment
        if window > MAX_WINDOW:
            return False
        self.send_window = window
        return True

    def consume(self, length: int) -> int:
        """Record that the receiver has consumed ``length`` of the delivered bytes.

        Returns the increment to send in a WINDOW_UPDATE, or 0 if no update is due yet.  Raises
        :class:`ValueError` if more is consumed than was delivered.
        """
        if not 0 <= length <= self.delivered:
            raise ValueError(f"can't consume {length} of {self.delivered} delivered bytes")
        self.delivered -= length
        returned = self.returned + length
        if returned * 2 < self.receive_limit or not returned:
            self.returned = returned
            return 0
        self.returned = 0
        self.receive_window += returned
        return returned

    def resize_receive_window(self, limit: int) -> None:
        """Change the size of the receive window to ``limit``.  The credit may become negative (§6.9.2)."""
        self.receive_window += limit - self.receive_limit
        self.receive_limit = limit

    def check(self) -> None:
        """Verify the invariants."""
        assert self.send_window <= MAX_WINDOW
        assert self.delivered >= 0
        assert self.returned >= 0
        assert self.receive_window + self.delivered + self.returned == self.receive_limit


class Stream(FlowControl):
    """One stream that is not yet closed."""

    __slots__ = (
        "announced_length",
        "answered",
        "congested",
        "got_headers",
        "id",
        "queue",
        "queued",
        "state",
    )

    def __init__(self, stream_id: int, state: StreamState, send_window: int, receive_window: int) -> None:
        # FlowControl.__init__ is inlined, because this runs once per request and super() costs 0.1 µs.
        self.send_window = send_window
        self.receive_window = self.receive_limit = receive_window
        self.delivered = self.returned = 0
        self.id = stream_id
        self.state = state
        self.got_headers = False  # the peer's request, or final response, has arrived
        self.answered = False  # we have sent HEADERS
        self.announced_length = -1  # bytes of content-length still to come; -1: not announced
        self.queue: deque[Queued] | None = None  # if not empty, begins with a DATA payload that isn't empty
        self.queued = 0  # DATA bytes in the queue
        self.congested = False  # the queue reached the low-water mark, so on_window must follow

    @property
    def is_unused(self) -> bool:
        """Whether the receive window is untouched: no data arrived since it was last fully replenished."""
        return self.receive_window == self.receive_limit

    def check(self) -> None:
        """Verify the invariants of the windows and the queue."""
        super().check()
        queue = self.queue or ()
        assert self.queued == sum(len(payload) for is_block, payload, _ in queue if not is_block)
        if queue:
            is_block, payload, _ = queue[0]
            assert not is_block, "a header block waits for a window"
            assert payload, "an empty payload waits for a window"
            assert not any(end_stream for _, _, end_stream in list(queue)[:-1]), "frames after END_STREAM"


class Ending(Enum):
    """How a stream was closed, which determines how late frames on it are handled (§5.1, closed)."""

    FINISHED = "finished"  # END_STREAM in both directions
    RESET_HERE = "reset here"  # the peer's frames may have raced with our RST_STREAM
    RESET_THERE = "reset there"
    FORGOTTEN = "forgotten"  # long ago, or never used


class RecentlyClosed:
    """A bounded record of how the most recent streams were closed.  It is consulted only for late frames."""

    __slots__ = ("finished", "reset_here", "reset_there")

    def __init__(self, limit: int = 256) -> None:
        self.finished: deque[int] = deque(maxlen=limit)
        self.reset_there: deque[int] = deque(maxlen=limit)
        self.reset_here: deque[int] = deque(maxlen=4 * limit)

    def ending(self, stream_id: int) -> Ending:
        """Return how the stream was closed.

        This is O(limit), so that closing a stream can be a simple append.
        """
        if stream_id in self.reset_here:
            return Ending.RESET_HERE
        if stream_id in self.reset_there:
            return Ending.RESET_THERE
        if stream_id in self.finished:
            return Ending.FINISHED
        return Ending.FORGOTTEN

"""Flood protection: limits on the useless work that a peer can cause (RFC 9113 §10.5).

Two things are counted.  *Idle frames* carry neither data nor a request; examples are PING and empty DATA
frames.  *Spoilt streams* are streams that violated the protocol, or were reset as soon as they were opened.
Both also occur in legitimate traffic, so they count as a flood only if a limit is exceeded within
``period_seconds``.

A legitimate peer sends idle frames, mostly WINDOW_UPDATE, in proportion to its requests and to the data that
it receives, so both earn it credit for more idle frames.  This credit does not expire, because a call may
wait for hours.

The clock is read only when a limit is reached, which is rare with legitimate traffic.  Until then, counting a
frame costs one addition.
"""

from collections.abc import Callable
from typing import Final

from rusd.base.values import frozen
from rusd.rpc.http2.errors import ConnectionViolationError, ErrorCode

SENT_PER_IDLE_FRAME: Final = 16
"""The peer may send one extra idle frame for every 16 bytes that we send, as counted by ``Sender.sent``."""

IDLE_FRAMES_PER_REQUEST: Final = 4
"""How many follow-up frames the peer may send for each request before they count as idle frames.

Even an unanswered call may cause four: two WINDOW_UPDATEs, a late DATA frame and a RST_STREAM.
"""

STREAMS_PER_IDLE_FRAME: Final = 64
"""A SETTINGS frame counts as one extra idle frame for every 64 streams whose windows it changes."""

OVERSIZED_WEIGHT: Final = 10
"""An oversized header list counts as this many reset streams, because it causes as much work."""


@frozen
class FloodLimits:
    """The flood limits for one peer.  Exceeding one closes the connection with ENHANCE_YOUR_CALM."""

    continuations: int = 32
    """The maximum number of CONTINUATION frames per header block."""
    unsent_answers: int = 1024
    """The maximum number of SETTINGS and PING acknowledgements waiting for ``data_to_send``."""
    spoilt_streams: int = 1000
    """The maximum number of invalid or instantly reset streams per period.

    Each stream that completes normally reduces the count by one.
    """
    idle_frames: int = 2000
    """The maximum number of frames without data or a request per period, beyond the peer's earned credit."""
    period_seconds: float = 10.0


DEFAULT_FLOOD_LIMITS: Final = FloodLimits()


class Floods:
    """A connection's flood counters.  The methods raise :class:`ConnectionViolationError` on a flood."""

    __slots__ = (
        "_idle_since",
        "_limits",
        "_now",
        "_sent_credited",
        "_spoilt_since",
        "credit",
        "idle",
        "max_idle",
        "spoilt",
    )

    def __init__(self, limits: FloodLimits, now: Callable[[], float]) -> None:
        self._limits = limits
        self._now = now
        self._idle_since = self._spoilt_since = now()
        self._sent_credited = 0
        self.credit = 0
        """How many follow-up frames the peer may still send for free.  See :meth:`count_follow_up`."""
        self.idle = 0
        """The number of idle frames in the current period, minus the credit for data that we sent."""
        self.max_idle = limits.idle_frames
        """When :attr:`idle` exceeds this value, :meth:`check_idle` must be called."""
        self.spoilt = 0
        """The number of invalid or instantly reset streams in the current period."""

    def count_idle(self, sent: int, weight: int = 1) -> None:
        """Count an idle frame, which carries neither data nor a request.

        ``weight`` is the number of frames that it counts as.  ``sent`` is the current value of
        ``Sender.sent``.
        """
        self.idle += weight
        if self.idle > self.max_idle:
            self.check_idle(sent)

    def count_follow_up(self, sent: int) -> None:
        """Count a frame that normally follows a request: WINDOW_UPDATE, or late DATA or RST_STREAM."""
        if self.credit:
            self.credit -= 1
        else:
            self.count_idle(sent)

    def check_idle(self, sent: int) -> None:
        """Apply the credit for sent data, and raise if this period still has too many idle frames."""
        earned = (sent - self._sent_credited) // SENT_PER_IDLE_FRAME
        self._sent_credited += earned * SENT_PER_IDLE_FRAME
        self.idle -= earned
        if self.idle <= self.max_idle:
            return
        now = self._now()
        if now - self._idle_since < self._limits.period_seconds:
            raise ConnectionViolationError(ErrorCode.ENHANCE_YOUR_CALM, "too many useless frames")
        self._idle_since = now
        self.idle = 0

    def count_spoilt(self, weight: int = 1) -> None:
        """Count an invalid or instantly reset stream, as in the "rapid reset" attack."""
        self.spoilt += weight
        if self.spoilt <= self._limits.spoilt_streams:
            return
        now = self._now()
        if now - self._spoilt_since < self._limits.period_seconds:
            raise ConnectionViolationError(ErrorCode.ENHANCE_YOUR_CALM, "too many streams reset")
        self._spoilt_since = now
        self.spoilt = 0


def no_time() -> float:
    """A frozen clock, which makes the limits apply to a connection's whole lifetime."""
    return 0.0

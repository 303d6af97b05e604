"""Time-outs of one HTTP/2 connection: what its peer must do by when, and whether the peer is still there.

=====================  =====================================================================
opening                its first SETTINGS frame, within ``opening_timeout``
settings               its acknowledgement of ours, within ``settings_timeout`` (RFC 9113 §6.5.3)
unfinished frames      a frame or header block, once begun, complete within ``frame_timeout``
keepalive              any byte every ``keepalive_interval``.  Otherwise a ping is sent, which must be
                       answered within ``keepalive_timeout``; grpc-go's server does the same
=====================  =====================================================================

To be cheap, a connection has one entry among the server's deadlines, and counts its turns.  The watchdog
looks at that counter four times in each interval, so it notices silence up to a quarter of the interval
late.  Time during which this process itself was suspended does not count against the peer.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Protocol

from rusd.environment import Clock
from rusd.rpc.grpc.deadlines import Deadline, Deadlines
from rusd.rpc.http2 import Connection, ErrorCode
from rusd.rpc.net.limits import ConnectionLimits

_PING = b"rusd-kal"
_LOOKS_PER_INTERVAL = 4
_LOOKS_PER_FRAME = 2
_LATE_SECONDS = 1.0
"""If a deadline fires later than this, the process was suspended for a while and has not read either."""


class Traffic(Protocol):
    """The part of the link that the watchdog looks at."""

    @property
    def turns(self) -> int:
        """How many times something was read from the peer."""

    @property
    def paused(self) -> bool:
        """Whether reading is suspended, because the peer takes no answers."""


class Watchdog:
    """Watches one connection from :meth:`start` to :meth:`stop`.

    ``wrote`` is called when there is something to send.  ``end(code, reason)`` sends GOAWAY and closes.
    ``give_up(reason)`` closes at once, because the peer seems to be gone.

    ``relieved`` returns how many times a full socket has accepted more bytes.  With it, a peer that reads
    nothing fails its ping.  Without it, such a peer is left to the link's ``stall_timeout``.
    """

    def __init__(
        self,
        http2: Connection,
        traffic: Traffic,
        *,
        clock: Clock,
        deadlines: Deadlines,
        limits: ConnectionLimits,
        wrote: Callable[[], None],
        end: Callable[[ErrorCode, str], None],
        give_up: Callable[[str], None],
        relieved: Callable[[], int] | None = None,
    ) -> None:
        self._http2 = http2
        self._traffic = traffic
        self._clock = clock
        self._deadlines = deadlines
        self._limits = limits
        self._wrote = wrote
        self._end = end
        self._give_up = give_up
        self._relieved = relieved
        self._relieved_before = 0  # when the wait for the answer to a ping began
        self._entries: dict[str, Deadline] = {}
        self._unfinished = 0  # identifies the frame that was incomplete at the last look
        self._looks_unfinished = 0
        self._turns = 0  # at the last look
        self._turns_before_ping = 0
        self._quiet_since = 0.0
        self._pinged_at = 0.0
        interval, timeout = limits.keepalive_interval, limits.keepalive_timeout
        self._pinging = interval > 0 and timeout > 0
        self._pause = limits.frame_timeout / _LOOKS_PER_FRAME
        if self._pinging:
            self._pause = min(self._pause, interval / _LOOKS_PER_INTERVAL)
        self._looks_per_frame = math.ceil(limits.frame_timeout / self._pause)

    def start(self) -> None:
        """Begin to watch."""
        self._quiet_since = self._pinged_at = self._clock.monotonic()
        self._schedule("opening", self._limits.opening_timeout, self._check_opening)
        self._schedule("look", self._pause, self._look)

    def stop(self) -> None:
        """Stop watching, because the connection is over."""
        for entry in self._entries.values():
            self._deadlines.cancel(entry)
        self._entries.clear()

    def _schedule(self, name: str, seconds: float, action: Callable[[], None]) -> None:
        self._entries[name] = self._deadlines.add(self._clock.monotonic() + seconds, action)

    # -- the beginning ------------------------------------------------------------------

    def _check_opening(self) -> None:
        if not self._http2.opened:
            self._end(ErrorCode.SETTINGS_TIMEOUT, "no SETTINGS frame in time")
        elif self._limits.settings_timeout < math.inf:
            self._schedule("opening", self._limits.settings_timeout, self._check_settings)

    def _check_settings(self) -> None:
        if self._http2.settings_acknowledged:
            return
        if self._traffic.paused:  # it may have come, and was not read
            self._schedule("opening", self._limits.settings_timeout, self._check_settings)
        else:
            self._end(ErrorCode.SETTINGS_TIMEOUT, "SETTINGS not acknowledged in time")

    # -- looking at intervals ------------------------------------------------------------

    def _look(self) -> None:
        if self._http2.closed:
            return
        if self._is_stuck():
            self._end(ErrorCode.ENHANCE_YOUR_CALM, "frame not complete in time")
            return
        if self._http2.sender.answer_probe():
            self._wrote()
        if self._pinging:
            self._look_for_life()
        self._schedule("look", self._pause, self._look)

    def _is_stuck(self) -> bool:
        """Return whether the same frame was incomplete for too many looks in a row."""
        unfinished = self._http2.unfinished
        if not unfinished or unfinished != self._unfinished or self._traffic.paused:
            self._unfinished = unfinished
            self._looks_unfinished = 0
            return False
        self._looks_unfinished += 1
        return self._looks_unfinished >= self._looks_per_frame

    def _look_for_life(self) -> None:
        now = self._clock.monotonic()
        if self._traffic.turns != self._turns:
            self._turns = self._traffic.turns
            self._quiet_since = now
            if self._limits.two_way and now - self._pinged_at >= self._limits.keepalive_interval:
                self._ping(now)  # the peer's own pings may wait behind its data, so it would hear nothing
        elif now - self._quiet_since >= self._limits.keepalive_interval and "ping" not in self._entries:
            self._turns_before_ping = self._turns
            self._ping(now)
            self._await_answer()

    def _ping(self, now: float) -> None:
        self._pinged_at = now
        self._http2.ping(_PING)
        self._wrote()

    def _await_answer(self) -> None:
        if self._relieved is not None:
            self._relieved_before = self._relieved()
        self._schedule("ping", self._limits.keepalive_timeout, self._check_answer)

    def _check_answer(self) -> None:
        entry = self._entries.pop("ping")
        if self._traffic.turns != self._turns_before_ping:
            return
        takes_nothing = self._relieved is not None and self._relieved() == self._relieved_before
        if (self._traffic.paused and not takes_nothing) or self._clock.monotonic() - entry.at > _LATE_SECONDS:
            self._await_answer()  # it may have come, and was not read
            return
        self._give_up(f"keepalive ping not acked within timeout {self._limits.keepalive_timeout:g}s")

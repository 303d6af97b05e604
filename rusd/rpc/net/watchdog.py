"""Timeouts and keepalive pings for an HTTP/2 connection.  The peer must send:

=====================  =====================================================================
opening                its first SETTINGS frame, within ``opening_timeout``
settings               its acknowledgement of ours, within ``settings_timeout`` (RFC 9113 §6.5.3)
unfinished frames      a frame or header block, once begun, complete within ``frame_timeout``
keepalive              any byte every ``keepalive_interval``.  Otherwise a ping is sent, which must be
                       answered within ``keepalive_timeout``; grpc-go's server does the same
=====================  =====================================================================

To keep this cheap, a connection has one periodic timer, and only counts its reads.  The watchdog
samples that counter four times per interval, so it notices silence up to a quarter of the interval
late.  Time during which this process itself was suspended does not count against the peer.
"""

import math
from collections.abc import Callable
from typing import Protocol

from rusd.environment import Clock
from rusd.rpc.grpc.deadlines import Deadline, Deadlines
from rusd.rpc.http2 import Connection, ErrorCode
from rusd.rpc.net.limits import ConnectionLimits

_PING = b"rusd-kal"
_CHECKS_PER_INTERVAL = 4
_CHECKS_PER_FRAME = 2
_LATE_SECONDS = 1.0
"""If a timer fires more than this late, the process was suspended, and so it wasn't reading either."""


class Traffic(Protocol):
    """The link state that the watchdog samples."""

    @property
    def reads(self) -> int:
        """The number of reads from the peer so far."""

    @property
    def paused(self) -> bool:
        """Whether reading is paused because the peer isn't reading its responses."""


class Watchdog:
    """Enforces one connection's timeouts, from :meth:`start` until :meth:`stop`.

    ``wrote`` is called when there is output to send.  ``end(code, reason)`` sends GOAWAY and closes the
    connection.  ``give_up(reason)`` closes it immediately, because the peer appears to be gone.

    ``relieved`` returns how many times a full socket has accepted more data.  If it is given, a peer that
    stops reading fails the keepalive check.  Otherwise, the link's ``stall_timeout`` handles such a peer.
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
        self._relieved_before = 0  # the value of relieved() when we started waiting for the ping ack
        self._entries: dict[str, Deadline] = {}
        self._unfinished = 0  # identifies the frame that was incomplete at the last check
        self._checks_unfinished = 0
        self._reads = 0  # the number of reads at the last check
        self._reads_before_ping = 0
        self._quiet_since = 0.0
        self._pinged_at = 0.0
        interval, timeout = limits.keepalive_interval, limits.keepalive_timeout
        self._pinging = interval > 0 and timeout > 0
        self._pause = limits.frame_timeout / _CHECKS_PER_FRAME
        if self._pinging:
            self._pause = min(self._pause, interval / _CHECKS_PER_INTERVAL)
        self._checks_per_frame = math.ceil(limits.frame_timeout / self._pause)

    def start(self) -> None:
        """Start the timers."""
        self._quiet_since = self._pinged_at = self._clock.monotonic()
        self._schedule("opening", self._limits.opening_timeout, self._check_opening)
        self._schedule("periodic", self._pause, self._check_periodically)

    def stop(self) -> None:
        """Cancel all timers, because the connection is closed."""
        for entry in self._entries.values():
            self._deadlines.cancel(entry)
        self._entries.clear()

    def _schedule(self, name: str, seconds: float, action: Callable[[], None]) -> None:
        self._entries[name] = self._deadlines.add(self._clock.monotonic() + seconds, action)

    # -- connection setup ---------------------------------------------------------------

    def _check_opening(self) -> None:
        if not self._http2.opened:
            self._end(ErrorCode.SETTINGS_TIMEOUT, "no SETTINGS frame in time")
        elif self._limits.settings_timeout < math.inf:
            self._schedule("opening", self._limits.settings_timeout, self._check_settings)

    def _check_settings(self) -> None:
        if self._http2.settings_acknowledged:
            return
        if self._traffic.paused:  # the ack may have arrived without being read
            self._schedule("opening", self._limits.settings_timeout, self._check_settings)
        else:
            self._end(ErrorCode.SETTINGS_TIMEOUT, "SETTINGS not acknowledged in time")

    # -- periodic checks -----------------------------------------------------------------

    def _check_periodically(self) -> None:
        if self._http2.closed:
            return
        if self._is_stuck():
            self._end(ErrorCode.ENHANCE_YOUR_CALM, "frame not complete in time")
            return
        if self._http2.sender.answer_probe():
            self._wrote()
        if self._pinging:
            self._check_keepalive()
        self._schedule("periodic", self._pause, self._check_periodically)

    def _is_stuck(self) -> bool:
        """Return whether the same frame has been incomplete for too many consecutive checks."""
        unfinished = self._http2.unfinished
        if not unfinished or unfinished != self._unfinished or self._traffic.paused:
            self._unfinished = unfinished
            self._checks_unfinished = 0
            return False
        self._checks_unfinished += 1
        return self._checks_unfinished >= self._checks_per_frame

    def _check_keepalive(self) -> None:
        now = self._clock.monotonic()
        if self._traffic.reads != self._reads:
            self._reads = self._traffic.reads
            self._quiet_since = now
            if self._limits.two_way and now - self._pinged_at >= self._limits.keepalive_interval:
                self._ping(now)  # the peer's own pings may be stuck behind its data, so it would time out
        elif now - self._quiet_since >= self._limits.keepalive_interval and "ping" not in self._entries:
            self._reads_before_ping = self._reads
            self._ping(now)
            self._await_ack()

    def _ping(self, now: float) -> None:
        self._pinged_at = now
        self._http2.ping(_PING)
        self._wrote()

    def _await_ack(self) -> None:
        if self._relieved is not None:
            self._relieved_before = self._relieved()
        self._schedule("ping", self._limits.keepalive_timeout, self._check_ack)

    def _check_ack(self) -> None:
        entry = self._entries.pop("ping")
        if self._traffic.reads != self._reads_before_ping:
            return
        has_read_nothing = self._relieved is not None and self._relieved() == self._relieved_before
        if (
            self._traffic.paused and not has_read_nothing
        ) or self._clock.monotonic() - entry.at > _LATE_SECONDS:
            self._await_ack()  # the ack may have arrived without being read
            return
        self._give_up(f"keepalive ping not acked within timeout {self._limits.keepalive_timeout:g}s")

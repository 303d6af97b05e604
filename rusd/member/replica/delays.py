"""etcd's warnings about late heartbeats, slow read indexes and slow transfers of snapshots.

Runbooks search the log for these lines, so the messages, fields and thresholds match etcd's.  All checks run
on ticks, so they add no cost to requests.  A line can therefore come one heartbeat interval late.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta

from rusd.base.byte_sizes import readable_size
from rusd.raft import Role
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Clock
lazy from rusd.member.replica.core import Core

LATE_HEARTBEAT = (
    "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
)
SLOW_READ_INDEX = "waiting for ReadIndex response took too long, retrying"
NO_READ_INDEX = "timed out waiting for read index response (local node might have slow network)"
OUTDATED_READ_INDEX = (
    "ignored out-of-date read index response; "
    "local node read indexes queueing up and waiting to be in sync with leader"
)
SLOW_TRANSFER = "snapshotting taking too long to transfer"

READ_INDEX_SECONDS = 0.5

TRANSFER_SECONDS = 30.0
TRANSFER_BYTES_PER_SECOND = 100 * 1024 * 1024
"""A transfer counts as slow if it takes longer than ``TRANSFER_SECONDS`` and averages less than this rate."""


class _Wait:
    """A wait that started at ``since`` and should be logged once per ``interval``."""

    def __init__(self, since: float, interval: float) -> None:
        self.since = since
        self._interval = interval
        self._warnings = 0

    def is_due(self, now: float) -> bool:
        """Return whether a warning is due: the wait has entered a new interval since the last call."""
        before, self._warnings = self._warnings, int((now - self.since) / self._interval)
        return self._warnings > before


class Delays:
    """Logs and counts a replica's delays.  All times are in seconds."""

    def __init__(
        self, core: Core, clock: Clock, log: Logger, *, tick_interval: float, request_timeout: float
    ) -> None:
        self._node = core.node
        self._reads = core.reads
        self._clock = clock
        self._log = log
        self._tick_interval = tick_interval
        self._request_timeout = request_timeout
        self._last_tick = 0.0
        self._led_term = 0  # the term in which this member was leader at the last tick, or 0
        self._read = 0  # the number of the read index request being tracked, or 0
        self._read_wait = _Wait(0.0, READ_INDEX_SECONDS)
        self._outdated_read = 0  # the last request whose late response was logged
        self._transfers: dict[_Wait, int] = {}  # the values are sizes in bytes
        self.late_heartbeats = 0
        """The number of late heartbeats, counted once per peer."""
        self.slow_read_indexes = 0
        """How many read indexes were logged as missing or out of date."""

    def ticked(self, now: float) -> None:
        """Called after each tick of the core."""
        self._check_heartbeats(now)
        self._check_read_index(now)
        self._check_outdated_read_index()
        self._check_transfers(now)

    @contextmanager
    def transfer(self, size: int) -> Iterator[None]:
        """Log warnings if the ``with`` block takes too long to send a snapshot of ``size`` bytes."""
        wait = _Wait(self._clock.monotonic(), max(TRANSFER_SECONDS, size / TRANSFER_BYTES_PER_SECOND))
        self._transfers[wait] = size
        try:
            yield
        finally:
            del self._transfers[wait]

    def _check_heartbeats(self, now: float) -> None:
        """Warn if this leader's heartbeats, sent on each tick, were more than two intervals apart."""
        node, expected = self._node, 2 * self._tick_interval
        exceeded, has_led = now - self._last_tick - expected, self._led_term == node.term
        self._last_tick, self._led_term = now, node.term if node.role is Role.LEADER else 0
        if exceeded <= 0 or not has_led:
            return
        for peer in sorted(node.progress.keys() - {node.id}):
            self.late_heartbeats += 1
            self._log.warn(
                LATE_HEARTBEAT,
                to=f"{peer:x}",
                heartbeat_interval=timedelta(seconds=self._tick_interval),
                expected_duration=timedelta(seconds=expected),
                exceeded_duration=timedelta(seconds=exceeded),
            )

    def _check_read_index(self, now: float) -> None:
        """Warn about a slow read index.  As in etcd, only one request is tracked, to limit log volume."""
        waiting = self._reads.unconfirmed()
        if self._read in waiting:
            if self._read_wait.is_due(now):
                retry = timedelta(seconds=READ_INDEX_SECONDS)
                self._log.warn(SLOW_READ_INDEX, sent_request_id=self._read, retry_timeout=retry)
            return
        if 0 < self._read <= self._reads.last_unanswered:
            self.slow_read_indexes += 1
            self._log.warn(NO_READ_INDEX, timeout=timedelta(seconds=self._request_timeout))
        self._read = waiting[-1] if waiting else 0
        if waiting:
            self._read_wait = _Wait(now, READ_INDEX_SECONDS)

    def _check_outdated_read_index(self) -> None:
        if self._reads.last_outdated != self._outdated_read:
            self._outdated_read = self._reads.last_outdated
            self.slow_read_indexes += 1
            self._log.warn(OUTDATED_READ_INDEX, received_request_id=self._outdated_read)

    def _check_transfers(self, now: float) -> None:
        for wait, size in self._transfers.items():
            if wait.is_due(now):
                taking = timedelta(seconds=now - wait.since)
                self._log.warn(SLOW_TRANSFER, taking=taking, bytes=size, size=readable_size(size))

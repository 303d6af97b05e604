"""Automatic compaction, which keeps the history for a period of time or for a number of revisions.

These are the two values of ``--auto-compaction-mode``.  The intervals match etcd's.  The leader proposes each
compaction through the log, as it would for a client.
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol

from etcdpb import rpc_pb2
from rusd.member.replica import ReplicaError
from rusd.store.mvcc import CompactedError
from rusd.store.state import STATE_ERRORS, RequestKind
lazy from rusd.base.logs import Logger
lazy from rusd.config import Retention
lazy from rusd.environment import Clock
lazy from rusd.member.replica import Replica

SAMPLES_PER_INTERVAL = 10
MAX_INTERVAL_SECONDS = 3600.0
"""The maximum time between periodic compactions.  Each still keeps a full retention period of history."""

REVISION_INTERVAL_SECONDS = 300.0


class Schedule(Protocol):
    """Decides when to compact, and which revision to compact to."""

    interval: float
    mode: str

    def sample(self, revision: int) -> None:
        """Record the store's ``revision`` at the start of an interval."""

    def due(self, now: float, revision: int) -> int:
        """Return the revision to compact to, or 0 if no compaction is due.

        ``revision`` is the store's current revision.
        """

    def done(self, now: float, revision: int) -> None:
        """Record that the history before ``revision`` was compacted."""


class PeriodicSchedule:
    """Keeps the history of the last ``period`` seconds.

    It samples the store's revision ten times per compaction interval, and remembers these revisions for one
    period.  The oldest of them is the one to compact to.  The first compaction comes after one period.
    """

    mode = "periodic"

    def __init__(self, period: float, now: float) -> None:
        self._compaction_interval = min(period, MAX_INTERVAL_SECONDS)
        self.interval = self._compaction_interval / SAMPLES_PER_INTERVAL
        self._samples: deque[int] = deque(maxlen=int(period / self.interval + 1e-6) + 1)
        self._next = now + period
        self._last_revision = 0

    def sample(self, revision: int) -> None:
        self._samples.append(revision)

    def due(self, now: float, revision: int) -> int:
        oldest = self._samples[0]
        # The caller may be a little early.  Half an interval is close enough.
        early = now + self.interval / 2 < self._next
        return 0 if early or oldest == self._last_revision else oldest

    def done(self, now: float, revision: int) -> None:
        self._last_revision = revision
        self._next = now + self._compaction_interval


class RevisionSchedule:
    """Keeps the last ``retention`` revisions."""

    interval = REVISION_INTERVAL_SECONDS
    mode = "revision"

    def __init__(self, retention: int) -> None:
        self._retention = retention
        self._last_revision = 0

    def sample(self, revision: int) -> None:
        """Do nothing, because only the revision at the end of an interval matters."""

    def due(self, now: float, revision: int) -> int:
        target = revision - self._retention
        return 0 if target <= 0 or target == self._last_revision else target

    def done(self, now: float, revision: int) -> None:
        self._last_revision = revision


def make_schedule(mode: str, retention: Retention, now: float) -> Schedule | None:
    """Return the schedule for these settings, or ``None`` if automatic compaction is off."""
    if mode == "revision":
        return RevisionSchedule(retention.revisions) if retention.revisions else None
    return PeriodicSchedule(retention.seconds, now) if retention.seconds else None


class AutoCompactor:
    """Compacts on a schedule while this member is the leader.  ``revision`` returns the current revision."""

    def __init__(
        self, replica: Replica, clock: Clock, log: Logger, schedule: Schedule, revision: Callable[[], int]
    ) -> None:
        self._replica = replica
        self._clock = clock
        self._log = log
        self._schedule = schedule
        self._revision = revision

    async def run(self) -> None:
        """Compact whenever the schedule says so.  Runs until cancelled."""
        schedule = self._schedule
        while True:
            schedule.sample(self._revision())
            await self._clock.sleep_until(self._clock.monotonic() + schedule.interval)
            target = schedule.due(self._clock.monotonic(), self._revision())
            if target and self._replica.is_leader:
                await self._compact(target)

    async def _compact(self, target: int) -> None:
        mode = self._schedule.mode
        self._log.info(f"starting auto {mode} compaction", revision=target)
        start = self._clock.monotonic()
        request = rpc_pb2.CompactionRequest(revision=target)
        try:
            await self._replica.propose_and_wait(RequestKind.COMPACT, request, term=self._replica.term)
        except CompactedError:
            pass  # a client already compacted this revision
        except (*STATE_ERRORS, ReplicaError) as error:  # for example while there is a CORRUPT alarm
            self._log.warn(f"failed auto {mode} compaction", revision=target, error=error)
            return
        now = self._clock.monotonic()
        self._schedule.done(now, target)
        self._log.info(f"completed auto {mode} compaction", revision=target, took=f"{now - start:.6f}s")

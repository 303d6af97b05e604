"""The task that runs a server's compactions.  Calls that need one to finish wait for this task."""

import sys
from collections.abc import Awaitable, Callable
from functools import partial

import trio

from rusd.base.histogram import Histogram, doubling
from rusd.base.steps import TimeBudget
from rusd.base.tasks.serial_queue import Reach, pass_point
from rusd.base.tasks.signal import Signal
from rusd.base.tasks.timeouts import rest
lazy from rusd.base.logs import Logger
lazy from rusd.base.tasks.long_work import LongWork
lazy from rusd.environment import Clock
lazy from rusd.store.mvcc import Compaction

PINNED_PAUSE_SECONDS = 0.01
"""How long a compaction waits before rechecking whether a reader still needs the history."""


class Compactor:
    """Removes old revisions, ``batch`` records at a time, with a ``pause`` in seconds after each full batch.

    There are no pauses while compactions pile up (:mod:`rusd.store.mvcc.garbage`), or after :meth:`hurry`.
    ``between_entries`` returns once no entry is partly applied.  ``reach`` is called with the name of each
    crash point.
    """

    def __init__(
        self,
        clock: Clock,
        log: Logger,
        work: LongWork,
        *,
        batch: int,
        pause: float,
        between_entries: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
        reach: Reach = lambda _point: None,
    ) -> None:
        self._pass = partial(pass_point, reach, clock)
        self._clock = clock
        self._log = log
        self._work = work
        self._batch = batch if batch > 0 else sys.maxsize
        self._pause = pause
        self._jobs: list[tuple[Compaction, trio.Event]] = []  # each event is set when its job finishes
        self._added = Signal()
        self._between_entries = between_entries
        self._hurried = 0  # how many of the first jobs run without pauses
        self._pausing = trio.CancelScope()
        # For the metrics:
        self.removed = 0  # records
        self.finished_at = 0  # when the last compaction finished, as a Unix timestamp
        self.batch_ms = Histogram(doubling(1, 13))
        self.total_ms = Histogram(doubling(100, 14))

    def add(self, job: Compaction) -> None:
        """Queue ``job`` to run after the compactions that are already queued."""
        self._jobs.append((job, trio.Event()))
        self._added.set()

    def hurry(self) -> None:
        """Run the compactions queued so far without pauses."""
        self._hurried = len(self._jobs)
        self._pausing.cancel()

    async def wait(self) -> None:
        """Wait until all compactions queued so far have finished."""
        if self._jobs:
            await self._jobs[-1][1].wait()

    async def run(self) -> None:
        """Run queued compactions one at a time, until cancelled."""
        while True:
            await self._added.wait()
            while self._jobs:
                job, ended = self._jobs[0]
                start = self._clock.monotonic()
                while not await self._step(job):
                    if not job.is_overdue and not self._hurried:
                        with trio.CancelScope() as self._pausing:
                            await rest(self._clock, self._pause)
                await self._pass("compactBeforeSetFinishedCompact")
                took = self._clock.monotonic() - start
                self.removed += job.removed
                self.finished_at = int(self._clock.time())
                self.total_ms.observe(took * 1000)
                self._log.info(
                    "finished scheduled compaction", compact_revision=job.revision, took=f"{took:.6f}s"
                )
                await self._pass("compactAfterSetFinishedCompact")
                self._jobs.pop(0)
                self._hurried = max(0, self._hurried - 1)
                ended.set()
                await trio.lowlevel.checkpoint()

    async def _step(self, job: Compaction) -> bool:
        """Process one batch, in several time slices if it is large.  Return whether the job is done."""
        busy = 0.0
        await self._pass("compactAfterAcquiredBatchTxLock")
        await self._pass("compactBeforeCommitBatch")
        end = min(job.examined + self._batch, sys.maxsize)
        while not job.done and job.examined < end:
            async with self._work.turn():
                busy += self._run_slice(job, end)
            if job.waits:
                # A large write pins the history while it is published.  Run a slice before the next entry.
                await self._between_entries()
                busy += self._run_slice(job, end)
            if job.waits:  # The environment's clock may be frozen in a test.
                await trio.sleep(PINNED_PAUSE_SECONDS)
        self.batch_ms.observe(busy * 1000)
        await self._pass("compactAfterCommitBatch")
        return job.done

    def _run_slice(self, job: Compaction, max_examined: int) -> float:
        """Advance ``job`` for one time slice, and return how many seconds that took."""
        began, sizes = self._clock.monotonic(), self._work.sizes
        next(job.steps(TimeBudget(sizes.turn_records, sizes), max_examined), None)
        return self._clock.monotonic() - began

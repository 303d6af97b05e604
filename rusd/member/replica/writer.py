"""Writing and syncing the log in a thread, so that a disk that hangs does not stop the event loop.

:meth:`LogWriter._write_batch` does the work: :func:`write_ready`, and then ``wal.sync()``.  The rest of this
module only chooses who waits for the thread, so you can skip it.

Only one batch is written at a time.  Proposals that arrive in the meantime become the next batch, so they
share one sync.

On a fast disk, waking a task through Trio takes as long as the sync itself.  So the event loop blocks until
the thread has finished, but for at most a millisecond (``log_write_wait`` of :class:`rusd.Environment`).
A :class:`SyncPolicy` skips this wait when the disk is slow.  The event loop never waits for a large batch,
so that it reads the next requests in the meantime.
"""

from collections.abc import Callable
from contextlib import aclosing
from datetime import timedelta
from enum import Enum
from functools import partial
from typing import Final

import attrs
import trio

from rusd.base.histogram import Histogram, doubling
from rusd.base.logs import Logger
from rusd.base.tasks.signal import Signal
from rusd.environment import Environment
from rusd.environment.threads import StandbyThread
from rusd.member.replica.streak import Streak
from rusd.member.storage import SnapshotMarker, StorageError, Wal, WalFailedError
from rusd.raft import HardState, Ready, Snapshot

FAST_SYNC_SECONDS: Final = 0.003
"""A sync that takes longer than this counts as slow.

This is longer than the event loop waits, because a background sync is slower: its thread competes with the
event loop for the interpreter.
"""

SLOW_SYNCS: Final = 3
"""The disk counts as slow after this many slow syncs in a row.  A shorter run may just be CPU contention."""

WARNING_SYNC_SECONDS: Final = 1.0
"""A sync that takes longer than this is logged, as in etcd."""

LARGE_BATCH_BYTES: Final = 512 * 1024
"""A batch of this size takes a millisecond or more even on a fast disk."""


class SyncPolicy:
    """Decides whether the next sync is inline, which means that the event loop waits for it.

    The decision depends on how long the last syncs took.  At first, the policy assumes a fast disk.  With
    ``allow_inline=False``, the event loop never waits.
    """

    def __init__(self, *, allow_inline: bool = True) -> None:
        self._allow_inline = allow_inline
        self._slow_in_a_row = 0

    def inline(self, now: float, *, disk_is_shared: bool) -> bool:
        """Return whether the event loop should wait for the next sync.

        ``disk_is_shared`` says whether other work, such as writing a snapshot, uses the disk too.
        """
        return self._allow_inline and not disk_is_shared and self._slow_in_a_row < SLOW_SYNCS

    def observe(self, now: float, seconds: float, *, disk_is_shared: bool) -> None:
        """Record a sync that just finished and took ``seconds``.

        The sync is ignored if ``disk_is_shared`` is true, because it says nothing about the disk's usual
        speed.
        """
        if not disk_is_shared:
            self._slow_in_a_row = self._slow_in_a_row + 1 if seconds >= FAST_SYNC_SECONDS else 0


class _State(Enum):
    """Which thread has the log file.  A batch that finishes within ``write()`` leaves the state at IDLE.

    from     to       when
    IDLE     LATE     ``write()`` returns while the standby thread still writes
    LATE     IDLE     that batch is durable; after a failure, the state stays LATE
    IDLE     WORKER   ``run()`` gives a worker thread a job, or a batch that had to wait
    WORKER   IDLE     the worker has finished or failed
    """

    IDLE = "none, so the event loop may use it"
    LATE = "the standby thread"
    WORKER = "a worker thread"


_IDLE: Final = _State.IDLE  # an enum member is slower than a global name


class LogWriter:
    """Writes the batches of one replica to the log file.

    ``persisted(ready)`` is called in the event loop when a batch becomes durable after :meth:`write` returned
    False for it.  The replica then resumes its write loop.
    """

    def __init__(
        self,
        wal: Wal,
        environment: Environment,
        log: Logger,
        persisted: Callable[[Ready], None],
        *,
        policy: SyncPolicy,
    ) -> None:
        self._wal = wal
        self._clock = environment.clock
        self._hooks = environment.hooks
        self._crash_point = environment.crash_point
        self._threads = environment.threads
        self._wait_seconds = environment.log_write_wait
        self._standby: StandbyThread | None = None  # exists during run(), if the disk can hang
        self._log = log.of_module(__name__)
        self._persisted = persisted
        self._policy = policy
        self._work = Signal()  # wakes run()
        self._state: _State = _IDLE
        self._batch: Ready | None = None  # write() has returned False for it, and it is not durable yet
        self._jobs: list[_Job] = []
        self._streak = Streak()
        self._batch_number = 0
        self._batch_seconds = 0.0  # how long the last batch took
        self._last_sync_seconds = 0.0
        self._disk_was_shared = False  # when the latest batch began
        self._space_error: OSError | None = None  # left by the thread, for the event loop to log
        self.sync_seconds = Histogram(doubling(0.001, 14))
        self.write_seconds = Histogram(doubling(0.001, 14))
        """Histograms of how long log syncs and the preceding writes took."""
        self.other_disk_users = 0
        """The number of other jobs using the disk, such as snapshot writes.

        While this is nonzero, the event loop doesn't block on batches.
        """
        self.failed = False
        """Whether a write has failed.  If so, it is unknown which of the last entries are durable."""

    @property
    def bytes_written(self) -> int:
        """The number of bytes that this process has written to the log file."""
        return self._wal.bytes_written

    @property
    def is_busy(self) -> bool:
        """Whether a background thread is using the log."""
        return self._state is not _IDLE

    def expects_batch(self) -> bool:
        """Return whether batches are arriving in quick succession and none is currently being written."""
        return not self.is_busy and self._streak.holds(self._clock.monotonic())

    def write(self, ready: Ready) -> bool:
        """Start writing and syncing the batch in ``ready``.

        Returns True if the batch is already durable, or False if a thread is still working on it.  In that
        case, don't call this method again until ``persisted`` has been called.

        Raises :class:`WalFailedError` if the log can't be written.
        """
        now = self._clock.monotonic()
        if ready.entries:
            self._streak.extend(now)
        # Jobs go first, because busy clients always have another batch.
        if self._state is not _IDLE or self._jobs:
            return self._leave_to_run(ready)
        self._disk_was_shared = self._is_disk_busy(ready)
        is_inline = self._policy.inline(now, disk_is_shared=self._disk_was_shared)
        standby, seconds = self._standby, self._wait_seconds
        try:
            if standby is not None and seconds is not None:  # a real disk
                if not standby.call(partial(self._write_batch, ready), seconds if is_inline else 0.0):
                    self._state, self._batch = _State.LATE, ready
                    return False
            elif is_inline and seconds is None:  # a disk that can't hang, such as one in memory
                self._write_batch(ready)
            else:
                return self._leave_to_run(ready)
        except (OSError, WalFailedError) as error:
            raise self._fail(error) from error
        self._note_batch(now + self._batch_seconds)
        return True

    def _leave_to_run(self, ready: Ready) -> bool:
        self._batch = ready
        self._work.set()
        return False

    def _is_disk_busy(self, ready: Ready) -> bool:
        """Return whether this batch will be slow even on a fast disk."""
        size = 0
        for entry in ready.entries:
            size += len(entry.data)
        return self.other_disk_users > 0 or size >= LARGE_BATCH_BYTES

    def prepare_space(self) -> None:
        """Zero-fill the file beyond the end of the log to speed up later syncs.

        Called by the thread that just wrote a batch.
        """
        try:
            self._wal.prepare_space()
        except OSError as error:
            # This does no harm: batches can be written without prepared space.  The next call tries again.
            self._space_error = error

    async def with_log(self, work: Callable[[Wal], None]) -> None:
        """Call ``work`` with the log file in a thread, while no batch is being written.

        Raises the :class:`OSError` or :class:`~rusd.member.storage.StorageError` that ``work`` raises.  A
        :class:`~rusd.member.storage.WalFailedError` is raised by :meth:`run` instead, because the server must
        stop.
        """
        job = _Job(work)
        self._jobs.append(job)
        self._work.set()
        await job.done.wait()
        if job.error is not None:
            raise job.error

    async def run(self) -> None:
        """Run the work that needs a thread: batches from :meth:`write` and jobs from :meth:`with_log`.

        Runs until cancelled, or raises :class:`WalFailedError`.
        """
        if self._wait_seconds is None:
            await self._serve()
            return
        try:
            async with aclosing(StandbyThread("rusd log writer")) as standby:
                await self._serve_with(standby)
        except (OSError, WalFailedError) as error:  # from the batch that was in progress at shutdown
            raise self._fail(error) from error

    async def _serve_with(self, standby: StandbyThread) -> None:
        self._standby = standby
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._finish_late_batches, standby, name="late syncs")
                await self._serve()
        finally:
            self._standby = None

    async def _finish_late_batches(self, standby: StandbyThread) -> None:
        """Call ``persisted`` for each batch that becomes durable after :meth:`write` has returned.

        This task is always waiting for the thread, so such a batch costs only one event loop iteration.  On a
        disk that takes a millisecond or more to sync, most batches take this path.
        """
        while True:
            try:
                await standby.finish()
            except (OSError, WalFailedError) as error:
                raise self._fail(error) from error
            self._state = _IDLE
            if self._jobs:
                self._work.set()
            self._finish_batch()

    def _finish_batch(self) -> None:
        ready, self._batch = self._batch, None
        assert ready is not None
        self._note_batch(self._clock.monotonic())
        self._persisted(ready)

    async def _serve(self) -> None:
        while True:
            await self._work.wait()
            while self._state is _IDLE and (self._batch is not None or self._jobs):
                await self._do_next()

    async def _do_next(self) -> None:
        """Do one job or batch.  Even if cancelled, this waits until the thread is done with the log file."""
        ready = None if self._jobs else self._batch  # jobs go first, as in write()
        self._state = _State.WORKER
        try:
            if ready is None:
                await self._do(self._jobs.pop(0))
            else:
                self._disk_was_shared = self._is_disk_busy(ready)
                await self._threads.run(self._write_batch, ready)
        except (OSError, WalFailedError) as error:
            raise self._fail(error) from error
        finally:
            self._state = _IDLE
        if ready is not None:
            self._finish_batch()

    async def _do(self, job: _Job) -> None:
        try:
            await self._threads.run(job.work, self._wal)
        except WalFailedError:
            raise
        except (OSError, StorageError) as error:
            job.error = error
        job.done.set()

    def _note_batch(self, now: float) -> None:
        self._policy.observe(now, self._batch_seconds, disk_is_shared=self._disk_was_shared)
        if self._last_sync_seconds > WARNING_SYNC_SECONDS:
            took = timedelta(seconds=self._last_sync_seconds)
            self._log.warn(
                "slow fdatasync", took=took, expected_duration=timedelta(seconds=WARNING_SYNC_SECONDS)
            )
        if self._space_error is not None:
            self._log.warn("failed to prepare space for the write-ahead log", error=self._space_error)
            self._space_error = None

    def _write_batch(self, ready: Ready) -> None:
        self._batch_number += 1
        start = self._clock.monotonic()
        reach = self._crash_point
        if reach is not None and ready.snapshot is not None:
            reach("raftBeforeSaveSnap")
            reach("raftBeforeWALSaveSnaphot")
        write_ready(self._wal, ready)
        written = self._clock.monotonic()
        self._hooks.before_sync(self._batch_number)
        if reach is not None:
            if ready.snapshot is not None:
                reach("raftAfterSaveSnap")
            reach("walBeforeSync")
        self._wal.sync()
        if reach is not None:
            reach("walAfterSync")
        synced = self._clock.monotonic()
        self.write_seconds.observe(written - start)
        self.sync_seconds.observe(synced - written)
        self._batch_seconds = synced - start
        self._last_sync_seconds = synced - written
        self.prepare_space()

    def _fail(self, error: Exception) -> WalFailedError:
        self.failed = True
        self._log.fatal("failed to write the log; nothing more can be acknowledged", error=str(error))
        return WalFailedError(str(error))


class _Job:
    """A job submitted through :meth:`LogWriter.with_log`."""

    def __init__(self, work: Callable[[Wal], None]) -> None:
        self.work = work
        self.done = trio.Event()
        self.error: Exception | None = None


def write_ready(wal: Wal, ready: Ready) -> None:
    """Write the batch in ``ready``.  The batch is durable after the next ``wal.sync()``.

    If the batch contains a snapshot from the leader, all old entries are deleted from the log.
    The docstring of :mod:`rusd.member.replica.transfers` explains why this is safe if the server crashes.

    Raises the errors of :meth:`rusd.member.storage.Wal.write`.
    """
    if ready.snapshot is not None:
        assert ready.hard_state is not None
        _mark_received(wal, ready.snapshot, ready.hard_state)
        wal.sync()
    wal.write(ready.hard_state, ready.entries)


def _mark_received(wal: Wal, snapshot: Snapshot, hard_state: HardState) -> None:
    marker = SnapshotMarker(snapshot.index, snapshot.term, snapshot.configuration)
    # The stored commit index must not be higher than the snapshot's index, because the log does not contain
    # any later entries yet.
    state = attrs.evolve(hard_state, commit=min(hard_state.commit, snapshot.index))
    wal.mark_snapshot(marker, state, resets_log=True)

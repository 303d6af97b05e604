"""One time slice per event loop iteration, shared by any number of short jobs.

:class:`~rusd.base.tasks.long_work.LongWork` runs one job per iteration.  That is too slow for jobs that take
microseconds and must keep up with the clients' writes, such as converting watch responses to JSON.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import trio

Job = Callable[[int], int]
"""Takes the microseconds that it may use, and returns an estimate of those that it has used."""


class _Waiter:
    def __init__(self, job: Job) -> None:
        self.job = job
        self.task = trio.lowlevel.current_task()
        self.has_run = False
        self.error: Exception | None = None


class SharedSlice:
    """Runs jobs in turn, and lets other tasks run whenever the jobs have used ``microseconds``.

    It has no task of its own.  One of the waiting tasks runs all jobs that fit into the next slice.
    """

    def __init__(self, microseconds: int = 2500) -> None:
        self._microseconds = self._left = microseconds
        self._waiters: deque[_Waiter] = deque()

    async def run(self, job: Job, *, is_urgent: bool = False) -> None:
        """Run ``job``, immediately if time is left.  The wait for a later slice can't be cancelled.

        An urgent job goes to the front of the queue.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._left > 0 and not self._waiters:
            self._left -= job(self._left)
            return
        waiter = _Waiter(job)
        self._waiters.insert(0 if is_urgent else len(self._waiters), waiter)
        if len(self._waiters) == 1:
            await trio.lowlevel.cancel_shielded_checkpoint()
        else:
            await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)
        while not waiter.has_run:
            self._run_slice(waiter)
            if not waiter.has_run:  # urgent jobs have used the slice, so this task also runs the next one
                await trio.lowlevel.cancel_shielded_checkpoint()
        if waiter.error is not None:
            raise waiter.error

    def _run_slice(self, first: _Waiter) -> None:
        self._left = self._microseconds
        while self._waiters and self._left > 0:
            waiter = self._waiters.popleft()
            try:
                self._left -= waiter.job(self._left)
            except Exception as error:
                waiter.error = error
            waiter.has_run = True
            if waiter is not first:
                trio.lowlevel.reschedule(waiter.task)
        if self._waiters and first.has_run:
            trio.lowlevel.reschedule(self._waiters[0].task)

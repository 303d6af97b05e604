"""One time slice per event loop iteration, shared by any number of short jobs.

:class:`~rusd.base.tasks.long_work.LongWork` runs one job per iteration.  That is too slow for jobs that take
microseconds and must keep up with the clients' writes, such as converting watch responses to JSON.
"""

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

    The ``queues`` take turns to begin a slice, so a job never waits for all jobs of another queue.
    """

    def __init__(self, microseconds: int = 2500, queues: int = 1) -> None:
        self._microseconds = self._left = microseconds
        self._queues: list[deque[_Waiter]] = [deque() for _ in range(queues)]
        self._order = deque(self._queues)
        self._waiting = 0

    async def run(self, job: Job, *, queue: int = 0, is_urgent: bool = False) -> None:
        """Run ``job``, immediately if time is left.  The wait for a later slice can't be cancelled.

        An urgent job goes to the front of its queue.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._left > 0 and not self._waiting:
            self._left -= job(self._left)
            return
        waiter = _Waiter(job)
        waiters = self._queues[queue]
        waiters.insert(0 if is_urgent else len(waiters), waiter)
        self._waiting += 1
        if self._waiting == 1:
            await trio.lowlevel.cancel_shielded_checkpoint()
        else:
            await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)
        while not waiter.has_run:
            self._run_slice(waiter)
            if not waiter.has_run:  # other jobs have used the slice, so this task also runs the next one
                await trio.lowlevel.cancel_shielded_checkpoint()
        if waiter.error is not None:
            raise waiter.error

    def _run_slice(self, first: _Waiter) -> None:
        self._left = self._microseconds
        self._order.rotate()
        for waiters in self._order:
            while waiters and self._left > 0:
                waiter = waiters.popleft()
                self._waiting -= 1
                try:
                    self._left -= waiter.job(self._left)
                except Exception as error:
                    waiter.error = error
                waiter.has_run = True
                if waiter is not first:
                    trio.lowlevel.reschedule(waiter.task)
        if self._waiting and first.has_run:
            trio.lowlevel.reschedule(next(each[0] for each in self._order if each).task)

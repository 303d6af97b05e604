"""Spreads the wakeup or cancellation of thousands of tasks over several event loop iterations.

Trio runs all runnable tasks in the same iteration.  If 3,000 waiting Lock calls are cancelled together, that
iteration takes 190 ms.  The same happens if a new leader wakes thousands of Observe calls.
"""

from collections import deque
from collections.abc import Callable
from typing import NoReturn

import trio


class Pacer:
    """Wakes at most ``max_at_once`` sleeping tasks per event loop iteration."""

    def __init__(self, max_at_once: int = 16) -> None:
        self._room = max_at_once
        self._delayed: deque[trio.lowlevel.Task] = deque()

    def cancelled(self, task: trio.lowlevel.Task) -> trio.lowlevel.Abort:
        """Wake a cancelled ``task``, now or later.  The task must call :meth:`woke` when it resumes."""
        return trio.lowlevel.Abort.SUCCEEDED if self.admit(task) else trio.lowlevel.Abort.FAILED

    def admit(self, task: trio.lowlevel.Task) -> bool:
        """Return True if ``task`` may resume now, or else queue it.  It must call :meth:`woke` later."""
        if self._room:
            self._room -= 1
            return True
        self._delayed.append(task)
        return False

    def woke(self) -> None:
        """Record that a task has resumed, and wake the next one that is waiting, if any."""
        if self._delayed:
            trio.lowlevel.reschedule(self._delayed.popleft())
        else:
            self._room += 1


class Sleeper:
    """Lets one task sleep until ``pacer`` delivers its wakeup or its cancellation."""

    def __init__(self, pacer: Pacer) -> None:
        self._pacer = pacer
        self._task: trio.lowlevel.Task | None = None
        self._raise_cancelled: Callable[[], NoReturn] | None = None

    def wake(self) -> None:
        """Wake the task.  Does nothing if it isn't sleeping."""
        task, self._task = self._task, None
        if task is not None and self._pacer.admit(task):
            trio.lowlevel.reschedule(task)

    async def sleep(self) -> None:
        """Wait for :meth:`wake`.  This is a checkpoint."""
        self._task = trio.lowlevel.current_task()
        try:
            await trio.lowlevel.wait_task_rescheduled(self._abort)
            if self._raise_cancelled is not None:
                self._raise_cancelled()
        finally:
            self._raise_cancelled = None
            self._pacer.woke()

    async def pause(self) -> None:
        """Let other tasks run, and resume at the pacer's rate.  This is a checkpoint."""
        if self._pacer.admit(trio.lowlevel.current_task()):
            await trio.lowlevel.cancel_shielded_checkpoint()
        else:
            await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)
        self._pacer.woke()
        await trio.lowlevel.checkpoint_if_cancelled()

    def _abort(self, raise_cancelled: Callable[[], NoReturn]) -> trio.lowlevel.Abort:
        task, self._task, self._raise_cancelled = self._task, None, raise_cancelled
        if task is None:  # it was woken, and is already in the pacer's queue
            return trio.lowlevel.Abort.FAILED
        return self._pacer.cancelled(task)

"""A reusable wake-up signal for a single task.

It works like a :class:`trio.Event` that resets itself.  With Trio's class, every wait would need a new
object, and the connection, stream and replica tasks wait constantly.
"""

import trio


class Signal:
    """A flag that one task waits for.  A :meth:`set` before the wait is not lost.

    Several calls to :meth:`set` may wake the task only once, and the task may already have done the work
    behind some of them.  So after waking, it must check what needs to be done.
    """

    __slots__ = ("_set", "_task")

    def __init__(self) -> None:
        self._set = False
        self._task: trio.lowlevel.Task | None = None

    def set(self) -> None:
        """Wake the waiting task.  If there is none, the next wait returns immediately."""
        self._set = True
        if self._task is not None:
            task, self._task = self._task, None
            trio.lowlevel.reschedule(task)

    async def wait(self) -> None:
        """Wait until the flag is set, then clear it.  This is always a checkpoint.

        Raises :class:`trio.BusyResourceError` if another task is waiting.
        """
        if self._set:
            await trio.lowlevel.checkpoint()
        else:
            if self._task is not None:
                raise trio.BusyResourceError("another task is already waiting for this signal")
            self._task = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._forget)
        self._set = False

    def _forget(self, _: object) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED

"""Batches output that is queued outside a connection's read callback into one send per connection.

The replica completes many calls on many connections together, and a watch stream's task writes whenever there
are events.  Each connection with new output is marked, and :meth:`Flusher.flush` then sends once for each.

A writer doesn't have to call :meth:`Flusher.flush`.  The first mark wakes a task in :meth:`Flusher.run`,
which flushes in the same event loop iteration or the next.  The exception is a writer that calls
:meth:`Flusher.expect` first, which is a promise to flush.  If it doesn't, its output waits for the next
flush.
"""

from functools import partial
from typing import Protocol

import trio


class Flushable(Protocol):
    """A connection that may have buffered output."""

    def flush(self) -> None:
        """Send as much as possible without blocking.  This must not raise."""


class Flusher:
    """Tracks the connections that need flushing.  All of a server's listeners share one instance."""

    def __init__(self) -> None:
        self._marked: dict[Flushable, None] = {}
        self._parked: list[trio.lowlevel.Task] = []
        self._expected = False

    def expect(self) -> None:
        """Promise to call :meth:`flush` before yielding, so that :meth:`mark` doesn't need to wake a task."""
        self._expected = True

    def mark(self, connection: Flushable) -> None:
        """Schedule ``connection`` to be flushed."""
        if not self._marked and self._parked and not self._expected:
            trio.lowlevel.reschedule(self._parked.pop())
        self._marked[connection] = None

    def flush(self) -> None:
        """Flush every marked connection."""
        self._expected = False
        while self._marked:  # sending may wake streams that write more
            marked, self._marked = self._marked, {}
            for connection in marked:
                connection.flush()

    async def run(self) -> None:
        """Flush marked connections in the background.  Never returns.

        Each listener runs this task, and any one of them can flush all connections.
        """
        try:
            while True:
                if self._marked:
                    await trio.lowlevel.checkpoint()
                else:
                    await self._park()
                self.flush()
        finally:
            if self._marked and self._parked:  # cancelled with marks left, so another task must take them
                trio.lowlevel.reschedule(self._parked.pop())

    async def _park(self) -> None:
        """Sleep until :meth:`mark` wakes this task."""
        task = trio.lowlevel.current_task()
        self._parked.append(task)
        await trio.lowlevel.wait_task_rescheduled(partial(self._abort, task))

    def _abort(self, task: trio.lowlevel.Task, _: object) -> trio.lowlevel.Abort:
        self._parked.remove(task)
        return trio.lowlevel.Abort.SUCCEEDED

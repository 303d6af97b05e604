"""Shares the event loop among long-running jobs.

A long job runs in slices, and lets other tasks run after each one.  That is not enough if there are many such
jobs, because each would run a slice in every event loop iteration.  A hundred jobs would keep the other tasks
waiting for a hundred slices.

So all of a server's long jobs share one :class:`LongWork`, which runs one slice per iteration, round-robin.
Applying log entries, writing the log and serving connections don't use it, so they never queue behind these
jobs.
"""

from collections.abc import AsyncIterator, Callable, MutableSet
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import trio

from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import Steps, TimeBudget, discard_steps
from rusd.base.tasks.signal import Signal


class LongWork:
    """A round-robin scheduler for a server's long-running jobs.

    ``after_slice`` is called after each slice; see :class:`rusd.environment.Environment`.
    """

    def __init__(self, after_slice: Callable[[], None] = lambda: None, sizes: Sizes = SIZES) -> None:
        self.sizes = sizes
        self._after_slice = after_slice
        self._lock = trio.Lock()  # serves waiting jobs in FIFO order
        self._garbage: list[list[Any] | dict[Any, Any] | MutableSet[Any]] = []
        self._dirty = Signal()
        self._collecting: dict[int, trio.CapacityLimiter] = {}

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait for the job's turn, and run the body of ``async with`` as one slice.  This is a checkpoint."""
        async with self._lock:
            yield
            self._after_slice()

    async def run[T](self, steps: Steps[T], budget: TimeBudget, *, slices_per_turn: int = 1) -> T:
        """Run ``steps`` to completion and return the result.  ``budget`` is the time budget that they use.

        A job with short slices can set ``slices_per_turn`` to run several at a time.  If this call is
        cancelled, the generator is closed.
        """
        try:
            while True:
                async with self.turn():
                    budget.left = slices_per_turn * self.sizes.turn_records
                    try:
                        next(steps)
                    except StopIteration as stop:
                        return stop.value  # type: ignore[no-any-return]
        finally:
            steps.close()

    def collecting(self, size: int) -> AbstractAsyncContextManager[None]:
        """Wait until a job may collect a list of about ``size`` bytes, and do that in the ``async with``.

        A list counts against the clients' limit only when it is complete, so few may be incomplete.  Each
        waits only for lists of a similar size, because a short one would take much longer otherwise.
        """
        size = 4 ** ((size.bit_length() + 1) // 2)
        if size not in self._collecting:
            self._collecting[size] = trio.CapacityLimiter(max(2, self.sizes.buffered_bytes // 4 // size))
        return self._collecting[size]

    def discard(self, collection: list[Any] | dict[Any, Any] | MutableSet[Any]) -> None:
        """Free a large collection incrementally.  It must not be used after this call."""
        self._garbage.append(collection)
        self._dirty.set()

    async def clean_up(self) -> None:
        """Free the discarded collections.  Runs until cancelled."""
        budget = TimeBudget(0, self.sizes)
        while True:
            await self._dirty.wait()
            garbage, self._garbage = self._garbage, []
            await self.run(discard_steps(garbage, budget), budget)

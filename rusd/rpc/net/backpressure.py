"""The Trio side of the memory budget, whose rules are in :mod:`rusd.rpc.grpc.budget`."""

from __future__ import annotations

from typing import Final

import trio

from rusd.base.tasks.signal import Signal
from rusd.base.tasks.timeouts import rest
from rusd.environment import Clock
from rusd.rpc.grpc.bounds import BOUNDS
from rusd.rpc.grpc.budget import Budget
from rusd.rpc.net.handler_task import CURRENT_CALL

CHECK_SECONDS: Final = 0.1


class Backpressure:
    """A ``budget`` of ``limit`` bytes in which large work can wait, and the task that resumes that work."""

    def __init__(self, limit: int, clock: Clock) -> None:
        self._clock = clock
        self._is_full = Signal()
        self.budget = Budget(limit, on_full=self._is_full.set)

    async def run(self) -> None:
        """Check the budget periodically while it is full, or work is waiting.  Runs until cancelled."""
        while True:
            await self._is_full.wait()
            await rest(self._clock, CHECK_SECONDS)
            while self.budget.resume_some():
                await rest(self._clock, CHECK_SECONDS)


async def wait_for_room(budget: Budget, size: int) -> None:
    """Wait until ``size`` more bytes may be buffered.  The caller must report them before it next yields.

    A call with a large request doesn't wait, because it frees that memory only when it ends.  This is a
    checkpoint only if it waits.
    """
    call = CURRENT_CALL.get()
    if budget.is_full and (call is None or call.held_bytes < BOUNDS.grain_bytes):
        has_room = trio.Event()
        budget.wait(has_room.set, size)
        try:
            await has_room.wait()
        finally:
            budget.stop_waiting(has_room.set)

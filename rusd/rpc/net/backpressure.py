"""The Trio side of the memory budget, whose rules are in :mod:`rusd.rpc.grpc.budget`."""

from __future__ import annotations

from typing import Final

from rusd.base.tasks.signal import Signal
from rusd.base.tasks.timeouts import rest
from rusd.environment import Clock
from rusd.rpc.grpc.budget import Budget

CHECK_SECONDS: Final = 0.1


class Backpressure:
    """A ``budget`` of ``limit`` bytes in which large work can wait, and the task that resumes that work."""

    def __init__(self, limit: int, clock: Clock) -> None:
        self._clock = clock
        self._needs_checks = Signal()
        self.budget = Budget(limit, on_full=self._needs_checks.set)

    async def run(self) -> None:
        """Check the budget periodically while it is full, or work is waiting.  Runs until cancelled."""
        while True:
            await self._needs_checks.wait()
            await rest(self._clock, CHECK_SECONDS)
            if self.budget.resume_some():
                self._needs_checks.set()

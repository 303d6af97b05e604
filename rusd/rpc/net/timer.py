"""The task that fires the timers in a :class:`rusd.rpc.grpc.deadlines.Deadlines` heap."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from rusd.base.logs import Logger
from rusd.environment import Clock
from rusd.rpc.grpc.deadlines import Deadlines

_MAX_ACTIONS: Final = 16
"""The maximum number of timers to fire between checkpoints, because thousands may expire together."""

_LATE_SECONDS: Final = 1.0
_ROUNDS_IF_LATE: Final = 8
"""How many event loop iterations to wait after a late wakeup, which means that the process was suspended.

This lets connections read the data that arrived in the meantime before they time out.
"""


class Timer:
    """A timer heap, together with the task that fires its timers."""

    def __init__(self, clock: Clock, log: Logger) -> None:
        self._clock = clock
        self._log = log
        self._sleep = trio.CancelScope()
        self.deadlines = Deadlines(self._on_earlier)

    def _on_earlier(self) -> None:
        self._sleep.cancel()

    async def run(self) -> None:
        """Fire each timer when it is due.  Never returns."""
        deadlines = self.deadlines
        while True:
            with trio.CancelScope() as self._sleep:
                at = deadlines.arm()
                if at is None:
                    await trio.sleep_forever()
                else:
                    await self._clock.sleep_until(at)
            if at is not None and self._clock.monotonic() - at > _LATE_SECONDS:
                for _ in range(_ROUNDS_IF_LATE):
                    await trio.lowlevel.checkpoint()
            while self._expire() == _MAX_ACTIONS:
                await trio.lowlevel.checkpoint()

    def _expire(self) -> int:
        """Fire a batch of due timers, and return how many fired.

        If an action raises, the error is logged, and the other actions still run.
        """
        while True:
            try:
                return self.deadlines.expire(self._clock.monotonic(), _MAX_ACTIONS)
            except Exception as error:
                self._log.error("deadline action failed", error=error)


@contextmanager
def within(seconds: float, deadlines: Deadlines, clock: Clock) -> Iterator[None]:
    """Cancel the block and raise :class:`TimeoutError` if it takes more than ``seconds``."""
    with trio.CancelScope() as scope:
        entry = deadlines.add(clock.monotonic() + seconds, scope.cancel)
        try:
            yield
        finally:
            deadlines.cancel(entry)
    if scope.cancelled_caught:
        raise TimeoutError(f"timed out after {seconds:g} s")

"""A lease clock that tests can freeze and advance."""

import trio

from rusd.control.arguments import check_seconds
from rusd.environment import Clock


class LeaseClock:
    """A :class:`~rusd.environment.Clock` that follows the ``base`` clock, and can also jump forward.

    If ``frozen`` is true, it moves only when it is advanced.  Leases then never expire on their own, no
    matter how slow a test is.
    """

    def __init__(self, base: Clock, *, frozen: bool = False) -> None:
        self._base = base
        self._frozen_at = base.monotonic() if frozen else None
        self._ahead = 0.0
        self._sleeps: set[trio.CancelScope] = set()  # cancelled when the clock jumps

    def monotonic(self) -> float:
        return self._ahead + (self._base.monotonic() if self._frozen_at is None else self._frozen_at)

    def time(self) -> float:
        return self._ahead + self._base.time()

    async def sleep_until(self, deadline: float) -> None:
        await trio.lowlevel.checkpoint()
        while self.monotonic() < deadline:
            with trio.CancelScope() as sleep:
                self._sleeps.add(sleep)
                try:
                    if self._frozen_at is not None:
                        await trio.sleep_forever()
                    await self._base.sleep_until(deadline - self._ahead)
                finally:
                    self._sleeps.remove(sleep)

    def freeze(self) -> None:
        """Stop the clock, so that only :meth:`advance` moves it."""
        if self._frozen_at is None:
            self._frozen_at = self._base.monotonic()

    def advance(self, seconds: float) -> None:
        """Move the clock forward by ``seconds``, without waiting."""
        check_step(seconds)
        self._ahead += seconds
        for sleep in self._sleeps:
            sleep.cancel()


def check_step(seconds: float) -> None:
    """Raise :class:`ValueError` unless a clock can be advanced by ``seconds``."""
    check_seconds("the time to advance", seconds)

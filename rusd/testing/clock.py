"""Clocks for tests."""

import trio


class ManualClock:
    """A :class:`~rusd.environment.Clock` that doesn't move until the test calls :meth:`advance`.

    Several servers may share one.  Unlike Trio's ``MockClock``, it only affects the server's timers, so it
    works with real sockets, threads and clients.

    Args:
        start: The initial value of :meth:`monotonic`, in seconds.
        epoch: The initial value of :meth:`time`, in seconds since 1970.
    """

    def __init__(self, *, start: float = 1000.0, epoch: float = 1_700_000_000.0) -> None:
        self._now = start
        self._epoch = epoch - start
        self._sleepers = trio.lowlevel.ParkingLot()

    def monotonic(self) -> float:
        return self._now

    def time(self) -> float:
        return self._epoch + self._now

    async def sleep_until(self, deadline: float) -> None:
        await trio.lowlevel.checkpoint()
        while self._now < deadline:
            await self._sleepers.park()

    def advance(self, seconds: float) -> None:
        """Move the clock forward by ``seconds``, firing any timers that become due.  Call it in the server's
        event loop.

        Raises:
            ValueError: ``seconds`` is negative.
        """
        if seconds < 0:
            raise ValueError(f"a clock only moves forwards, so seconds must be 0 or more, not {seconds}")
        self._now += seconds
        self._sleepers.unpark_all()


class TrioClock:
    """A :class:`~rusd.environment.Clock` that follows Trio's clock.

    Under Trio's ``MockClock(autojump_threshold=0)``, minutes of server time pass almost instantly.  That
    requires an in-memory disk and network, and :class:`~rusd.testing.InlineThreads`.

    Args:
        epoch: The value of :meth:`time` when Trio's clock shows 0, in seconds since 1970.
    """

    def __init__(self, *, epoch: float = 1_700_000_000.0) -> None:
        self._epoch = epoch

    def monotonic(self) -> float:
        return trio.current_time()

    def time(self) -> float:
        return self._epoch + trio.current_time()

    async def sleep_until(self, deadline: float) -> None:
        if deadline == float("inf"):
            await trio.sleep_forever()
        await trio.sleep_until(deadline)

"""The clock interface, with monotonic time, wall-clock time and sleeping, and its real implementation."""

import time
from typing import Protocol

import trio


class Clock(Protocol):
    """An interface for reading the time and sleeping.  All times are in seconds.

    Any object with these methods can be a server's clock.  :class:`rusd.testing.ManualClock` is an
    implementation that tests advance manually.

    Example:
        import time

        import rusd.testing
        import trio


        class DayAhead:
            def monotonic(self):
                return time.monotonic()

            def time(self):
                return time.time() + 24 * 3600

            async def sleep_until(self, deadline):
                await trio.sleep(max(0, deadline - time.monotonic()))

        async def main():
            environment = rusd.testing.make_environment(clock=DayAhead())
            async with rusd.serve(rusd.testing.local_config(), environment):
                print(environment.log_sink.lines[0])  # has tomorrow's date

        trio.run(main)
    """

    def monotonic(self) -> float:
        """Return the time in seconds since an arbitrary starting point.  The value never decreases."""

    def time(self) -> float:
        """Return the time in seconds since the Unix epoch.  Use this for log lines and ids, never for
        deadlines.
        """

    async def sleep_until(self, deadline: float) -> None:
        """Wait until :meth:`monotonic` has reached ``deadline``.  Even if the deadline has passed, this lets
        other tasks run and can be cancelled.  (Trio calls that a checkpoint.)
        """


class RealClock:
    """The system clock.  Sleeping is implemented with Trio."""

    # Avoid the overhead of wrapper methods, because each Put reads the clock eight times.
    monotonic = staticmethod(time.monotonic)
    time = staticmethod(time.time)

    async def sleep_until(self, deadline: float) -> None:
        # Trio keeps its own time base; only the difference carries over.
        await trio.sleep(max(0.0, deadline - time.monotonic()))

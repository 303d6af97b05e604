"""Trio clocks that hide stalls of the machine from a test."""

import time

import trio
import trio.testing

LONGEST_STEP_SECONDS = 0.05
"""If the event loop is late by more than this, it counts as stalled."""


def require_mock_clock() -> None:
    """Fail unless the test runs on simulated time."""
    # pytest-trio ignores a clock that comes from `usefixtures`, or through another fixture.
    clock = trio.lowlevel.current_clock()
    assert isinstance(clock, trio.testing.MockClock), "add autojump_clock to the test's own arguments"


class StallFreeClock(trio.abc.Clock):
    """Real time, minus the time during which the event loop was stalled.

    It is for tests that can't use a mock clock, because they work with real threads or processes.
    """

    def __init__(self) -> None:
        self._now = self._read_at = time.monotonic()
        self._sleep_seconds = 0.0  # how long the loop planned to sleep after the last reading

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        before, self._read_at = self._read_at, time.monotonic()
        self._now += min(self._read_at - before, self._sleep_seconds + LONGEST_STEP_SECONDS)
        self._sleep_seconds = 0.0
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        self._sleep_seconds = max(0.0, deadline - self.current_time())
        return self._sleep_seconds

"""Planning faults from the test's thread."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from rusd.testing.event_loop import EventLoop
from rusd.testing.faulty import Faulty

T = TypeVar("T")


class CountingLoop(EventLoop):
    """Counts the functions submitted to the event loop, and calls them immediately."""

    def __init__(self) -> None:
        super().__init__()
        self.calls = 0

    def call(self, function: Callable[[], T]) -> T:
        self.calls += 1
        return function()


def test_faults_and_calls_change_only_in_the_event_loop() -> None:
    """The server uses both lists there, and a concurrent change would make calls fail."""
    loop = CountingLoop()
    faulty = Faulty(loop)
    faulty.clear_faults()
    faulty.clear_calls()
    assert loop.calls == 2

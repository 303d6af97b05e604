"""Simulated time and randomness.  Nothing ever waits, because the clock jumps to the next event."""

import heapq
import random
from collections.abc import Callable

Action = Callable[[], None]


class Scheduler:
    """Runs actions in order of their time, in milliseconds.  Ties run in the order of scheduling."""

    def __init__(self) -> None:
        self.now = 0
        self.events = 0
        self._heap: list[tuple[int, int, Action]] = []
        self._sequence = 0

    def after(self, delay: int, action: Action) -> None:
        """Run ``action`` in ``delay`` milliseconds."""
        self._sequence += 1
        heapq.heappush(self._heap, (self.now + delay, self._sequence, action))

    def run_until(self, time: int) -> None:
        """Run all actions that are due up to ``time``."""
        heap = self._heap
        while heap and heap[0][0] <= time:
            self.now, _, action = heapq.heappop(heap)
            self.events += 1
            action()
        self.now = time


class Chance:
    """All randomness of a run, derived from one seed, with a separate stream for each purpose.

    With separate streams, removing one decision from a schedule barely changes the delays and losses in the
    rest of the run.  Shrinking depends on that.
    """

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self._streams: dict[str, random.Random] = {}

    def stream(self, name: str) -> random.Random:
        """Return the stream with this name.  A string seed gives the same numbers in every process."""
        if name not in self._streams:
            self._streams[name] = random.Random(f"{self.seed}/{name}")
        return self._streams[name]

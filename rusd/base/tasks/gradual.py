"""Apply an action to thousands of items, a few per event loop iteration.

For example, ending a stream takes 0.1 to 0.3 ms, most of it in the stream's cancelled task.  A server that
ended 100,000 streams at once would answer nothing else for ten seconds.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from rusd.base.tasks.signal import Signal


class Gradual:
    """Runs at most ``per_round`` actions per event loop iteration, serving its jobs round-robin."""

    def __init__(self, per_round: int = 16) -> None:
        self._per_round = per_round
        self._jobs: deque[tuple[list[Any], Callable[[Any], None], Callable[[], None] | None]] = deque()
        self._wake = Signal()

    def for_each[T](
        self, items: list[T], action: Callable[[T], None], then: Callable[[], None] | None = None
    ) -> None:
        """Schedule ``action`` for each of ``items``, followed by the callback ``then``.

        :meth:`run` makes the calls.  Neither callback may raise.
        """
        if items:
            self._jobs.append((items[::-1], action, then))
            self._wake.set()
        elif then is not None:
            then()

    async def run(self) -> None:
        """Run the actions.  Never returns."""
        while True:
            await self._wake.wait()
            for _ in range(self._per_round):
                if self._jobs:
                    self._run_one()
            if self._jobs:
                self._wake.set()

    def _run_one(self) -> None:
        job = items, action, then = self._jobs.popleft()
        action(items.pop())
        if items:
            self._jobs.append(job)
        elif then is not None:
            then()

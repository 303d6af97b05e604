"""Limits how many new connections are served in each event loop iteration.

Thousands of clients may connect, send data or disconnect at the same time.  Serving all of them in one
iteration would delay other clients' requests.
"""

from collections.abc import Callable

_MAX_AT_ONCE = 8


class Pace:
    """Admits one connection per event loop iteration, or proportionally more after a slow iteration.

    This maintains a rate of ``per_second`` connections even while the event loop is busy with other work.
    """

    def __init__(self, now: Callable[[], float], per_second: float) -> None:
        self._now = now
        self._per_second = per_second
        self._last = now()

    def next(self) -> int:
        """Return how many connections to serve in the current event loop iteration."""
        before, self._last = self._last, self._now()
        return max(1, min(_MAX_AT_ONCE, int((self._last - before) * self._per_second)))

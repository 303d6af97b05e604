"""Schedules each watch stream's periodic progress notifications.

As in etcd, each stream's interval has up to 10 % of random jitter added, so that streams don't all report
together.  The times are rounded up to a hundredth of the interval.  So regardless of the number of streams,
the server wakes up at most a hundred times per interval, and visits only the streams that are due.
"""

import math
from collections.abc import Callable
from typing import Final

_SLOTS_PER_INTERVAL: Final = 100
_JITTER: Final = 0.09
"""The maximum random jitter.  Together with rounding, it lengthens an interval by at most a tenth."""


class ProgressTicks[T]:
    """Tracks when each stream's next report is due.  ``random`` returns a number between 0 and 1."""

    def __init__(self, interval: float, random: Callable[[], float]) -> None:
        self._interval = interval
        self._slot_seconds = interval / _SLOTS_PER_INTERVAL
        self._random = random
        self._slots: dict[int, dict[T, None]] = {}
        self._slot_of: dict[T, int] = {}

    def schedule(self, stream: T, now: float) -> None:
        """Schedule a report about one interval after ``now``.  ``stream`` must not have one scheduled."""
        due = now + self._interval * (1.0 + _JITTER * self._random())
        slot = self._slot_of[stream] = math.ceil(due / self._slot_seconds)
        self._slots.setdefault(slot, {})[stream] = None

    def remove(self, stream: T) -> None:
        """Forget ``stream``."""
        slot = self._slot_of.pop(stream)
        del self._slots[slot][stream]
        if not self._slots[slot]:
            del self._slots[slot]

    def next_time(self, now: float) -> float:
        """Return when to call :meth:`take_due` next.

        A stream that is scheduled in the meantime won't be due any earlier than that.
        """
        latest = now + self._interval
        return min(latest, min(self._slots) * self._slot_seconds) if self._slots else latest

    def take_due(self, now: float, limit: int) -> list[T]:
        """Return up to ``limit`` streams that are due, and schedule their next reports."""
        if self.next_time(now) > now:
            return []
        slot = min(self._slots)
        streams = self._slots[slot]
        due = [streams.popitem()[0] for _ in range(min(limit, len(streams)))]
        if not streams:
            del self._slots[slot]
        for stream in due:
            self.schedule(stream, now)
        return due

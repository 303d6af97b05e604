"""Cancellable timers.

A server has one timer heap for all call deadlines and connection timeouts.  Cancelling is cheap, because it
only marks the entry.  Cancelled entries are removed when they reach the top of the heap, or in one sweep when
they make up more than half of it.

This module doesn't read the clock.  The owner calls :meth:`Deadlines.arm` to find out when to wake up, and
then calls :meth:`Deadlines.expire` with the current time.
"""

import heapq
import math
import sys
from collections.abc import Callable
from typing import Final

_SWEEP_ABOVE: Final = 1024  # with fewer cancelled entries, a sweep is not worth it


class Deadline:
    """A timer that runs ``action`` at time ``at``.  Created by :meth:`Deadlines.add`."""

    __slots__ = ("action", "at")

    def __init__(self, at: float, action: Callable[[], None]) -> None:
        self.at = at
        self.action: Callable[[], None] | None = action

    def __lt__(self, other: Deadline) -> bool:
        return self.at < other.at


class Deadlines:
    """A heap of timers.

    ``on_earlier`` is called when a new timer is due before the wakeup time that :meth:`arm` last returned.
    """

    __slots__ = ("_armed", "_dead", "_heap", "on_earlier")

    def __init__(self, on_earlier: Callable[[], None] | None = None) -> None:
        self._heap: list[Deadline] = []
        self._dead = 0
        self._armed = math.inf
        self.on_earlier = on_earlier

    def __len__(self) -> int:
        return len(self._heap) - self._dead

    def add(self, at: float, action: Callable[[], None]) -> Deadline:
        """Schedule ``action`` to run at time ``at``."""
        entry = Deadline(at, action)
        heapq.heappush(self._heap, entry)
        if at < self._armed:
            self._armed = at
            if self.on_earlier is not None:
                self.on_earlier()
        return entry

    def cancel(self, entry: Deadline) -> None:
        """Cancel ``entry``.  Does nothing if it has already fired or been cancelled."""
        if entry.action is None:
            return
        entry.action = None
        self._dead += 1
        if self._dead > _SWEEP_ABOVE and self._dead * 2 > len(self._heap):
            self._heap = [other for other in self._heap if other.action is not None]
            heapq.heapify(self._heap)
            self._dead = 0

    @property
    def next_at(self) -> float | None:
        """When the next timer is due, or ``None`` if there are no timers."""
        heap = self._heap
        while heap and heap[0].action is None:
            heapq.heappop(heap)
            self._dead -= 1
        return heap[0].at if heap else None

    def arm(self) -> float | None:
        """Return the time at which the owner should next wake up, or ``None`` if there is no need to.

        That time is remembered, and adding a timer that is due before it calls ``on_earlier``.

        Only :meth:`expire` clears the wakeup time, so a cancelled timer causes one spurious wakeup.  If
        cancelling cleared it, every call from a lone client would add the earliest timer and wake the owner.
        """
        at = self.next_at
        if at is not None and at < self._armed:
            self._armed = at
        return None if self._armed == math.inf else self._armed

    def expire(self, now: float, limit: int = sys.maxsize) -> int:
        """Run the timers that are due at time ``now``, earliest first, and return how many ran.

        ``limit`` is the maximum number of timers to run.
        """
        if self._armed <= now:
            self._armed = math.inf
        count = 0
        while count < limit and (at := self.next_at) is not None and at <= now:
            entry = heapq.heappop(self._heap)
            action, entry.action = entry.action, None
            if action is not None:
                action()
                count += 1
        return count

    def check(self) -> None:
        """Verify the order of the heap, and the number of cancelled entries."""
        heap = self._heap
        for child in range(1, len(heap)):
            assert heap[(child - 1) // 2].at <= heap[child].at, "heap order"
        assert self._dead == sum(entry.action is None for entry in heap), "dead entries"

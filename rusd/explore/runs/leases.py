"""The time of leases in a run.  Sans-IO.

The server's own clock stands still, because the explorer would else end the lease of a program that it holds
back.  So each lease has a timer of its own, which runs only while its owner is free.  That timer both
ends the lease, and answers a program that asks how long the lease lasts.

The timer of a lease that was left behind stands still, because the run ends such a lease when a program needs
that.  It runs again once a program has asked for it, which then expects the time to pass.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from rusd.control.methods import RENEWAL
from rusd.control.timeline import Entry
from rusd.explore.waits import LONGEST_TICK_SECONDS

_WITH_NEW_TIME = ("Lease/LeaseGrant", RENEWAL)


class LeaseTimers:
    """The seconds that are left of each lease."""

    def __init__(self) -> None:
        self._ttls: dict[int, float] = {}
        self._left: dict[int, float] = {}
        self._asked: set[int] = set()
        self._ticked_at: float | None = None

    def note_call(self, entry: Entry) -> None:
        """Start the time of a lease, if a call that is done has granted or renewed one."""
        if entry.applied and entry.call in _WITH_NEW_TIME and (answer := entry.response).TTL > 0:
            self._left[answer.ID] = self._ttls[answer.ID] = answer.TTL

    def tick(self, now: float, running: Iterable[int]) -> None:
        """Let the time since the last tick pass for the ``running`` leases."""
        seconds = min(now - (self._ticked_at or now), LONGEST_TICK_SECONDS)
        self._ticked_at = now
        for lease in running:
            if lease in self._left:
                self._left[lease] -= seconds

    def ask(self, lease: int) -> int | None:
        """Return the seconds that are left as etcd tells them, or None for a lease of the set-up."""
        if lease not in self._left:
            return None
        self._asked.add(lease)
        return max(0, math.ceil(self._left[lease]) - 1)  # etcd rounds down, and some time has always passed

    def was_asked_for(self, lease: int) -> bool:
        """Return whether a program has asked how long a lease lasts."""
        return lease in self._asked

    def refill(self) -> None:
        """Give each lease its full time, as a new leader does."""
        self._left |= self._ttls

    def due(self, leases: Iterable[int]) -> list[int]:
        """Return those of ``leases`` whose time is up."""
        return [lease for lease in leases if self._left.get(lease, 1.0) <= 0]

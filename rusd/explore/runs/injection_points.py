"""Makes a replay inject each fault at the same point as the original run.  Sans-IO.

A service counts as idle once it has been asleep for a while, so the machine's speed decides whether a second
fault lands before or after a retry.  A fault's *injection point* is the move that preceded it.  A replay
waits for that move, and then injects the fault before any other call.
"""

import math
from collections.abc import Collection, Sequence

from rusd.explore.schedules.names import MoveName, Series
from rusd.explore.schedules.schedule import Deviation, InjectionPoints, Kind, Move


class InjectionPointTracker:
    """Records a run's injection points, and compares them with the ``planned`` ones.

    ``periodic`` identifies the timer-driven moves.
    """

    def __init__(self, planned: InjectionPoints, periodic: Collection[Series]) -> None:
        self.found: InjectionPoints = ()
        """For the faults so far, pairs of the move that the fault hit and its injection point.

        The run's first fault is not included.
        """
        self.misplaced: Deviation | None = None
        """The first fault that missed its planned injection point."""
        self._planned = {name: point for name, point in planned if not name.is_late}
        self._periodic = periodic
        self._made: set[MoveName] = set()
        self._made_at: dict[Series, float] = {}
        self._last: MoveName | None = None  # the last move that can be an injection point
        self._last_fault: MoveName | None = None

    def counts(self, move: Move) -> bool:
        """Return whether ``move`` can be an injection point.

        Moves that occur a varying number of times from run to run are excluded.
        """
        return Kind.RENEWAL < move.kind < Kind.SPIN and move.name.series not in self._periodic

    def was_made(self, name: MoveName) -> bool:
        """Return whether the named move has been made in this run."""
        return name in self._made

    def last_made_at(self, series: Series) -> float:
        """Return the time of the most recent move in ``series``."""
        return self._made_at.get(series, -math.inf)

    def note_move(self, move: Move, fault: str, now: float) -> None:
        """Record that ``move`` is being made."""
        if fault:
            self._note_fault(move, fault)
        if fault or self.counts(move) or move.name in self._planned.values():
            self._last = move.name
        self._made.add(move.name)
        self._made_at[move.name.series] = now

    def _note_fault(self, move: Move, fault: str) -> None:
        earlier_fault, self._last_fault = self._last_fault, move.name
        if earlier_fault is None or self._last is None:
            return
        if self._planned.pop(move.name, self._last) != self._last and self.misplaced is None:
            self.misplaced = Deviation(move.name, fault)
        # The first call after a fault needs no injection point, which keeps most replay tokens short.
        if move.kind is Kind.IDLE or self._last != earlier_fault:
            self.found += ((move.name, self._last),)

    def is_due(self, left: Sequence[Deviation]) -> bool:
        """Return whether the next planned fault must be injected into an idle service now.

        That is the case if its injection point is the most recent move that can be one.  ``left`` lists the
        remaining deviations.
        """
        point = self._next_injection_point(left)
        return point is not None and point == self._last

    def is_early(self, left: Sequence[Deviation]) -> bool:
        """Return whether the next planned fault has an injection point that the run has not reached yet.

        The fault must then wait, even if the services look idle.  ``left`` lists the remaining deviations.
        """
        point = self._next_injection_point(left)
        return point is not None and point not in self._made

    def _next_injection_point(self, left: Sequence[Deviation]) -> MoveName | None:
        return self._planned.get(left[0].at) if left and left[0].hits_idle_service else None

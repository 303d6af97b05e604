"""The search for services that have no check: broad first, and with many faults for each start.  Sans-IO.

A start of a real program costs seconds, and a recovery often milliseconds.  So the schedules that strike an
idle service are joined to *tours*: when the services have recovered from one, the run goes on with the next.
"""

from __future__ import annotations

import heapq
import itertools
from collections import Counter
from collections.abc import Hashable, Sequence
from typing import NamedTuple

import attrs

from rusd.explore.fault_kinds import FORMS, REWRITE
from rusd.explore.schedules.coverage import Coverage, Recorder
from rusd.explore.schedules.equivalence import Step, Trace
from rusd.explore.schedules.schedule import Departure, Kind, Move, Plan, shifted

_SHORT_TOUR = 6


class _Queued(NamedTuple):
    rank: int
    needs_start: bool
    size: int
    lasts: bool  # its first fault takes seconds
    is_of_lease: bool  # calls for keys show more bugs
    number: int
    plan: Plan


class Survey:
    """Hands out at most ``runs`` schedules with up to ``depth`` departures, in tours of ``longest_tour``.

    Each kind of fault comes once before any comes twice, then once at each kind of call, and then at each
    kind of call in each kind of recovery.  Other orders of the same calls come last.
    """

    def __init__(self, runs: int, depth: int, *, longest_tour: int = 24, most_waiting: int = 20_000) -> None:
        self.coverage = Coverage(depth)
        self._recorder = Recorder(self.coverage)
        self._budget = runs
        self._longest_tour = longest_tour
        self._most_waiting = most_waiting
        self._queue: list[_Queued] = []
        self._numbers = itertools.count()
        self._added: set[tuple[Departure, ...]] = set()
        self._tried: set[Hashable] = set()
        self._failing: set[Hashable] = set()  # the faults at kinds of calls that fail a run by themselves
        self._decided: set[Hashable] = set()  # the kinds of faults that have struck, by actor
        self._missed: set[Hashable] = set()  # the others, if a run has missed their call
        self._unreached: set[Hashable] = set()  # the calls that have not come again
        self._unrecorded = 0  # the schedules that have been run
        self._open: Counter[int] = Counter()  # the schedules without a run, by their number of departures
        self._tours: dict[Plan, list[_Queued]] = {}

    @property
    def expected_runs(self) -> int:
        """About how many schedules the search will run in all."""
        return (
            self._budget
            if self.coverage.depth > 1
            else min(self._budget, self.coverage.runs + len(self._queue))
        )

    def next_plans(self, most: int = 1) -> list[Plan]:
        """Return up to ``most`` plans, or none at the end.  All earlier plans must have been split."""
        if not self.coverage.runs:
            return [Plan()]
        left = self._budget - self.coverage.runs - self._unrecorded
        # A verdict that has come in the background is reported only between two runs.
        longest_tour = min(self._longest_tour, _SHORT_TOUR) if self._unrecorded else self._longest_tour
        plans: list[Plan] = []
        episodes: list[_Queued] = []
        while len(plans) + len(episodes) < left and (first := self._peek()) is not None:
            is_full = len(episodes) >= (most - len(plans)) * longest_tour
            if len(plans) + bool(episodes) >= most if first.needs_start else is_full:
                break
            if episodes and episodes[0].rank <= 1 < first.rank and not first.needs_start:
                break  # a kind of fault that misses its call needs its second chance before the repetitions
            heapq.heappop(self._queue)
            self._tried.update(_novelties(first.plan))
            if first.needs_start:
                plans.append(first.plan)
            else:
                episodes.append(first)
        tours = min(len(episodes), most - len(plans))
        shares: list[list[_Queued]] = [[] for _ in range(tours)]
        for index, queued in enumerate(episodes):  # the event of a rewrite must come before a broken watch
            is_first = queued.size == 1 and queued.plan.departures[0].fault in (REWRITE, "break-watch")
            shares[0 if is_first else index % tours].append(queued)
        return [self._join(share) for share in shares if share] + plans

    def split(self, plan: Plan, trace: Trace) -> list[tuple[Plan, Trace]]:
        """Return the schedules that a run has begun, each with its part of the trace.

        Those that it has not reached are queued again.
        """
        episodes = self._tours.pop(plan, None)
        if episodes is None:
            self._unrecorded += bool(plan.departures)
            return [(plan, trace)]
        starts = [i for i, step in enumerate(trace.steps) if step.move.kind is Kind.IDLE and step.fault]
        parts = []
        for number, (start, end) in enumerate(itertools.pairwise([*starts, len(trace.steps)])):
            steps = tuple(_shifted_step(step, -number) for step in trace.steps[start:end])
            parts.append((episodes[number].plan, Trace(trace.actors, (steps[0].move,), steps)))
        parts = parts or [(episodes[0].plan, Trace(trace.actors, (), ()))]
        for queued in episodes[len(parts) :]:
            heapq.heappush(self._queue, queued._replace(rank=-1))
        self._unrecorded += len(parts)
        return parts

    @staticmethod
    def alone(plan: Plan, trace: Trace) -> Trace:
        """Return the trace of a schedule without the start, if it strikes an idle service."""
        starts = [i for i, step in enumerate(trace.steps) if step.move.kind is Kind.IDLE and step.fault]
        if not starts or not plan.departures:
            return trace
        return Trace(trace.actors, (trace.steps[starts[0]].move,), trace.steps[starts[0] :])

    def record(self, plan: Plan, trace: Trace, *, doubt: str = "", has_failed: bool = False) -> bool:
        """Take note of a schedule from :meth:`split`, as :meth:`Search.record` does."""
        scheduler, before = trace.follow(plan.departures), plan.departures
        # Calls that come by the clock have no fixed order, so it is enough that the departures were taken.
        followed = plan if scheduler.left else attrs.evolve(plan, expected=())
        self._recorder.record(followed, trace, scheduler, doubt=doubt, has_failed=has_failed)
        self._open[len(before)] -= bool(before)
        self._unrecorded = max(0, self._unrecorded - 1)
        if before:
            self._learn(plan, has_departed=not scheduler.left, has_failed=has_failed)
        if not scheduler.left and not (has_failed and before) and len(before) < self.coverage.depth:
            for step, departure in scheduler.openings:
                if departure.may_follow(before):
                    self._add((*before, departure), scheduler.offered[: step + 1])
        self.coverage.full_depth = min((+self._open), default=self.coverage.depth + 1) - 1
        return not scheduler.left

    def _learn(self, plan: Plan, *, has_departed: bool, has_failed: bool) -> None:
        """Take note of what makes other schedules less urgent, or more."""
        *before, last = plan.departures
        kind = _novelties(plan)[0]
        if has_departed or has_failed:
            self._decided.add(kind)
            self._failing |= {_strike(last)} if has_failed and not before else set()
            return
        self._unreached.add((*before, last.at))
        if kind not in self._decided and kind not in self._missed:  # it gets another chance at once
            self._missed.add(kind)
            self._tried.discard(kind)
            self._queue = [each._replace(rank=min(each.rank, self._rank(each.plan))) for each in self._queue]
            heapq.heapify(self._queue)

    def _add(self, departures: tuple[Departure, ...], expected: Sequence[frozenset[str]]) -> None:
        if not departures[0].is_at_rest:  # a later first run has the same start, but comes to another rest
            if departures in self._added:
                return
            self._added.add(departures)
        self._open[len(departures)] += 1
        if len(self._queue) < self._most_waiting:
            needs_start = not departures[0].is_at_rest
            plan = Plan(departures, expected if needs_start else ())
            queued = _Queued(
                self._rank(plan),
                needs_start,
                len(departures),
                bool(departures[0].fault) and FORMS[departures[0].fault].is_slow,
                ".lease" in departures[-1].at,
                next(self._numbers),
                plan,
            )
            heapq.heappush(self._queue, queued)

    def _peek(self) -> _Queued | None:
        """Return the most urgent schedule.  Ranks only grow, so they are renewed when they come first."""
        while self._queue:
            first = self._queue[0]
            if first.rank < 0 or (rank := self._rank(first.plan)) <= first.rank:
                return first
            heapq.heapreplace(self._queue, first._replace(rank=rank))
        return None

    def _rank(self, plan: Plan) -> int:
        *before, last = plan.departures
        if last.is_at_rest:  # after an event, a watch is resumed in another way than before the first one
            return -1 if last.fault == REWRITE else 0
        novelties = _novelties(plan)
        rank = next((i for i, each in enumerate(novelties) if each not in self._tried), len(novelties))
        if before and novelties[0] in self._missed:  # the calls of a start are more likely to come again
            rank = max(rank, 1)
        is_costly = last.is_costly and not (last.is_slow and rank == 0)  # unless it was not tried at rest
        is_rare = not last.fault or is_costly or bool(before and not before[0].is_at_rest)
        is_rare |= _strike(last) in self._failing  # it would only show the same bug again
        is_rare |= (*before, last.at) in self._unreached
        return 1 + rank + is_rare * len(novelties)

    def _join(self, episodes: list[_Queued]) -> Plan:
        departures = [each.shifted(i) for i, queued in enumerate(episodes) for each in queued.plan.departures]
        self._tours[tour := Plan(tuple(departures))] = episodes
        return tour


def _novelties(plan: Plan) -> list[Hashable]:
    """Return what a schedule tries, from the roughest description to the finest."""
    first, last = plan.departures[0], plan.departures[-1]
    actor, method, key = _place(last)
    fault = last.fault
    recovery = FORMS[first.fault].name if first.is_at_rest and first is not last else ""
    return [
        (actor, fault),
        (actor, fault, method),
        (actor, fault, method, recovery),
        (actor, fault, method, recovery, key),
    ]


def _place(departure: Departure) -> tuple[str, str, str]:
    """Return the actor, the method and the key of the move at which a departure happens."""
    actor, *parts = departure.at.split(".")
    method, key, *_ = [*(part for part in parts if not part.startswith("after")), ""]
    return actor, method, key


def _strike(departure: Departure) -> Hashable:
    """Return which fault strikes which kind of call.  Waiting for an event is the same as being idle."""
    actor, method, _ = _place(departure)
    return actor, departure.fault, "idle" if method == "event" else method


def _shifted_step(step: Step, episodes: int) -> Step:
    def shift(move: Move) -> Move:
        return attrs.evolve(move, name=shifted(move.name, episodes))

    return attrs.evolve(step, move=shift(step.move), after=tuple(map(shift, step.after)))

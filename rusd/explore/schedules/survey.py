"""The search for services that have no check.  It aims for broad coverage with few starts.  Sans-IO.

Starting a real program takes seconds, while a recovery often takes milliseconds.  So several schedules that
inject faults into idle services share one run.  In such a *joined plan*, each schedule is one fault window:
once the services have recovered from one, the run continues with the next.
"""

from __future__ import annotations

import heapq
import itertools
from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from enum import IntEnum, auto
from typing import NamedTuple

import attrs

from rusd.explore.fault_kinds import OTHER_ERRORS, Leases, traits_of
from rusd.explore.schedules.coverage import Coverage, Recorder
from rusd.explore.schedules.equivalence import Execution, Step
from rusd.explore.schedules.names import MoveName
from rusd.explore.schedules.schedule import Deviation, Kind, Move, Plan
from rusd.explore.schedules.targets import Cell, Target, Targets

_FEW_WINDOWS = 6
_SLOW_WINDOW = 3
"""In a joined plan, a fault window that waits for an outage, renewal or deadline counts as this many."""

_MAX_MISSES = 2
"""How many more schedules may try the same fault on the same kind of call after an inconclusive run."""

_WRITES = ("put", "txn", "deleterange")


class Rank(IntEnum):
    """A schedule's priority, named after the reason for running it.  Earlier ranks run first."""

    IDLE_SERVICE = auto()
    """The schedule injects a fault into an idle service, which reveals the calls that it makes to recover."""
    PROMISING = auto()
    """This combination of fault and call has found bugs in other programs."""
    NEW_FAULT = auto()
    NEW_CALL = auto()
    """The fault has not been tried on this kind of call.

    Once all schedules of this rank have run, every fault in the table has a result.
    """
    NEW_ERROR = auto()
    NEW_RECOVERY = auto()
    """The fault was tried on this kind of call, but in a different situation.

    The situations are startup, and the recovery from each kind of earlier fault.
    """
    REPETITION = auto()
    RARE = auto()
    """The schedule only reorders calls, is slow, or is likely to find a known bug again."""


_Novelty = tuple[Rank, Hashable]
"""A rank, and a key for something that a schedule would be the first to try.

The schedule keeps that rank until another schedule tries the same thing.
"""


@attrs.frozen
class _Schedule:
    """A plan, and the information needed to rank it.

    ``novelties`` lists what the plan would be the first to try.  ``last`` is the rank that it falls back to
    once other schedules have tried all of those things.
    """

    plan: Plan
    target: Target
    novelties: tuple[_Novelty, ...]
    last: Rank

    @property
    def is_one_promising_fault(self) -> bool:
        """Whether the schedule consists of a single fault that is likely to find a bug.

        Such a bug is cheap to report, because the schedule needs no shrinking.
        """
        return len(self.plan.deviations) == 1 and any(rank is Rank.PROMISING for rank, _ in self.novelties)

    @property
    def length(self) -> int:
        """How many fault windows this schedule counts as in a joined plan."""
        rows = map(traits_of, self.plan.faults)
        is_slow = any(row.leases is not Leases.KEPT or row.awaits_deadline for row in rows)
        return _SLOW_WINDOW if is_slow else 1


class _Queued(NamedTuple):
    """A queued schedule.  The queue is sorted by these fields."""

    rank: Rank
    takes_longest: bool
    is_ordinary: bool
    needs_start: bool
    size: int
    length: int
    is_lease_call: bool  # calls on keys find more bugs
    number: int
    schedule: _Schedule


class Survey:
    """Hands out at most ``runs`` schedules, each with up to ``depth`` deviations, in order of rank.

    A joined plan has at most ``max_windows`` fault windows.  Several runs may be in progress concurrently.
    """

    def __init__(self, runs: int, depth: int, *, max_windows: int = 24, max_waiting: int = 20_000) -> None:
        self.coverage = Coverage(depth)
        self.targets = Targets()
        self.budget = runs
        self.long_outage: Plan | None = None
        """The schedule with a long outage, until it has a verdict.  :meth:`next_plan` never returns it."""
        self._recorder = Recorder(self.coverage)
        self._max_windows = max_windows
        self._max_waiting = max_waiting
        self._queue: list[_Queued] = []
        self._numbers = itertools.count()
        self._open: set[Plan] = set()  # the schedules without a verdict
        self._sizes: Counter[int] = Counter()  # their count, by number of deviations
        self._out: dict[Plan, _Queued] = {}  # the open schedules that have been handed out
        self._done: set[Plan] = set()
        self._joined: dict[Plan, list[Plan]] = {}  # the schedules of each joined plan
        self._tried: set[_Novelty] = set()
        self._failing: set[Target] = set()  # these fail a run by themselves
        self._missed: Counter[Target] = Counter()  # how many of their runs had no verdict
        self._unreached: set[Hashable] = set()  # the calls that a later run failed to reach
        self._needs_first_run = False

    @property
    def used_share(self) -> float:
        """The fraction of the run budget that has been used."""
        return (self.coverage.runs + len(self._out)) / self.budget

    @property
    def needs_long_outage(self) -> bool:
        """Whether :attr:`long_outage` is worth its time.  It isn't if a short outage already shows a bug."""
        if self.long_outage is None:
            return False
        fault, call = Target.of(self.long_outage.deviations[0])
        return all(each.call != call for each in self.targets.find([traits_of(fault).name], Cell.FAILED))

    def close_long_outage(self) -> None:
        """Mark :attr:`long_outage` as done."""
        if self.long_outage is not None:
            self._done.add(self.long_outage)
            self._sizes[1] -= 1
            self.long_outage = None
            self._note_depth()

    @property
    def next_rank(self) -> Rank | None:
        """The rank of the next plan, or None if no plan is currently available."""
        if self.coverage.runs + len(self._out) + (self.long_outage is not None) >= self.budget:
            return None
        if self._needs_first_run:
            return Rank.IDLE_SERVICE
        first = self._peek()
        return None if first is None else first.rank

    def has_queued(self, rank: Rank) -> bool:
        """Return whether the next plan has this rank or a better one."""
        return self.next_rank is not None and self.next_rank <= rank

    def next_plan(self, *, is_short: bool = False) -> Plan:
        """Pop the best-ranked plan.

        If ``is_short`` is true, fewer schedules are joined into it, leaving more for other workers.
        """
        if self._needs_first_run:
            self._needs_first_run = False
            return Plan()
        first = self._take()
        if first.needs_start:
            return first.schedule.plan
        room = min(self._max_windows, _FEW_WINDOWS) if is_short else self._max_windows
        windows, room = [first.schedule.plan], room - first.length
        while self.next_rank == first.rank and not self._queue[0].needs_start:
            room -= self._queue[0].length
            if room < 0:
                break
            windows.append(self._take().schedule.plan)
        joined = join(windows)
        self._joined[joined] = windows
        return joined

    def put_back(self, plan: Plan) -> None:
        """Requeue a plan's schedules, because the result of its run can't be used.

        They are queued behind any promising schedules that have not run yet.
        """
        if not plan.deviations:
            self._needs_first_run = True
            return
        for each in self._joined.pop(plan, [plan]):
            self._requeue(each, Rank.NEW_FAULT if each.deviations[0].hits_idle_service else Rank.PROMISING)

    def retry_alone(self, plan: Plan) -> None:
        """Requeue a schedule so that it runs by itself, instead of being joined with others.

        This is needed if earlier faults in the same run prevented the call that it targets.  Example: an
        earlier fault deleted the key whose watch event this schedule needs.
        """
        if (queued := self._out.get(plan)) is not None:
            self._out[plan] = queued._replace(needs_start=True)
            self._requeue(plan, Rank.NEW_CALL)

    def renew(self) -> None:
        """Start over with a new first run, and try all faults again.

        Call this when a control run has revealed more of the services' activities.
        """
        self._needs_first_run = self.targets.is_incomplete = self.coverage.depth > 0
        self.coverage.full_depth = min(self.coverage.full_depth, 0)
        self.targets.reopen()
        if self._done:
            self._done.clear()
            self._tried.clear()

    def split(self, plan: Plan, execution: Execution) -> list[tuple[Plan, Execution]]:
        """Split a joined run into the schedules that it started, each with its part of the execution.

        Schedules that the run did not reach are requeued.
        """
        windows = self._joined.pop(plan, None)
        if windows is None:
            return [(plan, execution)]
        parts = []
        for number, (start, end) in enumerate(
            itertools.pairwise([*_window_starts(execution), len(execution.steps)])
        ):
            steps = tuple(_shifted_step(step, -number) for step in execution.steps[start:end])
            parts.append((windows[number], Execution(execution.actors, (steps[0].move,), steps)))
        parts = parts or [(windows[0], Execution(execution.actors, (), ()))]
        for unreached in windows[len(parts) :]:
            self._requeue(unreached, Rank.IDLE_SERVICE)
        return parts

    @staticmethod
    def alone(plan: Plan, execution: Execution) -> Execution:
        """Return the part of an execution that belongs to the schedule itself.

        If the schedule targets an idle service, the steps for the services' startup are removed.
        """
        starts = _window_starts(execution)
        if not starts or not plan.deviations:
            return execution
        return Execution(execution.actors, (execution.steps[starts[0]].move,), execution.steps[starts[0] :])

    def record(
        self,
        plan: Plan,
        execution: Execution,
        *,
        doubt: str = "",
        has_failed: bool = False,
        cell: Cell = Cell.PASSED,
    ) -> bool:
        """Record the result of a schedule returned by :meth:`split`.  See :meth:`Search.record`."""
        scheduler = execution.follow(plan.deviations)
        has_deviated = not scheduler.left
        # Periodic calls have no fixed order, so it is enough that the deviations were taken.
        followed = attrs.evolve(plan, expected=()) if has_deviated else plan
        self._recorder.record(followed, execution, scheduler, doubt=doubt, has_failed=has_failed)
        if not (has_failed and plan.deviations):  # its children would fail too
            self.extend(plan, execution)
        if has_deviated and not doubt:
            self.targets.note_verdict(scheduler.taken, Cell.FAILED if has_failed else cell)
        if (queued := self._out.pop(plan, None)) is not None:
            self._close(queued.schedule, has_deviated=has_deviated, has_failed=has_failed)
        elif plan.lasts_minutes:
            self.close_long_outage()
        self._note_depth()
        return has_deviated

    def _close(self, schedule: _Schedule, *, has_deviated: bool, has_failed: bool) -> None:
        """Mark a schedule as done, and use its verdict to decide which others are still worth running."""
        deviations = schedule.plan.deviations
        self._open.remove(schedule.plan)
        self._done.add(schedule.plan)
        self._sizes[len(deviations)] -= 1
        if not has_deviated:
            self._unreached.add(_last_call(schedule.plan))
        if has_failed and len(deviations) == 1:
            self._failing.add(schedule.target)
        elif (
            has_failed or not has_deviated or self.targets[schedule.target] in (Cell.UNTRIED, Cell.NO_EFFECT)
        ):
            self._try_elsewhere(schedule)

    def extend(self, plan: Plan, execution: Execution) -> None:
        """Queue the schedules that add one deviation to ``plan``.  This may be called before its verdict."""
        execution, before = self.alone(plan, execution), plan.deviations
        if len(before) >= self.coverage.depth or plan.lasts_minutes:
            return
        scheduler = execution.follow(before)
        if scheduler.left:
            return
        self.targets.is_incomplete &= bool(before)
        for _, deviation in scheduler.openings:
            self.targets.offer(deviation, before)
        # Changes to watched keys go first, because clients resume a watch differently after an event.
        openings = sorted(scheduler.openings, key=lambda each: not _sends_event(each[1].fault))
        for step, deviation in openings:
            if deviation.may_follow(before):
                self._add((*before, deviation), scheduler.offered[: step + 1])
        self._note_depth()

    def _note_depth(self) -> None:
        untried = 1 if self.targets.is_incomplete else min(+self._sizes, default=self.coverage.depth + 1)
        self.coverage.full_depth = untried - 1

    def _add(self, deviations: tuple[Deviation, ...], expected: Sequence[frozenset[MoveName]]) -> None:
        assert len(deviations) <= self.coverage.depth
        first, last = deviations[0], deviations[-1]
        plan = Plan(deviations, () if first.hits_idle_service else expected)
        if plan in self._open or plan in self._done or (plan.lasts_minutes and self.long_outage):
            return
        self._sizes[len(deviations)] += 1
        if plan.lasts_minutes:
            self.long_outage = plan
            return
        if len(self._queue) >= self._max_waiting:
            return
        self._open.add(plan)
        schedule = _with_novelties(plan, Target.of(last))
        queued = _Queued(
            rank=self._rank(schedule),
            takes_longest=traits_of(last.fault).takes_longest,
            is_ordinary=not schedule.is_one_promising_fault,
            needs_start=not first.hits_idle_service or traits_of(first.fault).restarts,
            size=len(deviations),
            length=schedule.length,
            is_lease_call=schedule.target.call.is_lease_call,
            number=next(self._numbers),
            schedule=schedule,
        )
        heapq.heappush(self._queue, queued)

    def _take(self) -> _Queued:
        self._peek()
        queued = heapq.heappop(self._queue)
        self._tried.update(queued.schedule.novelties)
        self._out[queued.schedule.plan] = queued
        return queued

    def _requeue(self, plan: Plan, best: Rank) -> None:
        """Requeue a schedule with its previous rank, or with the rank ``best`` if that is worse.

        Its novelties were marked as tried when it first ran.  That must not lower its rank now, because no
        other schedule will try them.
        """
        if (queued := self._out.pop(plan, None)) is not None:
            rank = max(queued.rank, best)
            schedule = attrs.evolve(queued.schedule, last=rank)
            heapq.heappush(self._queue, queued._replace(rank=rank, schedule=schedule))

    def _try_elsewhere(self, schedule: _Schedule) -> None:
        """Let another schedule try the coverage cell that this one left without a verdict."""
        target = schedule.target
        self._missed[target] += 1
        if self._missed[target] > _MAX_MISSES:
            return
        self._tried.difference_update(schedule.novelties)
        self._queue = [
            each._replace(rank=self._rank(each.schedule)) if each.schedule.target == target else each
            for each in self._queue
        ]
        heapq.heapify(self._queue)

    def _peek(self) -> _Queued | None:
        """Return the best queued schedule without removing it, or None if the queue is empty.

        A schedule's rank can only get worse, so it is recomputed lazily when the schedule reaches the top of
        the heap.
        """
        while self._queue:
            first = self._queue[0]
            if (rank := self._rank(first.schedule)) <= first.rank:
                return first
            heapq.heapreplace(self._queue, first._replace(rank=rank))
        return None

    def _rank(self, schedule: _Schedule) -> Rank:
        if schedule.target in self._failing or _last_call(schedule.plan) in self._unreached:
            return Rank.RARE
        untried = [novelty for novelty in schedule.novelties if novelty not in self._tried]
        rank = min([schedule.last, *(rank for rank, _ in untried)])
        is_in_recovery = len(schedule.plan.deviations) > 1
        if is_in_recovery and self._missed[schedule.target]:  # startup calls are easier to reach
            return max(rank, Rank.NEW_ERROR)
        return rank


def join(windows: Iterable[Plan]) -> Plan:
    """Combine schedules for idle services into one plan that runs them in sequence."""
    return Plan(tuple(each.shifted(i) for i, plan in enumerate(windows) for each in plan.deviations))


def _sends_event(fault: str) -> bool:
    row = traits_of(fault)
    return row.needs_watched_key and not row.ends_watches


def _last_call(plan: Plan) -> Hashable:
    """Return a key that identifies the move that a plan's last deviation targets.

    Plans have the same key if they differ only in what they do at that move.
    """
    *before, last = plan.deviations
    return (*before, last.at, last.visit)


def _window_starts(execution: Execution) -> list[int]:
    return [index for index, step in enumerate(execution.steps) if step.move.kind is Kind.IDLE and step.fault]


def _shifted_step(step: Step, windows: int) -> Step:
    def shift(move: Move) -> Move:
        return attrs.evolve(move, name=move.name.shifted(windows))

    return attrs.evolve(step, move=shift(step.move), after=tuple(map(shift, step.after)))


# -- ranking schedules


def _with_novelties(plan: Plan, target: Target) -> _Schedule:
    """Work out what a plan would be the first to try, and return it as a schedule that can be ranked."""
    first, last = plan.deviations[0], plan.deviations[-1]
    fault, actor, row = target.fault, target.call.actor, traits_of(target.fault)
    if not fault:
        novelties = ((Rank.NEW_FAULT, target),) if _may_be_race(plan, target) else ()
        return _Schedule(plan, target, novelties, Rank.RARE)
    hides_change = row.needs_watched_key and row.ends_watches
    # These complete a row, but rarely show new calls.
    if last.hits_idle_service and (row.restarts or hides_change):
        return _Schedule(plan, target, (), Rank.NEW_CALL)
    if last.hits_idle_service:
        rank = Rank.NEW_FAULT if row.takes_longest else Rank.IDLE_SERVICE
        return _Schedule(plan, target, ((Rank.NEW_FAULT, (actor, fault)),), rank)
    is_in_start = not first.hits_idle_service or traits_of(first.fault).restarts
    if first is not last and is_in_start:  # only for the calls that no simpler schedule reaches
        return _Schedule(plan, target, ((Rank.NEW_CALL, target),), Rank.RARE)
    if fault in OTHER_ERRORS:
        return _Schedule(plan, target, ((Rank.NEW_ERROR, (actor, fault)),), Rank.RARE)
    rank = Rank.RARE if last.is_costly else Rank.REPETITION
    return _Schedule(plan, target, _novelties_at_call(target, "" if first is last else first.fault), rank)


def _may_be_race(plan: Plan, target: Target) -> bool:
    """Return whether the plan lets another service go ahead of a write.

    Example: two workers have both read the same job, and the second one now takes it first.
    """
    first = plan.deviations[0]
    is_other_actor = first.instead is not None and first.instead.actor != first.at.actor
    return len(plan.deviations) == 1 and is_other_actor and target.call.method in _WRITES


def _novelties_at_call(target: Target, earlier_fault: str) -> tuple[_Novelty, ...]:
    """Return what is new about injecting a fault into a call during startup, or during recovery from
    ``earlier_fault``.
    """
    fault, (actor, method, *_) = target
    row, earlier = traits_of(fault), traits_of(earlier_fault)
    novelties: list[_Novelty] = [
        (Rank.NEW_FAULT, (actor, fault)),
        (Rank.NEW_CALL, target),
    ]
    if not row.awaits_deadline:  # too slow to repeat in each recovery
        novelties.append((Rank.NEW_RECOVERY, (target, earlier.name)))
    if row.disrupts_recovery and earlier.has_fragile_recovery:
        novelties.append((Rank.PROMISING, (actor, fault, method, earlier.name)))
    elif row.is_promising_at(method):
        novelties.append((Rank.PROMISING, (actor, fault, method)))
    return tuple(novelties)

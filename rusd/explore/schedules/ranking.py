"""Decides which schedule a :mod:`.survey` runs next.  Sans-IO.

A survey has time for only some of its schedules, so it prefers those that would be the first to try
something.  Each such thing is a *novelty*, and gives a schedule a :class:`Rank` until any schedule has tried
it.

Example: a service reads ``jobs/1`` and ``jobs/2``, and writes ``k``.  At first, failing any of these calls
has the rank ``NEW_FAULT``.  Once the read of ``jobs/1`` has been failed, failing the write drops to
``NEW_CALL``.  Failing the read of ``jobs/2`` drops to ``REPETITION``, because it is the same kind of call.
"""

import heapq
import itertools
from collections import Counter
from collections.abc import Hashable
from enum import IntEnum, auto
from typing import NamedTuple

from rusd.explore.fault_kinds import OTHER_ERRORS, Leases, traits_of
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.targets import CallKind, Target

_SLOW_WINDOW = 3
"""In a joined plan, a fault window that waits for an outage, renewal or deadline counts as this many."""

_MAX_MISSES = 2
"""How many more schedules may try the same fault on the same kind of call after an inconclusive run."""

_WRITES = ("put", "txn", "deleterange")


class Rank(IntEnum):
    """A schedule's priority, named after the usual reason for it.  Smaller ranks run first."""

    IDLE_SERVICE = auto()
    """The schedule injects a fault into an idle service, which reveals the calls that it makes to recover."""
    PROMISING = auto()
    """This combination of fault and call has found bugs in other programs."""
    NEW_FAULT = auto()
    """The fault has not been tried on this service."""
    NEW_CALL = auto()
    """The fault has not been tried on this kind of call.

    Once all schedules of this rank have run, every fault in the result table has a result.
    """
    NEW_ERROR = auto()
    """The fault only varies the error, as ``lost.no-leader`` does, and the service has not seen this one."""
    NEW_RECOVERY = auto()
    """The fault was tried on this kind of call, but in a different situation.

    The situations are startup, and the recovery from each kind of earlier fault.
    """
    REPETITION = auto()
    """The schedule tries nothing new."""
    RARE = auto()
    """The schedule only reorders calls, is slow, or is likely to find a known bug again."""

    @property
    def is_urgent(self) -> bool:
        """Whether the result table is incomplete without the schedules of this rank."""
        return self <= Rank.NEW_CALL


class _Novelty(NamedTuple):
    """Something that one schedule should try early: a fault in a service, narrowed by the optional fields."""

    rank: Rank
    actor: str
    fault: str
    method: str = ""
    call: CallKind | None = None
    after: str = ""  # the earlier fault from which the service is recovering


class RankedSchedule(NamedTuple):
    """A schedule in the queue, which is sorted by these fields.  False comes before True."""

    rank: Rank
    takes_longest: bool
    """Whether its last fault takes seconds, as an outage does."""
    is_ordinary: bool
    """False for a single promising fault.  Its bug is cheap to report, because it needs no shrinking."""
    needs_own_run: bool
    """Whether it needs a fresh start of the services, and so can't be joined with other schedules."""
    size: int
    """The number of deviations."""
    windows: int
    """How many fault windows it counts as in a joined plan."""
    is_lease_call: bool
    """Whether its last fault hits a call on a lease.  Calls on keys find more bugs."""
    number: int
    """The order of arrival.  It is unique, so the remaining fields are never compared."""
    plan: Plan
    target: Target
    """The fault and the kind of call of its last deviation."""
    novelties: list[_Novelty]
    fallback: Rank
    """Its rank once other schedules have tried all of its novelties."""


class ScheduleQueue:
    """A priority queue of schedules, whose ranks depend on the schedules that ran before."""

    def __init__(self) -> None:
        self._heap: list[RankedSchedule] = []
        self._numbers = itertools.count()
        self._tried: set[_Novelty] = set()
        self._failing: set[Target] = set()  # the targets that fail a run without any other deviation
        self._misses: Counter[Target] = Counter()  # how many runs left each target without a verdict
        self._unreached: set[Hashable] = set()  # the calls that a run was to hit, but never saw

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, plan: Plan) -> None:
        """Queue a new schedule."""
        target = Target.of(plan.deviations[-1])
        novelties, fallback = _novelties_and_fallback(plan, target)
        is_promising = any(each.rank is Rank.PROMISING for each in novelties)
        faults = map(traits_of, plan.faults)
        is_slow = any(each.leases is not Leases.KEPT or each.awaits_deadline for each in faults)
        schedule = RankedSchedule(
            rank=fallback,
            takes_longest=traits_of(target.fault).takes_longest,
            is_ordinary=not is_promising or len(plan.deviations) > 1,
            needs_own_run=_involves_startup(plan),
            size=len(plan.deviations),
            windows=_SLOW_WINDOW if is_slow else 1,
            is_lease_call=target.call.is_lease_call,
            number=next(self._numbers),
            plan=plan,
            target=target,
            novelties=novelties,
            fallback=fallback,
        )
        heapq.heappush(self._heap, self._reranked(schedule))

    def peek(self) -> RankedSchedule:
        """Return the best schedule without removing it.  The queue must not be empty.

        Ranks get worse as novelties are tried.  A rank is updated only when its schedule reaches the top.
        """
        while (current := self._reranked(self._heap[0])).rank > self._heap[0].rank:
            heapq.heapreplace(self._heap, current)
        return self._heap[0]

    def pop(self) -> RankedSchedule:
        """Remove and return the best schedule.  Its novelties now count as tried."""
        self._tried.update(self.peek().novelties)
        return heapq.heappop(self._heap)

    def put_back(self, schedule: RankedSchedule, at_best: Rank) -> None:
        """Requeue a schedule with its previous rank, or with the rank ``at_best`` if that is worse.

        Its novelties count as tried, so no other schedule will try them.  It therefore keeps this rank.
        """
        rank = max(schedule.rank, at_best)
        heapq.heappush(self._heap, schedule._replace(rank=rank, fallback=rank))

    def forget_tried(self) -> None:
        """Treat all novelties as untried again."""
        self._tried.clear()

    def note_unreached(self, schedule: RankedSchedule) -> None:
        """Postpone the other faults at a call that did not occur in this schedule's run."""
        self._unreached.add(_last_call(schedule.plan))

    def note_failing(self, target: Target) -> None:
        """Postpone the other schedules with this target, because they would find the same bug."""
        self._failing.add(target)

    def note_miss(self, schedule: RankedSchedule) -> None:
        """Let another schedule try the target that this one left without a verdict."""
        target = schedule.target
        self._misses[target] += 1
        if self._misses[target] <= _MAX_MISSES:
            self._tried.difference_update(schedule.novelties)
            self._heap = [self._reranked(each) if each.target == target else each for each in self._heap]
            heapq.heapify(self._heap)

    def _reranked(self, schedule: RankedSchedule) -> RankedSchedule:
        if schedule.target in self._failing or _last_call(schedule.plan) in self._unreached:
            return schedule._replace(rank=Rank.RARE)
        untried = [each.rank for each in schedule.novelties if each not in self._tried]
        rank = min([schedule.fallback, *untried])
        # After a miss, a schedule with only this fault goes first, because startup calls are easier to reach.
        if schedule.size > 1 and self._misses[schedule.target]:
            rank = max(rank, Rank.NEW_ERROR)
        return schedule._replace(rank=rank)


def _novelties_and_fallback(plan: Plan, target: Target) -> tuple[list[_Novelty], Rank]:
    """Return what a plan might be the first to try, and the rank that it has without any of that."""
    last, fault, actor = plan.deviations[-1], target.fault, target.call.actor
    traits = traits_of(fault)
    new_fault = _Novelty(Rank.NEW_FAULT, actor, fault)
    new_call = _Novelty(Rank.NEW_CALL, actor, fault, call=target.call)

    if not fault:  # only the order changes, which is worth one early run for each kind of write
        return [new_call._replace(rank=Rank.NEW_FAULT)] if _may_be_race(plan, target) else [], Rank.RARE
    if last.hits_idle_service:
        hides_change = traits.needs_watched_key and traits.ends_watches
        if traits.restarts or hides_change:  # the result table needs these, but they rarely show new calls
            return [], Rank.NEW_CALL
        return [new_fault], Rank.NEW_FAULT if traits.takes_longest else Rank.IDLE_SERVICE
    is_later_fault = len(plan.deviations) > 1
    if is_later_fault and _involves_startup(plan):  # only for the calls that no simpler schedule reaches
        return [new_call], Rank.RARE
    if fault in OTHER_ERRORS:  # each error is tried early once, on any call
        return [_Novelty(Rank.NEW_ERROR, actor, fault)], Rank.RARE

    # The usual case: the fault hits a call at startup, or in the recovery from an earlier fault.
    novelties, method = [new_fault, new_call], target.call.method
    earlier = traits_of(plan.deviations[0].fault if is_later_fault else "")
    if not traits.awaits_deadline:  # too slow to repeat in each recovery
        novelties.append(_Novelty(Rank.NEW_RECOVERY, actor, fault, call=target.call, after=earlier.name))
    if traits.disrupts_recovery and earlier.has_fragile_recovery:
        novelties.append(_Novelty(Rank.PROMISING, actor, fault, method, after=earlier.name))
    elif traits.is_promising_at(method):
        novelties.append(_Novelty(Rank.PROMISING, actor, fault, method))
    return novelties, Rank.RARE if last.is_costly else Rank.REPETITION


def _involves_startup(plan: Plan) -> bool:
    """Return whether a plan's first deviation comes before the services are idle, or restarts one."""
    first = plan.deviations[0]
    return not first.hits_idle_service or traits_of(first.fault).restarts


def _may_be_race(plan: Plan, target: Target) -> bool:
    """Return whether the plan lets another service go ahead of a write.

    Example: two workers have both read the same job, and the second one now takes it first.
    """
    first = plan.deviations[0]
    is_other_actor = first.instead is not None and first.instead.actor != first.at.actor
    return len(plan.deviations) == 1 and is_other_actor and target.call.method in _WRITES


def _last_call(plan: Plan) -> Hashable:
    """Return a key that identifies the move that a plan's last deviation targets.

    Plans have the same key if they differ only in what they do at that move.
    """
    *before, last = plan.deviations
    return (*before, last.at, last.visit)

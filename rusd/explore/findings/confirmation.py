"""Makes sure of a failure: runs it again with long waits, shrinks it, repeats it, and tries a real etcd."""

from __future__ import annotations

import contextlib
import itertools
import math
from collections.abc import Callable, Collection
from typing import NamedTuple, Protocol

import attrs

import rusd
from rusd.control.calls import KeyRange
from rusd.explore.options import ExploreError
from rusd.explore.rules.failure import Failure
from rusd.explore.rules.harm import Data, judge_data, view
from rusd.explore.rules.mistakes import Mistake
from rusd.explore.rules.recovery import EXITS
from rusd.explore.runs.judge import Reference
from rusd.explore.runs.outcome import CONFIRMATION, TIME_IS_UP, Mode, Outcome
from rusd.explore.schedules.schedule import Plan

__tracebackhide__ = True  # pytest shows the line of the test instead

Play = Callable[[Plan, Mode], Outcome]
"""Makes one run."""

CAREFUL = Mode(tells=True, waits_for_actors=True, waits_for_services=True, confirms="missed-events")
"""For a run that may show any failure."""

TRIES = 3
REPEATS = 2

LOOPING_RULES = ("no-recovery", "endless-retry")
"""A service that retries for ever does not recover either, so a short run may show one for the other."""
_SLOW_RULES = (*LOOPING_RULES, "missed-events", "two-leaders")
"""A run that confirms one of these takes long."""
_HANGS = ("hang", "waits-for-peer")
_MOST_TURNS = 24
_MOST_DATA = 1000


class Running(Protocol):
    """A run that is made in the background."""

    def wait(self, seconds: float) -> bool:
        """Return whether the run has ended, as soon as it has, or after so many seconds."""

    def outcome(self) -> Outcome:
        """Wait for the end of the run, and return what has come of it."""


class Case(NamedTuple):
    """A plan, and its run."""

    plan: Plan
    outcome: Outcome

    @property
    def pinned(self) -> Plan:
        """The plan, with all the moves of its run as expected ones."""
        if any(each.is_slow for each in self.plan.departures):  # how many calls come by the clock differs
            return self.plan
        return attrs.evolve(self.plan, expected=self.outcome.trace.follow(self.plan.departures).offered)


class Confirmation:
    """Makes the further runs for failures.  It also learns in :attr:`mode` how long the search must wait."""

    def __init__(self, play: Play, note: Callable[[str], None]) -> None:
        self.mode = Mode()
        """The mode for the runs of the search."""
        self.is_steady = False
        """Whether a long run has shown that the services keep their routines."""
        self._play = play
        self._note = note
        self._begun: dict[Plan, Running] = {}
        self._simplified: dict[Plan, Case] = {}
        self._has_long_run = False
        self._base: Outcome | None = None
        self._undisturbed: list[Data] = []
        self._serial: list[Data | None] | None = None

    def take_base(self, outcome: Outcome) -> None:
        """Take note of the run without departures."""
        self._base = outcome
        self.mode = attrs.evolve(self.mode, reference=outcome.reference or Reference())

    def take_data(self, data: Data) -> None:
        """Take note of the data after a run without faults."""
        if data not in self._undisturbed and len(self._undisturbed) < _MOST_DATA:
            self._undisturbed.append(data)

    def careful(self, failure: Failure, patience: float, patiences: float = CONFIRMATION) -> Mode:
        """Return the mode for a run that confirms or refutes ``failure``."""
        return attrs.evolve(
            self.mode,
            tells=True,
            waits_for_actors=True,
            waits_for_services=failure.kind == "check",
            confirms=failure.kind,
            patiences=patiences,
            deadline=self.mode.deadline + patience,
        )

    # -- failures

    def simplified(self, case: Case) -> Case:
        """Return the case without its first fault, if that has only made a service read and watch again."""
        plan, failure = case.plan, case.outcome.failure
        shape = [each.is_at_rest for each in plan.departures]
        if failure is None or failure.kind != "missed-events" or shape != [True, False]:
            return case
        if plan not in self._simplified:
            alone = Plan((plan.departures[1].shifted(-1),), timers=plan.timers)
            outcome = self._play(alone, self.mode)
            is_enough = fails_alike(outcome, failure) and outcome.has_departed
            self._simplified[plan] = Case(alone, outcome) if is_enough else case
        return self._simplified[plan]

    def begin(self, case: Case, start: Callable[[Plan, Mode], Running]) -> Running:
        """Start the run that :meth:`rerun` will need for the failure of ``case``, and return at once."""
        case = self.simplified(case)
        failure = case.outcome.failure
        assert failure is not None
        if failure.kind == "two-leaders":
            self.check_routines(needs_writes=True)
        before = self._awaited_parts()
        running = start(case.pinned, self.careful(failure, case.outcome.options.patience))
        if failure.kind == "no-recovery":
            self._check_routines_beside(running)
        if before == self._awaited_parts():  # else it waits for something that a service gives up by itself
            self._begun[case.plan] = running
        return running

    def _awaited_parts(self) -> dict[str, tuple[tuple[KeyRange, ...], tuple[bytes, ...]]]:
        routines = self.mode.reference.routines if self.mode.reference else {}
        return {name: (each.awaits, each.keys) for name, each in routines.items()}

    def _check_routines_beside(self, running: Running) -> None:
        """Check the routines at once.  If they seem smaller, the other copy may be why, so do it again."""
        mode, before, was_steady = self.mode, self._awaited_parts(), self.is_steady
        with contextlib.suppress(ExploreError):
            self.check_routines()
            if before == self._awaited_parts():
                return
        with contextlib.suppress(ExploreError):
            running.outcome()
        self.mode, self.is_steady, self._has_long_run = mode, was_steady, False
        self.check_routines()

    def _take_begun(self, plan: Plan) -> Outcome | None:
        """Return what has come of the run from :meth:`begin`, unless the search may have disturbed it."""
        with contextlib.suppress(ExploreError):
            outcome = self._begun.pop(plan).outcome() if plan in self._begun else None
            if outcome is not None and (outcome.failure is None or may_overlap(outcome.failure)):
                return outcome
        return None

    def rerun(self, case: Case, failure: Failure, patiences: float = CONFIRMATION) -> Outcome:
        """Run a case again with long waits.  A result without a failure refutes a suspicion."""
        patience = case.outcome.options.patience
        if failure.kind in ("no-recovery", "two-leaders"):
            self.check_routines(needs_writes=failure.kind == "two-leaders")
        for _ in range(TRIES):
            mode = self.careful(failure, patience, patiences)
            outcome = self._take_begun(case.plan) or self._play(case.pinned, mode)
            if outcome.fails or outcome.overrun.startswith(TIME_IS_UP):
                break
            is_refuted = case.outcome.is_suspicion or case.outcome.failure is None
            if (
                outcome.failure is None and outcome.has_departed and is_refuted
            ):  # the search was too impatient
                seconds = min(1.5 * outcome.longest_wait, CONFIRMATION * patience)
                self.mode = attrs.evolve(
                    self.mode,
                    waits_for_actors=self.mode.waits_for_actors or failure.kind in _HANGS,
                    grace={
                        **self.mode.grace,
                        failure.kind: max(seconds, self.mode.grace.get(failure.kind, 0)),
                    },
                )
                break
        return outcome

    def shrink(self, case: Case, passed: Collection[Plan]) -> Case:
        """Leave out each departure without which the run still fails.  Plans in ``passed`` are not tried."""
        failure, smallest = case.outcome.failure, case
        assert failure is not None
        for departure in reversed(case.plan.departures):
            rest = tuple(each for each in smallest.plan.departures if each != departure)
            if (
                rest
                and not departure.is_at_rest
                and (plan := Plan(rest, timers=case.plan.timers)) not in passed
            ):
                self._note("shrinking")
                outcome = self._play(plan, self.mode)
                if fails_alike(outcome, failure) and outcome.has_departed:
                    smallest = Case(plan, outcome)
        if smallest is case:
            return case
        outcome = self._play(smallest.pinned, self.careful(failure, case.outcome.options.patience))
        return Case(smallest.plan, outcome) if fails_alike(outcome, failure) else case

    def repeat(self, case: Case) -> int:
        """Return in how many of some more runs the failure comes again."""
        failure = case.outcome.failure
        assert failure is not None
        if failure.kind in _SLOW_RULES:  # it was seen twice already
            return REPEATS
        self._note("repeating")
        mode = attrs.evolve(self.mode, waits_for_actors=False, deadline=math.inf)
        return sum(fails_alike(self._play(case.pinned, mode), failure) for _ in range(REPEATS))

    def try_on_etcd(self, case: Case, failure: Failure) -> tuple[bool | None, str]:
        """Return whether a real etcd shows the failure too, and a sentence about that."""
        self._note("replaying on etcd")
        # The run on rusd has already shown that no timer of the program ends a hang.
        mode = Mode(
            waits_for_services=True, on_etcd=True, grace=self.mode.grace, reference=self.mode.reference
        )
        for _ in range(TRIES):
            try:
                outcome = self._play(case.pinned, mode)
            except (rusd.StartError, ExploreError, ValueError) as error:
                return None, f"It could not be replayed on a real etcd: {error}"
            if not outcome.on_etcd:
                return None, "It was not replayed on a real etcd, because the test makes its own server."
            is_same_data = bool(case.outcome.mistakes) and outcome.data == case.outcome.data
            is_alike = fails_alike(outcome, failure) or (case.outcome.failure is None and is_same_data)
            if is_alike and outcome.has_departed:
                return True, "It fails on a real etcd too."
        return (
            False,
            "It does NOT fail on a real etcd. If the program does not depend on timing, report this.",
        )

    def check_routines(self, *, needs_writes: bool = False) -> None:
        """Remove the watches and keys from the routines that a service gives up by itself.

        With ``needs_writes``, a long run with faults is not enough, because they change who writes what.
        """
        reference = self.mode.reference
        if (
            (self._has_long_run if needs_writes else self.is_steady)
            or reference is None
            or not any(each.awaits or each.keys for each in reference.routines.values())
        ):
            return
        self.is_steady = self._has_long_run = True
        self._note("making sure of the routines")
        later = self._play(Plan(), attrs.evolve(self.mode, is_long=True, deadline=math.inf)).reference
        routines = later.routines if later else {}
        shared = {
            name: each.shared_with(routines[name])
            for name, each in reference.routines.items()
            if name in routines
        }
        self.mode = attrs.evolve(self.mode, reference=attrs.evolve(reference, routines=shared))

    def forget_keys(self, service: str, keys: Collection[bytes]) -> None:
        """Do not wait for these keys of a service again, because it never renews their leases."""
        if (reference := self.mode.reference) is not None and service in reference.routines:
            routine = reference.routines[service]
            rest = tuple(key for key in routine.keys if key not in keys)
            routines = {**reference.routines, service: attrs.evolve(routine, keys=rest)}
            self.mode = attrs.evolve(self.mode, reference=attrs.evolve(reference, routines=routines))

    # -- harm to the data

    def judge_mistake(self, outcome: Outcome, mistake: Mistake) -> Failure:
        """Return the verdict on the data of a run with ``mistake``, in which all actors have succeeded."""
        assert outcome.data is not None
        references = list(self._undisturbed) if mistake.rule == "applied-twice" else []
        if (
            references
            and not (first := judge_data(mistake, outcome.data, references, is_complete=True)).details
        ):
            return first
        serial = self._serial_data(outcome)
        references += [data for data in serial if data is not None]
        is_complete = bool(references)
        if mistake.rule == "lost-update":  # services never end, so they can't take turns
            is_complete &= None not in serial and not {mistake.actor, mistake.victim} & {*outcome.services}
        return judge_data(mistake, outcome.data, references, is_complete=is_complete)

    def is_stable(self, mistake: Mistake, *runs: Outcome) -> bool:
        """Return whether the keys of a mistake hold no ids or times: in ``runs``, and without departures."""
        is_long = self._base is not None and mistake.actor in self._base.services  # it may write by the clock
        base, again = (
            self._base,
            self._play(Plan(), attrs.evolve(self.mode, is_long=is_long, deadline=math.inf)),
        )
        pairs = (runs, (base, again))
        return all(
            len(
                {each and each.data is not None and view(mistake, each.data) for each in pair} - {False, None}
            )
            == 1
            and all(each is not None and each.data is not None for each in pair)
            for pair in pairs
        )

    def _serial_data(self, outcome: Outcome) -> list[Data | None]:
        """Return the data for each order in which the actors can take turns, or None where unknown."""
        if self._serial is None:
            self._note("letting the actors take turns")
            actors = [name for name in outcome.trace.actors if name not in outcome.services]
            self._serial = []
            for turns in itertools.islice(itertools.permutations(actors), _MOST_TURNS):
                run = self._play(Plan(), attrs.evolve(self.mode, turns=turns))
                has_ended = not run.doubt and (run.failure is None or run.failure.kind == "check")
                self._serial.append(run.data if has_ended else None)
            if math.factorial(len(actors)) > _MOST_TURNS:
                self._serial.append(None)
        return self._serial


def may_overlap(failure: Failure) -> bool:
    """Return whether a failure is confirmed beside other runs.

    That is worth it for the slow ones.  But a service that exits may have met a lock of its other copy.
    """
    return failure.kind in _SLOW_RULES and not failure.place.endswith(EXITS)


def fails_alike(outcome: Outcome, failure: Failure) -> bool:
    """Return whether a run has ended with the same failure."""
    ours = outcome.failure
    if ours is None or not outcome.fails:
        return False
    return ours.signature == failure.signature or (
        ours.kind in LOOPING_RULES and failure.kind in LOOPING_RULES and ours.actor == failure.actor
    )

"""Decides whether a suspicious pattern of calls (a *mistake*) in a passing run corrupted the data.

The rules ``lost-update`` and ``applied-twice`` depend on this.  It takes extra runs, whose final data
:mod:`rusd.explore.rules.harm` compares.
"""

import itertools
import math
from collections import Counter
from collections.abc import Sequence

import attrs

from rusd.explore.findings.confirmation import Confirmation
from rusd.explore.findings.driver import Case, RunRequest, Work
from rusd.explore.findings.reporter import Origin, Reporter
from rusd.explore.findings.result import Result
from rusd.explore.findings.trace import Finding
from rusd.explore.rules.failure import RULES, Evidence, Failure
from rusd.explore.rules.harm import (
    Data,
    differing_keys,
    harm_to_keys,
    has_usual_changes,
    judge_data,
    keys_affected_by_race,
    view,
)
from rusd.explore.rules.mistakes import Mistake
from rusd.explore.runs.outcome import Outcome
from rusd.explore.schedules.schedule import Plan

__tracebackhide__ = True  # pytest shows the line in the test instead

_MAX_SERIAL_ORDERS = 24
"""The maximum number of orders in which the actors are run one at a time.

This covers all orders of four actors.  Five would need 120 runs, so a mistake that needs all orders as
evidence is then only a warning.
"""
_MAX_DATA = 1000
"""The maximum number of different final results that are kept from runs without faults.

It bounds the memory for a program that leaves different data in every run.  A valid result that is not kept
can be mistaken for harm.
"""


@attrs.define
class DataHarm:
    """Checks whether mistakes such as lost updates corrupted the data, in runs where all actors succeeded."""

    _confirmation: Confirmation
    _reporter: Reporter
    _result: Result
    base: Outcome | None = None
    """The run of the default schedule."""
    _undisturbed: list[Data] = attrs.Factory(list)
    _serial: list[Outcome | None] | None = None
    _unstable: set[tuple[str, str]] = attrs.Factory(set)  # the failures whose keys differ in every run
    _unstable_keys: set[str] = attrs.Factory(set)

    def take_data(self, data: Data) -> None:
        """Record the final data of a fault-free run as a valid result."""
        if data not in self._undisturbed and len(self._undisturbed) < _MAX_DATA:
            self._undisturbed.append(data)

    def examine(self, case: Case, origin: Origin) -> Work[bool]:
        """Report the mistakes in a run, and return whether any of them counts as a bug."""
        has_failed = False
        if case.outcome.data is not None and not case.outcome.doubt:
            for mistake in case.outcome.mistakes:
                finding = yield from self._examine_mistake(case, mistake, origin)
                has_failed |= finding is not None and not finding.is_warning
        return has_failed

    def _examine_mistake(self, case: Case, mistake: Mistake, origin: Origin) -> Work[Finding | None]:
        """Report a mistake if necessary, and return its finding or None.

        The finding has ``details`` only if the mistake corrupted the data.
        """
        plan, outcome = case
        if self._is_next_write(outcome, mistake):
            return None
        known = self._result.find(Failure(mistake.rule, "", location=mistake.location, is_warning=True), plan)
        if known is not None and known.details:
            return known
        # A harmless mistake gets no warning if it already has one, if there is a check, or if the values are
        # equal.
        needs_harm = known is not None or outcome.has_check or mistake.is_idempotent
        needs_harm |= (mistake.rule, mistake.location) in self._unstable
        failure, again = yield from self._harm_to_own_keys(case, mistake)
        if not failure.details and (harm := (yield from self._harm_to_other_keys(case, mistake))):
            failure = attrs.evolve(failure, details=(harm,), is_warning=False)
        if needs_harm and not failure.details:
            return None
        again = again or (yield from self._with_trace(case))
        if mistake.rule not in again.hints:
            return None
        if outcome.has_check:  # the check passed, and it is the authority on correct data
            failure = attrs.evolve(failure, is_warning=True)
        return (yield from self._reporter.report(Case(plan, again), failure, origin))

    def _is_next_write(self, outcome: Outcome, mistake: Mistake) -> bool:
        """Return whether a write that looks like a retry is just an actor's next piece of work.

        Example: a worker finds that its first transfer was applied despite the error, and makes the second.
        """
        is_retry = RULES[mistake.rule].evidence is Evidence.USUAL_DATA
        usual = self.base.changes if self.base else Counter()
        return is_retry and has_usual_changes(mistake, outcome.changes, usual)

    def _harm_to_own_keys(self, case: Case, mistake: Mistake) -> Work[tuple[Failure, Outcome | None]]:
        """Check whether a mistake corrupted the keys that it touched.

        Return the resulting failure, along with the rerun that recorded a trace, if one was made.
        """
        failure = yield from self._judge(case.outcome, mistake)
        harmless = attrs.evolve(failure, details=(), is_warning=True)
        if not failure.details or failure.signature in self._unstable:
            return harmless, None
        again = yield from self._with_trace(case)
        if (yield from self._is_stable(mistake, case.outcome, again)):
            return failure, again
        self._unstable.add(failure.signature)
        return harmless, again

    def _harm_to_other_keys(self, case: Case, mistake: Mistake) -> Work[str]:
        """Describe how a lost update corrupted the keys that depend on it, or return "".

        Three cases are skipped.  After a fault, the fault alone could explain a difference.  With a check,
        the check decides.  And if both actors wrote the same value, the race may be intentional, as when each
        ensures that a key exists.
        """
        plan, outcome = case
        if not mistake.victim or mistake.writes_same_value or plan.faults or outcome.has_check:
            return ""
        serial = yield from self._serial_runs(outcome)
        is_complete = _has_all_serial_runs(mistake, outcome, serial)
        if not is_complete or not self._describe_harm(mistake, outcome, serial):
            return ""
        # Ignore keys that contain ids or timestamps, which change when any of these runs is repeated.
        again = yield RunRequest(case.pinned, attrs.evolve(self._confirmation.mode, deadline=math.inf))
        repeated = yield from self._run_serially(outcome)
        for one, other in zip((outcome, *serial), (again, *repeated), strict=True):
            if one is None or other is None or one.data is None or other.data is None:
                return ""
            self._unstable_keys |= differing_keys(one.data, other.data)
        return self._describe_harm(mistake, outcome, serial)

    def _describe_harm(self, mistake: Mistake, outcome: Outcome, serial: Sequence[Outcome | None]) -> str:
        assert outcome.data is not None
        names = keys_affected_by_race(mistake, [run.dependents for run in (outcome, *serial) if run])
        return harm_to_keys(names - self._unstable_keys, outcome.data, _data_of(serial))

    def _with_trace(self, case: Case) -> Work[Outcome]:
        if case.outcome.lines:
            return case.outcome
        return (yield RunRequest(case.pinned, attrs.evolve(self._confirmation.mode, has_trace=True)))

    def _judge(self, outcome: Outcome, mistake: Mistake) -> Work[Failure]:
        """Compare a run's final data with the data from runs in which the mistake can't occur."""
        assert outcome.data is not None
        needs_serial_runs = RULES[mistake.rule].evidence is Evidence.SERIAL_DATA
        references = [] if needs_serial_runs else list(self._undisturbed)
        if references:  # if these show no harm, serial runs are unnecessary
            verdict = judge_data(mistake, outcome.data, references, is_complete=True)
            if not verdict.details:
                return verdict
        serial = yield from self._serial_runs(outcome)
        references += _data_of(serial)
        is_complete = (
            _has_all_serial_runs(mistake, outcome, serial) if needs_serial_runs else bool(references)
        )
        return judge_data(mistake, outcome.data, references, is_complete=is_complete)

    def _serial_runs(self, outcome: Outcome) -> Work[list[Outcome | None]]:
        if self._serial is None:
            self._serial = yield from self._run_serially(outcome)
        return self._serial

    def _run_serially(self, outcome: Outcome) -> Work[list[Outcome | None]]:
        """Run the actors serially in every order.  The result is None for an order that produces no data."""
        self._reporter.listener.show("running the actors one at a time")
        actors = [name for name in outcome.execution.actors if name not in outcome.services]
        runs: list[Outcome | None] = []
        for serial_order in itertools.islice(itertools.permutations(actors), _MAX_SERIAL_ORDERS):
            run = yield RunRequest(Plan(), attrs.evolve(self._confirmation.mode, serial_order=serial_order))
            has_ended = not run.doubt and run.passes_but_for_check and run.data is not None
            runs.append(run if has_ended else None)
        if math.factorial(len(actors)) > _MAX_SERIAL_ORDERS:
            runs.append(None)
        return runs

    def _is_stable(self, mistake: Mistake, outcome: Outcome, again: Outcome) -> Work[bool]:
        """Return whether the keys that a mistake touched end up with reproducible values.

        Values that contain ids or timestamps do not.  To count as reproducible, the values must match between
        the two runs with the mistake, and between two runs of the default schedule.
        """
        is_service = self.base is not None and mistake.actor in self.base.services
        seconds = outcome.options.patience if is_service else 0.0  # a service may write on a timer
        mode = attrs.evolve(self._confirmation.mode, observes=seconds, deadline=math.inf)
        base = yield RunRequest(Plan(), mode)
        return _have_same_data(mistake, outcome, again) and _have_same_data(mistake, self.base, base)


def _has_all_serial_runs(mistake: Mistake, outcome: Outcome, serial: Sequence[Outcome | None]) -> bool:
    """Return whether all serial orders were run.  A service never exits, so it can't be run serially."""
    return all(serial) and {mistake.actor, mistake.victim}.isdisjoint(outcome.services)


def _data_of(runs: Sequence[Outcome | None]) -> list[Data]:
    return [run.data for run in runs if run is not None and run.data is not None]


def _have_same_data(mistake: Mistake, one: Outcome | None, other: Outcome) -> bool:
    if one is None or one.data is None or other.data is None:
        return False
    return view(mistake, one.data) == view(mistake, other.data)

"""Gives each run of a search its verdict, and turns the failures that are new and real into findings."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import attrs

from rusd.base.printable import printable
from rusd.explore.fault_kinds import FORMS
from rusd.explore.findings.confirmation import CAREFUL, LOOPING_RULES, REPEATS, Case, Confirmation, Play
from rusd.explore.findings.result import Result
from rusd.explore.findings.story import Finding
from rusd.explore.options import Options
from rusd.explore.rules.failure import Failure
from rusd.explore.runs.outcome import TIME_IS_UP, Mode, Outcome
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.search import Search
from rusd.explore.schedules.survey import Survey

__tracebackhide__ = True  # pytest shows the line of the test instead

_NOT_AGAIN = "a failure did not come again: "


class Listener(Protocol):
    """Learns how an exploration goes."""

    def show(self, text: str) -> None:
        """Take a note that is true for a moment."""

    def estimate(self, first: Outcome, runs: int, budget: float | None) -> None:
        """Take the first run, the number of runs that are expected, and the budget in seconds."""

    def found(self, finding: Finding) -> None:
        """Take a new finding."""


class StopSearchError(Exception):
    """Ends a search that was to stop at its first failure."""


@attrs.frozen
class _Verdict:
    """The run that counts for a schedule.  ``doubt`` says why it has no verdict."""

    outcome: Outcome
    has_failed: bool = False
    doubt: str = ""
    is_minor: bool = False
    """Whether the doubt is only that a suspicion has not come again in a run with the same faults."""


class Examiner:
    """Adds to ``result``.  ``command`` returns what repeats a schedule, for its token."""

    def __init__(  # noqa: PLR0917
        self,
        result: Result,
        options: Options,
        play: Play,
        listener: Listener,
        command: Callable[[str], str],
        has_etcd: bool,
    ) -> None:
        self.confirmation = Confirmation(play, listener.show)
        self._result = result
        self._options = options
        self._play = play
        self._listener = listener
        self._command = command
        self._has_etcd = has_etcd
        self._usual_hints: frozenset[str] = frozenset()  # which an undisturbed run has too
        self._passed: set[Plan] = set()  # with one fault at an idle service
        self._doubted: set[tuple[str, str]] = set()  # the warnings that did not come again

    def begin(self, first: Outcome) -> None:
        """Take note of the run without departures."""
        self.confirmation.take_base(first)
        self._usual_hints = frozenset() if first.fails else first.hints
        self._result.allowed_faults = self._options.faults
        if not first.has_check and first.reference is not None:
            self._result.routines = first.reference.routines

    def complete(self, case: Case) -> Case:
        """Return a case that was the first run, after a run without departures if a rule needs that."""
        plan, outcome = case
        is_open = outcome.failure is None or outcome.failure.kind == "waits-for-peer"
        if not is_open or not (outcome.has_services or outcome.failure or outcome.mistakes):
            return case
        deadline = self.confirmation.mode.deadline
        base = self._play(Plan(timers=plan.timers), Mode(deadline=deadline)) if plan.departures else outcome
        if base.overrun.startswith(TIME_IS_UP):
            return Case(plan, base)
        self.confirmation.take_base(base)
        if base.data is not None:
            self.confirmation.take_data(base.data)
        if plan.departures and (outcome.has_services or outcome.failure):
            self.confirmation.check_routines()
            mode = attrs.evolve(CAREFUL, reference=self.confirmation.mode.reference, deadline=deadline)
            return Case(plan, self._play(plan, mode))
        return case

    def report_known(self, case: Case, origin: str, repeats: int) -> None:
        """Report what a careful run has shown whose schedule did not come from the search."""
        plan, outcome = case
        self._result.failed_tests.note(plan, outcome, self._command)
        for warning in outcome.warnings:
            self._report(case, warning, origin)
        if outcome.fails and outcome.failure is not None:
            self._report(case, outcome.failure, origin, repeats=repeats)
        else:
            self._examine_data(Case(plan, outcome), origin)

    def is_known(self, case: Case) -> bool:
        """Return whether the failure of a run has the cause of an earlier finding."""
        plan, outcome = case
        assert outcome.failure is not None
        return self._result.find(outcome.failure, plan, outcome.hints - self._usual_hints) is not None

    def assess(self, case: Case, tour: Plan | None, search: Search | Survey) -> None:
        """Give a run its verdict, and tell ``search``.  Raises :class:`StopSearchError`."""
        plan, outcome = case
        coverage, result = search.coverage, self._result
        origin = f"run {coverage.runs + 1} of the search"
        moves = (*outcome.trace.first, *(move for step in outcome.trace.steps for move in step.after))
        result.offered_faults |= {
            FORMS[fault].name for faults in {move.faults for move in moves} for fault in faults
        }
        coverage.sleepers = tuple(sorted({*coverage.sleepers, *outcome.sleepers}))
        result.failed_tests.note(plan, outcome, self._command)
        verdict = _Verdict(outcome, has_failed=True)  # if the search stops here
        try:
            if outcome.failure is not None:
                verdict = self._examine_failure(case, tour, origin)
            else:
                verdict = _Verdict(outcome, self._examine_data(case, origin), outcome.doubt)
            if not verdict.doubt and not verdict.has_failed:
                self._examine_warnings(Case(plan, verdict.outcome), origin)
        except StopSearchError:
            self._record(plan, attrs.evolve(verdict, has_failed=True), search)
            raise
        if verdict.doubt and (outcome.failure is not None or outcome.is_waiting):
            is_fleeting = verdict.is_minor or (outcome.failure is None and TIME_IS_UP in outcome.overrun)
            result.note_suspicion(plan, verdict.doubt, is_fleeting=is_fleeting)
        if verdict.doubt and outcome.failure is not None:
            coverage.doubt = coverage.doubt or printable(outcome.failure.headline)
        self._record(plan, verdict, search)

    def _record(self, plan: Plan, verdict: _Verdict, search: Search | Survey) -> None:
        outcome, trace = verdict.outcome, verdict.outcome.trace
        if isinstance(search, Survey):
            trace = search.alone(plan, trace)
        has_departed = search.record(
            plan, trace, doubt=printable(verdict.doubt), has_failed=verdict.has_failed
        )
        is_decided = verdict.has_failed or (has_departed and not verdict.doubt)
        self._result.count_run(plan, outcome.episodes, has_failed=verdict.has_failed, is_decided=is_decided)
        if is_decided and not verdict.has_failed and [each.is_at_rest for each in plan.departures] == [True]:
            self._passed.add(plan)
        if outcome.reference is not None and outcome.data is not None and not outcome.doubt:
            self.confirmation.take_data(outcome.data)

    # -- failures

    def _examine_failure(self, case: Case, tour: Plan | None, origin: str) -> _Verdict:
        plan, outcome = case
        suspected, confirmation = outcome.failure, self.confirmation
        assert suspected is not None
        if known := self._result.find(suspected, plan, outcome.hints - self._usual_hints):
            return self._examine_duplicate(case, known)
        self._listener.show(f"{origin.removesuffix(' of the search')} has failed; making sure")
        simpler = confirmation.simplified(case)
        plan, again = simpler.plan, confirmation.rerun(simpler, suspected)
        if again.failure is not None and again.failure.kind == "missed-events" != suspected.kind:
            again = confirmation.rerun(Case(plan, again), again.failure)  # it was not waited for
        if again.failure is None and tour is not None and not again.doubt:
            # A service may recover only once, so the faults before this one may matter.
            whole = confirmation.rerun(Case(tour, outcome), suspected)
            plan, again = (tour, whole) if whole.fails else (plan, again)
        if (failure := again.failure) is None or not again.fails:
            # A suspicion of a service that doesn't even come again for a moment is not refuted by waiting.
            has_waited = again.longest_wait > 0 or suspected.kind not in LOOPING_RULES
            is_refuted = failure is None and outcome.is_suspicion and again.has_departed and has_waited
            is_refuted &= not again.doubt
            reason = again.doubt or _NOT_AGAIN + suspected.headline
            is_minor = outcome.is_suspicion and again.has_departed and not again.doubt
            return _Verdict(again) if is_refuted else _Verdict(outcome, doubt=reason, is_minor=is_minor)
        case = Case(plan, again)
        coverage = self._result.coverage
        is_minimal = coverage.is_exact and coverage.full_depth >= len(plan.departures) - 1
        if not is_minimal and plan is not tour:
            case = confirmation.shrink(case, self._passed)
        plan, failure = case.plan, case.outcome.failure or failure
        if not (known := self._result.find(failure, plan, case.outcome.hints - self._usual_hints)):
            if not (repeats := confirmation.repeat(case)):
                return _Verdict(outcome, doubt=_NOT_AGAIN + failure.headline)
            known = self._report(case, failure, origin, suspected, repeats)
        return _Verdict(outcome, has_failed=not known.is_warning)

    def _examine_duplicate(self, case: Case, known: Finding) -> _Verdict:
        """Count a known failure.  For the table, a shorter wait confirms it for another kind of fault."""
        plan, outcome = case
        failure = outcome.failure
        assert failure is not None
        if self._result.lacks_mark(failure, plan) and not outcome.is_disturbed:
            if outcome.is_suspicion:
                again = self.confirmation.rerun(case, failure, patiences=1)
                if again.failure is None or not again.fails:
                    return _Verdict(again, doubt=again.doubt)
                failure = attrs.evolve(
                    failure, brief=f"{again.failure.brief} (waited {self._options.patience:g} s)"
                )
            self._result.mark(failure, plan, outcome.trace, known)
        return _Verdict(outcome, has_failed=not known.is_warning)

    # -- warnings, and mistakes in runs that have passed

    def _examine_warnings(self, case: Case, origin: str) -> None:
        plan, outcome = case
        for warning in outcome.warnings:
            if known := self._result.find(warning, plan, frozenset()):
                if self._result.lacks_mark(warning, plan):
                    self._result.mark(warning, plan, outcome.trace, known)
            elif warning.signature not in self._doubted:
                again = outcome if outcome.lines else self.confirmation.rerun(case, warning)
                if same := next(
                    (each for each in again.warnings if each.signature == warning.signature), None
                ):
                    self.confirmation.forget_keys(same.actor, same.expiring_keys)
                    self._report(Case(plan, again), same, origin)
                elif warning.kind != "no-recovery":  # for that one, the search has learned to wait longer
                    self._doubted.add(warning.signature)

    def _examine_data(self, case: Case, origin: str) -> bool:
        """Report the mistakes that have changed the data, and return whether the run fails for one."""
        plan, outcome = case
        has_failed = False
        for mistake in outcome.mistakes if outcome.data is not None and not outcome.doubt else ():
            known = self._result.find(
                Failure(mistake.rule, "", place=mistake.place, is_warning=True), plan, frozenset()
            )
            if known is not None and known.details:
                has_failed |= not known.is_warning
                continue
            failure = self.confirmation.judge_mistake(outcome, mistake)
            is_harmless = not failure.details and (known or outcome.has_check or mistake.is_idempotent)
            if is_harmless or failure.signature in self._doubted:
                continue
            again = (
                outcome
                if outcome.lines
                else self._play(case.pinned, attrs.evolve(self.confirmation.mode, tells=True))
            )
            if failure.details and not self.confirmation.is_stable(mistake, outcome, again):
                self._doubted.add(failure.signature)
                if known or outcome.has_check:
                    continue
                failure = attrs.evolve(failure, details=(), is_warning=True)
            if mistake.rule in again.hints:
                failure = attrs.evolve(failure, is_warning=failure.is_warning or outcome.has_check)
                has_failed |= not self._report(Case(plan, again), failure, origin).is_warning
        return has_failed

    def _report(
        self,
        case: Case,
        failure: Failure,
        origin: str,
        suspected: Failure | None = None,
        repeats: int = REPEATS,
    ) -> Finding:
        """Add a finding to the result.  ``suspected`` is how it has looked in the search."""
        plan, outcome = case
        options = self._options
        is_warning = failure.kind in options.allow or (
            failure.is_warning and failure.kind not in options.strict
        )
        notes, on_etcd = [], None
        if repeats < REPEATS:
            notes.append("It does not fail each time with this schedule, so something else matters too.")
        if self._has_etcd and not failure.is_warning:
            on_etcd, note = self.confirmation.try_on_etcd(case, failure)
            notes.append(note)
        shown = attrs.evolve(failure, is_warning=is_warning)
        is_searched = origin.startswith("run ")
        finding = Finding(
            shown,
            outcome.lines,
            actors=outcome.trace.actors,
            replay=plan.token,
            command=self._command(plan.token),
            run=self._result.coverage.runs + 1 if is_searched else 0,
            origin=origin,
            notes=notes,
            on_etcd=on_etcd,
            commands=outcome.commands,
            verbose=options.verbose,
        )
        aliases = [failure, suspected] if suspected and suspected.kind in LOOPING_RULES else [failure]
        self._result.add(finding, aliases, plan, outcome.hints - self._usual_hints)
        self._result.mark(failure, plan, outcome.trace, finding)
        self._listener.found(finding)
        if options.first and finding in self._result.failures:
            raise StopSearchError
        return finding

"""Gives each run of a search its verdict, and turns the failures that are new and real into findings.

Begin with :meth:`Examiner._examine_failure`, which follows a suspicion from its first run to its report.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Enum
from typing import Protocol

import attrs

from rusd.base.printable import printable
from rusd.explore.fault_kinds import FORMS
from rusd.explore.findings.confirmation import (
    REPEATS,
    UNSETTLED,
    Confirmation,
    fails_alike,
    may_overlap,
    shows,
)
from rusd.explore.findings.control import Control
from rusd.explore.findings.driver import Case, Driver, Lane, Run, Work
from rusd.explore.findings.result import Result, Row
from rusd.explore.findings.story import Finding
from rusd.explore.findings.suspicions import OpenSuspicion
from rusd.explore.options import Options
from rusd.explore.rules.failure import Evidence, Failure
from rusd.explore.rules.mistakes import Mistake
from rusd.explore.runs.outcome import TIME_IS_UP, Cutoff, Mode, Outcome
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.search import Search
from rusd.explore.schedules.survey import Survey
from rusd.explore.waits import CONFIRMATION

__tracebackhide__ = True  # pytest shows the line of the test instead

_NOT_AGAIN = "a failure did not come again: "


class Listener(Protocol):
    """Learns how an exploration goes."""

    def show(self, text: str) -> None:
        """Take a note that is true for a moment."""

    def estimate(self, first: Outcome, runs: int, budget: float | None) -> None:
        """Take the first run, the number of runs that are expected, and the budget in seconds."""

    def routines(self, result: Result) -> None:
        """Take a result whose routines may have changed."""

    def rows(self, rows: Sequence[Row]) -> None:
        """Take the rows of the table that are known so far."""

    def suspected(self, suspicion: OpenSuspicion) -> None:
        """Take a new suspicion."""

    def withdrawn(self, suspicion: OpenSuspicion, reason: str) -> None:
        """Take a suspicion that has not become a finding."""

    def found(self, finding: Finding, suspicion: OpenSuspicion | None) -> None:
        """Take a new finding, with the suspicion that it confirms."""


class Origin(Enum):
    """Where the schedule of a finding comes from, with the words for its story."""

    SEARCH = "run {} of the search"
    CONTROL_RUN = "the control run"
    REPLAY = "replayed"
    MEMORY = "remembered from the last time"


class StopSearchError(Exception):
    """Ends a search that was to stop at its first failure."""


@attrs.frozen
class _Verdict:
    """The run that counts for a schedule.  ``doubt`` says why it has no verdict."""

    outcome: Outcome
    has_failed: bool = False
    doubt: str = ""
    is_fleeting: bool = False
    """Whether the doubt is only that a suspicion has not come again in a run with the same faults."""
    is_unsettled: bool = False
    """Whether the doubt is that no control run could be compared."""
    is_too_late: bool = False
    """Whether the doubt is that the time was up before a careful run."""


@attrs.define
class Examiner:
    """Adds its verdicts to ``result``.  ``command`` turns a token into the command that replays it.

    A schedule that came after others in one run has a ``tour``, see :mod:`rusd.explore.schedules.survey`.
    With a ``lane``, the first long wait for a schedule passes in the background.
    """

    driver: Driver
    control: Control
    confirmation: Confirmation
    result: Result
    _options: Options
    listener: Listener
    _command: Callable[[str], str]
    _has_etcd: bool
    _usual_hints: frozenset[str] = frozenset()  # which an undisturbed run has too
    _has_table: bool = False
    _doubted: set[tuple[str, str]] = attrs.Factory(set)  # the warnings that did not come again

    def begin(self, first: Outcome) -> None:
        """Take note of the run without departures."""
        self.confirmation.take_base(first)
        self._usual_hints = frozenset() if first.fails else first.hints
        self.result.allowed_faults = self._options.faults
        self._has_table = not first.has_check and first.reference is not None
        self._show_routines()
        self.review_control()

    def review_control(self) -> None:
        """Take note of the latest control run, and report what has gone wrong in it."""
        outcome, self.control.unreviewed = self.control.unreviewed, None
        if outcome is None:
            return
        self._show_routines()
        plan = Plan(observed=outcome.observed)
        warnings = [each for each in outcome.warnings if each.rule.shows_in_control_run]
        for failure in warnings if outcome.failure is None else [outcome.failure]:
            if self.result.find(failure, plan) is None:
                self.driver.finish(self._report(Case(plan, outcome), failure, Origin.CONTROL_RUN))

    def _show_routines(self) -> None:
        if self._has_table and (reference := self.control.reference) is not None:
            self.result.routines = {name: str(each) for name, each in reference.routines.items()}
            self.result.observed = self.control.seconds
            self.listener.routines(self.result)

    def show_rows(self) -> None:
        """Tell the listener the rows that are known, unless a waiting schedule may change them."""
        if self.result.routines:
            self.listener.rows(self.result.known_rows([case.plan for case in self.driver.cases()]))

    # -- schedules that were replayed or remembered

    def complete(self, case: Case) -> Work[Case]:
        """Return a case that was the very first run, after the undisturbed runs that the rules need."""
        plan, outcome = case
        confirmation, control = self.confirmation, self.control
        if (passing := (yield from confirmation.with_leases_by_clock(case))) is not None:
            return Case(plan, passing)
        if _speaks_for_itself(outcome):
            return case
        base = outcome
        if plan.departures:
            base = yield Run(Plan(timers=plan.timers), Mode(deadline=self.driver.deadline))
        if base.is_out_of_time:
            return Case(plan, base)
        confirmation.take_base(base)
        if base.data is not None:
            confirmation.take_data(base.data)
        # With a check, the routines matter only if the token says that its bug has needed them.
        if outcome.has_services and (not outcome.has_check or plan.observed):
            yield from control.observe(control.first_seconds)
            yield from control.observe(plan.observed)
        has_new_names = not outcome.has_departed and (yield from control.compare_starts())
        if has_new_names or outcome.has_services or (plan.departures and outcome.failure):
            return Case(plan, (yield from confirmation.run_with_story(plan)))
        return case

    def report_known(self, case: Case, origin: Origin, repeats: int) -> Work[None]:
        """Report what a careful run has shown whose schedule did not come from the search."""
        plan, outcome = case
        self.result.failed_tests.note(plan, outcome, self._command)
        self.review_control()
        yield from self._examine_warnings(case, None, origin, None)
        if outcome.fails and outcome.failure is not None:
            yield from self._report(case, outcome.failure, origin, repeats=repeats)
        else:
            yield from self._examine_data(case, origin)

    # -- schedules of the search

    def known_finding(self, case: Case) -> Finding | None:
        """Return the earlier finding that has the same cause as the failure of a run, if any."""
        failure, hints = case.outcome.failure, case.outcome.hints - self._usual_hints
        return None if failure is None else self.result.find(failure, case.plan, hints)

    def to_confirm(self, case: Case) -> Failure | None:
        """Return the failure or warning of a run that takes a further run to judge, if any."""
        plan, outcome = case
        if outcome.failure is None:
            new = [each for each in outcome.warnings if self._is_new_warning(each, plan)]
            return new[0] if new and not outcome.doubt else None
        # A service that never recovers from one kind of fault may only be slow after another.
        if not self.known_finding(case) or (outcome.is_suspicion and self._adds_row(case)):
            return outcome.failure
        return None

    def _adds_row(self, case: Case) -> bool:
        """Return whether a run shows its failure for a kind of fault whose row does not have it yet."""
        plan, outcome = case
        return outcome.failure is not None and outcome.fails and self.result.lacks_mark(outcome.failure, plan)

    def examine(
        self, case: Case, search: Search | Survey, tour: Plan | None = None, lane: Lane | None = None
    ) -> Work[None]:
        """Give a run its verdict, and tell ``search``.  Raises :class:`StopSearchError`."""
        plan, outcome = case
        coverage, result, origin = search.coverage, self.result, Origin.SEARCH
        moves = (*outcome.trace.first, *(move for step in outcome.trace.steps for move in step.after))
        offers = {move.faults for move in moves}
        result.offered_faults |= {FORMS[fault].name for faults in offers for fault in faults}
        coverage.sleepers = tuple(sorted({*coverage.sleepers, *outcome.sleepers}))
        verdict = _Verdict(outcome)
        try:
            if outcome.failure is not None:
                verdict = yield from self._examine_failure(case, tour, origin, lane)
                lane = None
            else:
                verdict = _Verdict(outcome, (yield from self._examine_data(case, origin)), outcome.doubt)
            if not verdict.doubt and not verdict.has_failed:
                passed = Case(plan, verdict.outcome)
                verdict = (yield from self._examine_warnings(passed, tour, origin, lane)) or verdict
            self.review_control()
        except StopSearchError:
            self._record(case, attrs.evolve(verdict, has_failed=True), search)
            raise
        if verdict.doubt:
            self._note_doubt(case, verdict)
        self._record(case, verdict, search)

    def _note_doubt(self, case: Case, verdict: _Verdict) -> None:
        """Keep a run without a verdict from looking like a pass, in the table and in the exit status."""
        plan, outcome = case
        failure, result = outcome.failure, self.result
        if failure is not None:
            result.note_suspicion(plan, verdict.doubt, is_fleeting=verdict.is_fleeting)
            result.coverage.doubt = result.coverage.doubt or printable(failure.headline)
        elif outcome.is_waiting:  # the end of the time often cuts a run off in an ordinary recovery
            is_fleeting = verdict.is_fleeting or outcome.is_out_of_time
            result.note_suspicion(plan, verdict.doubt, is_fleeting=is_fleeting)
        if verdict.is_unsettled or verdict.outcome.cutoff is Cutoff.UNSETTLED:
            result.unsettled.append(printable(verdict.doubt))
        elif failure is not None and may_overlap(failure) and not verdict.is_fleeting:
            # It has not had its long wait, so the search must not pass: the service may never recover.
            result.unsettled.append(printable(f"{UNSETTLED} {failure.headline}: {verdict.doubt}"))

    def _record(self, case: Case, verdict: _Verdict, search: Search | Survey) -> None:
        plan, outcome, has_failed = case.plan, verdict.outcome, verdict.has_failed
        self.result.failed_tests.note(plan, case.outcome, self._command)
        self._settle_by(plan, verdict)
        trace = search.alone(plan, outcome.trace) if isinstance(search, Survey) else outcome.trace
        has_departed = search.record(plan, trace, doubt=printable(verdict.doubt), has_failed=has_failed)
        is_decided = has_failed or (has_departed and not verdict.doubt)
        self.result.count_run(plan, outcome.episodes, has_failed=has_failed, is_decided=is_decided)
        if is_decided and not has_failed and all(each.is_at_rest for each in plan.departures):
            self.confirmation.take_passed(Case(plan, outcome))
        if outcome.reference is not None and outcome.data is not None and not outcome.doubt:
            self.confirmation.take_data(outcome.data)

    # -- suspicions

    def suspect(self, case: Case) -> None:
        """Show the failure of a run as a suspicion, if it is a new one."""
        plan, outcome = case
        if (failure := outcome.failure) is None or self.known_finding(case):
            return
        suspicions, key = self.result.suspicions, self.result.copies.signature(failure)
        is_new = key not in suspicions
        if is_new:
            suspicions[key] = OpenSuspicion(
                failure, self.driver.clock(), *self._estimate_wait(failure, outcome)
            )
        token = attrs.evolve(plan, observed=self.control.needed_seconds, places=outcome.places).token
        suspicions[key].commands[plan] = self._command(token)
        if is_new:
            self.listener.suspected(suspicions[key])

    def _estimate_wait(self, failure: Failure, outcome: Outcome) -> tuple[float, str]:
        """Return about how many seconds it can take to settle a suspicion, and what takes them."""
        control, wait = self.control, self._options.patience
        if not outcome.is_suspicion:
            before = control.seconds_left if control.is_long_under_way else 0.0
            return before + (1 + REPEATS) * outcome.seconds, "a repetition while no other copy runs"
        if outcome.has_services and failure.rule.evidence is not Evidence.CHECK:
            wait *= CONFIRMATION
        seconds, text = wait + outcome.seconds, f"a repetition in which it gets {wait:.0f} s to recover"
        if failure.claims and (left := control.seconds_left):
            seconds = max(seconds, left) if control.is_long_under_way else seconds + left
            text += f", and for a run of {control.long_seconds:.0f} s without faults"
        return seconds, text

    def settle(self, plan: Plan, refutation: str) -> None:
        """Note that a schedule is no longer suspected.  Without a ``refutation``, its failure is real."""
        for key, suspicion in list(self.result.suspicions.items()):
            if suspicion.commands.pop(plan, None) is not None:
                suspicion.is_confirmed |= not refutation
                if not suspicion.commands:
                    del self.result.suspicions[key]
                    if not suspicion.is_confirmed:
                        self.listener.withdrawn(suspicion, refutation)

    def _settle_by(self, plan: Plan, verdict: _Verdict) -> None:
        is_real = verdict.outcome.failure is not None and not verdict.doubt
        if not (verdict.is_too_late or verdict.is_unsettled):
            self.settle(plan, "" if is_real else verdict.doubt or "it has passed with a longer wait")

    def abandon(self, case: Case) -> None:
        """Note that the search has ended before the verdict on a run."""
        if (failure := self.to_confirm(case)) is not None:
            self.result.note_unfinished(case.plan, failure)

    # -- failures

    def _examine_failure(
        self, case: Case, tour: Plan | None, origin: Origin, lane: Lane | None
    ) -> Work[_Verdict]:
        """Follow a failure from the run that has shown it to its verdict."""
        outcome, confirmation = case.outcome, self.confirmation
        if (suspected := self.to_confirm(case)) is None:
            return (yield from self._examine_duplicate(case, None))
        if outcome.is_suspicion and confirmation.is_too_late:
            doubt = f"{TIME_IS_UP} before it was clear whether {suspected.headline}"
            return _Verdict(outcome, doubt=doubt, is_too_late=True)
        if outcome.is_suspicion and origin is Origin.SEARCH:
            self.suspect(case)
        self.listener.show("a run has failed; making sure")
        if (passing := (yield from confirmation.with_leases_by_clock(case))) is not None:
            return _Verdict(passing)

        # Simplify it, run it again with the full wait, and compare that with the control run.
        simpler = case
        if not self.known_finding(case):  # a known bug needs no story, only a mark in the row of its fault
            simpler = yield from confirmation.simplify(case, suspected, lane)
        made = (yield from confirmation.run_in_background(simpler, suspected)) if lane else None
        if self.known_finding(case):  # perhaps only now, because another suspicion was confirmed meanwhile
            return (yield from self._examine_duplicate(case, made if simpler.plan == case.plan else None))
        careful = Case(simpler.plan, (yield from confirmation.run_again(simpler, suspected, made)))
        if gap := _unawaited_gap(careful.outcome, suspected):
            careful = Case(careful.plan, (yield from confirmation.run_again(careful, gap)))

        # If it passes alone, try it after the earlier faults of its tour.
        is_founded = self.control.agrees_with(suspected)
        if is_founded and careful.outcome.failure is None and not careful.outcome.doubt:
            whole = yield from confirmation.with_earlier_faults(tour, suspected)
            careful = whole if whole and whole.outcome.fails else careful
        if not careful.outcome.fails:
            return _verdict_without_failure(outcome, suspected, careful.outcome, is_founded=is_founded)

        # The full wait may show another failure.  For example, an actor that seemed to hang goes on, and
        # finds that its lease has not aged.
        is_other = not fails_alike(careful.outcome, suspected)
        if is_other and (passing := (yield from confirmation.with_leases_by_clock(careful))) is not None:
            return _verdict_without_failure(outcome, suspected, passing, is_founded=is_founded)

        # Shrink it, repeat it, and report it.
        smallest = yield from self._shrink(careful)
        failure = smallest.outcome.failure
        assert failure is not None
        if not (finding := self.known_finding(smallest)):
            if not (repeats := (yield from confirmation.repeat(smallest))):
                return _Verdict(outcome, doubt=_NOT_AGAIN + failure.headline)
            finding = yield from self._report(smallest, failure, origin, suspected, repeats)
        elif self._adds_row(smallest):
            self.result.mark(failure, smallest.plan, smallest.outcome.trace, finding)
        return _Verdict(outcome, has_failed=not finding.is_warning)

    def _shrink(self, case: Case) -> Work[Case]:
        """Return the careful run of the smallest schedule that fails in the same way as ``case``."""
        failure, coverage = case.outcome.failure, self.result.coverage
        assert failure is not None
        has_tried_all_smaller = coverage.is_exact and coverage.full_depth >= len(case.plan.departures) - 1
        if has_tried_all_smaller or may_overlap(failure):  # a slow one was shrunk before its long wait
            return case
        if (smaller := (yield from self.confirmation.shrink(case, failure))) is case:
            return case
        careful = yield from self.confirmation.run_again(smaller, failure)
        return Case(smaller.plan, careful) if fails_alike(careful, failure) else case

    def _examine_duplicate(self, case: Case, made: Outcome | None) -> Work[_Verdict]:
        """Count a known failure.  For the table, a suspicion is confirmed once for each kind of fault.

        The careful run for that may have been ``made`` in the background.
        """
        plan, outcome = case
        failure, known = outcome.failure, self.known_finding(case)
        assert failure is not None
        assert known is not None
        if self._adds_row(case):
            if outcome.is_suspicion:
                again = yield from self.confirmation.run_again(case, failure, made)
                if again.failure is None or not again.fails:
                    return _Verdict(again, doubt=again.doubt)
                failure = attrs.evolve(failure, brief=again.failure.brief)
            self.result.mark(failure, plan, outcome.trace, known)
        return _Verdict(outcome, has_failed=not known.is_warning)

    # -- warnings, and mistakes in runs that have passed

    def _is_new_warning(self, warning: Failure, plan: Plan) -> bool:
        return warning.signature not in self._doubted and not self.result.find(warning, plan)

    def _examine_warnings(
        self, case: Case, tour: Plan | None, origin: Origin, lane: Lane | None
    ) -> Work[_Verdict | None]:
        """Report the warnings that come again.  Return another verdict if one turns out to be a failure."""
        plan, outcome = case
        confirmation = self.confirmation
        for warning in outcome.warnings:
            needs_own_wait = warning.rule.evidence is Evidence.SILENCE
            needs_run = (needs_own_wait or not outcome.lines) and self._is_new_warning(warning, plan)
            careful, made = case, None
            if needs_run:
                careful = yield from confirmation.simplify(case, warning, lane)
                made = (yield from confirmation.run_in_background(careful, warning)) if lane else None
                lane = None  # it is for one wait
            if not self._is_new_warning(warning, plan):  # perhaps only now, after the wait in the background
                self._mark_known_warning(case, warning)
                continue
            if needs_run:
                careful = Case(careful.plan, (yield from confirmation.run_again(careful, warning, made)))
                # In that wait, etcd stays silent for longer than in the fault, so a failure doesn't count.
                if careful.outcome.fails and not needs_own_wait:
                    verdict = yield from self._examine_failure(careful, None, origin, None)
                    self._settle_by(careful.plan, verdict)
                    return verdict
            if not shows(careful.outcome, warning) and warning.rule.needs_earlier_faults:
                careful = (yield from confirmation.with_earlier_faults(tour, warning)) or careful
            if same := [each for each in careful.outcome.warnings if each.signature == warning.signature]:
                yield from self._report(careful, same[0], origin)
            elif warning.rule.evidence is not Evidence.ROUTINE:  # for that, the search now waits longer
                self._doubted.add(warning.signature)
        return None

    def _mark_known_warning(self, case: Case, warning: Failure) -> None:
        known = self.result.find(warning, case.plan)
        if known and self.result.lacks_mark(warning, case.plan) and self.control.agrees_with(warning):
            self.result.mark(warning, case.plan, case.outcome.trace, known)

    def _examine_data(self, case: Case, origin: Origin) -> Work[bool]:
        """Report the mistakes that have changed the data, and return whether the run fails for one."""
        has_failed = False
        if case.outcome.data is not None and not case.outcome.doubt:
            for mistake in case.outcome.mistakes:
                finding = yield from self._examine_mistake(case, mistake, origin)
                has_failed |= finding is not None and not finding.is_warning
        return has_failed

    def _examine_mistake(self, case: Case, mistake: Mistake, origin: Origin) -> Work[Finding | None]:
        """Return the finding for a mistake, if it gets one.  Only a failure with details has shown harm."""
        plan, outcome = case
        confirmation = self.confirmation
        known = self.result.find(Failure(mistake.rule, "", place=mistake.place, is_warning=True), plan)
        if known is not None and known.details:
            return known
        # Without harm, it is not worth a second warning, or one beside a check, or one about equal values.
        needs_harm = known is not None or outcome.has_check or mistake.is_idempotent
        failure = yield from confirmation.judge_mistake(outcome, mistake)
        if (needs_harm and not failure.details) or failure.signature in self._doubted:
            return None
        with_story = attrs.evolve(confirmation.mode, has_story=True)
        again = outcome if outcome.lines else (yield Run(case.pinned, with_story))
        if failure.details and not (yield from confirmation.is_stable(mistake, outcome, again)):
            self._doubted.add(failure.signature)
            if needs_harm:
                return None
            failure = attrs.evolve(failure, details=(), is_warning=True)
        if mistake.rule not in again.hints:
            return None
        # The user's check has passed, and it knows better which data are right.
        failure = attrs.evolve(failure, is_warning=failure.is_warning or outcome.has_check)
        return (yield from self._report(Case(plan, again), failure, origin))

    def _report(
        self,
        case: Case,
        failure: Failure,
        origin: Origin,
        suspected: Failure | None = None,
        repeats: int = REPEATS,
    ) -> Work[Finding]:
        """Add a finding to the result.  ``suspected`` is how it has looked in the search."""
        plan, outcome = case
        options = self._options
        is_warning = failure.kind in options.allow or (
            failure.is_warning and failure.kind not in options.strict
        )
        notes, on_etcd = [], None
        if repeats < REPEATS:
            notes.append("It does not fail each time with this schedule, so something else matters too.")
        is_mere_warning = failure.is_warning and is_warning  # and not a bug that the options allow
        if self._has_etcd and not is_mere_warning and origin is not Origin.CONTROL_RUN:
            on_etcd, note = yield from self.confirmation.try_on_etcd(case, failure)
            notes.append(note)
        shown = attrs.evolve(failure, is_warning=is_warning)
        run = self.result.coverage.runs + 1 if origin is Origin.SEARCH else 0
        plan = attrs.evolve(plan, observed=plan.observed or self.control.needed_seconds)
        plan = plan if origin is Origin.REPLAY else attrs.evolve(plan, places=outcome.places)
        finding = Finding(
            shown,
            outcome.lines,
            actors=outcome.trace.actors,
            replay=plan.token,
            command=self._command(plan.token),
            run=run,
            origin=origin.value.format(run),
            notes=notes,
            on_etcd=on_etcd,
            commands=outcome.commands,
            verbose=options.verbose,
        )
        # A brief run may take an endless retry for a missing recovery, and the next ones will do so again.
        aliases = [failure, suspected] if suspected and suspected.rule.is_loop else [failure]
        self.result.add(finding, aliases, plan, outcome.hints - self._usual_hints)
        self.result.mark(failure, plan, outcome.trace, finding)
        self._show_routines()
        suspicion = self.result.suspicions.get(self.result.copies.signature(suspected)) if suspected else None
        if suspicion is not None:
            suspicion.is_confirmed = True
        if finding not in self.result.accepted:
            self.listener.found(finding, suspicion)
        if options.first and finding in self.result.failures:
            raise StopSearchError
        return finding


def _speaks_for_itself(outcome: Outcome) -> bool:
    """Return whether the very first run can be judged without a run that has no departures."""
    if not outcome.has_departed:  # random names may have changed the names of its moves
        return False
    if outcome.failure is None:  # a service is judged by its routine, and a mistake by the usual data
        return not outcome.has_services and not outcome.mistakes
    if outcome.failure.rule.evidence is Evidence.GAP:  # its routine says whether a service catches up
        return not outcome.has_services
    return not outcome.failure.rule.needs_plain_run


def _unawaited_gap(careful: Outcome, suspected: Failure) -> Failure | None:
    """Return the missed event of a careful run that was made for another rule.

    That run may not have waited for the service to catch up, which it does if it also reads by the clock.
    """
    if careful.failure is None or suspected.rule.evidence is Evidence.GAP:
        return None
    return careful.failure if careful.failure.rule.evidence is Evidence.GAP else None


def _verdict_without_failure(
    first: Outcome, suspected: Failure, careful: Outcome, *, is_founded: bool
) -> _Verdict:
    """Return the verdict on a failure of the ``first`` run that the ``careful`` run does not have.

    Only a suspicion can be refuted, because no wait makes up for an exit or a wrong result.
    """
    is_fleeting = first.is_suspicion and careful.has_departed and not careful.doubt
    # A slow service lacks its routine in the careful run too, for a while.  If it doesn't, the first run has
    # shown something that comes by chance, such as a race in its recovery, and the wait has proved nothing.
    came_by_chance = is_founded and suspected.rule.is_loop and careful.longest_wait <= 0
    if is_fleeting and not came_by_chance:
        return _Verdict(careful)
    doubt = careful.doubt or _NOT_AGAIN + suspected.headline
    is_unsettled = careful.cutoff is Cutoff.UNSETTLED
    return _Verdict(first, doubt=doubt, is_fleeting=is_fleeting, is_unsettled=is_unsettled)

"""Decides the verdict for each run, and turns new, confirmed failures into findings.

Start with :meth:`FailureChecker._examine_failure`, which follows a failure from its first run to its report.
"""

from __future__ import annotations

import contextlib

import attrs

from rusd.base.printable import printable
from rusd.explore.fault_kinds import FORMS, traits_of
from rusd.explore.findings.confirmation import UNSETTLED, Confirmation, fails_alike, may_overlap, shows
from rusd.explore.findings.control import Control
from rusd.explore.findings.data_harm import DataHarm
from rusd.explore.findings.driver import Case, Driver, Purpose, RunRequest, Work
from rusd.explore.findings.listener import Listener as Listener  # noqa: PLC0414 - its earlier path
from rusd.explore.findings.reporter import Origin, Reporter, StopSearchError
from rusd.explore.findings.result import Result
from rusd.explore.options import ExploreError
from rusd.explore.programs.remarks import remark
from rusd.explore.rules.failure import Evidence, Failure
from rusd.explore.runs.outcome import TIME_IS_UP, Cutoff, Mode, Outcome
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.search import Search
from rusd.explore.schedules.survey import Survey
from rusd.explore.schedules.targets import Cell

__tracebackhide__ = True  # pytest shows the line in the test instead

_NOT_AGAIN = "a failure did not recur: "


@attrs.frozen
class _Verdict:
    """The verdict on a schedule, and the run it is based on.  ``doubt`` says why it is inconclusive."""

    outcome: Outcome
    has_failed: bool = False
    doubt: str = ""
    is_transient: bool = False
    """Whether it is inconclusive only because a failure did not recur with the same faults."""
    is_unsettled: bool = False
    """Whether it is inconclusive because there was no usable control run to compare with."""
    is_too_late: bool = False
    """Whether it is inconclusive because time ran out before the confirmation run."""


@attrs.define
class FailureChecker:
    """Confirms or dismisses the failures in each run, and records the verdicts in ``result``.

    Several methods take the same two arguments.  ``joined`` is set if the schedule shared a run with earlier
    schedules, and is the plan that combines them with this one.  ``purpose`` is set if the schedule's first
    long wait should happen in the background.
    """

    driver: Driver
    control: Control
    confirmation: Confirmation
    result: Result
    reporter: Reporter
    _harm: DataHarm
    _doubted: set[tuple[str, str]] = attrs.Factory(set)  # warnings that could not be reproduced

    def begin(self, first: Outcome) -> None:
        """Record the first run, which follows the default schedule."""
        self._take_base(first)
        self.reporter.begin(first)
        self.review_control()

    def _take_base(self, outcome: Outcome) -> None:
        self._harm.base = outcome
        self.control.take_base(outcome)

    def review_control(self) -> None:
        """Report any failure or warnings from the latest control run, unless that was already done."""
        outcome, self.control.unreviewed = self.control.unreviewed, None
        if outcome is None:
            return
        self.reporter.show_steady_states()
        plan = Plan(observed=outcome.observed)
        warnings = [each for each in outcome.warnings if each.rule.shows_in_control_run]
        for failure in warnings if outcome.failure is None else [outcome.failure]:
            if self.result.find(failure, plan) is None:
                self.driver.finish(self.reporter.report(Case(plan, outcome), failure, Origin.CONTROL_RUN))

    # -- schedules from the search

    def examine(
        self, case: Case, search: Search | Survey, joined: Plan | None = None, purpose: Purpose | None = None
    ) -> Work[None]:
        """Decide a run's verdict, and record it in ``search``.  Raises :class:`StopSearchError`."""
        plan, outcome = case
        offered = {fault for move in outcome.execution.moves for fault in move.faults}
        self.result.offered_faults |= {FORMS[fault].name for fault in offered}
        search.coverage.sleepers = tuple(sorted({*search.coverage.sleepers, *outcome.sleepers}))
        verdict, origin = _Verdict(outcome), Origin.SEARCH
        try:
            if outcome.failure is not None:
                verdict = yield from self._examine_failure(case, joined, origin, purpose)
                purpose = None
            else:
                verdict = _Verdict(outcome, (yield from self._harm.examine(case, origin)), outcome.doubt)
            if not verdict.doubt and not verdict.has_failed:
                passed = Case(plan, verdict.outcome)
                verdict = (yield from self._examine_warnings(passed, joined, origin, purpose)) or verdict
            self.review_control()
        except StopSearchError:
            self._record(case, attrs.evolve(verdict, has_failed=True), search)
            raise
        if verdict.doubt:
            self._note_doubt(case, verdict)
        self._record(case, verdict, search)

    def to_confirm(self, case: Case) -> Failure | None:
        """Return the run's failure or warning that needs a confirmation run, if any."""
        plan, outcome = case
        if outcome.failure is None:
            new = [each for each in outcome.warnings if self._needs_confirmation(each, plan)]
            return new[0] if new and not outcome.doubt else None
        # A service that never recovers from one kind of fault may only be slow after another.
        if not self.reporter.known_finding(case) or (outcome.is_unconfirmed and self._adds_row(case)):
            return outcome.failure
        return None

    def is_too_late_for(self, case: Case) -> bool:
        """Return whether to skip a run's confirmation, because time is up and it can't show a new bug.

        A new failure always gets one rerun, because the user was told to wait for it.  Its other schedules
        don't, because there may be dozens, and each would add a long wait.
        """
        if not self.confirmation.is_too_late:
            return False
        failure = case.outcome.failure
        if failure is None or self.reporter.known_finding(case):
            return True
        pending = self.reporter.pending_confirmation(failure)
        return pending is not None and pending.has_had_rerun

    def _adds_row(self, case: Case) -> bool:
        """Return whether the run's failure is still missing from its fault's row in the result table."""
        plan, outcome = case
        return outcome.failure is not None and outcome.fails and self.result.needs_mark(outcome.failure, plan)

    def abandon(self, case: Case) -> None:
        """Record that the search ended before this run got a verdict."""
        if (failure := self.to_confirm(case)) is not None:
            self.result.note_unfinished(case.plan, failure)

    def _note_doubt(self, case: Case, verdict: _Verdict) -> None:
        """Record an inconclusive run, so that neither the table nor the exit status shows it as a pass."""
        plan, outcome = case
        failure, result = outcome.failure, self.result
        if failure is not None:
            result.note_unconfirmed(plan, verdict.doubt, is_transient=verdict.is_transient)
            result.coverage.doubt = result.coverage.doubt or printable(failure.headline)
        elif outcome.is_waiting:  # the time limit often interrupts a normal recovery
            is_transient = verdict.is_transient or outcome.is_out_of_time
            result.note_unconfirmed(plan, verdict.doubt, is_transient=is_transient)
        if verdict.is_unsettled or verdict.outcome.cutoff is Cutoff.UNSETTLED:
            result.unsettled.append(printable(verdict.doubt))
        elif failure is not None and may_overlap(failure) and not verdict.is_transient:
            # The long wait never happened, so the search must not pass: the service may never recover.
            result.unsettled.append(printable(f"{UNSETTLED} {failure.headline}: {verdict.doubt}"))

    def _record(self, case: Case, verdict: _Verdict, search: Search | Survey) -> None:
        plan, outcome, has_failed = case.plan, verdict.outcome, verdict.has_failed
        self.reporter.note_failed_tests(case)
        self._settle_by(plan, verdict)
        execution = search.alone(plan, outcome.execution) if isinstance(search, Survey) else outcome.execution
        has_deviated = search.record(
            plan,
            execution,
            doubt=printable(verdict.doubt),
            has_failed=has_failed,
            cell=self._cell_for(plan, outcome),
        )
        has_passed = has_deviated and not verdict.doubt and not has_failed
        self.result.count_run(
            plan, outcome.windows, has_failed=has_failed, is_decided=has_failed or has_passed
        )
        if has_passed and all(each.hits_idle_service for each in plan.deviations):
            self.confirmation.take_passed(Case(plan, outcome))
        if outcome.reference is not None and outcome.data is not None and not outcome.doubt:
            self._harm.take_data(outcome.data)

    def _cell_for(self, plan: Plan, outcome: Outcome) -> Cell:
        """Return the coverage table's cell for a run that found no bug."""
        warnings = [each for each in outcome.warnings if self.result.find(each, plan)]
        has_recovered = outcome.failure is None and not any(each.is_missing_activity for each in warnings)
        if not has_recovered or (warnings and len(plan.deviations) == 1):
            return Cell.WARNED
        kinds = [traits_of(each.fault).name for each in plan.deviations]
        hits = [kind for window in outcome.windows for kind in window.hits]
        return Cell.NO_EFFECT if kinds and hits.count(kinds[-1]) < kinds.count(kinds[-1]) else Cell.PASSED

    def _settle_by(self, plan: Plan, verdict: _Verdict) -> None:
        if verdict.is_too_late or verdict.is_unsettled:  # the failure stays unconfirmed
            return
        has_passed = verdict.outcome.failure is None
        self.reporter.settle(plan, verdict.doubt or ("it passed with a longer wait" if has_passed else ""))

    # -- failures

    def _examine_failure(
        self, case: Case, joined: Plan | None, origin: Origin, purpose: Purpose | None
    ) -> Work[_Verdict]:
        """Simplify, confirm and report a run's failure, and return the verdict."""
        outcome, confirmation = case.outcome, self.confirmation
        suspected = self.to_confirm(case)
        if suspected is None:
            return (yield from self._examine_duplicate(case, None, origin))
        if case.plan.lasts_minutes and outcome.fails:  # it has had the full wait
            return (yield from self._report_confirmed(case, case, None, origin))
        if outcome.is_unconfirmed and self.is_too_late_for(case):
            doubt = f"{TIME_IS_UP} before it was clear whether {suspected.headline}"
            return _Verdict(outcome, doubt=doubt, is_too_late=True)
        if outcome.is_unconfirmed and origin is Origin.SEARCH:
            self.reporter.suspect(case)
        self.reporter.listener.show("a run failed; confirming it")
        if (passing := (yield from confirmation.with_real_time_leases(case))) is not None:
            return _Verdict(passing)

        # Remove unnecessary deviations.  A known bug needs no trace, only a mark in its fault's row.
        simpler = case
        if not self.reporter.known_finding(case) or case.plan.faults[1:]:
            simpler = yield from confirmation.simplify(case, suspected, purpose)
        made = (yield from confirmation.run_in_background(simpler, suspected)) if purpose else None
        if self.reporter.known_finding(simpler):  # another failure may have been confirmed meanwhile
            verdict = yield from self._examine_duplicate(simpler, made, origin)
            return verdict if simpler.plan == case.plan else attrs.evolve(verdict, outcome=outcome)

        # Rerun with the full wait.  If that passes, the failure is withdrawn.
        rerun = yield from self._run_confirmation(simpler, suspected, made, joined)
        if (pending := self.reporter.pending_confirmation(suspected)) is not None:
            pending.has_had_rerun = True
        if not rerun.outcome.fails:
            is_supported = self.control.agrees_with(suspected)
            return _verdict_without_failure(outcome, suspected, rerun.outcome, is_supported=is_supported)
        return (yield from self._report_confirmed(case, rerun, suspected, origin))

    def _run_confirmation(
        self, case: Case, suspected: Failure, made: Outcome | None, joined: Plan | None
    ) -> Work[Case]:
        """Return a failure's confirmation run, which uses full waits and is compared with a control run."""
        rerun = Case(case.plan, (yield from self.confirmation.run_again(case, suspected, made)))
        rerun = yield from self._wait_for_missed_event(rerun, suspected)
        if rerun.outcome.failure is None and not rerun.outcome.doubt:
            rerun = yield from self._try_after_earlier_faults(rerun, suspected, joined)
        if rerun.outcome.fails and not fails_alike(rerun.outcome, suspected):
            # For example, an actor that seemed to hang continues, and finds that its lease has not aged.
            passing = yield from self.confirmation.with_real_time_leases(rerun)
            return rerun if passing is None else Case(rerun.plan, passing)
        return rerun

    def _wait_for_missed_event(self, rerun: Case, suspected: Failure) -> Work[Case]:
        """Repeat a confirmation run in which a program unexpectedly missed an event.

        The new run gives the program time to catch up.  Example: a service misses a change, but sees it a few
        seconds later, because it also polls.
        """
        failure = rerun.outcome.failure
        if (
            failure is None
            or failure.rule.evidence is not Evidence.GAP
            or suspected.rule.evidence is Evidence.GAP
        ):
            return rerun
        return Case(rerun.plan, (yield from self.confirmation.run_again(rerun, failure)))

    def _try_after_earlier_faults(self, passed: Case, suspected: Failure, joined: Plan | None) -> Work[Case]:
        """Retry a schedule that passed on its own, together with the faults that originally preceded it.

        Example: a service reopens its watch after the first error, but not after the second.
        """
        if not self.control.agrees_with(suspected):
            return passed
        whole = yield from self.confirmation.with_earlier_faults(joined, suspected)
        return whole if whole is not None and whole.outcome.fails else passed

    def _report_confirmed(
        self, first: Case, rerun: Case, suspected: Failure | None, origin: Origin
    ) -> Work[_Verdict]:
        """Shrink a confirmed failure, check that it reproduces, and report it."""
        smallest = yield from self._shrink(rerun)
        failure = smallest.outcome.failure
        assert failure is not None
        finding = self.reporter.known_finding(smallest)
        if finding is None:
            repeats = yield from self.confirmation.repeat(smallest)
            if not repeats:
                return _Verdict(first.outcome, doubt=_NOT_AGAIN + failure.headline)
            finding = yield from self.reporter.report(smallest, failure, origin, suspected, repeats)
        elif self._adds_row(smallest):
            self.result.mark(failure, smallest.plan, smallest.outcome.execution, finding)
        return _Verdict(first.outcome, has_failed=not finding.is_warning)

    def _shrink(self, case: Case) -> Work[Case]:
        """Return a confirmation run of the smallest schedule that fails in the same way as ``case``."""
        failure, coverage = case.outcome.failure, self.result.coverage
        assert failure is not None
        has_tried_all_smaller = coverage.is_exact and coverage.full_depth >= len(case.plan.deviations) - 1
        if has_tried_all_smaller or may_overlap(failure):  # a slow one was shrunk before its long wait
            return case
        smaller = yield from self.confirmation.shrink(case, failure)
        if smaller is case:
            return case
        rerun = yield from self.confirmation.run_again(smaller, failure)
        return Case(smaller.plan, rerun) if fails_alike(rerun, failure) else case

    def _examine_duplicate(self, case: Case, made: Outcome | None, origin: Origin) -> Work[_Verdict]:
        """Record another occurrence of a failure that was already reported.

        The failure is confirmed again only once per kind of fault, so that it can be shown in that fault's
        table row.  ``made`` is the confirmation run, if that was already done in the background.
        """
        plan, outcome = case
        failure, known = outcome.failure, self.reporter.known_finding(case)
        assert failure is not None
        assert known is not None
        if self._adds_row(case):
            rerun = None
            if outcome.is_unconfirmed:
                again = Case(plan, (yield from self.confirmation.run_again(case, failure, made)))
                again = yield from self._wait_for_missed_event(again, failure)
                if not again.outcome.fails:
                    return _Verdict(again.outcome, doubt=again.outcome.doubt)
                # The longer wait may have revealed another bug, which needs its own trace.
                revealed = self.reporter.known_finding(again)
                if revealed is None and not fails_alike(again.outcome, failure):
                    return (yield from self._report_confirmed(case, again, None, origin))
                known, rerun = revealed or known, again.outcome.failure
            self.result.mark(failure, plan, outcome.execution, known, rerun)
        return _Verdict(outcome, has_failed=not known.is_warning)

    # -- warnings

    def _examine_warnings(
        self, case: Case, joined: Plan | None, origin: Origin, purpose: Purpose | None
    ) -> Work[_Verdict | None]:
        """Report the run's warnings that can be reproduced.

        Return a new verdict for the schedule if a run with a longer wait changes it, and otherwise None.
        """
        verdict = None
        for warning in case.outcome.warnings:
            rerun: Case | None = case
            if self._needs_rerun(case, warning):
                options = case.outcome.options
                if warning.is_missing_activity and self.confirmation.is_too_late_for(warning, options):
                    doubt = f"{TIME_IS_UP} before it was clear whether {warning.headline}"
                    self.result.note_unconfirmed(case.plan, doubt)
                    return _Verdict(case.outcome, doubt=doubt, is_too_late=True)
                rerun = yield from self._run_for_warning(case, warning, purpose)
                purpose = None  # only the first wait is in the background
            if rerun is None or not self._needs_confirmation(warning, case.plan):
                self._mark_known_warning(case, warning)
            elif rerun is not case and _fails_after_all(rerun.outcome, warning):
                verdict = yield from self._examine_failure(rerun, None, origin, None)
                self._settle_by(rerun.plan, verdict)
                return verdict
            elif warning.is_missing_activity and not shows(rerun.outcome, warning):
                verdict = yield from self._accept_slow_recovery(case, rerun, origin)
                are_all_missing_activity = all(each.is_missing_activity for each in case.outcome.warnings)
                if rerun.plan == case.plan and are_all_missing_activity:
                    break  # the same run has settled the other warnings
            else:
                yield from self._report_warning(rerun, warning, joined, origin)
        return verdict

    def _accept_slow_recovery(self, brief: Case, rerun: Case, origin: Origin) -> Work[_Verdict]:
        """Return the verdict for a service that was only slow, based on the run in which it recovered."""
        for warning in rerun.outcome.warnings:
            if warning.is_missing_activity:
                yield from self._report_warning(rerun, warning, None, origin)
        outcome = rerun.outcome if rerun.plan == brief.plan else brief.outcome
        return _Verdict(outcome, doubt=rerun.outcome.doubt)

    def _needs_confirmation(self, warning: Failure, plan: Plan) -> bool:
        """Return whether a warning needs confirmation.

        A new warning always does.  So does a known warning that a service never resumes some work, if it now
        follows a different kind of fault.  A service that never recovers from one kind of fault may just be
        slow after another.
        """
        if self._is_new_warning(warning, plan):
            return True
        adds_row = self.result.needs_mark(warning, plan) and not self.result.row_shows(warning, plan)
        return adds_row and warning.is_missing_activity

    def _is_new_warning(self, warning: Failure, plan: Plan) -> bool:
        return warning.signature not in self._doubted and not self.result.find(warning, plan)

    def _needs_rerun(self, case: Case, warning: Failure) -> bool:
        """Return whether another run is needed to confirm a warning.

        This applies only to a warning that still needs confirmation.  The run is then needed if the first run
        recorded no trace, or if the warning's rule requires a longer outage.
        """
        is_enough = bool(case.outcome.lines) and warning.rule.evidence is not Evidence.SILENCE
        return not is_enough and self._needs_confirmation(warning, case.plan)

    def _run_for_warning(self, case: Case, warning: Failure, purpose: Purpose | None) -> Work[Case | None]:
        """Return a confirmation run, or None if another schedule has confirmed the warning meanwhile."""
        simpler = yield from self.confirmation.simplify(case, warning, purpose)
        made = (yield from self.confirmation.run_in_background(simpler, warning)) if purpose else None
        if not self._needs_confirmation(warning, case.plan):
            return None
        return Case(simpler.plan, (yield from self.confirmation.run_again(simpler, warning, made)))

    def _report_warning(
        self, rerun: Case, warning: Failure, joined: Plan | None, origin: Origin
    ) -> Work[None]:
        if not shows(rerun.outcome, warning) and warning.rule.needs_earlier_faults:
            rerun = (yield from self.confirmation.with_earlier_faults(joined, warning)) or rerun
        same = [each for each in rerun.outcome.warnings if each.signature == warning.signature]
        if not same:
            self._doubted.add(warning.signature)
        elif self.result.find(warning, rerun.plan):
            self._mark_known_warning(rerun, same[0])
        else:
            yield from self.reporter.report(rerun, same[0], origin)

    def _mark_known_warning(self, case: Case, warning: Failure) -> None:
        known = self.result.find(warning, case.plan)
        if known and self.result.needs_mark(warning, case.plan) and self.control.agrees_with(warning):
            self.result.mark(warning, case.plan, case.outcome.execution, known)

    # -- schedules that were replayed or remembered

    def complete(self, case: Case) -> Work[Case]:
        """Perform the fault-free runs needed to evaluate ``case``, and return the updated case.

        This is for a schedule that is replayed from a token or was saved by an earlier search.  Such a
        schedule runs first, before anything is known about the program.
        """
        plan, outcome = case
        if (passing := (yield from self.confirmation.with_real_time_leases(case))) is not None:
            return Case(plan, passing)
        if _needs_no_default_run(outcome):
            return case
        base = outcome
        if plan.deviations:
            base = yield RunRequest(Plan(timers=plan.timers), Mode(deadline=self.driver.deadline))
        if base.is_out_of_time:
            return Case(plan, base)
        yield from self._learn_usual_behaviour(case, base)
        has_new_names = not outcome.has_deviated and (yield from self.control.compare_starts())
        if has_new_names or outcome.has_services or (plan.deviations and outcome.failure):
            return Case(plan, (yield from self.confirmation.run_with_trace(plan)))
        return case

    def replay_beside_control(self, case: Case) -> Work[Case]:
        """Replay the plan of ``case``, whose outcome is still that of a run without faults.

        If copies of the services can overlap, the long control run takes place at the same time.
        """
        plan, base = case
        yield from self._learn_usual_behaviour(case, base)
        if self.driver.is_parallel:
            self.control.start_for_replay(plan)
            try:
                with contextlib.suppress(ExploreError):
                    outcome = yield from self.confirmation.run_with_trace(plan)
                    if may_overlap(outcome.failure) if outcome.failure else not outcome.doubt:
                        return Case(plan, outcome)
            finally:
                self.driver.cancel(Purpose.LONG_CONTROL_RUN)
            remark("Trying again alone, in case the run without faults interfered.")
        return Case(plan, (yield from self.confirmation.run_with_trace(plan)))

    def _learn_usual_behaviour(self, case: Case, base: Outcome) -> Work[None]:
        self._take_base(base)
        if base.data is not None:
            self._harm.take_data(base.data)
        # With a check, the steady states matter only if the token says that the bug depended on them.
        if base.has_services and (not base.has_check or case.plan.observed):
            yield from self.control.observe(self.control.first_seconds)
            yield from self.control.observe(case.plan.observed)

    def report_known(self, case: Case, origin: Origin, repeats: int) -> Work[None]:
        """Report the failure and warnings from a replayed or remembered schedule."""
        self.reporter.note_failed_tests(case)
        self.review_control()
        yield from self._examine_warnings(case, None, origin, None)
        if case.outcome.fails and case.outcome.failure is not None:
            yield from self.reporter.report(case, case.outcome.failure, origin, repeats=repeats)
        else:
            yield from self._harm.examine(case, origin)


def _needs_no_default_run(outcome: Outcome) -> bool:
    """Return whether a replayed or saved schedule can be evaluated without running the default schedule."""
    if not outcome.has_deviated:  # random names may have changed the names of its moves
        return False
    if outcome.failure is None:  # services need a steady state to compare with, and mistakes need data
        return not outcome.has_services and not outcome.mistakes
    if outcome.failure.rule.evidence is Evidence.GAP:  # the steady state shows if a service catches up
        return not outcome.has_services
    return not outcome.failure.rule.needs_fault_free_run


def _fails_after_all(rerun: Outcome, warning: Failure) -> bool:
    """Return whether a warning's confirmation run ended in a failure that should be reported.

    The failure is ignored if that run extended a silent outage beyond its normal length.
    """
    return rerun.fails and warning.rule.evidence is not Evidence.SILENCE


def _verdict_without_failure(
    first: Outcome, suspected: Failure, rerun: Outcome, *, is_supported: bool
) -> _Verdict:
    """Return the verdict when a failure in the first run did not recur in the confirmation run.

    Only a failure that is based on a timeout can be refuted this way, because waiting longer can't undo an
    exit or a wrong result.  ``is_supported`` is false if the control run showed that the service behaves the
    same way without a fault.
    """
    has_tried = rerun.has_deviated or not is_supported  # otherwise it may have missed the injection point
    is_transient = first.is_unconfirmed and has_tried and not rerun.doubt
    if is_transient and not (is_supported and _happened_by_chance(suspected, rerun)):
        return _Verdict(rerun)
    doubt = rerun.doubt or _NOT_AGAIN + suspected.headline
    is_unsettled = rerun.cutoff in (Cutoff.UNSETTLED, Cutoff.RUN_LIMIT)
    return _Verdict(first, doubt=doubt, is_transient=is_transient, is_unsettled=is_unsettled)


def _happened_by_chance(suspected: Failure, rerun: Outcome) -> bool:
    """Return whether a failure disappeared by chance, and not because the confirmation run waited longer.

    That is the case if the confirmation run never had to wait at all.  A service that is merely slow would
    have been out of its steady state for a while in that run too.  Example: the recovery code has a race that
    the service only sometimes loses.
    """
    return suspected.rule.is_loop and rerun.longest_wait <= 0


Examiner = FailureChecker  # its name in earlier releases

"""Decides the verdict for each run, and turns new, confirmed failures into findings.

A failure in a run of the search is at first only *suspected*.  It may not recur, and if it is *unconfirmed*,
a longer wait may refute it.  Example: 3 s after a fault, a service has not reopened its watch.  The schedule
then gets a *rerun* with the full wait, also called its confirmation run, and one of three verdicts:

* It has *failed*, if the rerun fails too.  The failure is reported, unless it is a known bug again.
* It has *passed*, if the service was only slow, or does the same in a control run without faults.
* It is *inconclusive*, for example if time ran out.  The reason is called a *doubt*.

A run with a ``failure`` doesn't count as failed (``fails``) if the explorer made a client time out by holding
its call.

:meth:`FailureChecker.examine` is the entry point, and :meth:`FailureChecker._examine_failure` follows a
failure from its first run to its report.  :mod:`.confirmation` makes the runs for each step.
"""

from __future__ import annotations

import attrs

from rusd.base.printable import printable
from rusd.explore.fault_kinds import FORMS, traits_of
from rusd.explore.findings.confirmation import UNSETTLED, Confirmation, fails_alike, may_overlap, shows
from rusd.explore.findings.control import Control
from rusd.explore.findings.data_harm import DataHarm
from rusd.explore.findings.driver import Case, Driver, Purpose, Work
from rusd.explore.findings.listener import Listener as Listener  # noqa: PLC0414 - its earlier path
from rusd.explore.findings.replays import Replayer
from rusd.explore.findings.reporter import Origin, Reporter, StopSearchError
from rusd.explore.findings.result import Result
from rusd.explore.rules.failure import Evidence, Failure
from rusd.explore.runs.outcome import TIME_IS_UP, Cutoff, Outcome
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.search import Search
from rusd.explore.schedules.survey import Survey
from rusd.explore.schedules.targets import Cell

__tracebackhide__ = True  # pytest shows the line in the test instead

_NOT_AGAIN = "a failure did not recur: "


@attrs.frozen
class _Verdict:
    """The verdict on a schedule, and the run it is based on.  The last three fields classify a ``doubt``."""

    outcome: Outcome
    has_failed: bool = False
    doubt: str = ""
    """Why the schedule is inconclusive, or ""."""
    is_transient: bool = False
    """The failure went away by chance.  The fault's table row can still pass."""
    is_unsettled: bool = False
    """The rerun hit its limit, or no control run was usable.  The search as a whole can't pass."""
    is_too_late: bool = False
    """Time ran out before the rerun."""


@attrs.define
class FailureChecker:
    """Confirms or dismisses the failures in each run, and records the verdicts in ``result``.

    Several methods take the same arguments:

    * ``origin`` says where the schedule came from, for its report.
    * ``joined`` is set if the schedule shared a run with earlier schedules.  It is the plan for all of them.
    * ``purpose`` is set if the schedule may have one rerun in the background.  Without it, or after that
      rerun, the search pauses while the checker's runs are made.
    """

    driver: Driver
    control: Control
    confirmation: Confirmation
    result: Result
    reporter: Reporter
    _harm: DataHarm
    _doubted: set[tuple[str, str]] = attrs.Factory(set)  # the signatures of warnings that did not recur

    def begin(self, first: Outcome) -> None:
        """Record the first run, which follows the default schedule."""
        self._harm.base = first
        self.control.take_base(first)
        self.reporter.begin(first)
        self.review_control()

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

    def examine(
        self, case: Case, search: Search | Survey, joined: Plan | None = None, purpose: Purpose | None = None
    ) -> Work[None]:
        """Decide a run's verdict, and record it in ``search``.  Raises :class:`StopSearchError`."""
        plan, outcome = case
        moves = outcome.execution.moves
        self.result.offered_faults |= {FORMS[fault].name for move in moves for fault in move.faults}
        search.coverage.sleepers = tuple(sorted({*search.coverage.sleepers, *outcome.sleepers}))
        verdict, origin = _Verdict(outcome), Origin.SEARCH
        try:
            if outcome.failure is not None:
                verdict = yield from self._examine_failure(case, joined, origin, purpose)
                purpose = None  # the failure has used the one rerun in the background
            else:
                has_corrupted_data = yield from self._harm.examine(case, origin)
                verdict = _Verdict(outcome, has_failed=has_corrupted_data, doubt=outcome.doubt)
            if not verdict.doubt and not verdict.has_failed:
                passed = Case(plan, verdict.outcome)
                verdict = (yield from self._examine_warnings(passed, joined, origin, purpose)) or verdict
            self.review_control()
        except StopSearchError:  # a bug was reported, and the user wants only the first
            self._record(case, attrs.evolve(verdict, has_failed=True), search)
            raise
        if verdict.doubt:
            self._note_doubt(case, verdict)
        self._record(case, verdict, search)

    def to_confirm(self, case: Case) -> Failure | None:
        """Return the run's failure or warning that needs a confirmation run, if any."""
        plan, outcome = case
        if outcome.failure is None:
            warnings = [each for each in outcome.warnings if self._needs_confirmation(each, plan)]
            return warnings[0] if warnings and not outcome.doubt else None
        # Even a known bug is confirmed again for each kind of fault, because a service that never recovers
        # from one kind may only be slow after another.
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

    # -- failures

    def _examine_failure(
        self, case: Case, joined: Plan | None, origin: Origin, purpose: Purpose | None
    ) -> Work[_Verdict]:
        """Simplify, confirm and report a run's failure, and return the verdict."""
        # Some failures need no rerun, or can't have one.
        outcome, suspected = case.outcome, self.to_confirm(case)
        if suspected is None:
            return (yield from self._examine_duplicate(case, origin, attempt=None))
        if case.plan.lasts_minutes and outcome.fails:  # the long outage has had the full wait already
            return (yield from self._report_confirmed(case, case, origin))
        if outcome.is_unconfirmed and self.is_too_late_for(case):
            return _too_late_for(suspected, outcome)
        if outcome.is_unconfirmed and origin is Origin.SEARCH:
            self.reporter.suspect(case)  # this announces it to the user
        self.reporter.listener.show("a run failed; confirming it")

        # 1. Rule out that the program has failed only because the explorer controls the time of its leases.
        if (passing := (yield from self.confirmation.with_real_time_leases(case))) is not None:
            return _Verdict(passing)

        # 2. Remove unnecessary deviations.  A known bug needs no trace, so one fault is simple enough for it.
        simpler = case
        if not self.reporter.known_finding(case) or len(case.plan.faults) > 1:
            simpler = yield from self.confirmation.simplify(case, suspected, purpose)

        # 3. Rerun it with the full wait.  The long part happens in the background if that is allowed.
        attempt = (yield from self.confirmation.run_in_background(simpler, suspected)) if purpose else None
        if self.reporter.known_finding(simpler):  # another schedule may have been confirmed meanwhile
            verdict = yield from self._examine_duplicate(simpler, origin, attempt)
            return verdict if simpler.plan == case.plan else attrs.evolve(verdict, outcome=outcome)
        rerun = yield from self._rerun(simpler, suspected, attempt, joined)
        if (pending := self.reporter.pending_confirmation(suspected)) is not None:
            pending.has_had_rerun = True

        # 4. Report the failure if the rerun has one too.
        if rerun.outcome.fails:
            return (yield from self._report_confirmed(case, rerun, origin, suspected))
        return self._verdict_without_failure(outcome, suspected, rerun.outcome)

    def _rerun(
        self, case: Case, suspected: Failure, attempt: Outcome | None, joined: Plan | None
    ) -> Work[Case]:
        """Return the run that decides on a failure.  ``attempt`` is a rerun from the background, if any."""
        rerun = Case(case.plan, (yield from self.confirmation.run_again(case, suspected, attempt)))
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
        failure, has_waited = rerun.outcome.failure, suspected.rule.evidence is Evidence.GAP
        if failure is None or failure.rule.evidence is not Evidence.GAP or has_waited:
            return rerun
        return Case(rerun.plan, (yield from self.confirmation.run_again(rerun, failure)))

    def _try_after_earlier_faults(self, passed: Case, suspected: Failure, joined: Plan | None) -> Work[Case]:
        """Retry a schedule that passed on its own, together with the faults that originally preceded it.

        Example: a service reopens its watch after the first error, but not after the second.
        """
        if not self.control.agrees_with(suspected):  # a control run has explained the failure
            return passed
        whole = yield from self.confirmation.with_earlier_faults(joined, suspected)
        return whole if whole is not None and whole.outcome.fails else passed

    def _verdict_without_failure(self, first: Outcome, suspected: Failure, rerun: Outcome) -> _Verdict:
        """Return the verdict when the failure in the ``first`` run did not recur in the rerun."""
        doubt = rerun.doubt or _NOT_AGAIN + suspected.headline
        is_unsettled = rerun.cutoff in (Cutoff.UNSETTLED, Cutoff.RUN_LIMIT)
        inconclusive = _Verdict(first, doubt=doubt, is_unsettled=is_unsettled)
        # Only a failure that rests on a timeout can be refuted.  Waiting can't undo an exit, for example.
        if rerun.doubt or not first.is_unconfirmed:
            return inconclusive
        if not self.control.agrees_with(suspected):  # the service does the same without a fault
            return _Verdict(rerun)
        if not rerun.has_deviated:  # the rerun has missed the injection point
            return inconclusive
        # A service that is merely slow would have kept the rerun waiting too.  If it did not, it has failed
        # by chance.  Example: its recovery code has a race that it only sometimes loses.
        if suspected.rule.is_loop and rerun.longest_wait <= 0:
            return attrs.evolve(inconclusive, is_transient=True)
        return _Verdict(rerun)

    def _report_confirmed(
        self, first: Case, rerun: Case, origin: Origin, suspected: Failure | None = None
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

    def _examine_duplicate(self, case: Case, origin: Origin, attempt: Outcome | None) -> Work[_Verdict]:
        """Record another occurrence of a failure that was already reported.

        The failure is confirmed again only once per kind of fault, so that it can be shown in that fault's
        table row.  ``attempt`` is a rerun from the background, if any.
        """
        plan, outcome = case
        failure, known = outcome.failure, self.reporter.known_finding(case)
        assert failure is not None
        assert known is not None
        if not self._adds_row(case):
            return _Verdict(outcome, has_failed=not known.is_warning)
        confirmed = None
        if outcome.is_unconfirmed:
            rerun = Case(plan, (yield from self.confirmation.run_again(case, failure, attempt)))
            rerun = yield from self._wait_for_missed_event(rerun, failure)
            if not rerun.outcome.fails:
                return _Verdict(rerun.outcome, doubt=rerun.outcome.doubt)
            # The longer wait may have revealed another bug, which needs its own trace if it is new.
            revealed = self.reporter.known_finding(rerun)
            if revealed is None and not fails_alike(rerun.outcome, failure):
                return (yield from self._report_confirmed(case, rerun, origin))
            known, confirmed = revealed or known, rerun.outcome.failure
        self.result.mark(failure, plan, outcome.execution, known, confirmed)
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
            rerun, needs_rerun = case, self._needs_rerun(case, warning)
            if needs_rerun:
                options = case.outcome.options
                if warning.is_missing_activity and self.confirmation.is_too_late_for(warning, options):
                    verdict = _too_late_for(warning, case.outcome)
                    self.result.note_unconfirmed(case.plan, verdict.doubt)
                    return verdict
                rerun = yield from self._rerun_for_warning(case, warning, purpose)
                purpose = None  # this warning has used the one rerun in the background

            if not self._needs_confirmation(warning, case.plan):  # it is known, perhaps only since the rerun
                self._mark_known_warning(case, warning)
            elif needs_rerun and _fails_after_all(rerun.outcome, warning):
                verdict = yield from self._examine_failure(rerun, None, origin, None)
                self._settle_announcement(rerun.plan, verdict)
                return verdict
            elif warning.is_missing_activity and not shows(rerun.outcome, warning):  # it was only slow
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
        if warning.signature not in self._doubted and not self.result.find(warning, plan):
            return True
        adds_row = self.result.needs_mark(warning, plan) and not self.result.row_shows(warning, plan)
        return adds_row and warning.is_missing_activity

    def _needs_rerun(self, case: Case, warning: Failure) -> bool:
        """Return whether another run is needed to confirm a warning.

        This applies only to a warning that still needs confirmation.  The run is then needed if the first run
        recorded no trace, or if the warning's rule requires a longer outage.
        """
        is_enough = bool(case.outcome.lines) and warning.rule.evidence is not Evidence.SILENCE
        return not is_enough and self._needs_confirmation(warning, case.plan)

    def _rerun_for_warning(self, case: Case, warning: Failure, purpose: Purpose | None) -> Work[Case]:
        """Return a rerun of the simplified schedule, or ``case`` if the warning is known by then."""
        simpler = yield from self.confirmation.simplify(case, warning, purpose)
        attempt = (yield from self.confirmation.run_in_background(simpler, warning)) if purpose else None
        if not self._needs_confirmation(warning, case.plan):
            return case
        return Case(simpler.plan, (yield from self.confirmation.run_again(simpler, warning, attempt)))

    def _report_warning(
        self, rerun: Case, warning: Failure, joined: Plan | None, origin: Origin
    ) -> Work[None]:
        """Report a warning if its rerun shows it too, and otherwise stop trying to reproduce it."""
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
        """Show a warning that was already reported in the table row of this run's fault too."""
        known = self.result.find(warning, case.plan)
        if known and self.result.needs_mark(warning, case.plan) and self.control.agrees_with(warning):
            self.result.mark(warning, case.plan, case.outcome.execution, known)

    # -- recording a verdict

    def _record(self, case: Case, verdict: _Verdict, search: Search | Survey) -> None:
        plan, outcome, has_failed = case.plan, verdict.outcome, verdict.has_failed
        self.reporter.note_failed_tests(case)
        self._settle_announcement(plan, verdict)
        execution = search.alone(plan, outcome.execution) if isinstance(search, Survey) else outcome.execution
        doubt, cell = printable(verdict.doubt), self._cell_for(plan, outcome)
        has_deviated = search.record(plan, execution, doubt=doubt, has_failed=has_failed, cell=cell)
        has_passed = has_deviated and not verdict.doubt and not has_failed
        is_decided = has_failed or has_passed
        self.result.count_run(plan, outcome.windows, has_failed=has_failed, is_decided=is_decided)
        if has_passed and all(each.hits_idle_service for each in plan.deviations):
            self.confirmation.take_passed(Case(plan, outcome))
        is_fault_free = outcome.reference is not None
        if is_fault_free and outcome.data is not None and not outcome.doubt:
            self._harm.take_data(outcome.data)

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

    def _settle_announcement(self, plan: Plan, verdict: _Verdict) -> None:
        """Confirm or withdraw the suspected failure that was announced to the user for ``plan``, if any."""
        if verdict.is_too_late or verdict.is_unsettled:  # the failure stays unconfirmed
            return
        has_passed = verdict.outcome.failure is None
        self.reporter.settle(plan, verdict.doubt or ("it passed with a longer wait" if has_passed else ""))

    def _cell_for(self, plan: Plan, outcome: Outcome) -> Cell:
        """Return the coverage table's cell for a run that found no bug."""
        warnings = [each for each in outcome.warnings if self.result.find(each, plan)]
        has_recovered = outcome.failure is None and not any(each.is_missing_activity for each in warnings)
        if not has_recovered or (warnings and len(plan.deviations) == 1):
            return Cell.WARNED
        # The cell is that of the last fault, which had no effect if its kind hit less often than planned.
        planned = [traits_of(each.fault).name for each in plan.deviations]
        hits = [kind for window in outcome.windows for kind in window.hits]
        had_no_effect = planned and hits.count(planned[-1]) < planned.count(planned[-1])
        return Cell.NO_EFFECT if had_no_effect else Cell.PASSED

    # -- schedules that were replayed or remembered

    def complete(self, case: Case) -> Work[Case]:
        """Return ``case``, or a new run of its plan, ready to be judged.  See :mod:`.replays`."""
        return Replayer(self.driver, self.control, self.confirmation, self._harm).complete(case)

    def replay_beside_control(self, case: Case) -> Work[Case]:
        """Like :meth:`complete`, if the outcome in ``case`` is still that of the default schedule."""
        return Replayer(self.driver, self.control, self.confirmation, self._harm).replay_beside_control(*case)

    def report_known(self, case: Case, origin: Origin, repeats: int) -> Work[None]:
        """Report the failure and warnings from a replayed or remembered schedule."""
        self.reporter.note_failed_tests(case)
        self.review_control()
        yield from self._examine_warnings(case, None, origin, None)
        if case.outcome.fails and case.outcome.failure is not None:
            yield from self.reporter.report(case, case.outcome.failure, origin, repeats=repeats)
        else:
            yield from self._harm.examine(case, origin)


def _too_late_for(suspected: Failure, outcome: Outcome) -> _Verdict:
    doubt = f"{TIME_IS_UP} before it was clear whether {suspected.headline}"
    return _Verdict(outcome, doubt=doubt, is_too_late=True)


def _fails_after_all(rerun: Outcome, warning: Failure) -> bool:
    """Return whether a warning's confirmation run ended in a failure that should be reported.

    The failure is ignored if that run extended a silent outage beyond its normal length.
    """
    return rerun.fails and warning.rule.evidence is not Evidence.SILENCE


Examiner = FailureChecker  # its name in earlier releases

"""Schedules the work in a survey (a search of services without a check): what to run and evaluate next.

The first faults are injected without waiting for the first control run.  Until that ends, their runs only
yield unconfirmed failures and new schedules.  If the control run reveals more behaviour than the first run
did, the runs that passed are repeated.
"""

from __future__ import annotations

from typing import NamedTuple

import attrs

from rusd.explore.fault_kinds import traits_of
from rusd.explore.findings.checker import FailureChecker
from rusd.explore.findings.confirmation import may_overlap
from rusd.explore.findings.driver import Case, Purpose, RunRequest, WaitFor, Work
from rusd.explore.findings.long_outage import LongOutageRun
from rusd.explore.options import ExploreError
from rusd.explore.programs.remarks import remark
from rusd.explore.rules.failure import Evidence, Failure
from rusd.explore.runs.outcome import Cutoff, Outcome
from rusd.explore.schedules.coverage import Stop
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.survey import Rank, Survey, join

__tracebackhide__ = True  # pytest shows the line in the test instead

_EARLY_SHARE = 2 / 3
"""The fraction of the run budget after which only urgent runs may start during the long control run.

The rest of the budget is saved, because the control run may still reveal new activities.
"""

ONE_AT_A_TIME = "The program failed while another copy was running, so the search does one run at a time."


class _Key(NamedTuple):
    """A failure's signature, and the kinds of faults that preceded it."""

    signature: tuple[str, str]
    faults: tuple[str, ...]
    is_warning: bool = False


class RestartSurveyError(Exception):
    """Raised to restart the survey from the beginning.

    This happens if the names of the program's moves have changed, or if parallel runs interfered with each
    other.
    """


class Surveyor:
    """Runs the schedules in ``survey`` while confirming up to ``max_confirmations`` failures in parallel."""

    def __init__(self, survey: Survey, checker: FailureChecker, max_confirmations: int = 6) -> None:
        self._survey = survey
        self._checker = checker
        self._driver = checker.driver
        self._control = checker.control
        self._max_confirmations = max_confirmations
        self._confirming: dict[_Key, Case] = {}  # the failures that hold a confirmation slot
        self._has_settled_one = False  # since the schedules that wait for that were resumed
        self._shown_runs = 0  # the number of finished runs when the rows were last shown
        self._has_begun_long_outage = False

    def run(self, first: Outcome) -> None:
        """Run the rest of the search after the ``first`` run.  Raises :class:`RestartSurveyError`."""
        driver, checker = self._driver, self._checker
        long_outage = LongOutageRun(self._survey, checker, first.options)
        try:
            driver.finish(checker.examine(Case(Plan(), first), self._survey))
            while (
                self._step(long_outage) or self._observe_longer(first) or self._end_long_outage(long_outage)
            ):
                self._show_rows()
                checker.reporter.listener.show(self._note(long_outage))
        except RestartSurveyError:
            for case in driver.cases():
                checker.reporter.settle(
                    case.plan, "the search restarts with what it learned about the services"
                )
            driver.cancel(*Purpose, *WaitFor)
            checker.confirmation.start_over()
            raise
        finally:
            driver.cancel(Purpose.LONG_OUTAGE)
            for case in driver.cases():
                checker.abandon(case)

    # -- one run, and its schedules

    def _try(self, plan: Plan, purpose: Purpose | None) -> Work[None]:
        """Run ``plan``, and start evaluating each schedule in it."""
        survey, driver, control = self._survey, self._driver, self._control
        version = control.version
        try:
            outcome = yield RunRequest(plan, self._checker.confirmation.mode, purpose)
        except ExploreError:
            if purpose is None:
                raise
            self._stop_overlapping()  # the program may not start while another copy runs
            survey.put_back(plan)
            return
        if driver.workers is not None:
            driver.workers.measure(outcome)
        schedules = _schedules_of(survey, plan, outcome)
        if outcome.cutoff is Cutoff.TIME_UP:
            survey.coverage.stopped_by = Stop.TIME
            schedules.pop()  # its last schedule did not run to completion
        due = [
            (case, joined) for case, joined in schedules if self._record_early_results(case, joined, version)
        ]
        for case, joined in due:  # last, so that the user sees unconfirmed failures before any long wait
            driver.start(self._examine(case, joined), case)

    def _record_early_results(self, case: Case, joined: Plan | None, version: int) -> bool:
        """Record a schedule's preliminary results, and return whether it should be evaluated."""
        plan, outcome = case
        if outcome.failure is None and not outcome.doubt:
            if joined is not None and not outcome.warnings and outcome.execution.follow(plan.deviations).left:
                self._survey.retry_alone(plan)
                return False
            self._survey.extend(plan, outcome.execution)
        if outcome.failure is None and not plan.deviations:
            return False  # a repeated first run only serves to discover schedules
        if self._is_outdated(case, version):
            self._survey.put_back(plan)
            return False
        self._checker.confirmation.take_passed(case)
        self._checker.reporter.suspect(case)
        return True

    def _examine(self, case: Case, joined: Plan | None) -> Work[None]:
        """Wait until a schedule can be evaluated, and then decide its verdict."""
        version = self._control.version
        if self._control.is_first_under_way and self._needs_steady_states(case):
            yield WaitFor.FIRST_CONTROL_RUN
            if self._is_outdated(case, version):
                self._checker.reporter.settle(case.plan, "the run without faults does not confirm it")
                self._survey.put_back(case.plan)
                return
        key = yield from self._wait_for_turn(case)
        yield from self._checker.examine(case, self._survey, joined, Purpose.CONFIRMATION if key else None)
        if key:
            self._free_slot(case)

    def _free_slot(self, case: Case) -> None:
        self._confirming = {key: each for key, each in self._confirming.items() if each is not case}
        self._has_settled_one = True

    def _needs_steady_states(self, case: Case) -> bool:
        """Return whether a run's verdict depends on the first control run.

        It does if the run passed, or has a slow-to-confirm failure that the control run may dismiss.
        """
        failure = case.outcome.failure
        return failure is None or (bool(failure.claims) and may_overlap(failure))

    def _is_outdated(self, case: Case, version: int) -> bool:
        """Return whether a run must be repeated, because the known steady states have changed since it began.

        ``version`` is the value of :attr:`Control.version` at that time.  A passing run may have overlooked
        an activity.  A failing run may have expected one that the service stops on its own.
        """
        control, failure = self._control, case.outcome.failure
        return version != control.version and (failure is None or not control.agrees_with(failure))

    def _wait_for_turn(self, case: Case) -> Work[_Key | None]:
        """Wait until a schedule may be evaluated.

        If its failure may be confirmed in the background, return the key under which that confirmation is
        registered.  Otherwise return None.
        """
        checker, has_failed = self._checker, case.outcome.failure is not None
        while (suspected := checker.to_confirm(case)) is not None:
            if has_failed and not may_overlap(suspected):  # a port or a lock of another copy may be the cause
                yield WaitFor.ALONE
            elif checker.is_too_late_for(case):
                pass  # it skips the long wait, so it doesn't block anything
            elif suspected.rule.needs_earlier_faults:  # shrinking its joined plan takes many runs
                yield WaitFor.LULL
            elif (key := self._key(case, suspected)) in self._confirming or self._are_slots_full:
                yield WaitFor.OTHER_CONFIRMATION  # if that one is refuted, this one may still be real
                continue
            elif self._driver.is_parallel:
                self._confirming[key] = case
                return key
            elif _is_slow_warning(case, suspected) or checker.reporter.known_finding(case):
                yield WaitFor.END_OF_SEARCH  # its long wait can't show a new bug, and would delay the search
            break
        return None

    @property
    def _are_slots_full(self) -> bool:
        return self._driver.is_parallel and len(self._confirming) >= self._max_confirmations

    def _key(self, case: Case, failure: Failure) -> _Key:
        """Return a key that groups the schedules that can share one confirmation run.

        Each kind of fault normally gets its own run.  The exceptions are schedules with several faults, which
        may just show the same bug again, and retry loops, which would slow each other down.
        """
        signature = self._checker.result.copies.signature(failure)
        if case.outcome.failure is None:  # a warning must not hold up a failure at the same location
            rows = [traits_of(fault).title for fault in case.plan.faults]
            has_own_wait = failure.is_missing_activity and len(rows) == 1
            return _Key(signature, tuple(rows) if has_own_wait else (), is_warning=True)
        faults = tuple(traits_of(each.fault).name for each in case.plan.deviations)
        is_new_loop = failure.rule.evidence is Evidence.RETRIES and not self._checker.reporter.known_finding(
            case
        )
        alike = [
            key
            for key in self._confirming
            if key.signature == signature and key.faults and not key.is_warning
        ]
        return alike[0] if alike and (len(faults) > 1 or is_new_loop) else _Key(signature, faults)

    # -- the long outage

    def _try_long_outage(self, long_outage: LongOutageRun, plan: Plan) -> Work[None]:
        """Make the run with the long outage, and evaluate it.  An unusable run stays to be repeated."""
        version, is_parallel = self._control.version, self._driver.is_parallel
        self._has_begun_long_outage = True
        try:
            case = yield from long_outage.play(plan)
        except ExploreError:
            if not is_parallel:
                raise
            self._stop_overlapping()
        else:
            if not self._is_outdated(case, version):
                yield from self._checker.examine(case, self._survey)
        self._has_begun_long_outage = False

    def _begin_long_outage(self, long_outage: LongOutageRun) -> bool:
        """Start the run with the long outage if that is needed and possible.  Return whether it started."""
        survey, driver = self._survey, self._driver
        if survey.long_outage is None or self._has_begun_long_outage or survey.used_share >= 1:
            return False
        if not long_outage.has_time or (not driver.is_parallel and driver.count(*Purpose)):
            return False
        driver.start(self._try_long_outage(long_outage, survey.long_outage))
        return True

    def _end_long_outage(self, long_outage: LongOutageRun) -> bool:
        """Start or await the long outage, because nothing else is left.  Return whether work remains."""
        if self._driver.count(Purpose.LONG_OUTAGE, *WaitFor):
            self._driver.sleep()
            return True
        if self._survey.needs_long_outage and not long_outage.has_time:
            self._survey.coverage.stopped_by = Stop.TIME
        return self._begin_long_outage(long_outage)

    # -- what comes next

    def _step(self, long_outage: LongOutageRun) -> bool:
        """Do any work that is ready, in priority order.  Return whether work remains."""
        driver = self._driver
        self._take_control_runs()
        self._resume(Purpose.SEARCH)
        self._resume(Purpose.CONFIRMATION)
        self._resume(Purpose.LONG_OUTAGE)
        for wait in WaitFor:
            if driver.count(wait) and self._is_over(wait):
                self._resume(wait)
        if not self._survey.needs_long_outage:
            self._has_begun_long_outage &= not driver.count(Purpose.LONG_OUTAGE)
            driver.cancel(Purpose.LONG_OUTAGE)
            self._survey.close_long_outage()
        elif long_outage.is_due and not driver.count(WaitFor.ALONE) and self._begin_long_outage(long_outage):
            return True
        if not self._are_new_runs_on_hold and self._begin_run():
            return True
        if not driver.cases() and not driver.count(Purpose.SEARCH, Purpose.FIRST_CONTROL_RUN):
            return False
        if not driver.sleep():  # nothing is running, and there are no more runs to start
            self._resume(WaitFor.END_OF_SEARCH if driver.count(WaitFor.END_OF_SEARCH) else WaitFor.LULL)
        return True

    def _is_over(self, wait: WaitFor) -> bool:
        driver = self._driver
        match wait:
            case WaitFor.FIRST_CONTROL_RUN:
                return not driver.count(Purpose.FIRST_CONTROL_RUN)
            case WaitFor.ALL_CONTROL_RUNS:
                return not driver.count(Purpose.FIRST_CONTROL_RUN, Purpose.LONG_CONTROL_RUN)
            case WaitFor.OTHER_CONFIRMATION:
                for case in driver.cases(WaitFor.ALONE):  # its run has clashed, so the next one may try
                    if any(case is each for each in self._confirming.values()):
                        self._free_slot(case)
                has_settled_one, self._has_settled_one = self._has_settled_one, False
                return has_settled_one
            case WaitFor.LULL:
                confirming = Purpose.CONFIRMATION, WaitFor.ALL_CONTROL_RUNS, Purpose.FIRST_CONTROL_RUN
                return not driver.count(*confirming) and not self._survey.has_queued(Rank.NEW_CALL)
            case WaitFor.ALONE:
                return self._are_new_runs_on_hold and not driver.count(Purpose.SEARCH)
            case WaitFor.END_OF_SEARCH:
                return False  # that only becomes apparent when trying to start a run

    @property
    def _are_new_runs_on_hold(self) -> bool:
        """Whether new runs are on hold, so that a failure can be retried with nothing else running.

        New runs are held only if no confirmation run, control run or long outage is in progress, since the
        retry would have to wait for those anyway.
        """
        others = set(Purpose) - {Purpose.SEARCH}
        return self._driver.count(WaitFor.ALONE) > 0 and not self._driver.count(*others)

    def _resume(self, awaited: Purpose | WaitFor) -> None:
        self._driver.resume(awaited)
        self._show_rows()

    def _show_rows(self) -> None:
        if self._shown_runs != (runs := self._survey.coverage.runs):
            self._shown_runs = runs
            if not self._survey.has_queued(Rank.NEW_FAULT):  # otherwise a row would claim more than is known
                self._checker.reporter.show_rows()

    def _take_control_runs(self) -> None:
        control = self._control
        version, masks = control.version, control.masks
        if control.is_first_under_way:
            self._driver.resume(Purpose.FIRST_CONTROL_RUN)
            if self._driver.count(Purpose.FIRST_CONTROL_RUN):
                return
            if not control.seconds:  # the run was unusable
                self._driver.have_copies_clashed = True
            if not control.seconds or control.masks != masks:
                raise RestartSurveyError
        self._driver.resume(Purpose.LONG_CONTROL_RUN)
        self._checker.review_control()
        if control.has_discoveries or control.version != version:
            self._checker.confirmation.forget_passed()
        if control.take_discoveries():
            self._survey.renew()
        self._resume(WaitFor.FIRST_CONTROL_RUN)  # these schedules are older than those of the next runs

    def _stop_overlapping(self) -> None:
        """Fall back to one run at a time.  Raises :class:`RestartSurveyError` if no run has a verdict yet."""
        self._driver.have_copies_clashed = True
        if self._control.is_first_under_way:
            raise RestartSurveyError from None
        remark(ONE_AT_A_TIME)
        self._driver.cancel(Purpose.LONG_CONTROL_RUN)

    def _begin_run(self) -> bool:
        """Start the next run if there is capacity, and return whether one was started."""
        survey, driver = self._survey, self._driver
        if (rank := survey.next_rank) is None or survey.coverage.stopped_by:
            return False
        if driver.seconds_left <= 0:
            survey.coverage.stopped_by = Stop.TIME
            return False
        if driver.is_parallel and self._has_room(rank):
            driver.start(self._try(survey.next_plan(is_short=rank <= Rank.NEW_CALL), Purpose.SEARCH))
        elif not driver.is_parallel and not driver.count(*Purpose):
            driver.start(self._try(survey.next_plan(), None))
        else:
            return False
        return True

    def _has_room(self, rank: Rank) -> bool:
        """Return whether a run of this rank may start alongside the active runs."""
        workers, begun = self._driver.workers, self._driver.count(Purpose.SEARCH)
        assert workers is not None
        if self._control.is_first_under_way and rank > Rank.PROMISING:  # it may have to be repeated
            return rank <= Rank.NEW_FAULT and workers.has_room(begun + 1, is_urgent=False)
        is_urgent = rank <= Rank.NEW_CALL
        saves_runs = self._survey.used_share > _EARLY_SHARE and self._control.is_long_under_way
        return workers.has_room(begun, is_urgent=is_urgent) and (is_urgent or not saves_runs)

    def _observe_longer(self, first: Outcome) -> bool:
        """Spend the remaining time looking for activities that start late.  Return False if skipped."""
        control, survey, driver = self._control, self._survey, self._driver
        if control.has_discoveries or control.unreviewed is not None:
            return True
        has_runs_left = first.options.depth > 0 and survey.used_share < 1 and not survey.coverage.stopped_by
        if has_runs_left and survey.next_rank is not None:  # the last runs are kept for the late activities
            driver.sleep()
            return True
        if self._checker.result.failures or first.failure or control.seconds >= control.long_seconds:
            return False
        return self._await_long_control_run(has_runs_left=has_runs_left)

    def _await_long_control_run(self, *, has_runs_left: bool) -> bool:
        """Wait for the long control run, or perform it now, and return whether the survey should continue.

        This is worthwhile only if there are runs and time left to act on what the control run finds.
        """
        control, driver, left = self._control, self._driver, self._driver.seconds_left
        if driver.sleep():  # only the long control run and the long outage can still be under way
            return has_runs_left and left > 0
        if control.must_repeat_alone or (has_runs_left and left > control.long_seconds):
            return driver.finish(control.observe(control.long_seconds)) or control.unreviewed is not None
        return False

    def _note(self, long_outage: LongOutageRun) -> str:
        control, cases = self._control, self._driver.cases()
        if control.is_first_under_way:
            return "trying the first faults, in parallel with a run without faults"
        if self._driver.count(Purpose.LONG_OUTAGE) and not (cases or self._driver.count(Purpose.SEARCH)):
            return str(long_outage)
        if self._driver.count(Purpose.SEARCH) or not (cases or control.is_long_under_way):
            return f"schedule {self._survey.coverage.runs + 1} of at most {self._survey.budget}"
        if cases:
            return "checking the unconfirmed failures"
        return f"observing the services for {control.long_seconds:.0f} s without faults"


def _is_slow_warning(case: Case, suspected: Failure) -> bool:
    if suspected.rule.evidence is Evidence.SILENCE:
        return True
    return (
        suspected.is_warning
        and suspected.is_missing_activity
        and suspected.kind not in case.outcome.options.strict
    )


def _schedules_of(survey: Survey, plan: Plan, outcome: Outcome) -> list[tuple[Case, Plan | None]]:
    """Split a run into its schedules, giving each an outcome as if it had run alone.

    A schedule that ran after others also gets the combined plan up to and including itself.
    """
    parts = survey.split(plan, outcome.execution)
    if len(parts) < 2:
        return [(Case(parts[0][0], outcome), None)]
    cases: list[tuple[Case, Plan | None]] = []
    for number, ((own, execution), window) in enumerate(zip(parts, outcome.windows[1:], strict=True)):
        part = attrs.evolve(outcome, execution=execution, windows=[window], data=None, injection_points=())
        if number < len(parts) - 1:
            part = attrs.evolve(
                part, failure=None, overrun="", cutoff=None, is_unconfirmed=False, has_induced_timeout=False
            )
        joined = join(earlier for earlier, _ in parts[: number + 1]) if number else None
        cases.append((Case(own, part), joined))
    return cases

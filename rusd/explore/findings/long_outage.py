"""Decides when a survey makes its one run with a long outage, and makes that run.

The run takes minutes, so it differs from the survey's other runs.  It is its own confirmation run, with a
trace and the full waits, and it doesn't count as one of the parallel runs.
"""

from __future__ import annotations

import contextlib
import math

import attrs

from rusd.explore.findings.checker import FailureChecker
from rusd.explore.findings.confirmation import may_overlap
from rusd.explore.findings.driver import Case, Purpose, RunRequest, WaitFor, Work
from rusd.explore.options import ExploreError, Options
from rusd.explore.rules.failure import LONGEST_WAIT_RULE
from rusd.explore.runs.outcome import Mode
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.survey import Rank, Survey
from rusd.explore.waits import OUTAGE_OVERTIME_SECONDS, PROLONGED_OUTAGE

__tracebackhide__ = True  # pytest shows the line in the test instead


@attrs.frozen
class LongOutageRun:
    """The run of :attr:`Survey.long_outage`."""

    _survey: Survey
    _checker: FailureChecker
    _options: Options

    @property
    def seconds(self) -> float:
        """How long the outage lasts."""
        return PROLONGED_OUTAGE * self._options.patience

    @property
    def _overtime(self) -> float:
        """How long the outage may outlast the search's deadline.  A user's duration is not extended."""
        if self._options.time is not None or self._checker.driver.is_deadline_extended:
            return 0.0
        return min(OUTAGE_OVERTIME_SECONDS, self.seconds)

    @property
    def _spare_seconds(self) -> float:
        return self._checker.driver.seconds_left + self._overtime - self.seconds

    @property
    def has_time(self) -> bool:
        """Whether the outage may still begin."""
        return self._spare_seconds >= 0

    @property
    def is_due(self) -> bool:
        """Whether the run should start before the queued schedules.

        If runs can't overlap, it starts late, because other faults find more bugs in the same time.
        """
        if self._checker.driver.is_parallel:
            return not self._checker.control.is_first_under_way
        if self._survey.has_queued(Rank.NEW_CALL):  # the margin allows for one more slow run
            return self._spare_seconds < self._overtime * 0.75
        return self._spare_seconds <= self.seconds

    def play(self, plan: Plan) -> Work[Case]:
        """Run ``plan``, and compare what it shows with a control run.  Raises :class:`ExploreError`."""
        confirmation, driver = self._checker.confirmation, self._checker.driver
        mode = attrs.evolve(confirmation.mode, has_trace=True, confirms=LONGEST_WAIT_RULE, deadline=math.inf)
        if driver.is_parallel:
            case = yield from self._play_in_background(plan, mode)
            if case.outcome.failure and not may_overlap(case.outcome.failure):  # a copy may be the cause
                yield WaitFor.ALONE
                case = Case(plan, (yield RunRequest(plan, confirmation.with_learned_state(mode))))
        else:
            driver.deadline += self._overtime
            driver.is_deadline_extended = True
            self._checker.reporter.listener.show(str(self))
            case = Case(plan, (yield RunRequest(plan, mode)))
        shown = case.outcome.failure or next(iter(case.outcome.warnings), None)
        return Case(plan, (yield from confirmation.run_again(case, shown, case.outcome))) if shown else case

    def _play_in_background(self, plan: Plan, mode: Mode) -> Work[Case]:
        """Run ``plan`` beside a control run of its own, because the outage outlasts the usual ones."""
        control, workers = self._checker.control, self._checker.driver.workers
        assert workers is not None
        seconds = self.seconds + self._options.patience
        without_fault = workers.start(Plan(), Mode(observes=seconds, masks=control.masks))
        try:
            outcome = yield RunRequest(plan, mode, Purpose.LONG_OUTAGE)
            yield WaitFor.ALL_CONTROL_RUNS
        except BaseException:
            without_fault.cancel()
            raise
        if any(each and control.length_needed_for(each) for each in (outcome.failure, *outcome.warnings)):
            with contextlib.suppress(ExploreError):  # it is then repeated
                control.take_from_background(without_fault.outcome(), seconds)
        else:
            without_fault.cancel()
        return Case(plan, outcome)

    def __str__(self) -> str:
        return f"checking that the services recover from an outage of {self.seconds:.0f} s"

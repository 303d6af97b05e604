"""Makes the runs without faults that a replayed or remembered schedule needs.

A search begins with the default schedule, and learns from it what is normal.  A schedule from a replay token,
or one that the last search has saved, runs before anything is known.  Example: its run ends with a service
that watches nothing.  That is a failure only if the service watches something without the fault.  So the
default schedule and a control run are made afterwards, and then the schedule runs again.
"""

from __future__ import annotations

import contextlib

import attrs

from rusd.explore.findings.confirmation import Confirmation, may_overlap
from rusd.explore.findings.control import Control
from rusd.explore.findings.data_harm import DataHarm
from rusd.explore.findings.driver import Case, Driver, Purpose, RunRequest, Work
from rusd.explore.options import ExploreError
from rusd.explore.programs.remarks import remark
from rusd.explore.rules.failure import Evidence
from rusd.explore.runs.outcome import Mode, Outcome
from rusd.explore.schedules.schedule import Plan

__tracebackhide__ = True  # pytest shows the line in the test instead


@attrs.frozen
class Replayer:
    """Turns the first run of a replay into a run that can be judged."""

    _driver: Driver
    _control: Control
    _confirmation: Confirmation
    _harm: DataHarm

    def complete(self, case: Case) -> Work[Case]:
        """Make the fault-free runs that ``case`` needs.  Return it, or a new run that builds on them."""
        plan, outcome = case
        if (passing := (yield from self._confirmation.with_real_time_leases(case))) is not None:
            return Case(plan, passing)
        if _needs_no_default_run(outcome):
            return case
        base = outcome
        if plan.deviations:
            base = yield RunRequest(Plan(timers=plan.timers), Mode(deadline=self._driver.deadline))
        if base.is_out_of_time:
            return Case(plan, base)
        yield from self._learn_usual_behaviour(plan, base)
        has_new_names = not outcome.has_deviated and (yield from self._control.compare_starts())
        if has_new_names or outcome.has_services or (plan.deviations and outcome.failure):
            return Case(plan, (yield from self._confirmation.run_with_trace(plan)))
        return case

    def replay_beside_control(self, plan: Plan, base: Outcome) -> Work[Case]:
        """Replay ``plan`` after ``base``, a run of the default schedule.

        If copies of the services can overlap, the long control run takes place at the same time.
        """
        yield from self._learn_usual_behaviour(plan, base)
        if self._driver.is_parallel:
            self._control.start_for_replay(plan)
            try:
                with contextlib.suppress(ExploreError):  # the program may not start while another copy runs
                    outcome = yield from self._confirmation.run_with_trace(plan)
                    is_undisturbed = may_overlap(outcome.failure) if outcome.failure else not outcome.doubt
                    if is_undisturbed:
                        return Case(plan, outcome)
            finally:
                self._driver.cancel(Purpose.LONG_CONTROL_RUN)
            remark("Trying again alone, in case the run without faults interfered.")
        return Case(plan, (yield from self._confirmation.run_with_trace(plan)))

    def _learn_usual_behaviour(self, plan: Plan, base: Outcome) -> Work[None]:
        self._harm.base = base
        self._control.take_base(base)
        if base.data is not None:
            self._harm.take_data(base.data)
        # With a check, the steady states matter only if the token says that the bug depended on them.
        if base.has_services and (not base.has_check or plan.observed):
            yield from self._control.observe(self._control.first_seconds)
            yield from self._control.observe(plan.observed)


def _needs_no_default_run(outcome: Outcome) -> bool:
    """Return whether a replayed or saved schedule can be evaluated without running the default schedule."""
    if not outcome.has_deviated:  # random names may have changed the names of its moves
        return False
    if outcome.failure is None:  # services need a steady state to compare with, and mistakes need data
        return not outcome.has_services and not outcome.mistakes
    if outcome.failure.rule.evidence is Evidence.GAP:  # the steady state shows if a service catches up
        return not outcome.has_services
    return not outcome.failure.rule.needs_fault_free_run

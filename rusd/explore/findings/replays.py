"""Makes the runs without faults that a replayed or remembered schedule needs.

A search begins with the default schedule, and learns from it what is normal.  A schedule from a replay token,
or one that the last search has saved, runs before anything is known.  Example: its run ends with a service
that watches nothing.  That is a failure only if the service watches something without the fault.  So the
default schedule and a control run are made afterwards, and then the schedule runs again.
"""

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
            return Case(plan, passing)  # it had failed only because the explorer controls the time of leases
        if not _needs_default_run(outcome):
            return case

        # Run the default schedule, unless that is the replayed one.  It keeps the actors' known timers.
        default_run = outcome
        if plan.deviations:
            default_run = yield RunRequest(Plan(timers=plan.timers), Mode(deadline=self._driver.deadline))
        if default_run.is_out_of_time:
            return Case(plan, default_run)
        yield from self._learn_usual_behaviour(plan, default_run)

        # Replay again if the new knowledge can change the outcome.  A run that could not follow its plan may
        # succeed once the random parts of keys are known, and rules compare with the runs without faults.
        has_found_random_keys = not outcome.has_deviated and (yield from self._control.compare_starts())
        has_failed_after_deviation = bool(plan.deviations) and outcome.failure is not None
        if has_found_random_keys or outcome.has_services or has_failed_after_deviation:
            return Case(plan, (yield from self._confirmation.run_with_trace(plan)))
        return case

    def replay_beside_control(self, plan: Plan, default_run: Outcome) -> Work[Case]:
        """Replay ``plan`` after a run of the default schedule.

        If copies of the services can overlap, the long control run takes place at the same time.
        """
        yield from self._learn_usual_behaviour(plan, default_run)
        if self._driver.is_parallel:
            self._control.start_for_replay(plan)
            try:
                outcome = yield from self._confirmation.run_with_trace(plan)
            except ExploreError:  # the program may not start while another copy runs
                outcome = None
            finally:
                self._driver.cancel(Purpose.LONG_CONTROL_RUN)
            if outcome is not None and not _may_be_due_to_other_copy(outcome):
                return Case(plan, outcome)
            remark("Trying again alone, in case the run without faults interfered.")
        return Case(plan, (yield from self._confirmation.run_with_trace(plan)))

    def _learn_usual_behaviour(self, plan: Plan, default_run: Outcome) -> Work[None]:
        """Make ``default_run`` the run that others are compared with, and make control runs for services."""
        self._harm.base = default_run
        self._control.take_base(default_run)
        if default_run.data is not None:
            self._harm.take_data(default_run.data)
        # ``plan.observed`` is 0, unless the token asks for a longer control run, as in "observe=66s".
        # With a check, the steady states matter only in that case.
        if default_run.has_services and (not default_run.has_check or plan.observed):
            yield from self._control.observe(self._control.first_seconds)
            yield from self._control.observe(plan.observed)  # no run is made if the first was long enough


def _needs_default_run(outcome: Outcome) -> bool:
    """Return whether the first run of a replay can be judged only after a run of the default schedule."""
    if not outcome.has_deviated:  # it could not follow its plan, perhaps because its keys have random parts
        return True
    if outcome.failure is None:  # services need a steady state to compare with, and mistakes need data
        return outcome.has_services or bool(outcome.mistakes)
    if outcome.failure.rule.evidence is Evidence.GAP:  # a service that has missed an event may also poll
        return outcome.has_services
    return outcome.failure.rule.needs_fault_free_run  # for example, to learn which keys a peer deletes


def _may_be_due_to_other_copy(outcome: Outcome) -> bool:
    """Return whether another copy of the program, with its ports and locks, may have spoiled a run."""
    return bool(outcome.doubt) if outcome.failure is None else not may_overlap(outcome.failure)

"""The conditions that keep a run going even though its programs are quiet.

The ``apply_*`` and ``give_up_*`` methods may end the run.  The other public members only read the state.
"""

import math
from collections.abc import Sequence

import attrs
import trio

from rusd.explore.rules.steady_states import SteadyState
from rusd.explore.runs.arrivals import Arrivals, describe_absence
from rusd.explore.runs.client import Client
from rusd.explore.runs.injection_points import InjectionPointTracker
from rusd.explore.runs.judge import Judge
from rusd.explore.runs.lifecycle import Lifecycle
from rusd.explore.runs.quiet import Quiet
from rusd.explore.runs.script import Observations, Script
from rusd.explore.runs.steps import Steps
from rusd.explore.schedules.keys import label_of
from rusd.explore.schedules.schedule import Deviation
from rusd.explore.waits import BEGIN_TIMES, BUSY_SECONDS, LINGER_SECONDS, PAUSE_SECONDS, START_SECONDS

_WORK_LOOP_PAUSES = 2.5
"""How many of its pauses a run waits for a periodic call to recur in the service's work loop.

The call needs faults there too, because different code handles its errors during startup.
"""


@attrs.define
class WaitConditions:
    """Decides whether a run must keep waiting, based on the rules and the plan.

    Any verdict is stored in the run's :class:`Judge` or :class:`Observations`.
    """

    _steps: Steps
    _judge: Judge
    _script: Script
    _seen: Observations
    _lifecycle: Lifecycle
    _arrivals: Arrivals
    _quiet: Quiet
    _injection_points: InjectionPointTracker
    is_observing: bool = False
    """Whether this is a control run that is still observing its idle services."""
    _began: float = attrs.Factory(trio.current_time)
    _first_idle_at: float | None = None
    _rules_need_time: bool = False  # the result of the last review
    _abandoned: set[str] = attrs.Factory(set)  # the services whose first call the run has stopped waiting for

    @property
    def is_over(self) -> bool:
        """Whether the run has failed or can no longer reach a verdict."""
        return self._judge.failure is not None or bool(self._seen.overrun)

    def apply_rules(self) -> None:
        """Apply the rules that don't need the services to be idle."""
        self._arrivals.note_connections()
        if not any(each.lasting.cut for each in self._steps.clients):  # a cut-off service may keep exiting
            self._rules_need_time = self._judge.review(trio.current_time(), is_idle=False)
        if self._awaits_timeout:
            self._quiet.note_progress()
        if not self._steps.history.faults and (rejected := self._arrivals.find_rejected()):
            self._seen.overrun = f"{rejected.name} has never connected"

    @property
    def excuses_programs(self) -> bool:
        """Whether it is too early to conclude anything from programs that are quiet or that keep calling.

        Example: an actor is retrying or a service keeps exiting, and the relevant rule needs more time.
        """
        return self._rules_need_time or self._awaits_timeout

    @property
    def _awaits_timeout(self) -> bool:
        """Whether a client is quiet only because a fault leaves its request without a response."""
        return any(client.reaction.awaits_timeout for client in self._steps.clients)

    # -- services that have yet to start

    def give_up_on_silent_services(self) -> None:
        """Stop waiting for the services that will not make a first call.  That usually ends the run."""
        for service in filter(self._has_yet_to_call, self._lifecycle.services):
            if self.is_over or self._arrivals.is_sender(service):
                continue
            if self._arrivals.may_still_call(service, is_pending=self._lifecycle.is_down(service)):
                self._script.note(self._arrivals.describe_wait(service))
                return
            self._give_up_on(service)

    @property
    def awaits_first_call(self) -> bool:
        """Whether the run is waiting for a service's first call."""
        return any(map(self._has_yet_to_call, self._lifecycle.services))

    @property
    def awaits_start(self) -> bool:
        """Whether the run is waiting for a service to make its first call or to restart."""
        return self.awaits_first_call or any(map(self._lifecycle.is_down, self._lifecycle.services))

    def _has_yet_to_call(self, service: Client) -> bool:
        if service.has_connected or service.name in (*self._script.timings.senders, *self._abandoned):
            return False
        return self._script.limits.is_patient or not self._may_get_no_request

    @property
    def _may_get_no_request(self) -> bool:
        """Whether a service may never call etcd, because a fault may have prevented an actor's request.

        This applies to services that call etcd only when they get a request.
        """
        return self._script.timings.connects_late and bool(self._steps.history.faults)

    def _give_up_on(self, service: Client) -> None:
        self._abandoned.add(service.name)
        self._steps.flush()  # a rule may know why the service exited, which is more informative
        self._judge.review(trio.current_time(), is_idle=False)
        if self._judge.failure is None and not self._may_get_no_request:
            self._seen.unconnected, self._seen.overrun = service, describe_absence(service)

    # -- idle services

    def apply_idle_rules(self) -> None:
        """Apply the rules that compare idle services with their steady state."""
        judge, now = self._judge, trio.current_time()
        if self._first_idle_at is None:
            self._first_idle_at = now
        calling_nonstop = [
            each.name
            for each in self._lifecycle.services
            if any(offer.pause < PAUSE_SECONDS for offer in each.offers)
        ]
        must_wait = judge.review(now, is_idle=True, calling_nonstop=calling_nonstop)
        if seconds := self._script.limits.observe:  # a control run has a fixed length
            must_wait = self.is_observing = now < self._first_idle_at + seconds
        self._rules_need_time = must_wait
        if judge.failure is not None:
            return
        if judge.doubt:
            self._seen.overrun = judge.doubt
        elif must_wait and judge.suspected is not None:
            self._script.note(f"waiting for {judge.suspected.actor} to recover")

    def needs_more_time(self, left: Sequence[Deviation]) -> bool:
        """Return whether the run must continue even though its services are idle.

        Call this after :meth:`apply_idle_rules`.  ``left`` lists the deviations that have not been taken
        yet.
        """
        return self._rules_need_time or self._is_still_starting(left) or self._awaits_planned_move(left)

    def _is_still_starting(self, left: Sequence[Deviation]) -> bool:
        """Return whether the services have yet to reach the steady state that the faults are meant to
        disrupt.

        Example: a service reads its settings, and opens its watch two seconds later.
        """
        has_taken_all = bool(self._script.plan.deviations) and not left
        if self._steps.history.faults or self._script.serial_order or has_taken_all:
            return False
        if self._awaits_explored_call():
            return True
        needs_idle_service = bool(left) and left[0].hits_idle_service
        if self._judge.is_warming_up(trio.current_time(), needs_rare=not needs_idle_service):
            return True
        if not left:
            return any(map(self._awaits_work_loop, self._lifecycle.services))
        return needs_idle_service and self._is_slow_to_start()

    def _awaits_explored_call(self) -> bool:
        """Return whether the services have only prepared for their work so far, and may still begin it.

        Example: on a busy machine, a service's login times out, and it tries again 5 s later.  A run that
        ended in that pause would count as a failed start, for which the search blames other copies.
        """
        if any(client.usage.has_called for client in self._steps.clients):
            return False
        seconds = trio.current_time() - (self._first_idle_at or self._began)
        return seconds < self._script.limits.fault and any(
            each.incarnation.is_live and (each.usage.has_logged_in or each.name in self._script.steady_states)
            for each in self._lifecycle.services
        )

    def _awaits_work_loop(self, service: Client) -> bool:
        """Return whether a service has so far made one of its periodic calls only during startup.

        The search can inject faults only into calls that it has seen.
        """
        steady_state = self._script.steady_states.get(service.name, SteadyState())
        seconds = trio.current_time() - (self._first_idle_at or self._began)
        return any(
            seconds < BEGIN_TIMES * each.begin + _WORK_LOOP_PAUSES * each.pause + START_SECONDS
            and service.loop_calls.isdisjoint(label_of(*call) for call in each.calls)
            for each in steady_state.of("read", "write")
        )

    def _is_slow_to_start(self) -> bool:
        """Return whether services that are still starting only look idle because the machine is busy.

        A fault injected now would find no watch or lease to hit.
        """
        assert self._first_idle_at is not None
        is_early = trio.current_time() - self._first_idle_at < self._script.limits.fault
        return is_early and self._quiet.stall < LINGER_SECONDS and not self._judge.has_steady_states

    def _awaits_planned_move(self, left: Sequence[Deviation]) -> bool:
        if not left:
            return False
        return (
            self._awaits_injection_point(left)
            if left[0].hits_idle_service
            else self._awaits_periodic_call(left[0])
        )

    def _awaits_periodic_call(self, deviation: Deviation) -> bool:
        """Return whether a deviation targets a periodic move that has not happened yet and is not overdue.

        Example: the plan fails the third heartbeat of a service that is idle between heartbeats.
        """
        series, services = deviation.at.series, self._lifecycle.services
        if self._injection_points.was_made(deviation.at):
            return False
        made_at = self._injection_points.last_made_at(series)
        if series not in self._script.periodic:
            # A loop also has calls that no steady state lists, such as grants.  A token doesn't say which.
            may_repeat = deviation.is_in_loop or not deviation.call
            since = made_at if may_repeat else -math.inf
            # Until the first fault, a service repeats an earlier run, so a timer may still make the call.
            is_running = any(each.name == series.actor and each.incarnation.is_live for each in services)
            if is_running and not self._steps.history.faults:
                since = max(made_at, self._first_idle_at or self._began)
            return trio.current_time() < since + self._script.limits.fault
        since = max(made_at, self._last_fault_at)
        return trio.current_time() < since + 1.5 * self._script.periodic[series] + LINGER_SECONDS

    def _awaits_injection_point(self, left: Sequence[Deviation]) -> bool:
        """Return whether the run has yet to reach the next fault's injection point, but still might.

        Example: in the original run, a service retried a read before its watch broke.  This time it pauses
        longer.
        """
        if not self._steps.history.faults or not self._injection_points.is_early(left):
            return False
        return trio.current_time() < self._last_fault_at + self._script.limits.fault + BUSY_SECONDS

    @property
    def _last_fault_at(self) -> float:
        faults = self._steps.history.faults
        return faults[-1].at if faults else self._began

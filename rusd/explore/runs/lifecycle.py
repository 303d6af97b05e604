"""Starts a run's programs, records their exits, and restarts services."""

import contextlib

import trio

from rusd.explore.history import End, Start
from rusd.explore.programs.functions import Ending
from rusd.explore.runs.arrivals import Arrivals
from rusd.explore.runs.client import Client
from rusd.explore.runs.phases import Phases
from rusd.explore.runs.script import Script
from rusd.explore.runs.steps import Steps
from rusd.explore.runs.supervisor import Supervisor


class Lifecycle:
    """Handles startup, exit and restart for all the programs in a run."""

    def __init__(self, steps: Steps, script: Script, arrivals: Arrivals) -> None:
        self.services = [client for client in steps.clients if client.is_service]
        self._steps = steps
        self._script = script
        self._arrivals = arrivals
        self._supervisors = {
            each.name: Supervisor(keeps_running=self._keeps_running(each)) for each in self.services
        }

    def _keeps_running(self, service: Client) -> bool:
        """Return whether a service kept running in a fault-free run."""
        return service.name in self._script.steady_states or self._script.timings.senders.get(
            service.name, False
        )

    def is_down(self, client: Client) -> bool:
        """Return whether a program is a service that is waiting to be restarted."""
        return client.is_service and self._supervisors[client.name].is_pending

    def start(self, client: Client) -> None:
        """Start a program."""
        token, timeline = trio.lowlevel.current_trio_token(), self._steps.server.faults.timeline

        def notify() -> None:
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(timeline.notify)

        client.incarnation.is_live, client.incarnation.was_crashed = True, False
        client.react_to(None)
        client.phases = Phases()
        # A sender never calls etcd, so don't wait for it.
        client.reaction.is_blocked = client.name in self._script.timings.senders
        client.stop_observing()
        self._steps.later(Start(client.name, trio.current_time()))
        client.actor.start(client.address, notify)

    def restart_if_due(self, client: Client) -> None:
        """Restart a service if it has exited and its restart delay has passed."""
        if not client.is_service:
            return
        has_orphans = bool(client.incarnation.orphans)
        if self._supervisors[client.name].take_start(trio.current_time(), has_old_leases=has_orphans):
            self.start(client)

    def note_end(self, client: Client, ending: Ending) -> None:
        """Record a program's exit, and schedule a restart if it is a service."""
        client.incarnation.is_live = False
        client.incarnation.orphans = self._steps.ledger.leases_of(client.name)
        is_restarted = self._plan_restart(client, ending)
        self._arrivals.note_end(client, ending, is_restarted=is_restarted)
        if self._steps.history.faults and (ending.error is not None or is_restarted):
            client.incarnation.gave_up = True
        self._steps.later(client)
        self._steps.later(_end_record(client, ending, is_restarted=is_restarted))

    def _plan_restart(self, client: Client, ending: Ending) -> bool:
        if not client.is_service or self._would_hide_bug(client, ending):
            return False
        return self._supervisors[client.name].note_end(
            trio.current_time(),
            has_failed=ending.error is not None,
            has_connected=client.has_connected,
            faults=len(self._steps.history.faults),
        )

    def _would_hide_bug(self, client: Client, ending: Ending) -> bool:
        """Return whether a restart would hide a failed assertion, or a program that can't run at all."""
        if client.incarnation.was_crashed:
            return False
        if ending.is_assertion:
            return True
        return not self._steps.history.faults and (bool(ending.bug) or not ending.has_started)


def _end_record(client: Client, ending: Ending, *, is_restarted: bool) -> End:
    return End(
        client.name,
        trio.current_time(),
        how="killed" if client.incarnation.was_crashed else ending.how,
        summary=ending.summary,
        details=ending.details or tuple(f"{client.name}  | {line}" for line in ending.last_lines),
        location=ending.location,
        bug=ending.bug,
        is_restarted=is_restarted,
        tests=tuple(test.name for test in ending.failed_tests),
    )

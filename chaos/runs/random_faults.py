"""The middle of a run without a scenario: clients send requests, while the schedule's faults hit the cluster.

The clients are either the tool's workloads or the user's application.  They decide when this phase ends:
after ``duration``, or when the user's command exits.  No further fault starts then, and those in progress get
time to finish.
"""

import itertools
import math
import random
import shlex
from contextlib import closing

import trio

from rusd.base.private_files import open_private
from rusd.base.words import listed
from rusd.testing.variables import with_addresses

from ..clients.client import CallError, opened
from ..clients.session import Session, pacing
from ..faults import FAULTS, Plan, Stage
from ..faults.base import CUT_OFF, effect_of, missed
from ..faults.schedule import LAST_END_SECONDS, endless
from ..history import COMMAND, Aim, Effect, Fault, Load, Trouble
from ..programs.application import Transcript, play_application
from ..programs.calls import Taps
from ..workloads import Workload
from .probes import ask_every_member
from .progress import Progress
from .recovery import RETRY_SECONDS
from .settings import RunSettings

FAULT_PATIENCE_SECONDS = 60.0
"""How long the faults that are in progress may take to finish after the clients have stopped."""
OVERRUN_SECONDS = 5.0
"""How much longer than planned a fault that runs alone may take, in the advice on ``--duration``."""
OUTPUT = "output.log"
"""The file that holds the full output of the user's command."""
APPLICATION_USER = "application"
"""The user that the application logs in as, with ``--auth``."""


class RandomFaults:
    """Runs the clients and the schedule of faults concurrently."""

    def __init__(self, settings: RunSettings, stage: Stage, progress: Progress) -> None:
        self._settings = settings
        self._stage = stage
        self._cluster = stage.cluster
        self._recorder = stage.recorder
        self._progress = progress
        self._clients_stopped = trio.Event()
        self._late = 0.0
        """If a fault that runs alone takes longer than planned, later ones are delayed by these seconds."""

    async def play(self) -> None:
        """Return when the clients have stopped, and the faults have ended."""
        begun, command = self._recorder.now(), self._settings.application
        self._progress.begin("running", 0.0 if command else self._settings.duration)
        async with trio.open_nursery() as nursery:
            faults_scope = await nursery.start(self._play_schedule)
            try:
                await self._play_clients()
            finally:
                self._recorder.add(Load(begun, self._recorder.now(), command, len(self._settings.plans)))
            self._progress.begin("recovering")
            self._clients_stopped.set()
            faults_scope.deadline = trio.current_time() + FAULT_PATIENCE_SECONDS
        # A command decides when the run ends, so it has its own rule.  --only may leave out any fault.
        if not command and self._settings.only is None and (shortfall := self._shortfall()):
            self._recorder.add(Aim("", missed=shortfall))

    # -- the clients ------------------------------------------------------------------------

    async def _play_clients(self) -> None:
        async with trio.open_nursery() as clients:
            process = 0  # a client's number in the history
            for workload in self._settings.workloads:
                for _ in range(workload.clients):
                    process += 1
                    clients.start_soon(self._play_client, workload, process, name=f"client {process}")
            if self._settings.workloads:
                clients.start_soon(ask_every_member, self._stage, self._settings.rate, name="probes")
            if self._settings.serve_clients:
                await self._serve_application()
            else:
                with trio.move_on_after(self._settings.duration):
                    while not self._settings.until(self._recorder.history):
                        await trio.sleep(RETRY_SECONDS)
            clients.cancel_scope.cancel()

    async def _play_client(self, workload: Workload, process: int) -> None:
        rng = random.Random(f"client {self._settings.seed} {workload.name} {process}")
        clients = sum(one.clients for one in self._settings.workloads)
        interval = pacing(rng, clients / self._settings.rate)
        # With TLS and access control, half of the clients authenticate by certificate alone.
        credentials = self._cluster.security.credentials(workload.name, by_certificate=process % 2 == 0)
        async with (
            opened(self._cluster.addresses, process, self._stage.environment, credentials) as client,
            self._stage.client(process % self._cluster.size) as root_client,  # connects only if it is used
        ):
            root = Session(process, workload.name, root_client, self._recorder, interval)
            session = Session(process, workload.name, client, self._recorder, interval, root=root)
            await workload.play(session, rng)

    async def _serve_application(self) -> None:
        """Run the user's command, or print how to connect to the cluster and wait."""
        etcdctl = {
            "ETCDCTL_ENDPOINTS": ",".join(self._cluster.application_urls),
            **self._cluster.security.variables(APPLICATION_USER),
        }
        variables = with_addresses(etcdctl, self._settings.own_variables)
        self._cluster.proxy.observe(Taps(self._recorder).open)  # record the application's calls
        try:
            if self._settings.application:
                await self._play_command(variables)
            else:
                exports = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
                heading = f"The cluster runs for {self._settings.duration:g} s.  To use it:"
                self._progress.say("\n".join([heading, "", *exports, ""]))
                await trio.sleep(self._settings.duration)
        finally:
            self._cluster.proxy.close_taps()

    async def _play_command(self, variables: dict[str, str]) -> None:
        command, transcript = self._settings.application, Transcript(self._recorder)
        with open_private(self._settings.folder / OUTPUT, "w") as file, closing(transcript):

            def on_line(line: str, is_error: bool) -> None:
                file.write(line + "\n")
                transcript.add(line)
                if self._settings.echo:
                    self._progress.say(line, is_error=is_error)

            problem = await play_application(command, variables, self._settings.duration, on_line)
        await trio.lowlevel.checkpoint()  # a signal that interrupts the run may have hit the command too
        if problem:
            text = f"'{command}' {problem}"
            self._recorder.add(Trouble(self._recorder.now(), text, fatal=True, rule=COMMAND))

    # -- the faults -------------------------------------------------------------------------

    async def _play_schedule(self, task_status: trio.TaskStatus[trio.CancelScope]) -> None:
        """Start each fault at its time.  ``task_status`` gets the scope that cancels all of them."""
        began = trio.current_time()
        with trio.CancelScope() as scope:
            task_status.started(scope)
            async with trio.open_nursery() as nursery:
                for number, plan in self._settings.plans.items():
                    if plan.at + self._late + plan.seconds > self._settings.duration:
                        break
                    if await self._clients_stop_before(began + self._late + plan.at):
                        break
                    if FAULTS[plan.fault].alone:
                        await self._play_fault(number, plan)
                        self._late = max(self._late, trio.current_time() - began - plan.at - plan.seconds)
                    else:
                        nursery.start_soon(self._play_fault, number, plan, name=f"fault {plan.fault}")

    async def _clients_stop_before(self, deadline: float) -> bool:
        """Wait until ``deadline``, and return False.  If the clients stop first, return True at once."""
        with trio.move_on_at(deadline) as scope:
            await self._clients_stopped.wait()
        return not scope.cancelled_caught

    async def _play_fault(self, number: int, plan: Plan) -> None:
        """Play one fault, and record it, even if it is cancelled."""
        begun, detail = self._recorder.now(), CUT_OFF
        try:
            with self._progress.fault(plan.fault):
                detail = await FAULTS[plan.fault].play(self._stage, plan)
        except CallError as error:
            detail = missed(f"it failed with {error}")
        finally:
            ended, effect = self._recorder.now(), effect_of(detail)
            self._recorder.add(Fault(plan.fault, begun, ended, detail, number, effect=effect))
            self._stage.fault_ended.unpark_all()

    def _shortfall(self) -> str:
        """Return which faults the run had to inject but didn't, and how long it needs, or an empty string."""
        settings = self._settings
        played = [one for one in self._recorder.history.of(Fault) if one.number]
        settled = {one.name for one in played if one.effect is not Effect.MISSED}  # or found to be impossible
        missing = [name for name in settings.named if name not in settled]
        if missing:
            idle = {one.name: f"{one.name} ({one.detail})" for one in played}
            problem = f"a fault in --faults was not injected: {listed(idle.get(it, it) for it in missing)}"
        elif any(one.happened for one in played):
            return ""
        else:
            problem = "no fault was injected"
        plans, late = endless(settings.seed, settings.nodes, settings.faults, settings.named), self._late
        for plan in itertools.islice(plans, len(played), None):
            missing = [name for name in missing if name != plan.fault]
            if not missing:
                seconds = math.ceil(plan.at + late + plan.seconds + LAST_END_SECONDS)
                return f"{problem}; this seed needs --duration={seconds}s"
            late += OVERRUN_SECONDS * FAULTS[plan.fault].alone
        return ""  # the cluster supports none of the faults, or there are none

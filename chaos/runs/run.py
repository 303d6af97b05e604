"""One complete run: start a cluster, send requests, inject faults, let it recover.

The order at the end matters, because the history must be complete before it can be checked:

1. The clients stop.
2. All faults end, and every member has to answer again.
3. The latest revision is read, and every watcher has to receive all events up to it.
4. The hashes of all members are compared.
"""

from __future__ import annotations

import itertools
import math
import random
import shlex
import shutil
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, closing
from functools import partial
from pathlib import Path

import attrs
import trio

from etcdpb import rpc_pb2
from rusd.base.groups import leaves
from rusd.environment import Environment, real_environment
from rusd.testing.variables import describe_port_error, with_addresses

from ..checkers.judge import has_failed
from ..clients.client import Address, CallError, opened
from ..clients.session import Session, pacing
from ..clients.stale_reads import serve_stale_reads
from ..clients.watching import Watcher
from ..faults import FAULTS, Fault, Plan, Stage, equipment_for
from ..faults.base import CUT_OFF, effect_of, missed
from ..faults.needs import intercepts_syncs
from ..faults.schedule import Selection, make_schedule, select
from ..history import (
    COMMAND,
    EXIT,
    INTERRUPTED,
    Aim,
    Cut,
    End,
    History,
    Life,
    Load,
    Note,
    Recorder,
    Run,
    Trouble,
    Unfinished,
    to_line,
)
from ..history import Fault as FaultRecord
from ..long_history import load
from ..members.cluster import START_SECONDS, Cluster, Member, running
from ..members.security import Certificates, Right, Security, User
from ..members.server import Server, is_rusd, version_of
from ..model import WHOLE, Put, Range
from ..programs.application import Transcript, play_application
from ..programs.calls import Taps
from ..scenarios.base import PATIENT_FLAGS, LeftOut, NotReached, Scenario
from ..scenarios.files import as_scenario_error
from ..scenarios.scene import PREFIX, Scene
from ..words import counted, listed
from ..workloads import Workload
from .observe import READER, compare_hashes, forget_old, watch_all_keys, watch_self, watch_status
from .probes import ask_every_member
from .progress import Progress

READY_SECONDS = START_SECONDS
RECOVERY_SECONDS = 60.0
DRAIN_SECONDS = 30.0
FAULT_PATIENCE_SECONDS = 60.0
RETRY_SECONDS = 0.2
SCENARIO_SECONDS = 90.0
READERS_RATE = 24.0
"""The probe rate during a scenario.  It is low because several scenarios share the CPUs."""
SETTLE_SECONDS = 6.0
"""How long to wait for the cluster to recover after a scenario.

After that, members that the scenario started with their own flags are restarted without them.
"""
LAST_CHANCE_SECONDS = 3.0
"""How long to wait for the cluster to recover if the run has already failed."""
LAST_WRITES = 5
"""The maximum number of attempts at the final write, which may never succeed if the quota is small."""
MEMBERS = "members"
"""The subfolder that holds the members' data and logs."""
CERTIFICATES = "certificates"
"""The subfolder that holds the certificates."""
HISTORY = "history.jsonl"
OUTPUT = "output.log"
"""The file that holds the full output of the user's command."""
APPLICATION_USER = "application"


EXITED = "the cluster did not start, because"
"""The prefix of an :class:`ExitedError`'s message."""


class NotStartedError(Exception):
    """The cluster did not start, so there is nothing to check."""


class ExitedError(NotStartedError):
    """The cluster did not start because a member exited."""


@attrs.frozen
class Settings:
    """The settings of a run.

    ``duration`` is in seconds.  ``rate`` is the approximate number of steps per second across all clients.
    The workloads stop early if ``until`` returns true for the recent history.  ``only`` selects a subset of
    the seed's faults.  A ``scenario`` replaces the workloads and the random faults: see
    :mod:`chaos.runs.scenario_runner`.

    ``flags`` are passed to every member.  ``stale_reads`` puts the proxy from
    :mod:`chaos.clients.stale_reads` in front of the first member.  ``tls`` and ``auth`` secure the cluster as
    :mod:`chaos.members.security` describes.  ``revival_seconds`` is the interval between checks for members
    that exited without a fault.

    ``serve_clients`` makes the cluster available to the user's application.  ``application``, if given, is
    the shell command that runs it, and its output is printed if ``echo`` is true.  ``port`` and
    ``own_variables`` are the values of ``--port`` and ``--env``.
    """

    server: Server
    nodes: int
    seed: int
    duration: float
    faults: Sequence[Fault]
    workloads: Sequence[Workload]
    folder: Path
    rate: float = 60.0
    flags: Sequence[str] = ()
    stale_reads: bool = False
    tls: bool = False
    auth: bool = False
    serve_clients: bool = False
    application: str = ""
    command: str = ""
    """The ``rusd chaos`` command line that repeats this run."""
    revival_seconds: float = 3.0
    only: Selection | None = None
    echo: bool = True
    until: Callable[[History], bool] = lambda _history: False
    scenario: Scenario | None = None
    port: int = 0
    own_variables: Sequence[tuple[str, str]] = ()
    allowed: Sequence[str] = ()
    """The value of ``--allow``."""

    @property
    def roles(self) -> list[int]:
        """The member indexes in the seeded random order that a scenario sees as ``scene.members``."""
        name = "" if self.scenario is None else self.scenario.name
        return random.Random(f"roles {self.seed} {name}").sample(range(self.nodes), self.nodes)

    @property
    def schedule(self) -> tuple[Plan, ...]:
        """The faults scheduled for this run."""
        return tuple(self.plans.values())

    @property
    def plans(self) -> dict[int, Plan]:
        """This run's faults, keyed by number.  Raises :class:`ValueError` if ``only`` is invalid."""
        if self.only is not None:
            return select(self.seed, self.nodes, self.duration, self.faults, self.only)
        return dict(enumerate(make_schedule(self.seed, self.nodes, self.duration, self.faults), 1))

    @property
    def member_flags(self) -> list[str]:
        """The flags for every member: the given ones, and those that the faults need."""
        needed = dict.fromkeys(flag for fault in self.faults for flag in fault.flags)
        defaults = [flag for flag in needed if _is_default(flag)]  # the last flag wins
        if self.scenario is not None:
            defaults += self.scenario.flags
        return [*defaults, *self.flags, *(flag for flag in needed if flag not in defaults)]

    @property
    def overridden(self) -> list[str]:
        """A warning for each of the user's flags that a fault overrides."""
        given = {_name_of(flag) for flag in self.flags}
        return [
            f"the fault {fault.name} overrides your flag with {flag} for the whole run; to keep yours,"
            f" exclude the fault, for example with --faults all,-{fault.name}"
            for fault in self.faults
            for flag in fault.flags
            if _name_of(flag) in given and flag not in self.flags and not _is_default(flag)
        ]


def _name_of(flag: str) -> str:
    return flag.lstrip("-").partition("=")[0]


def _is_default(flag: str) -> bool:
    """Return whether a flag that a fault sets is only a default, which the user may override.

    An example is the snapshot frequency.
    """
    return flag.startswith("--snapshot-")


async def run(settings: Settings, progress: Progress | None = None) -> History:
    """Run one test.  Return its history, which is also saved as ``history.jsonl`` in the run's folder.

    Raises :class:`NotStartedError`.  A scenario can also raise :class:`LeftOut` or :class:`ScenarioError`.
    """
    progress = progress or Progress()
    progress.begin("starting")
    began = time.monotonic()
    settings.folder.mkdir(parents=True, exist_ok=True)
    members = settings.folder / MEMBERS
    shutil.rmtree(members, ignore_errors=True)  # left by an earlier run with the same folder
    problem: Exception | None = None
    patient = (
        [settings.roles[position] for position in settings.scenario.patient] if settings.scenario else []
    )
    environment = real_environment()
    certificates = Certificates(settings.folder / CERTIFICATES, environment) if settings.tls else None
    with (settings.folder / HISTORY).open("w") as file:
        recorder = Recorder(lambda: round(time.monotonic() - began, 6), file)
        recorder.add(head(settings))
        for text in settings.overridden:
            recorder.add(Note(text))
        async with (
            running(
                settings.server,
                settings.nodes,
                members,
                token=f"chaos-{settings.seed}",
                more=settings.member_flags,
                intercept_syncs=intercepts_syncs({fault.name for fault in settings.faults}),
                equipment=equipment_for({fault.name for fault in settings.faults}, settings.server),
                application=settings.serve_clients,
                first_listener=await _listen(settings.port) if settings.serve_clients else None,
                own_flags=dict.fromkeys(patient, PATIENT_FLAGS),
                security=Security(certificates, has_users=settings.auth),
                on_change=lambda member, state: recorder.add(Life(member, recorder.now(), state)),
            ) as cluster,
            trio.open_nursery() as nursery,
        ):
            cluster.network.observe(lambda ways: recorder.add(Cut(recorder.now(), ways)))
            noun = "call" if settings.serve_clients else "request"
            nursery.start_soon(
                progress.follow,
                lambda: counted(recorder.operations, noun) if recorder.operations else "",
                name="show progress",
            )
            nursery.start_soon(forget_old, recorder, name="forget old records")
            problem = await Running(settings, cluster, recorder, environment, progress).play(nursery)
            nursery.cancel_scope.cancel()
    if problem is not None:
        raise problem
    progress.begin("checking")
    return load(settings.folder / HISTORY)


def interrupted_history(folder: Path) -> History:
    """Mark the history in ``folder`` as interrupted, and return it."""
    mark_interrupted(folder)
    return load(folder / HISTORY)


def mark_interrupted(folder: Path) -> Unfinished:
    """Append the record of an interruption to the history in ``folder``, and return that record."""
    with (folder / HISTORY).open("a") as file:
        file.write(to_line(record := Unfinished(INTERRUPTED)))
    return record


async def _listen(port: int) -> trio.SocketListener:
    """Open the listener that the application uses to reach the first member."""
    try:
        return (await trio.open_tcp_listeners(port, host="127.0.0.1"))[0]
    except OSError as error:
        raise NotStartedError(describe_port_error(port, error)) from error


def head(settings: Settings) -> Run:
    """Return the first record of a run."""
    return Run(
        seed=settings.seed,
        nodes=settings.nodes,
        duration=settings.duration,
        faults=tuple(sorted(fault.name for fault in settings.faults)),
        workloads=tuple(workload.name for workload in settings.workloads),
        server=settings.server.name,
        command=settings.command,
        tls=settings.tls,
        auth=settings.auth,
        application=settings.serve_clients,
        stale_reads=settings.stale_reads,
        flags=tuple(settings.flags),
        scenario=settings.scenario.title if settings.scenario else "",
        is_rusd=is_rusd(settings.server),
        allowed=tuple(settings.allowed),
        version=version_of(settings.server),
    )


def _exit_of(member: Member, circumstances: str = "") -> str:
    status = member.process.returncode if member.process else 0
    how = f"signal {-status}" if status < 0 else f"status {status}"
    return f"n{member.index} exited{circumstances} ({how}): {member.exit_cause()}"


class Running:
    """The state of a run."""

    def __init__(
        self,
        settings: Settings,
        cluster: Cluster,
        recorder: Recorder,
        environment: Environment,
        progress: Progress | None = None,
    ) -> None:
        self._settings = settings
        self._cluster = cluster
        self._recorder = recorder
        self._environment = environment
        self._progress = progress or Progress()
        self._is_over = trio.Event()
        self._silent: set[int] = set()
        """The members that have not answered yet in :meth:`_serving`."""
        self._members = list(range(cluster.size))
        """The members that must respond at the end of the run."""
        self._playing = trio.CancelScope()
        self._has_history = settings.scenario is None or settings.scenario.has_history
        self._stage = Stage(cluster, recorder, environment, gates=cluster.interceptors)

    async def play(self, nursery: trio.Nursery) -> Exception | None:
        """Run the test, from cluster startup to the comparison of hashes.

        If there is nothing to check, the error is returned rather than raised, because a nursery would wrap
        it.  ``nursery`` runs background tasks until the caller cancels it.
        """
        if problem := await self._start():
            return problem
        if self._settings.stale_reads:
            target = self._cluster.addresses[0]
            rng = random.Random(f"liar {self._settings.seed}")
            port = await nursery.start(serve_stale_reads, self._environment, target, rng)
            self._cluster.detours[0] = Address(target.host, port)
        error = None
        async with trio.open_nursery() as observers, AsyncExitStack() as stack:
            watchers = [await self._full_watcher(stack, member) for member in self._members]
            self._stage.full_watchers = watchers
            for member in self._members:
                observers.start_soon(watch_status, self._stage, member, name=f"status of n{member}")
                if self._has_history:
                    name = f"watch all keys at n{member}"
                    observers.start_soon(self._watch, watchers[member], member, name=name)
            observers.start_soon(self._revive, name="revive members")
            observers.start_soon(watch_self, self._recorder, name="notice stalls")
            if self._settings.scenario is None:
                await self._load()
                await self._unless_failed(self._recover)
            else:
                error = await self._play_scenario(self._settings.scenario, observers)
            observers.cancel_scope.cancel()
        return error

    async def _start(self) -> NotStartedError | None:
        """Wait until the cluster is ready.  Return the error if it fails to start, or None."""
        if not await self._serving(READY_SECONDS, patient=False):
            if died := self._cluster.died():
                return ExitedError(f"{EXITED} {_exit_of(died[0])}")
            silent = self._cluster.members[min(self._silent, default=0)]
            return NotStartedError(
                f"n{silent.index} did not answer within {READY_SECONDS:g} s: {silent.exit_cause()}"
            )
        if self._settings.auth and not await self._enable_access_control():
            return NotStartedError(
                f"access control could not be enabled on n0: {self._cluster.members[0].exit_cause()}"
            )
        return None

    async def _enable_access_control(self) -> bool:
        """Create the users, and enable access control.  Return False if this takes too long."""
        users = [User(workload.name, workload.rights) for workload in self._settings.workloads]
        if self._settings.serve_clients:
            users.append(User(APPLICATION_USER, (Right(),)))
        with trio.move_on_after(READY_SECONDS) as scope:
            async with self._stage.client(0) as client:
                await self._cluster.security.enable(client, users)
        return not scope.cancelled_caught

    async def _full_watcher(self, stack: AsyncExitStack, member: int) -> Watcher:
        """Return a watcher of all keys that only connects to ``member``."""
        address, root = self._cluster.addresses[member], self._cluster.security.credentials()
        client = await stack.enter_async_context(opened([address], 0, self._environment, root))
        return Watcher(f"all@n{member}", self._recorder, client, member=member)

    async def _watch(self, watcher: Watcher, member: int) -> None:
        history = self._recorder.history
        if not history.has_unknown_compactions:
            await watcher.run()
        elif history.has_application:  # it may have many keys, and its reads are not checked
            await watch_all_keys(watcher, None)
        else:
            async with self._stage.session(READER, member) as reader:
                await watch_all_keys(watcher, reader)

    # -- the run proper -------------------------------------------------------------------

    async def _load(self) -> None:
        """Run clients and faults concurrently for the configured duration.

        If the user gave a command, stop when that command exits.
        """
        begun, command = self._recorder.now(), self._settings.application
        self._progress.begin("running", 0.0 if command else self._settings.duration)
        async with trio.open_nursery() as nursery:
            faults = await nursery.start(self._play_schedule)
            try:
                await self._play_clients()
            finally:
                self._recorder.add(Load(begun, self._recorder.now(), command, len(self._settings.plans)))
            self._progress.begin("recovering")
            self._is_over.set()
            faults.deadline = trio.current_time() + FAULT_PATIENCE_SECONDS

    async def _play_clients(self) -> None:
        async with trio.open_nursery() as clients:
            process = 0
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

    async def _serve_application(self) -> None:
        """Run the user's command, or print how to connect to the cluster and wait."""
        etcdctl = {
            "ETCDCTL_ENDPOINTS": ",".join(self._cluster.application_urls),
            **self._cluster.security.variables(APPLICATION_USER),
        }
        variables = with_addresses(etcdctl, self._settings.own_variables)
        taps = Taps(self._recorder)
        self._cluster.proxy.observe(taps.open)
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
        with (self._settings.folder / OUTPUT).open("w", encoding="utf-8") as file, closing(transcript):

            def on_line(line: str, is_error: bool) -> None:
                file.write(line + "\n")
                transcript.add(line)
                if self._settings.echo:
                    self._progress.say(line, is_error=is_error)

            problem = await play_application(command, variables, self._settings.duration, on_line)
        await trio.lowlevel.checkpoint()  # a signal that interrupts the run may have hit the command too
        if problem:
            self._recorder.add(Trouble(self._recorder.now(), f"'{command}' {problem}", True, COMMAND))

    async def _play_client(self, workload: Workload, process: int) -> None:
        rng = random.Random(f"client {self._settings.seed} {workload.name} {process}")
        clients = sum(one.clients for one in self._settings.workloads)
        interval = pacing(rng, clients / self._settings.rate)
        # With TLS and access control, half of the clients authenticate by certificate alone.
        credentials = self._cluster.security.credentials(workload.name, by_certificate=process % 2 == 0)
        async with (
            opened(self._cluster.addresses, process, self._environment, credentials) as client,
            self._stage.client(process % self._cluster.size) as root_client,  # connects only if it is used
        ):
            root = Session(process, workload.name, root_client, self._recorder, interval)
            session = Session(process, workload.name, client, self._recorder, interval, root=root)
            await workload.play(session, rng)

    async def _play_schedule(
        self, task_status: trio.TaskStatus[trio.CancelScope] = trio.TASK_STATUS_IGNORED
    ) -> None:
        began = trio.current_time()
        with trio.CancelScope() as scope:
            task_status.started(scope)
            async with trio.open_nursery() as nursery:
                # If a fault that runs alone takes longer than planned, all later ones are delayed.
                late = 0.0
                for number, plan in self._settings.plans.items():
                    if plan.at + late + plan.seconds > self._settings.duration:
                        break
                    with trio.move_on_at(began + late + plan.at):
                        await self._is_over.wait()
                        break
                    if FAULTS[plan.fault].alone:
                        await self._play_fault(number, plan)
                        late = max(late, trio.current_time() - began - plan.at - plan.seconds)
                    else:
                        nursery.start_soon(self._play_fault, number, plan, name=f"fault {plan.fault}")

    async def _play_fault(self, number: int, plan: Plan) -> None:
        begun, detail = self._recorder.now(), CUT_OFF
        try:
            with self._progress.fault(plan.fault):
                detail = await FAULTS[plan.fault].play(self._stage, plan)
        except CallError as error:
            detail = missed(f"it failed with {error}")
        finally:
            ended, effect = self._recorder.now(), effect_of(detail)
            self._recorder.add(FaultRecord(plan.fault, begun, ended, detail, number, effect=effect))
            self._stage.fault_ended.unpark_all()

    async def _revive(self) -> None:
        """Restart members that have exited without a fault, until cancelled."""
        while True:
            await trio.sleep(self._settings.revival_seconds)
            self._launch_dead()

    def _launch_dead(self) -> None:
        for member in self._cluster.died():
            text, is_violation = _exit_of(member, " without a fault"), not member.has_excuse()
            self._recorder.add(Trouble(self._recorder.now(), text, is_violation, EXIT))
            if is_violation:
                self._playing.cancel()
            self._cluster.launch(member.index)

    # -- a scenario -----------------------------------------------------------------------------

    async def _play_scenario(self, scenario: Scenario, observers: trio.Nursery) -> Exception | None:
        """Run the scenario, and let the cluster recover.  Return the error if there is nothing to check."""
        settings, begun = self._settings, self._recorder.now()
        missed, rest, error = "a member exited", "", None
        rng = random.Random(f"scenario {settings.seed} {scenario.name}")
        try:
            async with trio.open_nursery() as nursery:
                scene = Scene(
                    self._stage,
                    nursery,
                    observers,
                    members=settings.roles,
                    rng=rng,
                    user_flags=settings.flags,
                )
                with self._playing, scene.within("the scenario did not finish", SCENARIO_SECONDS):
                    await scene.elect(scene.members[0])
                    if scenario.has_history:
                        await scene.write(scene.members[0], 2)
                        await scene.read(*scene.members)
                    if scenario.readers:
                        readers = partial(
                            ask_every_member, self._stage, READERS_RATE, prefix=PREFIX, writes=False
                        )
                        nursery.start_soon(readers, name="probes")
                    await scenario.play(scene)
                    missed = "it finished without calling reached()"
                nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            error = next(each for each in leaves(group) if isinstance(each, Exception))
            if isinstance(error, NotReached):
                missed, rest, error = str(error), f"; then it ended, because {error}", None
            elif not isinstance(error, LeftOut):
                if not scenario.file:
                    raise
                error = as_scenario_error(scenario.file, group)
        finally:
            if trio.current_effective_deadline() == -math.inf:
                scene.end_faults()  # this records them, and the checks of an interrupted run need that
        if error is not None:
            return error
        reached = "\n".join([scene.describe_hits() + rest, *scene.notes])
        self._recorder.add(Aim(reached, "") if scene.hits else Aim("", missed))
        self._recorder.add(Load(begun, self._recorder.now()))
        scene.end_faults()

        async def end() -> None:
            with trio.move_on_after(RECOVERY_SECONDS):
                await scene.clean_up()
            await self._return_to_normal(scene)
            await self._recover(scene)

        await self._unless_failed(end)
        return None

    async def _return_to_normal(self, scene: Scene) -> None:
        """Prepare for the final checks after a scenario.

        Removed members are no longer expected to respond.  If the cluster does not recover soon, members with
        their own flags are restarted without them, because a long election timeout may be delaying an
        election.
        """
        self._members = [member for member in self._members if member not in scene.half_replaced]
        if not await self._serving(SETTLE_SECONDS):
            for member in self._members:
                if self._cluster.members[member].own_flags:
                    await scene.kill(member)
                    scene.start(member)
        if not scene.maybe_removed:
            return
        request, response_type = rpc_pb2.MemberListRequest(linearizable=True), rpc_pb2.MemberListResponse
        with trio.move_on_after(RECOVERY_SECONDS):
            for asked in itertools.cycle(self._members):
                if found := await scene.call(asked, "Cluster/MemberList", request, response_type):
                    ids = {one.ID for one in found.members}
                    gone = {member for member in scene.maybe_removed if scene.id_of(member) not in ids}
                    self._members = [member for member in self._members if member not in gone]
                    return
                await trio.sleep(RETRY_SECONDS)

    # -- the end ------------------------------------------------------------------------------

    async def _unless_failed(self, recover: Callable[[], Awaitable[None]]) -> None:
        """Call ``recover``, but end it early if the run has failed already.

        Members that disagree may never recover, and waiting a minute for them would show nothing new.
        """

        async def give_up() -> None:
            await trio.sleep(LAST_CHANCE_SECONDS)
            while not has_failed(self._recorder.history):
                await trio.sleep(LAST_CHANCE_SECONDS)
            await trio.sleep(LAST_CHANCE_SECONDS)
            if not self._recorder.history.of(End):
                self._recorder.add(End(self._recorder.now(), 0))
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(give_up, name="give up after a violation")
            await recover()
            nursery.cancel_scope.cancel()

    async def _recover(self, scene: Scene | None = None) -> None:
        """End all faults, wait until all members answer and all watchers have caught up, compare hashes."""
        self._launch_dead()
        for index in self._members:
            self._cluster.resume(index)
            self._cluster.launch(index)
        if not await self._serving(RECOVERY_SECONDS):
            silent = listed(f"n{member}" for member in sorted(self._silent))
            text = f"{silent} did not answer within {RECOVERY_SECONDS:g} s after the faults ended"
            self._trouble(text, fatal=True)
            return
        if not self._has_history:
            self._recorder.add(End(self._recorder.now(), 0))
            return
        revision = 0
        with trio.move_on_after(RECOVERY_SECONDS):
            if scene is not None:
                await self._write_last(scene)
            elif self._settings.workloads:
                await self._write_mark()
            revision = await self._read_revision()
        if not revision:
            self._trouble("a member stopped answering after all faults had ended", fatal=True)
            return
        watchers = [self._stage.full_watchers[member] for member in self._members]
        if scene is not None:
            watchers += [one for one in scene.watchers if one.key == PREFIX and not one.drop]
        with trio.move_on_after(DRAIN_SECONDS):
            while any(watcher.next <= revision for watcher in watchers):
                await trio.sleep(RETRY_SECONDS / 4)
        names = tuple(watcher.name for watcher in watchers)
        self._recorder.add(End(self._recorder.now(), revision, names))
        await compare_hashes(self._stage, revision, self._members)

    async def _write_last(self, scene: Scene) -> None:
        """Make a final write, because a lost write can be proven only if its revision is reused."""
        for member in itertools.cycle(self._members):
            if await scene.do(member, scene.put()) is not None:
                return
            if "space exceeded" in self._recorder.history.operations[-1].error:
                return  # the user set a small quota

    async def _write_mark(self) -> None:
        """Make a final write after random faults, to reveal writes lost after the workloads stopped."""
        async with self._stage.session("mark", self._members[0]) as session:
            for _ in range(LAST_WRITES):
                if await session.do(Put("mark", session.unique())) is not None:
                    return

    async def _read_revision(self) -> int:
        """Return the latest revision, by reading all keys through every member.

        These reads are part of the history, like those of the other clients.
        """
        revision = 0
        async with self._stage.client(0) as client:
            session = Session(0, "last look", client, self._recorder, lambda: 0.0)
            for member in self._members:
                answer = None
                while answer is None:
                    client.move(member)
                    answer = await session.do(Range(WHOLE, WHOLE))
                revision = max(revision, answer.revision)
        return revision

    async def _serving(self, seconds: float, *, patient: bool = True) -> bool:
        """Wait until every member answers a linearizable read.  Return False if this takes too long.

        If not ``patient``, give up as soon as a member has exited.
        """
        self._silent = set(self._members)
        with trio.move_on_after(seconds) as scope:
            async with trio.open_nursery() as nursery:
                for member in self._members:
                    nursery.start_soon(self._wait_for, member, None if patient else scope)
        return not scope.cancelled_caught

    async def _wait_for(self, member: int, scope: trio.CancelScope | None) -> None:
        async with self._stage.client(member) as client:
            while True:
                try:
                    await client.send(Range("ready"))
                except CallError:
                    if scope is not None and self._cluster.died():
                        scope.cancel()
                    await trio.sleep(RETRY_SECONDS)
                else:
                    self._silent.discard(member)
                    return

    def _trouble(self, text: str, *, fatal: bool = False) -> None:
        self._recorder.add(Trouble(self._recorder.now(), text, fatal))

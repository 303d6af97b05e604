"""One run on the user's cluster: its clients, final checks and cleanup."""

import random
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import attrs
import trio

from rusd.base.private_files import open_private
from rusd.base.quoting import shell_line
from rusd.base.words import counted, listed

from ..clients.confinement import Confinement
from ..clients.session import Session, pacing
from ..clients.watching import Watcher
from ..history import (
    INTERRUPTED,
    End,
    History,
    Life,
    Load,
    Note,
    Operation,
    Record,
    Recorder,
    Run,
    Status,
    Unfinished,
    Watch,
)
from ..long_history import load
from ..model import WHOLE, Put, Range
from ..runs.observe import READER, forget_old, watch_all_keys, watch_self
from ..runs.probes import TIMEOUT_SECONDS, ask_every_member
from ..runs.progress import Progress
from ..runs.recovery import DRAIN_SECONDS
from ..runs.run import HISTORY, NotStartedError
from ..workloads import Workload
from .fault_runner import QUIET_SECONDS, FaultRunner, until
from .health import FRESH_SECONDS, Health
from .latency import Probe
from .preconditions import NEED_ADDRESSES
from .remote import REACH_SECONDS, Marks, Remote, Survey
from .settings import Settings

SERVER = "cluster"
PULSE_SECONDS = 0.1
"""The interval between the probe writes that measure when the cluster is writable."""
SILENCE_SECONDS = 5.0
"""A watcher reconnects after this long without events, because a fault may drop a connection silently."""
FINAL_WAIT_SECONDS = 10.0
"""How long to wait for a member at the end of a run."""
LONG_SECONDS = 300.0
"""After a run longer than this, the cluster's problems are printed first, because checking takes a while."""


async def run(settings: Settings, folder: Path, progress: Progress, playing: trio.CancelScope) -> History:
    """Run the test, and return its history.  To interrupt it, cancel ``playing``.

    Raises :class:`NotStartedError`.
    """
    progress.begin("connecting")
    began = trio.current_time()
    with open_private(folder / HISTORY, "w") as file:
        recorder = _CountingFromOne(lambda: round(trio.current_time() - began, 6), file)
        confinement = Confinement(settings.prefix)
        remote = Remote(settings.urls, settings.credentials, confinement, settings.environment, recorder)
        survey = await remote.survey(for_faults=bool(settings.faults))
        _check_settings(settings, survey)
        recorder.add(_head(settings, remote, len(survey.voters)))
        progress.say(f"  this run's keys are all under {confinement.prefix}")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch_self, recorder, name="notice stalls")
            nursery.start_soon(forget_old, recorder, name="forget old records")
            nursery.start_soon(progress.follow, lambda: counted(recorder.operations, "request"))
            health = Health(remote, survey)
            await nursery.start(health.observe, name="health")
            await _ExternalRun(settings, remote, health, progress).play(playing)
            nursery.cancel_scope.cancel()
    progress.begin("checking")
    return load(folder / HISTORY)


def _check_settings(settings: Settings, survey: Survey) -> None:
    """Raise :class:`NotStartedError` if the command line doesn't fit the cluster."""
    voters = counted(len(survey.voters), "voting member")
    if survey.voters and settings.members not in (0, len(survey.voters)):
        raise NotStartedError(f"--members is {settings.members}, but the cluster has {voters}")
    if settings.faults and 0 < len(survey.positions) < len(survey.voters):
        raise NotStartedError(
            f"the cluster has {voters}, so pass each member's address, or a single load balancer address; a"
            " fault is safe only if all members are known to be up"
        )
    needs = {name for fault in settings.faults for name in fault.needs}
    if not survey.positions and (empty := [name for name in NEED_ADDRESSES if name in needs]):
        raise NotStartedError(
            f"the scripts use {listed(f'${name}' for name in empty)}, which would be empty, because"
            f" --endpoints doesn't have an address for each of the {voters}; pass those addresses, or use"
            f" only $MEMBER (if an empty value is harmless, write ${{{empty[0]}:-}})"
        )


def _head(settings: Settings, remote: Remote, nodes: int) -> Run:
    return Run(
        seed=settings.seed,
        nodes=nodes,
        duration=settings.duration or 0.0,
        faults=tuple(fault.name for fault in settings.faults),
        workloads=tuple(workload.name for workload in settings.workloads),
        server=SERVER,
        command=settings.command,
        tls=remote.credentials.dialer is not None,
        auth=bool(remote.credentials.user),
        allowed=tuple(settings.allowed),
        prefix=remote.confinement.prefix,
        endpoints=tuple(map(str, remote.urls)),
        names=tuple(map(remote.name, range(remote.size))),
    )


class _CountingFromOne(Recorder):
    """A recorder that numbers members from 1 like the scripts, so that member 2 of a history is MEMBER=2."""

    def add(self, record: Record) -> None:
        if isinstance(record, Status) and record.leader >= 0:
            record = attrs.evolve(record, leader=record.leader + 1)
        if isinstance(record, Operation | Watch | Status | Life):
            record = attrs.evolve(record, member=record.member + 1)
        super().add(record)


class _ExternalRun:
    """The state of a run."""

    def __init__(self, settings: Settings, remote: Remote, health: Health, progress: Progress) -> None:
        self._settings = settings
        self._remote = remote
        self._health = health
        self._progress = progress
        self._recorder = remote.recorder
        self._now = remote.recorder.now
        self._marks = Marks(remote)
        self._problems: list[str] = []
        """Why the run must end without a verdict."""
        self._warnings: list[str] = []
        self._fault_runner = FaultRunner(
            settings, remote, health, self._marks, progress, on_problem=self._problems.append
        )

    async def play(self, playing: trio.CancelScope) -> None:
        """Run the test inside the cancel scope ``playing``, and then clean up."""
        try:
            with playing, closing(self._fault_runner):
                await self._play()
            if playing.cancelled_caught:
                self._problems.append(INTERRUPTED)
            if self._fault_runner.is_broken and (down := await self._wait_for_members(FINAL_WAIT_SECONDS)):
                self._warn(f"still down: {down}")
            if self._problems:
                self._recorder.add(Unfinished("; ".join(self._problems)))
        finally:
            self._progress.begin("cleaning up")
            with trio.CancelScope(shield=True):
                await self._clean_up()
            if self._now() > LONG_SECONDS:
                for text in (*self._problems, *self._warnings):
                    self._progress.say(f"  {text}")

    async def _clean_up(self) -> None:
        if not self._recorder.operations:
            return
        # When a paused member resumes, it executes the writes that are queued in its sockets.
        down = await self._wait_for_members(FRESH_SECONDS)
        if not await self._remote.clean_up() or down:
            when = f", or may reappear when you bring back {down}" if down else ""
            command = shell_line(["etcdctl", "del", "--prefix", self._remote.confinement.prefix])
            self._warn(f"some of this run's keys may be left{when}: {command}")

    async def _play(self) -> None:
        health = self._health
        if not health.members.is_direct:
            self._note(
                "left out: faults for the leader and checks of individual members, because the members"
                " don't have their own addresses"
            )
        if health.status.space.warning:
            self._note(health.status.space.warning)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stop_before_quota, nursery.cancel_scope)
            watchers = [await nursery.start(self._watch, position) for position in range(self._remote.size)]
            await trio.sleep(QUIET_SECONDS / 2)  # a watcher that has caught up loses nothing to a compaction
            if not await self._marks.write(REACH_SECONDS):
                self._problems.append(f"the cluster does not accept writes: {self._marks.error}")
            elif await self._fault_runner.may_begin() and await self._load():
                await self._finish(watchers)
            nursery.cancel_scope.cancel()

    async def _stop_before_quota(self, scope: trio.CancelScope) -> None:
        while not self._health.status.space.shortage:
            await trio.sleep(PULSE_SECONDS)
        self._problems.append(self._health.status.space.shortage)
        scope.cancel()

    async def _wait_for_members(self, seconds: float) -> str:
        """Wait until all members respond at about the same time.  Return the names of any that don't."""
        begun = self._now()

        def missing_members() -> list[str]:
            self._health.hurry()
            return self._health.missing_members(max(begun, self._now() - FRESH_SECONDS))

        await until(lambda: not missing_members(), seconds)
        return listed(missing_members())

    # -- the clients ----------------------------------------------------------------------------

    async def _load(self) -> bool:
        """Run the clients and the faults.  Return whether the run can finish normally."""
        settings, begun, can_finish = self._settings, self._now(), True
        self._progress.begin("running", settings.duration or 0.0)
        clients = [workload for workload in settings.workloads for _ in range(workload.clients)]
        try:
            async with trio.open_nursery() as nursery:
                for process, workload in enumerate(clients, 1):
                    nursery.start_soon(self._play_client, workload, process, len(clients) / settings.rate)
                for position in range(self._remote.size):
                    nursery.start_soon(self._pulse, position)
                nursery.start_soon(ask_every_member, self._remote, settings.rate, name="probes")
                if settings.faults:
                    nursery.start_soon(self._fault_runner.latencies.observe, self._remote)
                    can_finish = await self._fault_runner.play()
                else:
                    await trio.sleep(settings.duration or 0.0)
                nursery.cancel_scope.cancel()
        finally:
            self._recorder.add(Load(begun, self._now()))
            if not settings.faults:
                self._note(f"seen: {self._fault_runner.describe(begun)}")
        return can_finish

    async def _watch(self, position: int, task_status: trio.TaskStatus[Watcher]) -> None:
        async with self._remote.client(position) as client, self._remote.client(position) as other:
            watcher = Watcher(f"all@n{position + 1}", self._recorder, client, next=self._health.revision + 1)
            task_status.started(watcher)
            reader = Session(0, READER, other, self._recorder, lambda: 0.0)
            await watch_all_keys(watcher, reader, SILENCE_SECONDS)

    async def _play_client(self, workload: Workload, process: int, interval: float) -> None:
        rng = random.Random(f"client {self._settings.seed} {workload.name} {process}")
        pause, recoveries = pacing(rng, interval), 0

        def between_requests() -> float:
            # Clients leave a broken member.  Unless they return, no workload tests it after its fault.
            nonlocal recoveries
            if recoveries < self._fault_runner.recoveries and client.member != process % self._remote.size:
                client.move(process)
            recoveries = self._fault_runner.recoveries
            return pause()

        async with self._remote.client(process) as client:
            await workload.play(
                Session(process, workload.name, client, self._recorder, between_requests), rng
            )

    async def _pulse(self, position: int) -> None:
        """Keep writing through one address, to measure how long outages last.

        The workloads can't measure this, because their timeouts are too long.
        """
        async with self._remote.client(position) as client:
            session = Session(
                next(self._remote.processes), "pulse", client, self._recorder, lambda: 0.0, stays=True
            )
            await trio.sleep(PULSE_SECONDS * position)
            while True:
                sent, put = self._now(), Put(f"pulse/{position + 1}", session.unique())
                answer = await session.do(put, timeout=TIMEOUT_SECONDS)
                seconds = min(self._now() - sent, TIMEOUT_SECONDS)
                if answer is not None or seconds == TIMEOUT_SECONDS:
                    self._fault_runner.latencies.note(position, Probe.WRITE, sent, seconds)
                await trio.sleep(PULSE_SECONDS * self._remote.size)

    # -- the end --------------------------------------------------------------------------------

    async def _finish(self, watchers: Sequence[Watcher]) -> None:
        """Read all keys through each address, make a final write, and wait for the watchers to receive it."""
        self._progress.begin("finishing")
        begun = self._now()
        if down := await self._wait_for_members(FINAL_WAIT_SECONDS):
            self._note(f"left out: the final check of {down}, which did not answer at the end")
        await until(lambda: len(self._health.positions_up(begun)) == self._remote.size, FRESH_SECONDS)
        positions = self._health.positions_up(begun)
        skips = sum(watcher.skips for watcher in watchers)
        for position in positions:
            with trio.move_on_after(FINAL_WAIT_SECONDS):
                async with self._remote.client(position) as client:
                    session = Session(0, "last look", client, self._recorder, lambda: 0.0, stays=True)
                    while await session.do(Range(WHOLE, WHOLE)) is None:
                        pass
        if not (revision := await self._marks.write(self._settings.recovery)):
            self._problems.append(f"no write succeeded at the end: {self._marks.error}")
            return
        begun = self._now()
        await until(lambda: all(watchers[position].next > revision for position in positions), DRAIN_SECONDS)
        # Another tool may still be injecting faults, and then a watcher is allowed to lag.
        is_calm = not self._health.outages.since(begun)
        due = [
            watchers[position].name for position in positions if is_calm or watchers[position].next > revision
        ]
        has_new_gap = sum(watcher.skips for watcher in watchers) > skips
        if not due:
            self._problems.append("the cluster stopped answering before the watchers received all events")
        elif has_new_gap and not await self._marks.read_all(FINAL_WAIT_SECONDS, self._health.best_position):
            self._problems.append(f"the keys could not be read after a compaction: {self._marks.error}")
        else:
            self._recorder.add(End(self._now(), revision, tuple(due)))

    def _warn(self, text: str) -> None:
        """Record a problem that the user must fix."""
        self._warnings.append(text)
        self._note(text)

    def _note(self, text: str) -> None:
        self._recorder.add(Note(text))

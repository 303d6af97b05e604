"""Scenarios on a cluster in memory, under Trio's mock clock.

The run, the scene, the clients and the checks are those of ``rusd chaos``, and the members are whole servers.
Only processes, sockets and disks are replaced.  A seed gives the same history each time.
"""

import contextlib
import itertools
import random
import signal
import traceback
from pathlib import Path

import attrs
import pytest
import trio
import trio.testing

import rusd
from chaos.disks.power import PowerCutLoss
from chaos.history import History, Life, Recorder
from chaos.members.cluster import Cluster, Member
from chaos.members.security import Security
from chaos.runs.run import Running, head
from chaos.runs.scenario_runner import settings_for
from chaos.runs.settings import RunSettings
from chaos.scenarios import SCENARIOS, Scenario
from chaos.scenarios.limits import PATIENT_FLAGS
from rusd.config.parsing import parse
from rusd.environment import Hooks
from rusd.testing import FaultDisk, InlineThreads, MemoryDisk, MemoryTransport, TrioClock, make_environment
from rusd.testing.member_environment import PausableChannel, PausableClock, PausableListener, Pause
from rusd.testing.network.links import PIECE_BYTES, Flow, Network
from rusd.testing.network.proxy import Directory
from rusd.testing.process import this_rusd
from tests.support.channels import channel_pair
from tests.support.task_order import seed_task_order

PLAYABLE = [
    name
    for name, one in SCENARIOS.items()
    if one.has_history and set(one.needs) <= {"power-loss", "slow-disk"}
]
"""The other scenarios need real files or a process of their own."""
CLIENT_PORT, PEER_PORT = 2000, 3000
"""The ports of the first member."""


def play(scenario: Scenario, seed: int, folder: Path) -> History:
    """Run a scenario, and return its history.  The members' logs go to ``folder``."""
    settings = settings_for(scenario, RunSettings(this_rusd(), scenario.members, seed, 0.0, (), (), folder))
    with pytest.MonkeyPatch.context() as monkeypatch:
        seed_task_order(seed, monkeypatch)
        return trio.run(_play, settings, clock=trio.testing.MockClock(autojump_threshold=0))


async def _play(settings: RunSettings) -> History:
    recorder = Recorder(trio.current_time)
    recorder.add(head(settings))
    async with trio.open_nursery() as nursery:
        world = _World(settings, nursery)
        cluster = _Cluster(world, recorder)
        for position, member in enumerate(settings.roles):
            cluster.members[member].own_flags = PATIENT_FLAGS if position in settings.scenario.patient else ()
            cluster.launch(member)
        environment = make_environment(clock=TrioClock(), transport=world.transport, threads=InlineThreads())
        try:
            assert await Running(settings, cluster, recorder, environment).play(nursery) is None
        finally:
            cluster.stop_all()
        nursery.cancel_scope.cancel()
    return recorder.history


class _World:
    """The state that the members share."""

    def __init__(self, settings: RunSettings, nursery: trio.Nursery) -> None:
        self.settings = settings
        self.nursery = nursery
        self.rng = random.Random(settings.seed)
        self._slowest_seconds = self.rng.choice((0.0005, 0.002, 0.005))
        self.transport = MemoryTransport(latency=self.moment)
        self.proxy = _Proxy(nursery)

    def moment(self) -> float:
        """Return the time that a message or a sync takes."""
        return self.rng.uniform(0.1, 1.0) * self._slowest_seconds

    def member(self, index: int) -> _Member:
        name, port = f"n{index}", PEER_PORT + index
        return _Member(index, CLIENT_PORT + index, port, port, self.settings.folder / name, name, world=self)


class _Proxy:
    """Carries the data between members by the rules of their links, as the real proxy does."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.network = Network()
        self.directory = Directory()
        self._nursery = nursery
        self._connections = []

    def carry(self, sender, receiver, far):
        """Return the sender's end of a connection that leads to the channel ``far``."""
        own, near = channel_pair(buffer_bytes=4 * PIECE_BYTES)
        self._connections.append(((sender, receiver), near, far))
        self._nursery.start_soon(self._pump, near, far, self.network.link(sender, receiver))
        self._nursery.start_soon(self._pump, far, near, self.network.link(receiver, sender))
        return own

    def reset(self, ways):
        for way, near, far in self._connections:
            if way in ways:
                near.reset()
                far.reset()

    async def _pump(self, source, sink, link):
        async def receive(max_bytes):
            while (piece := source.try_receive(max_bytes)) is None:
                await source.wait_readable()
            return piece

        async def send(piece):
            while piece := piece[sink.try_send(piece) :]:
                await sink.wait_writable()

        with contextlib.closing(sink):
            await Flow(link, receive, send).run()


class _Transport:
    """The network as one process sees it."""

    def __init__(self, world: _World, index: int, pause: Pause) -> None:
        self._world = world
        self._index = index
        self._pause = pause

    async def listen(self, host, port, *, reuse_port=False):
        listener = await self._world.transport.listen(host, port)
        return PausableListener(listener, lambda channel: PausableChannel(channel, self._pause))

    async def connect(self, host, port):
        far = await self._world.transport.connect(host, port)
        return PausableChannel(self._world.proxy.carry(self._index, port - PEER_PORT, far), self._pause)


class _Interceptor(Hooks):
    """A process's worker threads, with the same controls as a ``SyncInterceptor``.

    When used as hooks, it sends all syncs to those threads.
    """

    def __init__(self, world: _World, disk: FaultDisk) -> None:
        self.is_stuck, self.error, self.held = False, 0, 0
        self._world = world
        self._disk = disk
        self._released = trio.lowlevel.ParkingLot()
        self._busy = contextlib.ExitStack()

    def observe(self, replica):
        self._busy.enter_context(replica.disk_shared())

    async def run(self, function, *arguments):
        await trio.lowlevel.checkpoint_if_cancelled()
        with trio.CancelScope(shield=True):
            await trio.sleep(self._world.moment())
            self.held += self.is_stuck or bool(self.error)
            while self.is_stuck:
                await self._released.park()
        self._disk.clear()
        if self.error:
            self._disk.fail("sync")
        return function(*arguments)

    def release(self):
        self.is_stuck = False
        self._released.unpark_all()

    close = release


class _Cache:
    """The disk of a member, with the methods of a ``PageCache``."""

    obstacle = ""

    def __init__(self) -> None:
        self.disk = MemoryDisk()

    def cut(self, rng, survival):
        unsynced = self.disk.unsynced()
        kept = [change for change in unsynced if rng.random() < survival]
        self.disk = self.disk.crash(kept)
        return PowerCutLoss(len(unsynced) - len(kept))

    def close(self):
        pass


class _Process:
    """One incarnation of a server, with the methods of a ``Popen``."""

    def __init__(self, member: _Member) -> None:
        self.returncode = None
        self.ended = trio.Event()
        self._member = member
        self._disk = FaultDisk(member.cache.disk)
        self._pause = Pause()
        self._scope = trio.CancelScope()
        self.interceptor = _Interceptor(member.world, self._disk)

    async def run(self, flags, earlier):
        if earlier is not None:
            await earlier.ended.wait()  # for its ports
        world = self._member.world
        environment = make_environment(
            clock=PausableClock(self._pause, TrioClock()),
            disk=self._disk,
            transport=_Transport(world, self._member.index, self._pause),
            seed=world.rng.getrandbits(30),
            hooks=self.interceptor if world.settings.faults or world.rng.random() < 0.5 else None,
            log_sink=self,
            threads=self.interceptor,
        )
        try:
            with self._scope:
                async with rusd.serve(parse(flags, {}, str).config, environment):
                    await trio.sleep_forever()
        except Exception:
            self.write(traceback.format_exc())
            self.returncode = self.returncode or 1
        finally:
            self.ended.set()

    def write(self, line):
        if self.returncode is None:
            with self._member.log_path.open("a") as log:
                log.write(line.rstrip("\n") + "\n")

    def poll(self):
        return self.returncode

    def wait(self, _seconds):
        return self.returncode

    def send_signal(self, number):
        {signal.SIGSTOP: self._pause.begin, signal.SIGCONT: self._pause.end, signal.SIGKILL: self.kill}[
            number
        ]()

    def kill(self):
        self.returncode = self.returncode or -signal.SIGKILL
        self._disk.is_stopped = True
        self._scope.cancel()
        self._pause.end()
        self.interceptor.release()


@attrs.define(eq=False)
class _Member(Member):
    world: _World = attrs.field(kw_only=True)

    def launch(self, more=(), prepare=None):
        self.folder.mkdir(parents=True, exist_ok=True)
        self.log_path.touch()
        self.cache = self.cache or _Cache()
        self.cache.disk = self.cache.disk.copy()  # without the lock of the earlier process
        earlier, self.process = self.process, _Process(self)
        self.world.nursery.start_soon(self.process.run, self.flags([*more, "--data-dir=/data"]), earlier)


class _Cluster(Cluster):
    def __init__(self, world: _World, recorder: Recorder) -> None:
        self._world = world
        self._ports = itertools.count(PEER_PORT + 100)
        settings = world.settings
        super().__init__(
            settings.server,
            [world.member(index) for index in range(settings.nodes)],
            world.proxy,
            f"chaos-{settings.seed}",
            settings.member_flags,
            security=Security(),
            on_change=lambda member, state: recorder.add(Life(member, recorder.now(), state)),
        )

    def launch(self, index, *, crash_points=""):
        super().launch(index)
        self.interceptors[index] = self.members[index].process.interceptor

    async def add_proxy(self, member, nursery):
        """Do nothing, because each connection between members passes the proxy."""

    def free_port(self):
        return next(self._ports)

    def prepare(self):
        self.members.append(attrs.evolve(self._world.member(self.size), generation=1, belongs=False))
        return self.members[-1]

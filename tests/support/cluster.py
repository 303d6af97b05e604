"""A cluster of complete servers inside the test's own event loop, under Trio's mock clock.

``async with running_cluster("a", "b", "c") as cluster`` starts three servers, each on its own machine.  The
block is entered once all of them are serving.  The network and the disks are in memory, so an election takes
no real time.
"""

import contextvars
import random
import re
import traceback
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import ExitStack, asynccontextmanager
from typing import Any

import attrs
import trio

import rusd
from rusd.base.groups import leaves
from rusd.base.sizes import SIZES, Sizes
from rusd.control import LeaseClock
from rusd.control.crash_points import CrashPoints
from rusd.environment import Environment, Hooks
from rusd.member.replica import Replica
from rusd.member.storage import WalFailedError
from rusd.raft import Node
from rusd.server.components import Components
from rusd.server.listeners import StartError
from rusd.store.state import StateMachine
from rusd.testing import (
    InlineThreads,
    ListSink,
    MemoryDisk,
    MemoryTransport,
    TrioClock,
    local_config,
    make_environment,
)
from rusd.testing.fault_disk import DiskStoppedError
from rusd.testing.kit import member_settings
from rusd.testing.machine import Machine as BareMachine
from rusd.testing.machine import Machines
from tests.support.calls import Calls, connected
from tests.support.clocks import require_mock_clock
from tests.support.disks import SmallDisk
from tests.support.task_order import HOST
from tests.support.waiting import until

NEVER = 300.0
"""A test fails as hanging after this many simulated seconds."""

_BUG = re.compile(r"(\b|\\n)(Type|Attribute|Name|Index|Key|UnboundLocal)Error: ")  # JSON escapes a newline
_NO_MESSAGE = '"msg":null'  # with --log-format=console, the same call raises an exception


def assert_no_bug(texts: Iterable[str]) -> None:
    """Fail if a log line or a traceback shows an exception that only a programming mistake raises.

    A server logs such an exception and continues, and a cluster continues without a server that crashed.  A
    retry then often hides the mistake from the test.  A log line without a message fails too.
    """
    bugs = [text for text in texts if _NO_MESSAGE in text or ("Error: " in text and _BUG.search(text))]
    assert not bugs, bugs[0]


class _MachineClock(TrioClock):
    """Trio's time, plus the total duration of the machine's pauses."""

    def __init__(self) -> None:
        super().__init__()
        self._paused = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self._paused

    async def sleep_until(self, deadline: float) -> None:
        await super().sleep_until(deadline - self._paused)

    def pause(self, seconds: float) -> None:
        self._paused += seconds


class _MachineHooks(Hooks):
    """Applies the settings of ``machine`` to one server."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._syncs_in_thread = machine.syncs_in_thread
        self._busy = ExitStack()

    def choose_sizes(self, sizes: Sizes) -> Sizes:
        return self._machine.sizes

    def choose_node(self, node_class: type[Node]) -> type[Node]:
        return self._machine.node_class

    def observe(self, replica: Any) -> None:
        self._machine.latest_replica = replica
        if self._syncs_in_thread:  # as the server does while other work is using the disk
            self._busy.enter_context(replica.disk_shared())


class _SlowHooks(_MachineHooks):
    async def before_apply(self, first: int, last: int) -> None:
        if seconds := self._machine.apply_seconds():
            await trio.sleep(seconds)


class Machine(BareMachine, Calls):
    """A simulated machine with a disk and a port.  It runs one server at a time, and can restart it.

    ``server`` and ``client`` belong to the last server that started serving.  ``client`` is None while no
    server is serving.  If the last server exited on its own, ``failure`` is the reason.

    Faults that a test schedules on ``disk`` hit the running server, or else the next one.  By default, a
    server syncs its log in the event loop, which takes no time.  If ``syncs_in_thread`` is set before the
    start, it syncs in a thread.  Each call in a thread takes ``thread_seconds()``.  ``sizes``,
    ``node_class`` and ``after_slice`` also apply from the next start (see :class:`rusd.Environment`).
    If ``apply_seconds`` is set before the start, each slice of applying entries takes ``apply_seconds()``.
    ``latest_replica`` is set even while its server is starting.

    With ``frozen_time``, time passes for leases only when the test advances ``lease_clock``.
    """

    def __init__(
        self,
        name: str,
        port: int,
        network: MemoryTransport,
        seed: int,
        peer_scheme: str = "http",
        *,
        frozen_time: bool = False,
    ) -> None:
        super().__init__(name)
        self.port = port
        self.sink = ListSink()
        self._memory = MemoryDisk()
        self.disk = SmallDisk(self._memory)
        self.syncs_in_thread = False
        self.sizes: Sizes = SIZES
        self.node_class: type[Node] = Node
        self.after_slice: Callable[[], None] = lambda: None
        self.points: CrashPoints | None = None
        self.thread_seconds: Callable[[], float] = lambda: 0.0
        self.apply_seconds: Callable[[], float] | None = None
        self.latest_replica: Replica | None = None
        self.tracebacks: list[str] = []  # of all servers that failed on this machine
        self.client = None
        self._network = network
        self._peer_scheme = peer_scheme
        self._frozen_time = frozen_time
        self._random = random.Random(seed)
        self._clock, self.lease_clock, self.environment = self._make_environment()

    @property
    def peer_url(self) -> str:
        return f"{self._peer_scheme}://127.0.0.1:{self.port + 1}"

    @property
    def id(self) -> int:
        """The member's id."""
        assert self.server is not None, "this machine has not served yet"
        return self.server.member_id

    @property
    def components(self) -> Components:
        """The server's internal components."""
        assert self.server is not None, "this machine has not served yet"
        return self.server.components

    @property
    def replica(self) -> Replica:
        return self.components.replication.replica

    @property
    def state(self) -> StateMachine:
        return self.components.context.machine

    def boot(self, nursery: trio.Nursery, settings: dict[str, Any]) -> None:
        """Start a server without waiting for it."""
        self._clock, self.lease_clock, self.environment = self._make_environment()
        defaults = member_settings(self.name, f"http://127.0.0.1:{self.port}", self.peer_url)
        defaults |= {"data_dir": "/data", "log_level": "info"}
        context = contextvars.copy_context()  # the server's tasks inherit it
        context.run(HOST.set, self)
        context.run(self.launch, nursery, local_config(**(defaults | settings)), self.environment)

    async def _while_serving(self, server: rusd.Server) -> None:
        async with connected(server, self.environment) as calls:
            self.client = calls.client
            try:
                await super()._while_serving(server)
            finally:
                self.client = None

    def _after_end(self) -> None:
        if self.failure is not None:
            self.tracebacks.append("".join(traceback.format_exception(self.failure)))
        if self.disk.is_stopped:
            if self.failure is not None and _comes_from_disk(self.failure):
                self.failure = None
            self._replace_disk(self._memory.copy())

    async def crash(self, survival: float = 1.0) -> None:
        """Cut the power.  Each unsynced change survives with the probability ``survival``."""
        self.disk.is_stopped = True
        kept = [change for change in self._memory.unsynced() if self._random.random() < survival]
        disk = self._memory.crash(kept)
        with trio.CancelScope(shield=True):  # half a crash would leave a server that is neither up nor down
            await self.stop()
        self._replace_disk(disk)

    def pause(self, seconds: float) -> None:
        """Simulate a suspended machine: its clock jumps ahead by ``seconds``, and nothing else happens."""
        self._clock.pause(seconds)

    def _replace_disk(self, disk: MemoryDisk) -> None:
        self._memory, self.disk = disk, SmallDisk(disk, self.disk.capacity)

    def _thread_seconds(self) -> float:
        return self.thread_seconds()

    def _make_environment(self) -> tuple[_MachineClock, LeaseClock, Environment]:
        clock = _MachineClock()
        lease_clock = LeaseClock(clock, frozen=True)
        environment = make_environment(
            clock=clock,
            hooks=_MachineHooks(self) if self.apply_seconds is None else _SlowHooks(self),
            disk=self.disk,
            transport=self._network.machine(self.name),
            seed=self._random.getrandbits(30),
            log_sink=self.sink,
            threads=InlineThreads(self._thread_seconds),
        )
        environment = attrs.evolve(environment, after_slice=self.after_slice)
        if self.points is not None:
            environment = attrs.evolve(environment, crash_point=self.points.reach)
        if self._frozen_time:
            environment = attrs.evolve(environment, lease_clock=lease_clock)
        return clock, lease_clock, environment


def _contents(state: StateMachine) -> object:
    records = state.store.range(b"\0", b"\0").records
    keys = tuple((each.key, each.value, each.mod_revision, each.version, each.lease) for each in records)
    return keys, frozenset(state.leases.ids())


def _comes_from_disk(error: Exception) -> bool:
    return all(isinstance(each, WalFailedError | DiskStoppedError | StartError) for each in leaves(error))


class Cluster(Machines[Machine]):
    """The machines of a cluster, by name, on one network.

    ``settings`` are :class:`~rusd.Config` fields for all servers.  With ``peer_cert_file``, the servers use
    peer TLS.  See :class:`Machine` for ``frozen_time``.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        settings: dict[str, Any],
        network: MemoryTransport,
        seed: int = 0,
        *,
        frozen_time: bool = False,
    ) -> None:
        super().__init__(network)
        self._nursery = nursery
        self._settings = settings
        self.points: dict[str, CrashPoints] = {}
        self.prepare: Callable[[Machine], None] = lambda _machine: None
        self._frozen_time = frozen_time
        self._random = random.Random(seed)

    def __getitem__(self, name: str) -> Machine:
        return self.machines[name]

    def add_machine(self, name: str) -> Machine:
        """Add a machine with an empty disk, or replace the one of that name."""
        old = self.machines.get(name)
        port = 20_000 + 10 * len(self.machines) if old is None else old.port
        scheme = "https" if "peer_cert_file" in self._settings else "http"
        seed = self._random.getrandbits(30)
        machine = self.machines[name] = Machine(
            name, port, self.network, seed, scheme, frozen_time=self._frozen_time
        )
        machine.points = self.points.get(name)
        self.prepare(machine)
        return machine

    async def found(self, *names: str) -> None:
        """Bootstrap a new cluster with these members, and wait until all of them are serving."""
        for name in names:
            self.add_machine(name)
        self._settings = {"initial_cluster": self.initial_cluster(*names)} | self._settings
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(self.start, name)

    def initial_cluster(self, *names: str) -> str:
        """Return the value of ``--initial-cluster`` for these members."""
        return ",".join(f"{name}={self.machines[name].peer_url}" for name in names)

    async def launch(self, name: str, **settings: Any) -> Machine:
        """Start a server without waiting for it.  ``settings`` override the cluster's."""
        machine = self.machines[name]
        machine.boot(self._nursery, self._settings | settings)
        await trio.lowlevel.checkpoint()
        return machine

    async def start(self, name: str, **settings: Any) -> Machine:
        """Start a server, and wait until it is serving.  If the start fails, raise the server's error."""
        machine = await self.launch(name, **settings)
        await machine.wait_serving()
        return machine

    async def join(self, name: str) -> Machine:
        """Start a member that was added to the existing cluster, which consists of all machines."""
        return await self.start(
            name, initial_cluster=self.initial_cluster(*self.machines), initial_cluster_state="existing"
        )

    async def failure_to_start(self, name: str, **settings: Any) -> Exception:
        """Start a server that must fail before it is serving, and return the error."""
        try:
            await self.start(name, **settings)
        except Exception as error:
            (cause,) = leaves(error)
            return cause
        raise AssertionError(f"{name} started, but should have failed")

    async def stop(self, name: str) -> None:
        """Stop a server abruptly, without notifying its peers.  Its disk keeps all data."""
        await self.machines[name].stop()

    async def crash(self, name: str, survival: float = 1.0) -> None:
        """Cut a machine's power.  Each unsynced change survives with the probability ``survival``."""
        await self.machines[name].crash(survival)

    async def leader(self) -> Machine:
        """Wait until all serving members agree on a leader, and return its machine."""
        while True:
            serving = self._serving()
            seen = {(await machine.status()).leader for machine in serving}
            for machine in serving:
                if seen == {machine.id}:
                    return machine
            await trio.sleep(0.1)

    async def followers(self) -> list[Machine]:
        """Return the machines of all serving members except the leader."""
        leader = await self.leader()
        return [machine for machine in self._serving() if machine is not leader]

    async def until(self, condition: Callable[[], bool]) -> None:
        """Let time pass until ``condition`` holds."""
        await until(condition, every=0.05)

    def isolate(self, machine: Machine) -> None:
        """Cut a machine off from all others until ``network.heal()``."""
        self.cuts.clear()
        self.cut(machine)

    async def agree(self) -> None:
        """Wait until all serving members have applied the same entries, then check their state."""
        serving = self._serving()
        cores = [machine.replica.core for machine in serving]
        await self.until(
            lambda: (
                len({core.applied_index for core in cores}) == 1
                and all(core.between_entries for core in cores)
            )
        )
        assert len({machine.state.store.current_revision for machine in serving}) == 1
        assert len({tuple(machine.state.members.all()) for machine in serving}) == 1
        assert len({_contents(machine.state) for machine in serving}) == 1, "the keys or leases differ"
        for machine in serving:
            machine.replica.core.check()
            machine.state.check()

    def _serving(self) -> list[Machine]:
        return [machine for machine in self.machines.values() if machine.client is not None]


@asynccontextmanager
async def running_cluster(
    *names: str,
    network: MemoryTransport | None = None,
    seed: int = 0,
    frozen_time: bool = False,
    points: dict[str, CrashPoints] | None = None,
    prepare: Callable[[Machine], None] = lambda _machine: None,
    **settings: Any,
) -> AsyncIterator[Cluster]:
    """Run a new cluster whose initial members have these ``names``.

    ``settings`` are :class:`~rusd.Config` fields for all servers.  See :class:`Machine` for ``frozen_time``.
    ``points`` maps a machine's name to its crash points.  ``prepare`` is called with each new machine.
    """
    require_mock_clock()
    with trio.fail_after(NEVER):
        async with trio.open_nursery() as nursery:
            cluster = Cluster(nursery, settings, network or MemoryTransport(), seed, frozen_time=frozen_time)
            cluster.points, cluster.prepare = points or {}, prepare
            await cluster.found(*names)
            yield cluster
            nursery.cancel_scope.cancel()
    for machine in cluster.machines.values():
        assert_no_bug([*machine.tracebacks, *machine.sink.lines])

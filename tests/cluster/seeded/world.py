"""The state that the parts of a seeded run share: machines, random numbers and logged-in clients."""

import json
import math
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any

import trio
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.environment.memory_network import MemoryChannel
from rusd.rpc.grpc import Code, StatusError
from rusd.server.lifecycle import RemovedError
from rusd.server.listeners import StartError
from rusd.testing import MemoryTransport
from tests.cluster.seeded.invariants import Invariants
from tests.support.cluster import Cluster, Machine, running_cluster
from tests.support.task_order import current_scheduler
from tests.support.waiting import until

CALL_SECONDS = 4.0
RECOVERY_SECONDS = 40.0
"""All oracles must be satisfied within this time after the last fault."""
LATENCY_SECONDS = 0.02
DISK_SECONDS = 0.003
PASSWORD = "p"

NO_LOGIN = ("user name is empty", "invalid auth token", "revision of auth store is old")
"""After these errors, etcd's clients log in again."""


class Network(MemoryTransport):
    """A network that can split what a member sends to another into pieces, as TCP may."""

    piece_bytes: int | None = None

    async def connect(self, host: str, port: int, *, machine: str = "") -> MemoryChannel:
        channel = await super().connect(host, port, machine=machine)
        if port % 2:  # a port for peers
            send_all = channel.try_send
            channel.try_send = lambda data: send_all(data[: self.piece_bytes])
        return channel


class World:
    """A cluster in memory.

    ``members`` are the machines that were started and not retired.  They may be down, or may have been
    removed from the cluster.  ``flags(machine)`` returns the settings for a machine's next start.
    """

    cluster: Cluster

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.latency = LATENCY_SECONDS
        self.members: list[Machine] = []
        self.joining: set[Machine] = set()
        """The machines that may have been added to the cluster, but are not among ``members`` yet."""
        self.leaving: set[Machine] = set()
        """The machines that an operator has asked the cluster to remove."""
        self.victims: dict[Machine, str] = {}
        """The current fault of each machine that has one, in a run of long jobs."""
        self.had_full_disk: set[Machine] = set()
        self.flags: Callable[[Machine], dict[str, Any]] = lambda _machine: {}
        self.root = Login("root")
        self.trace: list[str] = []
        self.invariants = Invariants()
        self.caught_up_at: dict[int, float] = {}
        """For each term, when its leader had applied an entry of that term."""
        self._leaders: dict[int, Machine] = {}  # by term
        self._two_leaders_at = -math.inf
        self._leaders_seen: dict[Machine, tuple[int, int]] = {}  # the term and the leader's id
        self._leaderless_at: dict[Machine, float] = {}
        self._lines_read: Counter[Machine] = Counter()
        self._broken_requirement = ""
        self._time = 0.0

    @asynccontextmanager
    async def running(self, size: int, **settings: Any) -> AsyncIterator[None]:
        chance = random.Random(self.random.random())

        def latency() -> float:
            """Delay only some messages, because each delay costs several passes of Trio's event loop."""
            return chance.uniform(0, self.latency) if chance.random() < 0.2 else 0.0

        async with running_cluster(
            *(f"n{number}" for number in range(size)),
            network=Network(latency=latency),
            seed=self.random.getrandbits(30),
            **settings,
        ) as self.cluster:
            self.members = list(self.cluster.machines.values())
            current_scheduler().before_step = self.observe
            yield
        self.check_requirements()

    def observe(self) -> None:
        """Check the members, and add elections and warnings to the trace.  Called before each step."""
        leaders = 0
        for machine in self.members:
            if machine.is_serving and not self._broken_requirement:
                try:
                    self.invariants.check(machine, current_scheduler().steps)
                except AssertionError as error:
                    self.require(False, f"an invariant of {machine.name} is broken: {error}")
            for line in machine.sink.lines[self._lines_read[machine] :]:
                self._lines_read[machine] += 1
                event = json.loads(line)
                self.log(f"{machine.name} logs: {event['msg']} {event.get('error', '')}")
            replica = machine.latest_replica
            seen = (0, 0) if replica is None else (replica.term, replica.leader_id)
            if not seen[1] or seen != self._leaders_seen.get(machine):
                self._leaders_seen[machine] = seen
                self.note_no_leader(machine)
            if replica is None or not replica.is_leader or not machine.is_running:
                continue
            term, leaders = replica.term, leaders + 1
            if term not in self._leaders:
                self._leaders[term] = machine
                backlog = replica.core.node.last_index - replica.applied_index
                self.log(f"{machine.name} leads in term {term}, with {backlog} entries to apply")
            if term not in self.caught_up_at and replica.core.applied_term == term:
                self.caught_up_at[term] = trio.current_time()
                self.log(f"{machine.name} has applied an entry of term {term}")
        if leaders > 1:
            self._two_leaders_at = trio.current_time()

    def may_have_two_leaders(self, since: float) -> bool:
        """Return whether a deposed leader has believed that it leads, at any time after ``since``."""
        return self._two_leaders_at >= since

    def note_no_leader(self, machine: Machine) -> None:
        self._leaderless_at[machine] = trio.current_time()

    def may_have_lacked_a_leader(self, machine: Machine, since: float) -> bool:
        """Return whether ``machine`` has had no leader, or a new one, at or after the time ``since``."""
        return machine not in self.members or self._leaderless_at.get(machine, math.inf) >= since

    def require(self, holds: bool, failure: str) -> None:
        """Like ``assert``, for code that runs inside a server or inside Trio, where it can't raise."""
        if not holds and not self._broken_requirement:
            self.log(failure)
            self._broken_requirement = failure

    def check_requirements(self) -> None:
        assert not self._broken_requirement, self._broken_requirement

    def now(self) -> float:
        """Return a time that is later than all earlier ones.

        The simulated clock stands still while tasks run.  With equal times, the checkers would allow a read
        to miss a write that was answered just before it.
        """
        self._time = max(trio.current_time(), math.nextafter(self._time, math.inf))
        return self._time

    def log(self, event: str) -> None:
        """Add a line to the trace that a failed run prints."""
        self.trace.append(f"{trio.current_time():7.3f} {event}")

    @contextmanager
    def trace_on_failure(self) -> Iterator[None]:
        """Add the trace to any error, as a note."""
        try:
            yield
        except Exception as error:
            exits = [f"{each.name} exited with {each.failure!r}" for each in self.members if each.failure]
            lines = ["What happened, with the simulated time in seconds:", *self.trace, *exits]
            error.add_note("\n".join(lines))
            raise

    async def pause(self, max_seconds: float) -> None:
        await trio.sleep(self.random.uniform(0, max_seconds))

    # -- machines ---------------------------------------------------------------------

    def serving(self) -> list[Machine]:
        return [machine for machine in self.members if machine.client is not None]

    async def any_member(self) -> Machine:
        """Wait until some machines are serving, and return a random one."""
        serving = await until(self.serving, every=0.1)
        return self.random.choice(serving)

    def applied_index(self) -> int:
        """Return the index of an entry that a member has applied, so that no linearizable read is older."""
        return max((machine.replica.applied_index for machine in self.serving()), default=0)

    def lowest_applied_index(self) -> int:
        """Return the index of an entry that all running members have applied."""
        replicas = [each.latest_replica for each in self.members if each.is_running]
        return min((replica.applied_index for replica in replicas if replica is not None), default=0)

    def leader(self) -> Machine | None:
        leading = [machine for machine in self.serving() if machine.replica.is_leader]
        return max(leading, key=lambda machine: machine.replica.term, default=None)

    async def start(self, machine: Machine) -> None:
        """Start the server unless it is running.  If it exited without a valid reason, raise its error."""
        if machine.is_running:
            return
        self.check_exit(machine)
        self.log(f"start {machine.name}")
        machine.syncs_in_thread = self.random.random() < 0.5
        machine.thread_seconds = self.disk_seconds
        await self.cluster.launch(machine.name, **self.flags(machine))

    def check_exit(self, machine: Machine) -> None:
        """Raise the error of a server that exited without a valid reason."""
        if machine.failure is not None and not self._had_to_exit(machine, machine.failure):
            raise machine.failure

    async def kill(self, machine: Machine) -> None:
        """Kill a process, or cut the machine's power."""
        if machine.is_running:
            self.log(f"kill {machine.name}")
            await machine.crash(self.random.choice((1.0, 0.5, 0.0)))

    def end_faults(self) -> None:
        """End all network and disk faults."""
        self.cluster.network.heal()
        self.latency = LATENCY_SECONDS
        for machine in self.members:
            machine.thread_seconds = self.disk_seconds

    def disk_seconds(self) -> float:
        return self.random.uniform(0, DISK_SECONDS)

    def _had_to_exit(self, machine: Machine, failure: Exception) -> bool:
        while isinstance(failure, ExceptionGroup) and len(failure.exceptions) == 1:
            failure = failure.exceptions[0]
        if isinstance(failure, RemovedError):
            return machine in self.leaving
        if "no space left on device" in str(failure).lower():
            return machine in self.had_full_disk
        # A joining member exits if no other member responds, or if they have a different member list.
        reasons = ("cannot fetch cluster info", "error validating peerURLs", "incompatible with current")
        return isinstance(failure, StartError) and machine.server is None and str(failure).startswith(reasons)

    # -- oracles ----------------------------------------------------------------------

    async def eventually(
        self, promise: str, holds: Callable[[], Awaitable[bool]], seconds: float = RECOVERY_SECONDS
    ) -> None:
        """Poll until ``holds`` returns True.  Raises :class:`AssertionError` if that takes too long."""
        with trio.move_on_after(seconds):
            while True:
                with suppress(StatusError):
                    if await holds():
                        return
                await trio.sleep(0.2)
        raise AssertionError(f"not true after {seconds:g} s: {promise}")


async def send(machine: Machine, name: str, request: Message, token: str = "", **options: Any) -> Any:
    """Make one call, and wait for at most ``CALL_SECONDS`` by default.  Raises :class:`StatusError`."""
    if machine.client is None:
        raise StatusError(Code.UNAVAILABLE, "the server does not run")
    options = {"timeout": CALL_SECONDS, "metadata": metadata(token)} | options
    return await machine.call(name, request, **options)


def metadata(token: str) -> list[tuple[str, bytes]]:
    return [("token", token.encode())] if token else []


async def log_in(machine: Machine, user: str) -> str:
    """Return a new token, or "" while access control is off.  Raises :class:`StatusError`."""
    request = rpc_pb2.AuthenticateRequest(name=user, password=PASSWORD)
    try:
        return str((await send(machine, "Auth/Authenticate", request)).token)
    except StatusError as error:
        if error.message.endswith("authentication is not enabled"):
            return ""
        raise


class Login:
    """A user who logs in again when a member asks for that, as etcd's clients do."""

    def __init__(self, user: str) -> None:
        self.user = user
        self.token = ""

    async def call(self, machine: Machine, name: str, request: Message, **options: Any) -> Any:
        try:
            return await send(machine, name, request, self.token, **options)
        except StatusError as error:
            if not error.message.endswith(NO_LOGIN):
                raise
        await self.renew(machine)
        return await send(machine, name, request, self.token, **options)

    async def renew(self, machine: Machine) -> None:
        self.token = await log_in(machine, self.user)

"""A user's cluster in memory, and the truth about it: which member was down when, and which script ran."""

import math
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import Any

import attrs
import trio
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.etcd_files import backend
from rusd.etcd_files.bbolt import Database
from rusd.etcd_files.database import read_backend
from rusd.member.storage import SnapshotMarker
from rusd.rpc.grpc import StatusError
from rusd.server.bootstrap.creating import create_member, replay
from rusd.server.bootstrap.founding import found
from rusd.store.state import StateMachine
from rusd.testing import FaultDisk, MemoryDisk, MemoryTransport, local_config
from rusd.testing.kit import member_settings
from tests.chaos.external.worlds.plan import (
    QUOTA_BYTES,
    REPLACEMENTS,
    TOKEN_SECONDS,
    Harm,
    Moment,
    Plan,
    Step,
)
from tests.cluster.seeded.world import Login, metadata
from tests.support.cluster import Cluster, Machine, running_cluster

TOOL = "tool"
"""The name of the tool's machine on the network."""
NAMES = "abcde"
LEARNER = "learner"
RESTORE_SECONDS = 1.0


@attrs.define
class Outage:
    """A period in which a voter did not serve.  A replaced member is down until its successor is a voter."""

    member: str
    harm: Harm
    begun: float
    ended: float = math.inf

    def __str__(self) -> str:
        return f"{self.member} ({self.harm.name} at {self.begun:.2f})"


@attrs.define
class Break:
    """One use of a pair of scripts.

    ``variable`` is the environment variable that they use, and ``value`` is its value.  ``position`` is the
    value of ``$MEMBER``.  ``due`` is the time at which a delayed effect occurs.
    """

    begun: float
    variable: str
    value: str
    position: int
    due: float = 0.0
    outage: Outage | None = None
    has_failed: bool = False


@attrs.frozen
class Restored:
    """A restore from a backup at ``revision``.  It replaced the disks at the time ``at``."""

    revision: int
    at: float


class World:
    """The cluster of a plan.  ``nursery`` runs the tasks that outlive a script."""

    def __init__(self, plan: Plan, cluster: Cluster, nursery: trio.Nursery, trace: list[str]) -> None:
        self.plan = plan
        self.cluster = cluster
        self.nursery = nursery
        self.voters = list(cluster.machines)
        self.outages: list[Outage] = []
        self.breaks: list[Break] = []
        self.restores: list[Restored] = []
        self.steps = {step: trio.Event() for step in Step}
        self._trace = trace
        self._root = Login("root")
        self._unlinked: dict[str, Harm] = {}
        self._removed: set[str] = set()
        self._is_restoring = False

    def log(self, event: str) -> None:
        """Add a line to the trace."""
        self._trace.append(f"{trio.current_time():7.2f} {event}")

    async def wait_for(self, moment: Moment) -> None:
        await self.steps[moment.after].wait()
        await trio.sleep(moment.seconds)

    def outage_of(self, name: str) -> Outage | None:
        """Return the outage that a member has now."""
        return next((one for one in self.outages if one.member == name and one.ended == math.inf), None)

    def serving(self) -> list[Machine]:
        """Return the voters that are up."""
        return [self.cluster[name] for name in self.voters if not self.outage_of(name)]

    async def call(self, method: str, request: Message, tries: int = 12) -> Any:
        """Call a voter as root.  Return None if all tries fail, as they do without a quorum."""
        for _ in range(tries):
            for machine in self.serving()[:1]:
                with suppress(StatusError):
                    return await self._root.call(machine, method, request, timeout=1.0)
            await trio.sleep(0.3)
        return None

    # -- outages ----------------------------------------------------------------------

    async def take_down(self, name: str, harm: Harm) -> Outage | None:
        """Begin an outage.  Return None if the member is down already."""
        if self.outage_of(name):
            return None
        self.log(f"{name} goes down: {harm.name}")
        outage = Outage(name, harm, trio.current_time())
        self.outages.append(outage)
        if harm in (Harm.CUT_OFF, Harm.HANG):
            self._unlinked[name] = harm
            self._relink()
            return outage
        await self.cluster.stop(name)
        if harm in REPLACEMENTS:
            self._removed.add(name)
            await self.call("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=self.cluster[name].id))
        return outage

    async def bring_back(self, outage: Outage, start_seconds: float = 0.0) -> None:
        """Do what an operator does to end an outage.  The member needs ``start_seconds`` more."""
        name, successor = outage.member, 0
        if outage.harm in REPLACEMENTS:
            successor = await self._add(name, is_learner=outage.harm is Harm.REPLACE_AS_LEARNER)
            if not successor:
                return
        self.nursery.start_soon(self._come_back, outage, start_seconds, successor)

    async def _come_back(self, outage: Outage, start_seconds: float, successor: int) -> None:
        name = outage.member
        await trio.sleep(start_seconds)
        if self._unlinked.pop(name, None):
            self._relink()
        await self._start(name)
        if outage.harm is Harm.REPLACE_AS_LEARNER:
            self.log(f"{name} serves as a learner")
            await trio.sleep(4)
            if not await self.call("Cluster/MemberPromote", rpc_pb2.MemberPromoteRequest(ID=successor)):
                return
        self.log(f"{name} is back")
        outage.ended = trio.current_time()

    async def back_up(self) -> tuple[bytes, int] | None:
        """Return a snapshot of the newest member with its revision, or None if that fails."""
        machines = [machine for machine in self.serving() if machine.client is not None]
        if machines and await self.call("KV/Range", rpc_pb2.RangeRequest(key=b"a"), tries=2):
            machine, data = max(machines, key=lambda one: one.replica.applied_index), b""
            with suppress(StatusError):
                if self.plan.tokens:
                    await self._root.renew(machine)
                if machine.client is None:
                    return None
                options = {"metadata": metadata(self._root.token), "timeout": 2.0}
                async with machine.open(
                    "Maintenance/Snapshot", rpc_pb2.SnapshotRequest(), **options
                ) as stream:
                    while part := await stream.receive():
                        data += part.blob
                return data, _loaded(data, 0).store.current_revision
        return None

    async def restore(self, backup: bytes, revision: int, bump: int) -> None:
        """Replace the data of all members.  Those that were down stay down."""
        self._is_restoring = True
        outages = [await self.take_down(name, Harm.STOP) for name in self.voters]
        running = [name for name in self.voters if self.cluster[name].is_running]
        for name in running:
            await self.cluster.stop(name)
        await trio.sleep(RESTORE_SECONDS)
        for name in self.voters:
            await self._restore_disk(self.cluster[name], _loaded(backup, bump))
        self.log(f"all members are restored to revision {revision}, which is bumped by {bump}")
        self.restores.append(Restored(revision, trio.current_time()))
        self._is_restoring = False
        for name in running:
            self.nursery.start_soon(self._start, name)
        for outage in filter(None, outages):
            await self.bring_back(outage)

    async def _restore_disk(self, machine: Machine, state: StateMachine) -> None:
        """Do what ``rusdutl snapshot restore`` does, on a disk in memory."""
        await machine.stop()
        settings = member_settings(machine.name, f"http://127.0.0.1:{machine.port}", machine.peer_url)
        settings["initial_cluster"] = self.cluster.initial_cluster(*self.voters)
        member = found(local_config(**settings))
        state.members.load((), ())
        marker = SnapshotMarker(
            member.entries[-1].index, member.entries[-1].term, replay(state, member.entries)
        )
        machine.disk = FaultDisk(MemoryDisk())
        create_member("/data", state, member.identity, member.hard_state, marker, disk=machine.disk)

    async def add_learner(self) -> None:
        assert await self._add(LEARNER, is_learner=True)
        await self._start(LEARNER)

    async def _add(self, name: str, *, is_learner: bool) -> int:
        """Add a member with an empty disk.  Return its id, or 0 if that fails."""
        machine = self.cluster.add_machine(name)
        request = rpc_pb2.MemberAddRequest(peerURLs=[machine.peer_url], isLearner=is_learner)
        response = await self.call("Cluster/MemberAdd", request)
        self.log(f"{name} is added" if response else f"{name} can't be added")
        if not response:
            return 0
        self._removed.discard(name)
        return int(response.member.ID)

    async def _start(self, name: str) -> None:
        """Start a member until it serves.  A new one exits if no other member answers."""
        machine = self.cluster[name]
        while not machine.is_serving:
            listed = [each for each in self.cluster.machines if each not in self._removed]
            while self._is_restoring:
                await trio.sleep(0.1)
            if not machine.is_running:
                initial_cluster = self.cluster.initial_cluster(*listed)
                await self.cluster.launch(
                    name, initial_cluster=initial_cluster, initial_cluster_state="existing"
                )
            try:
                await machine.wait_serving()
            except Exception as error:
                if machine.server is not None:
                    raise
                self.log(f"{name} can't join: {error!r}")
                await trio.sleep(1)

    def _relink(self) -> None:
        pairs = [
            (name, other)
            for name, harm in self._unlinked.items()
            for other in (*self.cluster.machines, *([TOOL] if harm is Harm.HANG else []))
            if other != name
        ]
        self.cluster.network.part([*pairs, *(pair[::-1] for pair in pairs)])

    async def settle(self) -> Machine:
        """End the outages, so that requests which were waiting take effect.  Return the newest replica."""
        self._unlinked.clear()
        self._relink()
        machines = [self.cluster[name] for name in self.voters]
        for machine in machines:
            if machine.server is not None and machine.name not in self._removed and not machine.is_running:
                await self.cluster.launch(machine.name)
        await trio.sleep(0.5 if len(self.serving()) == len(machines) else 4)
        started = [machine for machine in machines if machine.server is not None]
        return max(started, key=lambda machine: machine.replica.applied_index)


def _loaded(backup: bytes, bump: int) -> StateMachine:
    state = StateMachine()
    backend.load(state, read_backend(Database(backup)), bump_revision=bump)
    return state


def running_voters(plan: Plan, folder: Path) -> AbstractAsyncContextManager[Cluster]:
    """Run the voters of ``plan``.  Their heartbeats are slow, which saves CPU time."""
    tokens = "simple"
    if plan.tokens == "jwt":
        (secret := folder / "secret").write_text("secret")
        tokens = f"jwt,sign-method=HS256,priv-key={secret},ttl={TOKEN_SECONDS}s"
    return running_cluster(
        *NAMES[: plan.voters],
        network=MemoryTransport(latency=(lambda: plan.latency_seconds) if plan.latency_seconds else None),
        seed=plan.seed,
        heartbeat_interval=200,
        quota_backend_bytes=QUOTA_BYTES,
        auth_token=tokens,
        auth_token_ttl=TOKEN_SECONDS,
        bcrypt_cost=4,
        strict_reconfig_check=False,
        max_learners=3,
        log_level="error",
    )

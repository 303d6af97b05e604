"""The faults that hit members while their long jobs run.  Each lasts for an ``async with`` block."""

import math
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial

import trio

from etcdpb import rpc_pb2
from rusd.raft.log import Log
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.long_jobs.reach import JOBS, Reach
from tests.cluster.seeded.world import World
from tests.support.cluster import Machine
from tests.support.task_order import Scheduler
from tests.support.waiting import until

OUTAGES = ("kill", "power loss", "pause", "partition")
"""The faults during which a member can't serve."""

HANG_SECONDS = 3.0
"""How long a hanging disk delays a call."""

WAIT_SECONDS = 5.0
"""How long a series of faults waits for each situation that it sets up."""


def _log(machine: Machine) -> Log:
    return machine.replica.core.node.log


class MemberFaults:
    """Injects faults, preferably while a member is in the middle of a job."""

    def __init__(self, world: World, scheduler: Scheduler, reach: Reach) -> None:
        self._world = world
        self._random = world.random
        self._scheduler = scheduler
        self._reach = reach

    async def play(self, seconds: float) -> None:
        """Inject one fault after another for about ``seconds``.  Several tasks may do this at once."""
        end = trio.current_time() + seconds
        while trio.current_time() < end:
            await self._world.pause(0.4)
            machine = await self._choose_victim()
            if machine in self._world.members and machine not in self._world.victims:
                async with self.inject(
                    self._random.choice((*OUTAGES, "pause", "partition", "full disk", "shutdown")), machine
                ):
                    await self._world.pause(1.0)

    async def elect_a_slow_member(self) -> None:
        """Let a follower build up a backlog, and make it the leader before it has applied that backlog."""
        await self._world.pause(2.0)
        machine = self._random.choice(self._followers() or self._world.members)
        async with self.inject("slow applying", machine):
            await self._world.pause(1.5)
            with trio.move_on_after(1):
                await self.move_leader(machine)
            await self._world.pause(2.5)

    def _reset_connections(self, machine: Machine) -> None:
        for other in self._world.members:
            if other is not machine and other not in self._scheduler.suspended:
                self._world.cluster.network.reset_connections(machine.name, other.name)

    async def interrupt_transfers(self) -> None:
        """Make two of five members need a snapshot.  Then stall a transfer until its sender needs one too."""
        leader = self._world.leader()
        first, second = self._random.sample([each for each in self._world.members if each is not leader], 2)
        async with self.inject("partition", first), self.inject("partition", second):
            await trio.sleep(0.8)
        receiver = await self._find("receiving a snapshot", 1.0)
        if receiver is not None and (leader := self._world.leader()) not in (None, receiver):
            async with self.inject("pause", receiver):
                async with self.inject("partition", leader):
                    await trio.sleep(1.6)
                await self._world.pause(1.0)

    async def interrupt_installation(self) -> None:
        """Break two transfers in a row, each while its installation waits for the disk.

        That frees the member to receive the leader's next snapshot, or to begin one of its own.
        """
        receiver = self._followers()[0]
        if not await self._begin_transfer(receiver):
            return
        core = receiver.replica.core
        with self._hanging_disk(receiver, lambda: core.installing is not None):
            for _ in range(2):
                await self._until(lambda: core.installing is not None)
                self._reset_connections(receiver)
                await self._until(lambda: core.installing is None)

    async def elect_receiver(self) -> None:
        """Stall a transfer at the receiver's disk, and make that member a leader that must send a snapshot.

        The receiver catches up from the third member, which is restarted to keep a longer log.
        """
        world = self._world
        sender, (receiver, third, *_) = world.leader(), self._followers()
        await third.stop()
        await world.cluster.launch(third.name, snapshot_catchup_entries=10_000)
        if not await self._begin_transfer(receiver):
            return
        task = receiver.components.replication.snapshotter.writing.statistics().owner
        with self._hanging_disk(receiver, lambda: trio.lowlevel.current_task() is task):
            with trio.move_on_after(WAIT_SECONDS):
                await self.move_leader(third)
                await self.move_leader(receiver)
            await self._leave_behind(sender or third)
        await self._until(lambda: "receiving a snapshot" not in self._reach.jobs(receiver))

    def _followers(self) -> list[Machine]:
        return [each for each in self._world.members if each is not self._world.leader()]

    async def _until(self, holds: Callable[[], bool]) -> bool:
        """Wait until ``holds()`` is true, and return False if that takes too long."""
        with trio.move_on_after(WAIT_SECONDS):
            await until(holds, every=0.005)
        return holds()

    async def _leave_behind(self, follower: Machine) -> None:
        """Partition ``follower`` until the leader has dropped the entries that it needs."""

        def needs_snapshot() -> bool:
            leader = self._world.leader()
            return leader is not None and _log(leader).base_index > _log(follower).last_index

        async with self.inject("partition", follower):
            await self._until(needs_snapshot)
            self._reset_connections(follower)

    async def _begin_transfer(self, follower: Machine) -> bool:
        """Make ``follower`` need a snapshot, and return whether it has begun to receive one."""
        await self._leave_behind(follower)
        return await self._until(lambda: "receiving a snapshot" in self._reach.jobs(follower))

    @contextmanager
    def _hanging_disk(self, machine: Machine, is_hit: Callable[[], bool]) -> Iterator[None]:
        """Delay each call in a thread that begins during the block while ``is_hit()`` is true."""
        self._world.log(f"the disk of {machine.name} hangs during a transfer")
        machine.thread_seconds = lambda: HANG_SECONDS if is_hit() else 0.0
        with machine.replica.disk_shared():  # the log is then synced in a thread too
            yield
        machine.thread_seconds = self._world.disk_seconds

    async def move_leader(self, successor: Machine) -> None:
        request = rpc_pb2.MoveLeaderRequest(targetID=successor.id)
        while (leader := self._world.leader()) is not successor:
            if leader is not None and successor.is_serving:
                with suppress(StatusError):
                    await self._world.root.call(leader, "Maintenance/MoveLeader", request)
            await trio.sleep(0.05)

    async def _find(self, job: str, seconds: float) -> Machine | None:
        """Wait for a member that is in the middle of ``job``."""
        with trio.move_on_after(seconds):
            while True:
                for machine in self._world.members:
                    if job in self._reach.jobs(machine):
                        return machine
                await trio.sleep(0.005)
        return None

    async def _choose_victim(self) -> Machine:
        """Prefer a member that is in the middle of some kind of job, because many jobs are brief."""
        return await self._find(self._random.choice(JOBS), 0.2) or self._random.choice(self._world.members)

    @asynccontextmanager
    async def inject(self, fault: str, machine: Machine) -> AsyncIterator[None]:
        world = self._world
        world.log(f"{fault} at {machine.name}, during: {', '.join(self._reach.jobs(machine))}")
        self._reach.note(fault, machine)
        world.victims[machine] = fault
        try:
            match fault:
                case "kill" | "power loss":
                    await machine.crash(1.0 if fault == "kill" else self._random.choice((0.0, 0.5)))
                case "shutdown":
                    if machine.is_serving:
                        with trio.move_on_after(1.5):
                            await machine.server.drain(0.3)
                    await machine.crash(1.0)
                case "pause":
                    self._scheduler.suspended.add(machine)
                case "partition":
                    world.cluster.cut(machine)
                case "slow applying":
                    machine.apply_seconds = partial(self._random.uniform, 0, self._random.choice((0.1, 1.0)))
                case "full disk":
                    world.had_full_disk.add(machine)
                    machine.disk.capacity = machine.disk.used_bytes() + self._random.choice(
                        (0, 50_000, 500_000)
                    )
            yield
        finally:  # a suspended task can't even be cancelled
            self._scheduler.suspended.discard(machine)
        del world.victims[machine]
        world.invariants.faults += 1
        world.cluster.heal()
        for other in [each for each, its_fault in world.victims.items() if its_fault == "partition"]:
            world.cluster.cut(other)
        if fault in ("pause", "partition") and self._random.random() < 0.8:
            # Otherwise the entries that wait in the network's buffers would spare the member a snapshot.
            self._reset_connections(machine)
        machine.disk.capacity = math.inf
        if fault == "slow applying":
            machine.apply_seconds = lambda: 0.0
        world.log(f"the {fault} at {machine.name} ends")
        await world.start(machine)

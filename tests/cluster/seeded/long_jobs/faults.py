"""The faults that hit members while their long jobs run.  Each lasts for an ``async with`` block."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from tests.cluster.seeded.long_jobs.reach import JOBS, Reach
from tests.cluster.seeded.world import World
from tests.support.cluster import Machine
from tests.support.task_order import Scheduler

OUTAGES = ("kill", "power loss", "pause", "partition")
"""The faults during which a member can't serve."""


class MemberFaults:
    """Injects faults, preferably while a member is in the middle of a job."""

    def __init__(self, world: World, scheduler: Scheduler, reach: Reach) -> None:
        self._world = world
        self._random = world.random
        self._scheduler = scheduler
        self._reach = reach
        self._victims: dict[Machine, str] = {}

    async def play(self, seconds: float) -> None:
        """Inject one fault after another for about ``seconds``.  Several tasks may do this at once."""
        end = trio.current_time() + seconds
        while trio.current_time() < end:
            await self._world.pause(0.4)
            machine = await self._choose_victim()
            if machine not in self._victims:
                async with self.inject(
                    self._random.choice((*OUTAGES, "pause", "partition", "full disk")), machine
                ):
                    await self._world.pause(1.0)
                if self._random.random() < 0.5:
                    await self._interrupt_installation()

    async def _interrupt_installation(self) -> None:
        """Break a snapshot's connection while its installation waits for a slow disk."""
        machine = await self._find("receiving a snapshot", 0.3)
        if machine is None:
            return
        self._world.log(f"the disk of {machine.name} is slow during a transfer")
        machine.thread_seconds = lambda: 0.7 if machine.replica.core.installing else 0.0
        with trio.move_on_after(1):
            await self._world.cluster.until(lambda: machine.replica.core.installing is not None)
            self._reset_connections(machine)
        machine.thread_seconds = self._world.disk_seconds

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
        self._victims[machine] = fault
        try:
            match fault:
                case "kill" | "power loss":
                    await machine.crash(1.0 if fault == "kill" else self._random.choice((0.0, 0.5)))
                case "pause":
                    self._scheduler.suspended.add(machine)
                case "partition":
                    world.cluster.cut(machine)
                case "full disk":
                    world.had_full_disk.add(machine)
                    machine.disk.capacity = machine.disk.used_bytes() + self._random.choice(
                        (0, 50_000, 500_000)
                    )
            yield
        finally:  # a suspended task can't even be cancelled
            self._scheduler.suspended.discard(machine)
        del self._victims[machine]
        world.cluster.heal()
        for other in [each for each, its_fault in self._victims.items() if its_fault == "partition"]:
            world.cluster.cut(other)
        if fault in ("pause", "partition") and self._random.random() < 0.8:
            # Otherwise the entries that wait in the network's buffers would spare the member a snapshot.
            self._reset_connections(machine)
        machine.disk.capacity = math.inf
        world.log(f"the {fault} at {machine.name} ends")
        await world.start(machine)

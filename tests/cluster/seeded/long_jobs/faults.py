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
    def __init__(self, world: World, scheduler: Scheduler, reach: Reach) -> None:
        self._world = world
        self._random = world.random
        self._scheduler = scheduler
        self._reach = reach
        self._victims: set[Machine] = set()

    async def play(self, seconds: float) -> None:
        """Inject one fault after another for about ``seconds``.  Several tasks may do this at once."""
        end = trio.current_time() + seconds
        while trio.current_time() < end:
            await self._world.pause(0.4)
            machine = await self._choose_victim()
            if machine not in self._victims:
                async with self.inject(self._random.choice((*OUTAGES, "pause", "full disk")), machine):
                    await self._world.pause(1.0)

    async def _choose_victim(self) -> Machine:
        """Prefer a member that is in the middle of some kind of job, because many jobs are brief."""
        job = self._random.choice(JOBS)
        for _ in range(20):
            for machine in self._world.members:
                if job in self._reach.jobs(machine):
                    return machine
            await trio.sleep(0.01)
        return self._random.choice(self._world.members)

    @asynccontextmanager
    async def inject(self, fault: str, machine: Machine) -> AsyncIterator[None]:
        world = self._world
        world.log(f"{fault} at {machine.name}, during: {', '.join(self._reach.jobs(machine))}")
        self._reach.note(fault, machine)
        self._victims.add(machine)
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
        if fault == "partition":
            world.cluster.heal()
        machine.disk.capacity = math.inf
        world.log(f"the {fault} at {machine.name} ends")
        await world.start(machine)
        self._victims.remove(machine)

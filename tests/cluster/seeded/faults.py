"""The faults of a seeded run.  Each one heals by itself, unless it is cancelled."""

from contextlib import suppress

import trio

from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.keys import Keys
from tests.cluster.seeded.world import LATENCY_SECONDS, World
from tests.support.cluster import Machine


class Faults:
    def __init__(self, world: World, keys: Keys) -> None:
        self._world = world
        self._keys = keys
        self._random = world.random

    async def play(self) -> None:
        """Inject one fault after another, until cancelled."""
        faults = (
            self._part,
            self._part_one_way,
            self._crash,
            self._crash,
            self._storm,
            self._slow_disk,
            self._move_leader,
            self._lose_the_leaders_writes,
            self._delay_forwarded_writes,
        )
        while True:
            await trio.sleep(self._random.uniform(0.1, 1.0))
            await self._random.choice(faults)()
            self._world.invariants.faults += 1

    @property
    def _names(self) -> list[str]:
        return [machine.name for machine in self._world.members]

    def _cut_off(self, names: set[str]) -> None:
        self._world.log(f"cut off {sorted(names)}")
        everyone = self._world.cluster.machines
        pairs = ((a, b) for a in everyone for b in everyone if (a in names) != (b in names))
        self._world.cluster.network.part(pairs)

    async def _heal_after(self, min_seconds: float, max_seconds: float) -> None:
        await trio.sleep(self._random.uniform(min_seconds, max_seconds))
        self._world.log("heal")
        self._world.cluster.network.heal()

    async def _part(self) -> None:
        """Cut off a minority."""
        names = self._names
        self._cut_off(set(self._random.sample(names, self._random.randint(1, max(1, len(names) // 2)))))
        await self._heal_after(0.5, 5.0)

    async def _part_one_way(self) -> None:
        deaf = self._random.choice(self._names)
        self._world.log(f"{deaf} receives nothing")
        self._world.cluster.network.part((other, deaf) for other in self._names if other != deaf)
        await self._heal_after(0.5, 4.0)

    async def _crash(self) -> None:
        """Kill a member, or occasionally all of them."""
        world, chance = self._world, self._random
        for machine in list(world.members) if chance.random() < 0.15 else [chance.choice(world.members)]:
            await world.kill(machine)
        await self._restart_after(chance.choice((0.1, 1.0, 4.0)))

    async def _restart_after(self, seconds: float) -> None:
        await trio.sleep(seconds)
        for machine in list(self._world.members):
            if machine in self._world.members:
                await self._world.start(machine)

    async def _lose_the_leaders_writes(self) -> None:
        """Let the leader accept many writes that it can't commit, so that its log is truncated later."""
        leader = self._world.leader()
        if leader is None:
            return
        self._cut_off({leader.name})
        async with trio.open_nursery() as writers:
            for _ in range(self._random.randint(1, 100)):
                writers.start_soon(self._keys.write_once, leader)
            await trio.sleep(0.1)
            await self._world.kill(leader)
        await self._heal_after(0.1, 3.0)
        await self._restart_after(0)

    async def _delay_forwarded_writes(self) -> None:
        """Let the followers' writes reach the leader when it has been deposed, so that it passes them on."""
        leader = self._world.leader()
        if leader is None:
            return
        self._cut_off({leader.name})
        async with trio.open_nursery() as writers:
            for machine in self._world.serving():
                writers.start_soon(self._keys.write_once, machine)
            await self._heal_after(2.0, 4.0)
            if self._random.random() < 0.5:
                writers.cancel_scope.cancel()

    async def _storm(self) -> None:
        """Delay messages, and break connections."""
        self._world.log("storm")
        self._world.latency = 0.3
        for _ in range(self._random.randint(2, 10)):
            await trio.sleep(self._random.uniform(0.1, 0.4))
            if len(self._names) > 1:
                self._world.cluster.network.reset_connections(*self._random.sample(self._names, 2))
        self._world.latency = LATENCY_SECONDS

    async def _slow_disk(self) -> None:
        machine = self._random.choice(self._world.members)
        self._world.log(f"the disk of {machine.name} is slow")
        machine.thread_seconds = lambda: self._random.uniform(0, 0.5)
        await trio.sleep(self._random.uniform(0.5, 3.0))
        machine.thread_seconds = self._world.disk_seconds

    async def _move_leader(self) -> None:
        leader: Machine | None = self._world.leader()
        if leader is not None:
            target = self._random.choice(self._world.serving())
            self._world.log(f"move the leader from {leader.name} to {target.name}")
            request = rpc_pb2.MoveLeaderRequest(targetID=target.id)
            with suppress(StatusError):
                await self._world.root.call(leader, "Maintenance/MoveLeader", request)

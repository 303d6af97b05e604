"""An in-memory cluster whose members take turns to lag, and its clients' random writes."""

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import trio

from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from rusd.testing import MemoryTransport
from tests.support.cluster import Cluster, Machine, running_cluster
from tests.support.operations import delete, nested, put

KEYS = (b"a", b"b", b"c")


def covers(start: bytes, end: bytes, key: bytes) -> bool:
    """Return whether ``key`` is in a range of etcd's API."""
    return key == start if not end else start <= key and (end == b"\0" or key < end)


class World:
    """A cluster and its random choices.  ``steady`` is the first leader, which usually does not lag."""

    def __init__(self, cluster: Cluster, steady: Machine, chance: random.Random) -> None:
        self.cluster = cluster
        self.steady = steady
        self.random = chance
        self.members = list(cluster.machines.values())

    def member(self) -> Machine:
        return self.random.choice(self.members)

    def key_range(self) -> tuple[bytes, bytes]:
        return self.random.choice(KEYS), self.random.choice([b"", b"d", b"\0"])

    async def pause(self, max_seconds: float) -> None:
        await trio.sleep(self.random.uniform(0, max_seconds))

    async def play(
        self, seconds: float, *actions: Callable[[], Awaitable[object]], lagging: list[Machine] | None = None
    ) -> None:
        """Repeat each action in its own task while members lag.  A failed call ends that repetition.

        ``lagging`` lists the members that may be cut off.  The default is the followers.
        """

        async def repeat(action: Callable[[], Awaitable[object]]) -> None:
            while True:
                with suppress(StatusError):
                    await action()
                await self.pause(0.1)

        async def lag() -> None:
            await self.pause(0.5)
            self.cluster.isolate(self.random.choice(lagging or followers))
            await self.pause(self.random.choice([0.3, 1, 3]))
            self.cluster.heal()

        followers = [member for member in self.members if member is not self.steady]
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                for action in (lag, *actions):
                    nursery.start_soon(repeat, action)
        self.cluster.heal()

    async def write(self, value: bytes = b"v") -> None:
        """Send a random transaction, which may be invalid."""

        def operation() -> rpc_pb2.RequestOp:
            change = self.random.choice(
                [put(self.random.choice(KEYS), value=value), delete(*self.key_range())]
            )
            return self.random.choice([change, nested(change)])

        operations = [operation() for _ in range(self.random.randint(1, 3))]
        await self.steady.call("KV/Txn", rpc_pb2.TxnRequest(success=operations))

    async def recent_revision(self) -> int:
        return max(0, int((await self.steady.status()).header.revision) - self.random.choice([0, 0, 1, 3]))

    async def compact(self) -> None:
        request = rpc_pb2.CompactionRequest(revision=await self.recent_revision(), physical=True)
        await self.steady.call("KV/Compact", request)
        await self.pause(0.5)


@asynccontextmanager
async def running_world(seed: int, **settings: Any) -> AsyncIterator[World]:
    """Run three members.  With an odd ``seed``, the logs are so short that a lagging one needs a snapshot."""
    chance = random.Random(seed)
    if seed % 2:
        settings |= {"snapshot_count": 10, "snapshot_catchup_entries": 2}
    network = MemoryTransport(latency=lambda: chance.choice([0, 0, 0.005]))
    async with running_cluster("a", "b", "c", network=network, seed=seed, **settings) as cluster:
        yield World(cluster, await cluster.leader(), chance)

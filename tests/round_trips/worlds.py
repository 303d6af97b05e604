"""Clusters whose members are far apart: one in memory, and one of real processes."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio

from benchmarks.members import Cluster, client_of
from benchmarks.relay import ANY_MEMBER, Relay
from benchmarks.servers import BenchmarkError, Server, Subject
from rusd.base.tasks.together import gather
from rusd.testing import MemoryTransport
from rusd.testing.ports import free_port
from tests.round_trips.measuring import Counts, Setup, World, measure, settings
from tests.support.calls import ConnectedCalls
from tests.support.cluster import running_cluster

SIMULATED_ROUND_TRIP_SECONDS = 0.04
REAL_ROUND_TRIP_SECONDS = 0.4
"""Much longer than a busy machine needs to process 100 calls."""


class _Network(MemoryTransport):
    """Delays the connections between members, but not those of clients, which use a second network."""

    def __init__(self) -> None:
        super().__init__(latency=lambda: self.delay)
        self.delay = 0.0
        self._for_clients = MemoryTransport()

    async def listen(self, host: str, port: int, **options: Any) -> Any:
        return await self._network_of(port).listen(host, port, **options)

    async def connect(self, host: str, port: int, **options: Any) -> Any:
        return await self._network_of(port).connect(host, port, **options)

    def _network_of(self, port: int) -> Any:
        is_peer_port = port % 2 == 1  # see Machine.peer_url
        return super() if is_peer_port else self._for_clients


@asynccontextmanager
async def in_memory(setup: Setup, folder: Path) -> AsyncIterator[World]:
    """Run rusd in this event loop, which needs a mock clock."""
    network = _Network()
    async with running_cluster("a", "b", "c", network=network, **settings(setup, folder)) as cluster:
        members = {"leader": await cluster.leader(), "follower": (await cluster.followers())[0]}
        yield World(members, partial(setattr, network, "delay"), SIMULATED_ROUND_TRIP_SECONDS)


async def _leader_of(cluster: Cluster) -> Server:
    """Wait up to five minutes for a leader, because many processes start together."""
    for _ in range(4):
        with suppress(BenchmarkError):
            return await cluster.wait_for_leader()
    return await cluster.wait_for_leader()


@asynccontextmanager
async def _processes(subject: Subject, setup: Setup, folder: Path) -> AsyncIterator[World]:
    """Run etcd or rusd processes, each with a relay in front of its peer port."""
    folder.mkdir()
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in settings(setup, folder).items()]
    ports = [free_port() for _ in range(3)]
    cluster = Cluster(subject, folder, [f"http://127.0.0.1:{port}" for port in ports])
    relay = Relay(cluster.members)
    try:
        async with trio.open_nursery() as nursery:
            # Looking up the senders is too slow, because etcd opens a connection for each of 100 renewals.
            nursery.start_soon(relay.serve, ports, ANY_MEMBER)
            for member in cluster.members:
                member.launch([*flags, "--unsafe-no-fsync"])
            leader = await _leader_of(cluster)
            follower = next(member for member in cluster.members if member is not leader)
            async with client_of(leader) as one, client_of(follower) as other:
                members = {"leader": ConnectedCalls(one), "follower": ConnectedCalls(other)}
                yield World(members, relay.slow_down, REAL_ROUND_TRIP_SECONDS)
            nursery.cancel_scope.cancel()
    finally:
        cluster.__exit__(None, None, None)


async def measure_processes(subject: Subject, folder: Path, tries: int, expected: Counts) -> Counts:
    """Measure all cells.  Each setup has its own cluster, and these run together because they mostly wait."""

    async def column(setup: Setup) -> Counts:
        async with _processes(subject, setup, folder / setup.name) as world:
            return await measure(world, setup, tries=tries, expected=expected)

    columns = await gather(partial(column, setup) for setup in Setup)
    return {cell: count for counts in columns for cell, count in counts.items()}

"""Benchmarks of three members on a slow network: does the cluster keep its leader and accept writes?"""

import os
import statistics
from collections.abc import Iterator
from functools import partial

import attrs
import trio

from benchmarks.bench import Bench, Part, milliseconds
from benchmarks.calls import VALUE_BYTES
from benchmarks.member_down import PUT
from benchmarks.members import Cluster, client_of, status
from benchmarks.readings import Better, Reading
from benchmarks.relay import Relay
from benchmarks.servers import BenchmarkError, Server, Subject
from etcdpb import rpc_pb2
from rusd.base.tasks.together import gather, with_background
from rusd.rpc.grpc import StatusError
from rusd.testing.ports import free_port

TABLE = "A cluster of 3 members with slow links"
LARGE_BYTES = 400_000
"""At 1 Mbit/s, a put of this size through a follower just fits within the request timeout."""
CALL_SECONDS = 60.0


@attrs.frozen
class Network:
    """The speed of each link, its delay in each direction, and the heartbeat interval that fits the delay."""

    megabits: int
    delay_ms: int
    heartbeat_ms: int


NETWORKS = (Network(1, 100, 200), Network(10, 100, 200), Network(1, 600, 1000), Network(10, 600, 1000))


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Write small and large values on each network.  The clusters run together, because they mostly wait."""

    async def measure_all() -> list[list[Reading] | BenchmarkError]:
        return await gather([_Run(bench, subject, network).outcome for network in NETWORKS])

    for outcome in trio.run(measure_all):
        if isinstance(outcome, BenchmarkError):
            raise outcome
        yield from outcome


class _Run:
    """One cluster on one network."""

    def __init__(self, bench: Bench, subject: Subject, network: Network) -> None:
        self._network = network
        self._puts = bench.sizes.slow_puts
        self._ports = [free_port() for _ in range(3)]
        self._cluster: Cluster = bench.cluster(subject, [f"http://127.0.0.1:{port}" for port in self._ports])

    async def outcome(self) -> list[Reading] | BenchmarkError:
        """Return the readings, or the error that prevented them."""
        relay = Relay(self._cluster.members)
        return await with_background(partial(relay.serve, self._ports), partial(self._measure, relay))

    async def _measure(self, relay: Relay) -> list[Reading] | BenchmarkError:
        """Start the cluster on a fast network, slow that down, and write."""
        network, members = self._network, self._cluster.members
        heartbeat = network.heartbeat_ms
        try:
            for member in members:
                member.launch([f"--heartbeat-interval={heartbeat}", f"--election-timeout={10 * heartbeat}"])
            leader = await self._cluster.wait_for_leader()
            relay.slow_down(network.delay_ms / 1000, network.megabits * 125_000)
            targets = [leader, next(member for member in members if member is not leader)]
            return [*await self._write(targets, VALUE_BYTES), *await self._write(targets, LARGE_BYTES)]
        except BenchmarkError as error:
            return error
        finally:
            self._cluster.__exit__(None, None, None)

    async def _write(self, targets: list[Server], size: int) -> list[Reading]:
        """Put values of ``size`` bytes one after the other, through each of ``targets`` in turn."""
        term = await self._term()
        times = []
        for number in range(self._puts):
            request = rpc_pb2.PutRequest(key=b"%d" % number, value=os.urandom(size)).SerializeToString()
            began = trio.current_time()
            try:
                async with client_of(targets[number % len(targets)]) as client:
                    await client.unary(PUT, request, timeout=CALL_SECONDS)
            except StatusError, OSError:
                continue
            times.append(trio.current_time() - began)
        row = f"{self._network.megabits} Mbit/s, {self._network.delay_ms} ms, {size:,} bytes"
        return [
            Reading(TABLE, row, "elections", "", Better.LOWER, await self._term() - term),
            Reading(TABLE, row, "failed puts", "", Better.LOWER, self._puts - len(times)),
            milliseconds(TABLE, row, "time of a put", 1e3 * statistics.mean(times) if times else None),
        ]

    async def _term(self) -> int:
        found = [await status(member, CALL_SECONDS) for member in self._cluster.members]
        for member in self._cluster.members:
            member.check()
        return max(one.term for one in found if one is not None)


PARTS = (Part("slow-links", "three members on slow links: elections and failed puts", measure, heavy=True),)

"""Benchmark of the start of a new cluster: the time until three members accept writes."""

import contextlib
import time
from collections.abc import Iterator

import trio

from benchmarks.bench import ONLY, Bench, Part, milliseconds
from benchmarks.members import Cluster, client_of
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Server, Subject
from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError

TABLE = "Start of a new cluster of 3 members"
READY_SECONDS = 60.0
RETRY_SECONDS = 0.005
_PUT = "/etcdserverpb.KV/Put"


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Start three processes without data, and put a key through each member as soon as it responds."""
    cluster = bench.cluster(subject)
    with contextlib.ExitStack() as stack:
        stack.push(cluster)
        began = time.monotonic()
        for member in cluster.members:
            member.launch()
        ready = sorted(at - began for at in trio.run(_first_writes, cluster))
    yield milliseconds(TABLE, "to the first write", ONLY, ready[0] * 1e3)
    yield milliseconds(TABLE, "to a write through every member", ONLY, ready[-1] * 1e3)


async def _first_writes(cluster: Cluster) -> list[float]:
    """Return when each member answered its first put, in seconds of the monotonic clock."""
    ready: list[float] = []

    async def wait(member: Server) -> None:
        while not await _put(member):
            member.check()
            await trio.sleep(RETRY_SECONDS)
        ready.append(time.monotonic())

    try:
        with trio.fail_after(READY_SECONDS):
            async with trio.open_nursery() as nursery:
                for member in cluster.members:
                    nursery.start_soon(wait, member)
    except* trio.TooSlowError:
        name = cluster.members[0].subject.label
        raise BenchmarkError(f"{name}: no writes through every member in {READY_SECONDS:.0f} s") from None
    return ready


async def _put(member: Server) -> bool:
    request = rpc_pb2.PutRequest(key=b"first", value=member.name.encode()).SerializeToString()
    try:
        async with client_of(member) as client:
            await client.unary(_PUT, request, timeout=READY_SECONDS)
    except StatusError, OSError:
        return False
    return True


PARTS = (Part("new-cluster", "three new members: the time from their start to the first write", measure),)

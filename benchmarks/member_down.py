"""Benchmarks of a cluster of three members while one is down: failover, and catching up.

A failover consists mostly of the random 1 to 2 s that both servers wait before an election.

Both keep only 5,000 entries for a member that is down, so it catches up from a snapshot.  A faster cluster
accepts more writes in the meantime, so look at the write rates as well as the times.
"""

import contextlib
import statistics
import time
from collections.abc import Callable, Iterator

import attrs
import trio

from benchmarks.bench import ONLY, Bench, Part, milliseconds, rate
from benchmarks.calls import VALUE_BYTES
from benchmarks.generator import Flag
from benchmarks.members import Cluster, client_of, status
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Server, Subject
from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import Client

FAILOVER = "A cluster of 3 members after kill -9 of the leader"
WRITES_BETWEEN = 50
TRY_SECONDS = 0.02
"""The interval between puts through a remaining member.  A put doesn't wait for earlier responses."""
CALL_SECONDS = 5.0
GIVE_UP_SECONDS = 60.0
PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"

WRITERS: dict[str, Flag] = {"connections": 64, "value": VALUE_BYTES, "keys": 10_000_000, "seconds": "9m"}
POLL_SECONDS = 0.05
NEAR_ENTRIES = 5_000
"""While clients write, a member has caught up when it is at most this many entries behind the leader."""


# -- kill -9 of the leader ------------------------------------------------------------------


def measure_failover(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Measure the time from SIGKILL until a put through another member succeeds.

    At the end, every acknowledged write must still be there.
    """
    with bench.cluster(subject) as cluster:
        times = trio.run(_Failover(cluster).play, bench.sizes.kills)
    row = "time to the first write through another member"
    yield milliseconds(FAILOVER, f"{row}, median of {len(times)}", ONLY, statistics.median(times) * 1e3)
    yield milliseconds(FAILOVER, f"{row}, longest", ONLY, max(times) * 1e3)


@attrs.define
class _Failover:
    """Kills leaders, and remembers which writes were acknowledged."""

    cluster: Cluster
    acknowledged: dict[bytes, bytes] = attrs.Factory(dict)
    _puts: int = 0

    async def play(self, kills: int) -> list[float]:
        """Kill a leader ``kills`` times, and return the seconds that each failover took.

        Raises :class:`BenchmarkError` if an acknowledged write is lost, or if no write succeeds any
        more.
        """
        times = []
        for _ in range(kills):
            leader = await self.cluster.wait_for_leader()
            async with client_of(leader) as client:
                for _ in range(WRITES_BETWEEN):
                    if not await self._put(client):
                        raise BenchmarkError(
                            f"{leader.subject.label}: a put failed although all members were running"
                        )
            times.append(await self._kill(leader))
            leader.launch()
        await self.cluster.wait_for_leader()
        await self._check()
        return times

    async def _kill(self, leader: Server) -> float:
        """Kill the leader, write through the others, and return the seconds until the first success."""
        first = trio.Event()
        others = [member for member in self.cluster.members if member is not leader]
        with trio.move_on_after(GIVE_UP_SECONDS):
            async with trio.open_nursery() as nursery:
                clients = [await nursery.start(_keep_open, other) for other in others]
                began = trio.current_time()
                leader.kill()
                for client in clients:
                    nursery.start_soon(self._keep_putting, client, first)
                await first.wait()
                seconds = trio.current_time() - began
                nursery.cancel_scope.cancel()
            return seconds
        raise BenchmarkError(
            f"{leader.subject.label}: no write succeeded within {GIVE_UP_SECONDS:.0f} s "
            "after the leader was killed"
        )

    async def _keep_putting(self, client: Client, first: trio.Event) -> None:
        async def put() -> None:
            if await self._put(client):
                first.set()

        async with trio.open_nursery() as nursery:
            while True:
                nursery.start_soon(put)
                await trio.sleep(TRY_SECONDS)

    async def _put(self, client: Client) -> bool:
        """Put a new key, and return whether this was acknowledged."""
        self._puts += 1
        key, value = b"%08d" % self._puts, b"value %d" % self._puts
        request = rpc_pb2.PutRequest(key=key, value=value).SerializeToString()
        try:
            await client.unary(PUT, request, timeout=CALL_SECONDS)
        except StatusError:
            return False
        self.acknowledged[key] = value
        return True

    async def _check(self) -> None:
        """Raise :class:`BenchmarkError` if an acknowledged write is missing on any member."""
        lost = {member.name: await self._missing_in(member) for member in self.cluster.members}
        if any(lost.values()):
            label = self.cluster.members[0].subject.label
            counts = ", ".join(f"{len(keys)} on {name}" for name, keys in lost.items())
            raise BenchmarkError(
                f"{label}: some of {len(self.acknowledged)} acknowledged writes are missing: {counts}"
            )

    async def _missing_in(self, member: Server) -> list[bytes]:
        request = rpc_pb2.RangeRequest(key=b"0", range_end=b":").SerializeToString()
        async with client_of(member) as client:
            payload = await client.unary(RANGE, request, timeout=CALL_SECONDS)
        found = {pair.key: pair.value for pair in rpc_pb2.RangeResponse.FromString(payload).kvs}
        return [key for key, value in self.acknowledged.items() if found.get(key) != value]


async def _keep_open(member: Server, task_status: trio.TaskStatus[Client]) -> None:
    async with client_of(member) as client:
        task_status.started(client)
        await trio.sleep_forever()


# -- a member that catches up ---------------------------------------------------------------


def measure_catch_up_idle(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Measure how long a member needs for the writes that it missed, in a cluster without load."""
    with _after_absence(bench, subject, bench.sizes.missed) as (leader, absent):
        goal = applied_index(leader)
        seconds = _restart(absent, lambda applied: applied >= goal)
    yield milliseconds(_table(bench), "time until it has caught up, without load", ONLY, seconds * 1e3)


def measure_catch_up(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Measure the same while clients write as fast as they can, and the rate of these writes."""
    yield from _catch_up_under_load(bench, subject, _table(bench), bench.sizes.missed)


def measure_return(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Measure the same after a short absence, when most of the data is older than the absence."""
    stored, missed = bench.sizes.stored, bench.sizes.briefly_missed
    table = f"A cluster of 3 members with {stored:,} keys, one of them down for {missed:,} writes"
    yield from _catch_up_under_load(bench, subject, table, missed, stored)


def _catch_up_under_load(
    bench: Bench, subject: Subject, table: str, missed: int, stored: int = 0
) -> Iterator[Reading]:
    with (
        _after_absence(bench, subject, missed, stored) as (leader, absent),
        bench.generator.keep_running(leader, "put", **WRITERS),
    ):
        first = applied_index(leader)
        seconds = _restart(absent, lambda applied: applied >= applied_index(leader) - NEAR_ENTRIES)
        writes = applied_index(leader) - first
    yield milliseconds(table, "time until it has caught up, while clients write", ONLY, seconds * 1e3)
    yield rate(table, "PUT 64x1, while the member catches up", ONLY, writes / seconds)


def _table(bench: Bench) -> str:
    return f"A cluster of 3 members, one of them down for {bench.sizes.missed:,} writes"


@contextlib.contextmanager
def _after_absence(
    bench: Bench, subject: Subject, missed: int, stored: int = 0
) -> Iterator[tuple[Server, Server]]:
    """Provide the leader, and a killed member that missed exactly ``missed`` puts.

    The cluster gets ``stored`` keys before the kill.  After the block, the member must have all missed keys.
    """
    keys: dict[str, Flag] = {"prefix": "missed/", "keys": missed}
    with bench.cluster(subject) as cluster:
        leader, absent = cluster.leader(), cluster.followers()[0]
        if stored:
            bench.generator.fill(leader, stored, prefix="stored/", value=VALUE_BYTES)
            bench.generator.run(absent, "count", prefix="stored/", expect=stored, calls=1)
        absent.kill()
        bench.generator.run(leader, "put", connections=4, streams=64, calls=missed, value=VALUE_BYTES, **keys)
        yield leader, absent
        bench.generator.run(absent, "count", expect=missed, calls=1, **keys)


def _restart(member: Server, has_caught_up: Callable[[int], bool]) -> float:
    """Launch the member, and return the seconds until its applied index satisfies ``has_caught_up``."""
    began = time.monotonic()
    member.launch()
    while (found := trio.run(status, member)) is None or not has_caught_up(found.applied):
        member.check()
        if time.monotonic() - began > GIVE_UP_SECONDS:
            label = member.subject.label
            raise BenchmarkError(f"{label}: the member didn't catch up in {GIVE_UP_SECONDS:.0f} s")
        time.sleep(POLL_SECONDS)
    return time.monotonic() - began


def applied_index(leader: Server) -> int:
    """Return the index of the last entry that the leader has applied."""
    found = trio.run(status, leader, CALL_SECONDS)
    if found is None:
        raise BenchmarkError(f"{leader.subject.label}: the leader doesn't respond")
    return found.applied


PARTS = (
    Part(
        "failover",
        "three members: time to the next write after kill -9 of the leader",
        measure_failover,
        heavy=True,
    ),
    Part(
        "catch-up-idle",
        "three members: one catches up on 200,000 writes, without load",
        measure_catch_up_idle,
        heavy=True,
    ),
    Part(
        "catch-up",
        "three members: one catches up on 200,000 writes, while clients write",
        measure_catch_up,
        heavy=True,
    ),
    Part(
        "follower-returns",
        "three members with 100,000 keys: one catches up on 20,000 writes, while clients write",
        measure_return,
    ),
)

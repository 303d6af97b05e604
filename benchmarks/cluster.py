"""Benchmarks of calls to a cluster of three members on this machine."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator

from benchmarks.bench import Bench, Part, Shape
from benchmarks.calls import GET_KEYS, VALUE_BYTES, WARMUP_SHARE, call_variants, readings, run_calls
from benchmarks.generator import Flag, Outcome
from benchmarks.members import Through
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Subject

TABLE = "Calls to a cluster of 3 members"
READERS = Shape(64, 1)

# Numbers of calls that take about four seconds.
_WRITES = {Shape(1, 1): 4_000, Shape(16, 1): 20_000, Shape(64, 1): 30_000, Shape(4, 64): 60_000}
_READS = 60_000
_LONE_WRITES = 1_500


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Puts through the leader, and linearizable gets through the leader and through a follower."""
    with bench.cluster(subject) as cluster:
        leader = cluster.leader()
        through_leader = cluster.through(leader)
        bench.generator.fill(through_leader, GET_KEYS, prefix="get/", value=VALUE_BYTES)
        for shape in bench.shapes:
            calls = bench.calls(_WRITES.get(shape, _WRITES[READERS]))
            keys = max(2 * shape.connections * shape.streams, calls // 2)
            for number, options in enumerate(call_variants(bench)):
                flags = {"keys": keys, "prefix": f"put/{shape}/{number}/", **options.flags}
                outcome = _run(bench, through_leader, "put", shape, calls, **flags)
                yield from readings(f"cluster: PUT {shape}{options.name}", outcome, TABLE)
        follower = cluster.through(cluster.followers()[0])
        for target, way in ((through_leader, "the leader"), (follower, "a follower")):
            for options in call_variants(bench):
                flags = {"keys": GET_KEYS, "prefix": "get/", **options.flags}
                outcome = _run(bench, target, "get", READERS, bench.calls(_READS), **flags)
                yield from readings(f"cluster: GET {READERS} through {way}{options.name}", outcome, TABLE)
        if cluster.leader() is not leader:
            raise BenchmarkError("another leader was elected during the measurement")


def measure_lone_writer(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Puts of one client through the leader and through a follower, also on a busy machine."""
    with bench.cluster(subject) as cluster:
        leader = cluster.leader()
        ways = {"the leader": leader, "a follower": cluster.followers()[0]}
        calls = bench.calls(_LONE_WRITES)
        for loops, beside in ((0, ""), (2, ", beside two busy loops")):
            for way, member in ways.items():
                with _busy_loops(loops):
                    outcome = _run(bench, cluster.through(member), "put", Shape(1, 1), calls, keys=calls // 2)
                yield from readings(f"cluster: PUT 1x1 through {way}{beside}", outcome, TABLE)
        if cluster.leader() is not leader:
            raise BenchmarkError("another leader was elected during the measurement")


@contextlib.contextmanager
def _busy_loops(count: int) -> Iterator[None]:
    """Run processes that only burn CPU time.  They also exit when this process does."""
    loop = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: sum(range(100_000))"
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.callback(stack.enter_context(subprocess.Popen([sys.executable, "-c", loop])).kill)
        yield


def _run(bench: Bench, target: Through, op: str, shape: Shape, calls: int, **flags: Flag) -> Outcome:
    return run_calls(bench, target, op, shape, calls=calls, warmup=round(calls * WARMUP_SHARE), **flags)


PARTS = (
    Part("cluster", "three members: PUT; GET through the leader and through a follower", measure),
    Part("lone-writer", "three members: one client's PUT, also on a busy machine", measure_lone_writer),
)

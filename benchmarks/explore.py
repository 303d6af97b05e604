"""Benchmark of the explorer: runs per second on one core, and the resources that many runs leak.

    python -m benchmarks.explore [--runs 5000]

Two actors increment a counter with compare-and-swap, under the default faults.  The Python actors are threads
that use grpcio, and the Go actors are processes that use etcd's client.  The exit status is 1 after a leak.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import grpc  # type: ignore[import-untyped]

from etcdpb import rpc_pb2
from rusd.explore import run_test

GO_ACTOR = Path(__file__).parent / "explored"


def increment(address: Any, times: int = 1) -> None:
    """Increment the key n ``times`` times."""
    with grpc.insecure_channel(address.endpoint, [("grpc.enable_http_proxy", 0)]) as channel:
        get = channel.unary_unary("/etcdserverpb.KV/Range", None, rpc_pb2.RangeResponse.FromString)
        txn = channel.unary_unary("/etcdserverpb.KV/Txn", None, rpc_pb2.TxnResponse.FromString)
        while times:
            old = get(rpc_pb2.RangeRequest(key=b"n").SerializeToString()).kvs[0].value
            same = rpc_pb2.Compare(key=b"n", target=rpc_pb2.Compare.VALUE, value=old)
            put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"n", value=b"%d" % (int(old) + 1)))
            times -= txn(rpc_pb2.TxnRequest(compare=[same], success=[put]).SerializeToString()).succeeded


def explore(actor: Any, each_run: Callable[[], None] = lambda: None, **options: Any) -> str:
    """Explore two copies of ``actor``, and return a description of the speed."""

    def test(etcd: Any) -> None:
        each_run()
        etcd.put("n", "0")
        run = etcd.explore(actor, actor, skip_equivalent=False, **options)
        assert int(etcd.get("n")) >= 2 - len(run.gave_up)

    began, before = time.monotonic(), sum(os.times()[:4])
    coverage = run_test(test, remember=False)
    rate, cpu = coverage.runs / (time.monotonic() - began), (sum(os.times()[:4]) - before) / coverage.runs
    return f"{rate:.1f} runs per second, {cpu * 1e3:.0f} ms of CPU each ({coverage})"


def resources() -> dict[str, int]:
    """Count the resources that a run must not leak.  Open ports count as descriptors."""
    children = "".join(path.read_text() for path in Path("/proc/self/task").glob("*/children"))
    return {
        "processes": len(children.split()),
        "threads": threading.active_count(),
        "descriptors": len(os.listdir("/proc/self/fd")),
    }


def resident_megabytes() -> float:
    """Return this process's resident memory."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") / 1e6


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.explore", description=__doc__)
    parser.add_argument("--runs", type=int, default=5000, help="runs for the memory test (default: 5000)")
    runs = parser.parse_args(arguments).runs
    with tempfile.TemporaryDirectory() as folder:
        program = f"{folder}/increment"
        subprocess.run(["go", "build", "-o", program, "."], cwd=GO_ACTOR, check=True)
        if sys.platform == "linux":
            os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})  # threads and children inherit it
        explore(increment, depth=0)  # imports, and grpcio's own threads
        before = resources()
        print("two Python actors:", explore(increment), flush=True)
        print("two Go processes: ", explore(program), flush=True)
    memory: list[float] = []
    speed = explore(
        lambda address: increment(address, 3), lambda: memory.append(resident_megabytes()), runs=runs, depth=5
    )
    print("three increments each:", speed)
    marks = sorted({max(1, len(memory) * fifth // 5) for fifth in range(1, 6)})
    print("memory:", ", ".join(f"{memory[mark - 1]:.0f} MB at run {mark}" for mark in marks))
    left = {name: max(0, count - before[name]) for name, count in resources().items()}
    print("left behind:", ", ".join(f"{count} {name}" for name, count in left.items()))
    return int(any(left.values()))


if __name__ == "__main__":
    sys.exit(main())

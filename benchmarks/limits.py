"""Two limits of this machine, and the fraction of them that a server reaches.

A lone put can't be faster than one sync and one round trip.  With one thread, reads from many clients can
hardly be faster than with nghttpd, an HTTP/2 server in C that sends a fixed response here.  Each limit is
measured immediately before the server, because a virtual machine's speed varies.  The second limit is not
strict: rusd is sometimes faster.
"""

import functools
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks import bare_log
from benchmarks.bench import ONLY, Bench, Part, Shape, rate
from benchmarks.calls import GET_KEYS, READS, VALUE_BYTES, WARMUP_SHARE
from benchmarks.generator import Flag
from benchmarks.readings import Better, Reading
from benchmarks.servers import BenchmarkError, Server, Subject
from etcdpb import rpc_pb2

TABLE = "Limits of this machine"
PUTS = 3_000
READERS = Shape(64, 1)
_PAGE_BYTES = 4096


def measure_limits(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Measure a lone writer and many readers, and compare each with its limit."""
    with bench.server(subject) as server:
        bench.generator.start(server)
        puts = bench.calls(PUTS)
        limit = synced_round_trips_per_second(server.folder, puts)
        reached = _rate(bench, server, "put", puts, keys=puts // 2)
        yield from _beside("PUT 1x1", reached, "one sync and one round trip", limit)
        if nghttpd := find_nghttpd():
            yield from _reads(bench, server, Subject("nghttpd", (nghttpd,)))


def _reads(bench: Bench, server: Server, nghttpd: Subject) -> Iterator[Reading]:
    bench.generator.fill(server, GET_KEYS, value=VALUE_BYTES)
    calls = bench.calls(READS[READERS])
    flags: dict[str, Flag] = {"keys": GET_KEYS, "connections": READERS.connections}
    with _FixedResponse(nghttpd, server.folder / "nghttpd") as fixed:
        fixed.write_response()
        bench.generator.start(fixed)
        limit = _rate(bench, fixed, "get", 2 * calls, **flags)
    yield from _beside(f"GET {READERS}", _rate(bench, server, "get", calls, **flags), "nghttpd", limit)


def _rate(bench: Bench, server: Server, op: str, calls: int, **flags: Flag) -> float:
    warmup = round(calls * WARMUP_SHARE)
    return bench.generator.run(server, op, calls=calls, warmup=warmup, value=VALUE_BYTES, **flags).rate


def _beside(row: str, reached: float, name: str, limit: float) -> Iterator[Reading]:
    yield rate(TABLE, row, ONLY, reached)
    yield rate(TABLE, f"{row}, the limit: {name}", ONLY, limit)
    yield Reading(TABLE, f"{row}, share of the limit", ONLY, "%", Better.HIGHER, 100 * reached / limit)


# -- one sync and one round trip ------------------------------------------------------------


def synced_round_trips_per_second(folder: Path, calls: int) -> float:
    """Return how many small writes per second a lone client gets from :mod:`benchmarks.bare_log`.

    The file in ``folder`` is written beforehand, so that a sync changes neither its size nor its blocks.
    """
    path, request = folder / "bare-log", bytes(VALUE_BYTES)
    with path.open("wb", buffering=0) as file:
        # Page by page, because the kernel may cache a large write as one unit, and then syncs all of it.
        for _ in range(0, calls * VALUE_BYTES, _PAGE_BYTES):
            file.write(bytes(_PAGE_BYTES))
        os.fsync(file.fileno())
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        with listener.accept()[0] as accepted:
            command = [sys.executable, "-I", bare_log.__file__, str(path)]
            process = subprocess.Popen(command, stdin=accepted.fileno())
    with process, client:
        _call(client, request)  # waits until the process has started
        began = time.perf_counter()
        for _ in range(calls - 1):
            _call(client, request)
        seconds = time.perf_counter() - began
    path.unlink()
    return (calls - 1) / seconds


def _call(client: socket.socket, request: bytes) -> None:
    client.sendall(request)
    if not client.recv(1):
        raise BenchmarkError("the process that measures the syncs exited")


# -- nghttpd --------------------------------------------------------------------------------


@functools.cache
def find_nghttpd() -> str | None:
    """Return the path of nghttpd.  If there is none, say once how to get it."""
    found = shutil.which("nghttpd") or shutil.which("nghttpd", path="/usr/sbin")
    if found is None:
        print(
            "benchmarks: skipping the read limit, which needs nghttpd: apt install nghttp2-server",
            file=sys.stderr,
        )
    return found


class _FixedResponse(Server):
    """nghttpd, set up to answer each Range call with the same file and a gRPC trailer."""

    def write_response(self) -> None:
        """Write a gRPC message that looks like the response to a GET."""
        response = rpc_pb2.RangeResponse(count=1)
        response.header.revision = 2
        response.kvs.add(key=b"key/00000000", value=bytes(VALUE_BYTES), create_revision=2, mod_revision=2)
        message = response.SerializeToString()
        path = self.data_dir / "etcdserverpb.KV" / "Range"
        path.parent.mkdir(parents=True)
        path.write_bytes(b"\0" + len(message).to_bytes(4) + message)

    def flags(self, more: Sequence[str] = ()) -> list[str]:
        where = [f"--htdocs={self.data_dir}", "--address=127.0.0.1", str(self.port)]
        return ["--no-tls", "--no-content-length", "--trailer=grpc-status: 0", *more, *where]


PARTS = (Part("limits", "PUT 1x1 vs. one sync and one round trip; GET 64x1 vs. nghttpd", measure_limits),)

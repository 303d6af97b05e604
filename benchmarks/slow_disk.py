"""Reads during writes, on a disk whose syncs take 10 ms."""

from collections.abc import Iterator

import trio

from benchmarks.bench import Bench, Part, milliseconds, rate
from benchmarks.calls import VALUE_BYTES
from benchmarks.generator import Outcome
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Server, Subject
from chaos.disks import syscalls

TABLE = "A disk that syncs in 10 ms"
SYNC_SECONDS = 0.01
WRITERS = 16


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """One client reads a key every 2 ms, while others write as fast as they can."""
    if not syscalls.available():
        raise BenchmarkError("this system can't delay syncs, which needs seccomp; use --skip slow-disk")
    with bench.server(subject) as server:
        try:
            outcome = trio.run(_on_slow_disk, bench, server)
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
    assert outcome.probe is not None
    row = f"GET beside PUT {WRITERS}x1"
    yield milliseconds(TABLE, row, "p50 of GET", outcome.probe.p50)
    yield milliseconds(TABLE, row, "p99 of GET", outcome.probe.p99)
    yield rate(TABLE, row, "PUT", outcome.rate)


async def _on_slow_disk(bench: Bench, server: Server) -> Outcome:
    interceptor = syscalls.SyncInterceptor()
    interceptor.delay = SYNC_SECONDS
    server.launch(prepare=interceptor.prepare())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(interceptor.serve)
        outcome = await trio.to_thread.run_sync(_write_and_read, bench, server, abandon_on_cancel=True)
        interceptor.close()
    return outcome


def _write_and_read(bench: Bench, server: Server) -> Outcome:
    bench.generator.first_response(server, 0)
    calls = bench.calls(3_000)
    return bench.generator.run(
        server, "put", connections=WRITERS, calls=calls, keys=calls, value=VALUE_BYTES, probe="2ms"
    )


PARTS = (Part("slow-disk", "GET during PUTs, on a disk that syncs in 10 ms", measure),)

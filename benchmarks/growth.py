"""Benchmarks of one large database, from creating a million keys to a restart after their compaction.

A page of keys also says how many keys there are in total.  etcd visits each key to count them, and rusd does
not.  A compaction mostly pauses: both servers wait 10 ms after every 1,000 revisions.  A restart finds its
files in the operating system's cache, so it would take longer after a reboot.
"""

import time
from collections.abc import Iterator

from benchmarks.bench import ONLY, Bench, Part, megabytes, milliseconds, rate
from benchmarks.calls import waits
from benchmarks.generator import Flag, Latency, Outcome, UnimplementedCallError
from benchmarks.readings import Reading
from benchmarks.servers import Server, Subject, cpu_seconds_when_idle

VALUE_BYTES = 256
PAGE_KEYS = 1_000
PROBE: dict[str, Flag] = {"probe": "2ms"}
ONCE: dict[str, Flag] = {**PROBE, "calls": 1, "lead": "300ms"}
"""A single call.  The probe starts a little before it and ends a little after it."""


def measure_growth(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Fill a database, read it, restart the server in two ways, delete keys, compact, and kill it again."""
    keys = bench.sizes.grown
    table = f"A store of {keys:,} keys of {VALUE_BYTES} bytes"
    with bench.server(subject) as server:
        bench.generator.start(server)
        yield from _load(bench, server, table, keys)
        yield from _read(bench, server, table, keys)
        yield from _scan(bench, server, table)
        yield from _start_again(bench, server, table, keys)
        yield from _prune(bench, server, table, bench.sizes.deleted)
        yield from _kill_when_used(bench, server, table, keys)


def _load(bench: Bench, server: Server, table: str, keys: int) -> Iterator[Reading]:
    outcome = bench.generator.fill(server, keys, value=VALUE_BYTES, **PROBE)
    yield rate(table, "keys created, 100 per transaction", ONLY, keys / outcome.seconds)
    yield from _probed(f"creating {keys:,} keys", outcome)
    yield megabytes(table, "peak memory while creating them", ONLY, server.peak_memory_bytes())
    bench.settle()
    yield megabytes(table, "memory afterwards", ONLY, server.memory_bytes())
    cpu_seconds_when_idle([server], bench.sizes.settle_seconds)  # an unfinished snapshot needs extra space
    yield megabytes(table, "disk space afterwards", ONLY, server.disk_bytes())


def _read(bench: Bench, server: Server, table: str, keys: int) -> Iterator[Reading]:
    counted = bench.generator.run(server, "count", keys=keys, expect=keys, calls=5, warmup=1, **PROBE)
    yield milliseconds(table, "count of all keys", ONLY, counted.latency.p50)
    yield from _probed("count of all keys", counted)
    page: dict[str, Flag] = {"keys": keys, "limit": PAGE_KEYS, "calls": 7, "warmup": 1}
    listed = bench.generator.run(server, "page", **page, **PROBE)
    yield milliseconds(table, f"LIST with a limit of {PAGE_KEYS:,}", ONLY, listed.latency.p50)
    yield from _probed(f"LIST with a limit of {PAGE_KEYS:,}", listed)


def _scan(bench: Bench, server: Server, table: str) -> Iterator[Reading]:
    hashed = bench.generator.run(server, "hashkv", **ONCE)
    yield milliseconds(table, "HashKV", ONLY, hashed.latency.longest)
    yield from _probed("HashKV", hashed)
    try:
        taken = bench.generator.run(server, "snapshot", **ONCE)
    except UnimplementedCallError:
        yield milliseconds(table, "snapshot to a client", ONLY, None)
        return
    yield milliseconds(table, "snapshot to a client", ONLY, taken.latency.longest)
    yield from _probed("snapshot to a client", taken)


def _start_again(bench: Bench, server: Server, table: str, keys: int) -> Iterator[Reading]:
    """Restart the server after SIGTERM and after SIGKILL, and check the number of keys each time."""
    generator = bench.generator
    server.stop()
    yield milliseconds(table, "restart: time to the first answer", ONLY, generator.start(server) * 1e3)
    generator.run(server, "count", keys=keys, expect=keys, calls=1)
    bench.settle()
    yield megabytes(table, "memory after the restart", ONLY, server.memory_bytes())
    answered = _kill_and_start(bench, server, keys)
    yield milliseconds(table, "time from kill -9 to the first answer after the restart", ONLY, answered * 1e3)


def _kill_and_start(bench: Bench, server: Server, keys: int) -> float:
    """Return the seconds from SIGKILL to the first response, and check the number of ``keys``."""
    killed = time.time_ns()
    server.kill()
    server.launch()
    answered = bench.generator.first_response(server, killed)
    bench.generator.run(server, "count", expect=keys, calls=1)
    return answered


def _prune(bench: Bench, server: Server, table: str, deleted: int) -> Iterator[Reading]:
    """Delete keys, create them again, change as many others, and compact all of this."""
    row = f"DeleteRange of {deleted:,} keys"
    outcome = bench.generator.run(server, "delete-range", keys=bench.sizes.grown, span=deleted, **ONCE)
    yield milliseconds(table, row, ONLY, outcome.latency.longest)
    yield from _probed(row, outcome)
    bench.generator.fill(server, 2 * deleted, value=VALUE_BYTES, seed=2)
    row = f"compaction of {3 * deleted:,} revisions"
    outcome = bench.generator.run(server, "compact", **ONCE)
    yield milliseconds(table, row, ONLY, outcome.latency.longest)
    yield from _probed(row, outcome)


def _kill_when_used(bench: Bench, server: Server, table: str, keys: int) -> Iterator[Reading]:
    """Delete many keys after :func:`_prune`, and kill the server as soon as it responds."""
    deleted = bench.sizes.deleted
    bench.generator.run(server, "delete-range", keys=keys, span=deleted, calls=1)
    answered = _kill_and_start(bench, server, keys - deleted)
    row = "time from kill -9 to the first answer, after rewriting a fifth, a compaction and a large deletion"
    yield milliseconds(table, row, ONLY, answered * 1e3)


def _probed(row: str, outcome: Outcome) -> Iterator[Reading]:
    probe: Latency | None = outcome.probe
    if probe is not None:
        yield from waits(row, probe)


PARTS = (
    Part(
        "growth",
        "a database with 1,000,000 keys: reads, snapshot, compaction, restarts",
        measure_growth,
        heavy=True,
    ),
)

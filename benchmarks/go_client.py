"""Benchmarks with etcd's Go client, which ``client/`` drives.

This client needs about as much CPU time as a server, and shares the cores with it.  So the work that a
server causes in the client counts too: frames, window updates and wake-ups.
"""

from collections.abc import Iterator

from benchmarks.bench import ONLY, Bench, Part, milliseconds
from benchmarks.calls import VALUE_BYTES, WARMUP_SHARE, readings
from benchmarks.generator import Flag, Outcome
from benchmarks.readings import Reading
from benchmarks.servers import Subject

CALLS = "Calls with etcd's Go client"
LARGE_BYTES = 512 * 1024
PAST_EVENTS = 100
PAST_VALUE_BYTES = 10
WATCH_STREAMS = (1, 10)


def measure_keepalive_once(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Each client renews its own lease, and opens a new stream for each renewal."""
    yield from _calls(bench, subject, "KeepAliveOnce 64x1", "keepalive-once", 20_000, connections=64)


def measure_large_put(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Each put creates a key."""
    yield from _calls(bench, subject, "Put of 512 KiB, 8x1", "put", 400, connections=8, value=LARGE_BYTES)


def measure_lone_put(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Each put creates a key."""
    yield from _calls(bench, subject, "Put 1x1", "put", 4_000, value=VALUE_BYTES)


def measure_past_watchers(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Change one key, and then open all watchers at once, at the first of these changes.

    The Go client puts all watchers of a connection on one stream.
    """
    watchers = bench.sizes.past_watchers
    table = f"{watchers:,} watchers that begin in the past, {PAST_EVENTS} events each"
    for streams in WATCH_STREAMS:
        crowd: dict[str, Flag] = {"connections": streams, "streams": watchers // streams}
        outcome = _run(bench, subject, "past-watchers", calls=PAST_EVENTS, value=PAST_VALUE_BYTES, **crowd)
        row = f"time to the last event, {watchers // streams:,} watchers per stream"
        yield milliseconds(table, row, ONLY, outcome.seconds * 1e3)


def _calls(bench: Bench, subject: Subject, row: str, op: str, full: int, **flags: Flag) -> Iterator[Reading]:
    calls = bench.calls(full)
    outcome = _run(bench, subject, op, calls=calls, warmup=round(calls * WARMUP_SHARE), **flags)
    yield from readings(row, outcome, CALLS)


def _run(bench: Bench, subject: Subject, op: str, **flags: Flag) -> Outcome:
    client = bench.client()
    with bench.server(subject) as server:
        bench.generator.start(server)
        return client.run(server, op, **flags)


PARTS = (
    Part("lone-put", "Go client: Put by 1 client", measure_lone_put),
    Part("large-put", "Go client: Put of 512 KiB by 8 clients", measure_large_put),
    Part("keepalive-once", "Go client: KeepAliveOnce by 64 clients", measure_keepalive_once),
    Part("past-watchers", "Go client: 2,000 watchers that start in the past", measure_past_watchers),
)

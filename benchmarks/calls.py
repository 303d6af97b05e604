"""Benchmarks of single calls: rate, latency, CPU time, and how long another client has to wait."""

from collections.abc import Iterator, Mapping
from itertools import product

import attrs

from benchmarks.bench import Bench, Part, Shape, milliseconds, rate
from benchmarks.generator import Flag, Latency, Outcome, Target
from benchmarks.readings import Better, Reading
from benchmarks.servers import Server, Subject

CALLS = "Calls"
RATE = "calls"
CPU = "server CPU per call"
REAL_CLIENTS = ", deadline and token"
"""The suffix of the rows whose calls are like those of real clients."""

WAITS = "Longest wait of another client's GET"
PROBE_INTERVAL = "10ms"
WARMUP_SHARE = 0.05
VALUE_BYTES = 256
GET_KEYS = 10_000
PAGE_KEYS = 500
_TOKEN = "kTqVZxUsPNbDyAeC.42"  # has the form of etcd's simple tokens

# Numbers of calls that take about two seconds.
WRITES: Mapping[Shape, int] = {
    Shape(1, 1): 6_000,
    Shape(16, 1): 24_000,
    Shape(64, 1): 30_000,
    Shape(4, 64): 60_000,
}
READS: Mapping[Shape, int] = {
    Shape(1, 1): 14_000,
    Shape(16, 1): 40_000,
    Shape(64, 1): 50_000,
    Shape(4, 64): 100_000,
}


@attrs.frozen
class CallOptions:
    """The deadline and headers that each call sends with its request."""

    name: str
    flags: Mapping[str, Flag]


def call_variants(bench: Bench, deadline: str = "5s") -> tuple[CallOptions, ...]:
    """Return the options for minimal calls, and for calls with a deadline and a token like real clients'."""
    flags: dict[str, Flag] = {"deadline": deadline, "header": f"token:{_TOKEN}"}
    real = CallOptions(REAL_CLIENTS, flags)
    return (CallOptions("", {}), real) if bench.sizes.minimal_calls else (real,)


def measure_put(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Half of the puts create a key, and half change one."""
    yield from _one_key(bench, subject, "put", WRITES, key_share=0.5)


def measure_get(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Linearizable reads of existing keys."""
    yield from _one_key(bench, subject, "get", READS, key_share=0)


def measure_txn(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Put a key if its revision is still the expected one.

    Each key is used four times, so most transactions change a key that exists.
    """
    yield from _one_key(bench, subject, "cas", WRITES, key_share=0.25)


def measure_delete(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Each delete removes an existing key."""
    yield from _one_key(bench, subject, "delete", WRITES, key_share=1)


_TITLES = {"put": "PUT", "get": "GET", "cas": "TXN compare-and-swap", "delete": "DELETE"}


def _one_key(
    bench: Bench, subject: Subject, op: str, full: Mapping[Shape, int], key_share: float
) -> Iterator[Reading]:
    """Measure calls that use one key each, on one server, with every shape and every variant.

    Each row has its own keys, except that all rows of gets share theirs.
    """
    with bench.server(subject) as server:
        bench.generator.start(server)
        if op == "get":
            bench.generator.fill(server, GET_KEYS, prefix="get/", value=VALUE_BYTES)
        for shape in bench.shapes:
            for number, options in enumerate(call_variants(bench)):
                calls = bench.calls(full.get(shape, full[Shape(64, 1)]))
                warmup = round(calls * WARMUP_SHARE)
                keys = max(2 * shape.connections * shape.streams, round((calls + warmup) * key_share))
                prefix = f"{op}/{shape}/{number}/"
                if op == "get":
                    keys, prefix = GET_KEYS, "get/"
                if op == "delete":
                    keys = calls + warmup
                    bench.generator.fill(server, keys, prefix=prefix, value=VALUE_BYTES)
                outcome = run_calls(
                    bench,
                    server,
                    op,
                    shape,
                    calls=calls,
                    warmup=warmup,
                    keys=keys,
                    prefix=prefix,
                    **options.flags,
                )
                yield from readings(f"{_TITLES[op]} {shape}{options.name}", outcome)


def run_calls(bench: Bench, server: Target, op: str, shape: Shape, **flags: Flag) -> Outcome:
    """Make calls that use one key each, while a probe measures how long another client has to wait."""
    return bench.generator.run(
        server,
        op,
        connections=shape.connections,
        streams=shape.streams,
        value=VALUE_BYTES,
        probe=PROBE_INTERVAL,
        **flags,
    )


def readings(row: str, outcome: Outcome, table: str = CALLS) -> Iterator[Reading]:
    """Yield the results of a run as readings of one row."""
    yield rate(table, row, RATE, outcome.rate)
    yield milliseconds(table, row, "p50", outcome.latency.p50)
    yield milliseconds(table, row, "p99", outcome.latency.p99)
    yield Reading(table, row, CPU, "µs", Better.LOWER, outcome.server_cpu_us)
    yield Reading(table, row, "generator CPU per call", "µs", Better.NEITHER, outcome.generator_cpu_us)
    if outcome.probe is not None:
        yield from waits(row, outcome.probe)


def waits(row: str, probe: Latency) -> Iterator[Reading]:
    """Yield how long another client had to wait, which shows how long the server was unresponsive."""
    yield milliseconds(WAITS, row, "longest", probe.longest)
    yield milliseconds(WAITS, row, "p99", probe.p99)


# -- many keys, leases --------------------------------------------------------------------


def measure_list(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Read many keys with their values, with 1 client and with 16."""
    sizes = bench.sizes
    with bench.server(subject) as server:
        bench.generator.start(server)
        held = max(sizes.counted, *sizes.listed)
        bench.generator.fill(server, held, prefix="list/", value=VALUE_BYTES)
        for keys in sizes.listed:
            for clients in (1, 16):
                yield from _many(
                    bench,
                    server,
                    f"LIST of {keys:,} keys, {clients}x1",
                    "list",
                    connections=clients,
                    calls=bench.calls(600_000 // keys),
                    keys=held,
                    span=keys,
                )


def measure_count(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Count all keys (``count_only``), with 1 client and with 16."""
    held = bench.sizes.counted
    with bench.server(subject) as server:
        bench.generator.start(server)
        bench.generator.fill(server, held, prefix="list/", value=VALUE_BYTES)
        for clients in (1, 16):
            row = f"count of {held:,} keys, {clients}x1"
            flags: dict[str, Flag] = {"connections": clients, "keys": held, "expect": held}
            yield from _many(bench, server, row, "count", bench.calls(400), **flags)


def measure_old_pages(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Read all keys once, in pages at an old revision, as Kubernetes does.  Each page is a call."""
    keys, later_puts = bench.sizes.paged, bench.sizes.later_puts
    flags: dict[str, Flag] = {"prefix": "list/", "value": VALUE_BYTES}
    with bench.server(subject) as server:
        bench.generator.start(server)
        bench.generator.fill(server, keys, **flags)
        # Some puts create keys, so the counts in the pages are wrong unless the server reads the old state.
        bench.generator.run(server, "put", streams=64, calls=later_puts, keys=keys * 11 // 10, **flags)
        flags |= {"keys": keys, "limit": PAGE_KEYS, "behind": later_puts, "probe": PROBE_INTERVAL}
        outcome = bench.generator.run(server, "old-pages", calls=keys // PAGE_KEYS, **flags)
        yield from readings(f"page of {PAGE_KEYS} of {keys:,} keys at an old revision, 1x1", outcome)


def _many(bench: Bench, server: Server, row: str, op: str, calls: int, **flags: Flag) -> Iterator[Reading]:
    outcome = bench.generator.run(
        server,
        op,
        prefix="list/",
        calls=calls,
        warmup=max(1, round(calls * WARMUP_SHARE)),
        probe=PROBE_INTERVAL,
        **flags,
    )
    yield from readings(row, outcome)


def measure_lease(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Create leases, and renew them.  Each LeaseKeepAlive stream renews one lease."""
    with bench.server(subject) as server:
        bench.generator.start(server)
        for title, op, full, share, variants in (
            ("lease grant", "lease-grant", WRITES, 0.5, call_variants(bench)),
            # Renewals are faster than reads, and a stream's deadline has to last for all of them.
            ("lease keep-alive", "lease-keepalive", READS, 3.0, call_variants(bench, deadline="90s")),
        ):
            for shape, options in product(bench.shapes, variants):
                calls = bench.calls(round(full.get(shape, full[Shape(64, 1)]) * share))
                outcome = bench.generator.run(
                    server,
                    op,
                    connections=shape.connections,
                    streams=shape.streams,
                    calls=calls,
                    warmup=round(calls * WARMUP_SHARE),
                    probe=PROBE_INTERVAL,
                    **options.flags,
                )
                yield from readings(f"{title} {shape}{options.name}", outcome)


PARTS = (
    Part("put", "PUT, one key per call", measure_put),
    Part("get", "GET, one key per call", measure_get),
    Part("txn", "TXN compare-and-swap", measure_txn),
    Part("delete", "DELETE, one key per call", measure_delete),
    Part("list", "LIST of 1,000 and 10,000 keys", measure_list),
    Part("old-pages", "LIST of 50,000 keys in pages of 500, at an old revision", measure_old_pages),
    Part("count", "count of 100,000 keys", measure_count),
    Part("lease", "lease grant and keep-alive", measure_lease),
)

"""Benchmarks of watches: how fast events reach many watchers, and what idle watchers cost."""

from collections.abc import Iterator

from benchmarks.bench import ONLY, Bench, Part, milliseconds, rate
from benchmarks.generator import Flag
from benchmarks.readings import Better, Reading
from benchmarks.servers import Server, Subject

FAN_OUT = "Watch fan-out"
BURSTS = "Watchers that share a stream"
CONNECTIONS = 10
VALUE_BYTES = 256
BURST_WATCHERS, BURST_PUTS, BURST_WRITERS = 100, 200, 50


def measure_fan_out(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Put watched keys: first one at a time for the latency, then with 16 writers for the rate.

    Each watcher has its own stream.
    """
    watchers = bench.sizes.watchers
    each = max(1, watchers // CONNECTIONS)
    crowd: dict[str, Flag] = {"connections": CONNECTIONS, "streams": each}
    yield from _fan_out(bench, subject, "1 watcher of one key", 5_000, keys=1)
    yield from _fan_out(bench, subject, f"{CONNECTIONS * each:,} watchers of one key", 100, keys=1, **crowd)
    prefixes: dict[str, Flag] = {**crowd, "keys": CONNECTIONS * each, "prefixes": True}
    yield from _fan_out(bench, subject, f"{CONNECTIONS * each:,} watchers, a prefix each", 5_000, **prefixes)


def _fan_out(bench: Bench, subject: Subject, row: str, puts: int, **flags: Flag) -> Iterator[Reading]:
    with bench.server(subject) as server:
        bench.generator.start(server)
        calls = bench.calls(puts)
        flags = {"prefix": "watched/", "value": VALUE_BYTES, "warmup": max(1, calls // 10), **flags}
        outcome = bench.generator.fan_out(server, calls=calls, **flags)
        yield rate(FAN_OUT, row, "events", outcome.events_per_second)
        yield rate(FAN_OUT, row, "puts", outcome.puts_per_second)
        yield milliseconds(FAN_OUT, row, "put to last event, p50", outcome.latency.p50)
        yield milliseconds(FAN_OUT, row, "p99", outcome.latency.p99)


def measure_bursts(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Write faster than the watchers of one stream get their events, so that a server can batch them."""
    row = f"{BURST_WATCHERS} watchers, a burst of {BURST_PUTS} puts"
    flags: dict[str, Flag] = {"streams": BURST_WATCHERS, "span": BURST_PUTS, "writers": BURST_WRITERS}
    with bench.server(subject) as server:
        bench.generator.start(server)
        outcome = bench.generator.run(server, "burst", calls=bench.calls(20), value=VALUE_BYTES, **flags)
    yield Reading(BURSTS, row, "events per response", "", Better.HIGHER, outcome.events_per_response)
    yield milliseconds(BURSTS, row, "time to the last event", outcome.latency.p50)
    yield milliseconds(BURSTS, row, "server CPU per burst", outcome.server_cpu_us / 1e3)


def measure_idle(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Measure the memory per watcher, and the rate of puts to other keys with and without watchers."""
    sizes = bench.sizes
    streams = sizes.idle_watchers // sizes.idle_connections
    watchers = sizes.idle_connections * streams
    table = f"{watchers:,} idle watchers on {sizes.idle_connections} connections"
    with bench.server(subject) as server:
        bench.generator.start(server)
        # The first puts are not measured.  They make the server use all the memory that it needs for puts.
        _puts_per_second(bench, server, "warm/")
        yield rate(
            table,
            "PUT 16x1 of other keys, before they are opened",
            ONLY,
            _puts_per_second(bench, server, "before/"),
        )
        bench.settle()
        memory = server.memory_bytes()
        with bench.generator.hold_watchers(server, sizes.idle_connections, streams):
            bench.settle()
            each = (server.memory_bytes() - memory) / watchers
            yield Reading(table, "memory per watcher", ONLY, "kB", Better.LOWER, each / 1e3)
            yield rate(
                table,
                "PUT 16x1 of other keys, while they are open",
                ONLY,
                _puts_per_second(bench, server, "with/"),
            )


def _puts_per_second(bench: Bench, server: Server, prefix: str) -> float:
    calls = bench.calls(24_000)
    flags: dict[str, Flag] = {"connections": 16, "calls": calls, "warmup": calls // 20, "keys": calls}
    return bench.generator.run(server, "put", prefix=prefix, value=VALUE_BYTES, **flags).rate


PARTS = (
    Part(
        "fan-out",
        "events to 1 and 1,000 watchers of one key, and to 1,000 watchers of different prefixes",
        measure_fan_out,
    ),
    Part("batching", "events to 100 watchers on one stream, during bursts of puts", measure_bursts),
    Part("idle-watchers", "10,000 idle watchers on 100 connections", measure_idle),
)

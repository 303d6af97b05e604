"""Benchmarks of the JSON gateway over HTTP/1.1, which APISIX, Patroni and etcd3gw use instead of gRPC."""

from collections.abc import Iterator

from benchmarks.bench import Bench, Part
from benchmarks.calls import GET_KEYS, VALUE_BYTES, WARMUP_SHARE, readings
from benchmarks.generator import Flag
from benchmarks.readings import Reading
from benchmarks.servers import Subject

TABLE = "The JSON gateway"
CLIENTS = 100
LIST_KEYS = 9_000


def measure_watch(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Open a connection, create a watch of a prefix, and close the connection."""
    row = f"JSON: watches opened and closed, {CLIENTS}x1"
    yield from _measure(bench, subject, row, "json-watch", bench.calls(5_000), connections=CLIENTS)


def measure_put(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Half of the puts create a key, and half change one."""
    calls = bench.calls(10_000)
    flags: dict[str, Flag] = {"connections": CLIENTS, "keys": calls // 2, "value": VALUE_BYTES}
    yield from _measure(bench, subject, f"JSON: PUT {CLIENTS}x1", "json-put", calls, **flags)


def measure_get(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Linearizable reads of existing keys."""
    flags: dict[str, Flag] = {"connections": CLIENTS, "keys": GET_KEYS}
    row = f"JSON: GET {CLIENTS}x1"
    yield from _measure(bench, subject, row, "json-get", bench.calls(10_000), GET_KEYS, **flags)


def measure_list(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """One client reads all keys of a prefix with one call."""
    row = f"JSON: LIST of {LIST_KEYS:,} keys, 1x1"
    yield from _measure(bench, subject, row, "json-list", bench.calls(30), LIST_KEYS, keys=LIST_KEYS)


def _measure(
    bench: Bench, subject: Subject, row: str, op: str, calls: int, existing_keys: int = 0, /, **flags: Flag
) -> Iterator[Reading]:
    with bench.server(subject) as server:
        bench.generator.start(server)
        if existing_keys:
            bench.generator.fill(server, existing_keys, value=VALUE_BYTES)
        # The warm-up is a separate run, so that the CPU time excludes what a server sets up on first use.
        bench.generator.run(server, op, calls=max(1, round(calls * WARMUP_SHARE)), **flags)
        yield from readings(row, bench.generator.run(server, op, calls=calls, **flags), TABLE)


PARTS = (
    Part("gateway-watch", "JSON: watches opened and closed, each on its own connection", measure_watch),
    Part("gateway-put", "JSON: PUT from 100 clients", measure_put),
    Part("gateway-get", "JSON: GET from 100 clients", measure_get),
    Part("gateway-list", "JSON: LIST of 9,000 keys", measure_list),
)

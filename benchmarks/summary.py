"""The parts that ``--summary`` measures, and the tables of ``docs/benchmarks.md`` that it prints."""

from collections.abc import Sequence

import attrs

from benchmarks import go_tests, kit, restarts
from benchmarks.bench import ONLY, Sizes
from benchmarks.calls import CPU as CPU_PER_CALL
from benchmarks.calls import RATE, REAL_CLIENTS
from benchmarks.kubernetes import CPU, MEMORY, SCALE, START, TIME, UPDATE
from benchmarks.readings import Series

PARTS = (
    *("kit", "go_tests"),
    *("put", "txn", "get", "lease", "fan-out", "slow-disk", "start", "memory", "one-key"),
    *(
        "tls",
        "tls-grpc",
        "access",
        "growth",
        "restarts",
        "cluster",
        "failover",
        "catch-up-idle",
        "slow-links",
    ),
    *("gateway", "old-pages", "batching", "backup", "follower-returns", "kubernetes"),
)

OPTIONS = {"only": ",".join(PARTS), "clients": "1x1,64x1", "alternations": "4"}
"""The defaults of these options."""

SIZES = Sizes(calls=0.5, minimal_calls=False, remembered=(100_000,), kills=5, slow_puts=4)

BURST = "100 watchers, a burst of 200 puts"

TABLES = {
    "The test kit's servers": {
        **{row: (row, kit.TIME) for row in kit.ONE_CLIENT.values()},
        **{
            f"{row}: CPU time": (row, kit.CPU)
            for row in (*kit.ONE_CLIENT.values(), *kit.START.values(), kit.IDLE)
        },
    },
    "A new server for each Go test": {
        f"{row}: {name}": (row, measure)
        for row in go_tests.ROWS
        for name, measure in {
            "an ordinary test": go_tests.ORDINARY,
            "the first test": go_tests.FIRST,
            "short tests in a row": go_tests.MEAN,
            "their CPU time": go_tests.CPU,
        }.items()
    },
    "One server": {
        "Put, 1 client": ("PUT 1x1", RATE),
        "Put, 64 clients": ("PUT 64x1", RATE),
        "Put, 64 clients, long run": ("144,000 writes to one key, 64x1", ONLY),
        "Txn, 1 client": ("TXN compare-and-swap 1x1", RATE),
        "Txn, 64 clients": ("TXN compare-and-swap 64x1", RATE),
        "Get, 1 client": ("GET 1x1", RATE),
        "Get, 64 clients": ("GET 64x1", RATE),
        "new leases, 1 client": ("lease grant 1x1", RATE),
        "new leases, 64 clients": ("lease grant 64x1", RATE),
        "events, 1 watcher": ("1 watcher of one key", "events"),
        "events, 1,000 watchers": ("1,000 watchers of one key", "events"),
        "slow disk: Put": ("GET beside PUT 16x1", "PUT"),
        "slow disk: Get, 99th percentile": ("GET beside PUT 16x1", "p99 of GET"),
        "start: first answer": ("without data: time to the first answer", ONLY),
        "start: CPU time": ("without data: CPU time from exec to a healthy server", ONLY),
        "memory, no keys": ("idle", ONLY),
        "memory, 100,000 keys": ("100,000 keys of 256 bytes", ONLY),
        "memory after the long run": ("after 144,000 writes of 256 bytes to one key", ONLY),
    },
    "TLS and access control": {
        "TLS: Put": ("PUT 64x1", "with TLS"),
        "TLS: Get": ("GET 64x1", "with TLS"),
        "TLS, only gRPC: Put": ("PUT 64x1, ports only for gRPC", "with TLS"),
        "TLS, only gRPC: Get": ("GET 64x1, ports only for gRPC", "with TLS"),
        "the same, divided by the rate without TLS": ("GET 64x1, ports only for gRPC", "with / without"),
        "access control: Put": ("PUT 64x1", "enabled"),
        "access control: Get": ("GET 64x1", "enabled"),
    },
    "A million keys": {
        "creating them": ("keys created, 100 per transaction", ONLY),
        "memory": ("memory afterwards", ONLY),
        "disk space": ("disk space afterwards", ONLY),
        "reading the first 1,000": ("LIST with a limit of 1,000", ONLY),
        "saving a snapshot": ("snapshot to a client", ONLY),
        "deleting 100,000": ("DeleteRange of 100,000 keys", ONLY),
        "restart after `kill -9`": ("time from kill -9 to the first answer after the restart", ONLY),
    },
    "Starting with data": {
        f"{name}{suffix}": (row, measure)
        for name, row in {
            "right after loading a million keys": restarts.LOADED,
            "after 200,000 keys and 30 idle seconds": restarts.IDLE,
            "a restore of 200,000 keys and the first start": restarts.RESTORED,
        }.items()
        for suffix, measure in {"": restarts.TIME, ": CPU time": restarts.CPU}.items()
    },
    "Three members": {
        "Put, 1 client": ("cluster: PUT 1x1", RATE),
        "Put, 64 clients": ("cluster: PUT 64x1", RATE),
        "Get, 64 clients": ("cluster: GET 64x1 through the leader", RATE),
        "the same at a follower": ("cluster: GET 64x1 through a follower", RATE),
        "failover": (f"time to the first write through another member, median of {SIZES.kills}", ONLY),
        "catching up": ("time until it has caught up, without load", ONLY),
        "slow links: small Put": ("1 Mbit/s, 600 ms, 256 bytes", "time of a put"),
        "slow links: large Put": ("1 Mbit/s, 600 ms, 400,000 bytes", "time of a put"),
    },
    "Loads of real programs": {
        "JSON: a watch opened and closed, CPU time": ("JSON: watches opened and closed, 100x1", CPU_PER_CALL),
        "JSON: Put, CPU time": ("JSON: PUT 100x1", CPU_PER_CALL),
        "JSON: Get, CPU time": ("JSON: GET 100x1", CPU_PER_CALL),
        "JSON: a list of 9,000 keys, CPU time": ("JSON: LIST of 9,000 keys, 1x1", CPU_PER_CALL),
        "a page at an old revision, CPU time": (
            "page of 500 of 50,000 keys at an old revision, 1x1",
            CPU_PER_CALL,
        ),
        "a burst: events per response": (BURST, "events per response"),
        "a burst: time to the last event": (BURST, "time to the last event"),
        "a follower returns under load": ("time until it has caught up, while clients write", ONLY),
        "a backup under load": ("time of a backup, while clients write", ONLY),
        "Put during that backup": ("PUT 64x1, during the backup", ONLY),
    },
    "Under a control plane": {
        "start: CPU time": (START, CPU),
        "deploy and scale": (SCALE, TIME),
        "deploy and scale: CPU time": (SCALE, CPU),
        "deploy and scale: memory": (SCALE, MEMORY),
        "rolling update": (UPDATE, TIME),
        "rolling update: CPU time": (UPDATE, CPU),
        "rolling update: memory": (UPDATE, MEMORY),
    },
}
"""For each row of each table, the row and the measure in the full results that it comes from."""


def select(series: Sequence[Series]) -> list[Series]:
    """Return the rows of ``TABLES`` that were measured."""
    found = {(one.row.removesuffix(REAL_CLIENTS), one.measure): one for one in series}
    return [
        attrs.evolve(found[source], table=table, row=row, measure=ONLY)
        for table, rows in TABLES.items()
        for row, source in rows.items()
        if source in found
    ]

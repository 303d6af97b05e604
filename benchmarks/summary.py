"""What ``--summary`` measures and shows: the table of ``docs/benchmarks.md``."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from benchmarks.bench import ONLY, Sizes
from benchmarks.calls import RATE, REAL_CLIENTS
from benchmarks.kubernetes import CPU, MEMORY, SCALE, START, TIME, UPDATE
from benchmarks.readings import Series

OPTIONS = {
    "only": "put,txn,get,cluster,fan-out,slow-disk,start,memory,one-key,kubernetes",
    "clients": "1x1,64x1",
    "alternations": "4",
}
"""The defaults of these options."""

SIZES = Sizes(calls=0.5, minimal_calls=False, remembered=(100_000,))

ROWS = {
    "Put, 1 client": ("PUT 1x1", RATE),
    "Put, 64 clients": ("PUT 64x1", RATE),
    "Put, 64 clients, long run": ("144,000 writes to one key, 64x1", ONLY),
    "Txn, 1 client": ("TXN compare-and-swap 1x1", RATE),
    "Txn, 64 clients": ("TXN compare-and-swap 64x1", RATE),
    "Get, 1 client": ("GET 1x1", RATE),
    "Get, 64 clients": ("GET 64x1", RATE),
    "3 members: Put, 1 client": ("cluster: PUT 1x1", RATE),
    "3 members: Put, 64 clients": ("cluster: PUT 64x1", RATE),
    "3 members: Get, 64 clients": ("cluster: GET 64x1 through the leader", RATE),
    "the same at a follower": ("cluster: GET 64x1 through a follower", RATE),
    "events, 1 watcher": ("1 watcher of one key", "events"),
    "events, 1,000 watchers": ("1,000 watchers of one key", "events"),
    "slow disk: Put": ("GET beside PUT 16x1", "PUT"),
    "slow disk: Get, 99th percentile": ("GET beside PUT 16x1", "p99 of GET"),
    "start: first answer": ("without data: time to the first answer", ONLY),
    "start: CPU time": ("without data: CPU time from exec to a healthy server", ONLY),
    "memory, no keys": ("idle", ONLY),
    "memory, 100,000 keys": ("100,000 keys of 256 bytes", ONLY),
    "memory after the long run": ("after 144,000 writes of 256 bytes to one key", ONLY),
    "Kubernetes: start, CPU time": (START, CPU),
    "Kubernetes: deploy and scale": (SCALE, TIME),
    "deploy and scale: CPU time": (SCALE, CPU),
    "deploy and scale: memory": (SCALE, MEMORY),
    "Kubernetes: rolling update": (UPDATE, TIME),
    "rolling update: CPU time": (UPDATE, CPU),
    "rolling update: memory": (UPDATE, MEMORY),
}
"""For each row of the summary, its row and its measure in the full tables."""


def select(series: Sequence[Series]) -> list[Series]:
    """Return those of ``ROWS`` that were measured, as one table."""
    found = {(one.row.removesuffix(REAL_CLIENTS), one.measure): one for one in series}
    return [
        attrs.evolve(found[source], table="Summary", row=row, measure=ONLY)
        for row, source in ROWS.items()
        if source in found
    ]

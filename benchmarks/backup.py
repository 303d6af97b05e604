"""A backup of a server while clients write.

A server can shorten the backup by delaying the writes, so look at the write rate as well as the time.
"""

import time
from collections.abc import Iterator

from benchmarks.bench import ONLY, Bench, Part, milliseconds, rate
from benchmarks.calls import VALUE_BYTES
from benchmarks.member_down import WRITERS, applied_index
from benchmarks.readings import Reading
from benchmarks.servers import Subject

LEAD_SECONDS = 0.3
"""How long the clients write before the backup starts."""


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Measure a Maintenance.Snapshot call, first on an idle server and then with 64 writers."""
    keys = bench.sizes.stored
    table = f"A backup of {keys:,} keys"
    with bench.server(subject) as server:
        bench.generator.start(server)
        bench.generator.fill(server, keys, prefix="stored/", value=VALUE_BYTES)
        idle = bench.generator.run(server, "snapshot")
        with bench.generator.keep_running(server, "put", **WRITERS):
            time.sleep(LEAD_SECONDS)
            first, began = applied_index(server), time.monotonic()
            busy = bench.generator.run(server, "snapshot")
            writes_per_second = (applied_index(server) - first) / (time.monotonic() - began)
    yield milliseconds(table, "time of a backup, without load", ONLY, idle.latency.longest)
    yield milliseconds(table, "time of a backup, while clients write", ONLY, busy.latency.longest)
    yield rate(table, "PUT 64x1, during the backup", ONLY, writes_per_second)


PARTS = (Part("backup", "a snapshot of 100,000 keys to a client, while other clients write", measure),)

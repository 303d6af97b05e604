"""Benchmarks of small databases: the time until an empty server responds, and memory.

The memory of a million keys is measured in :mod:`benchmarks.growth`.
"""

from collections.abc import Iterator

from benchmarks.bench import ONLY, Bench, Part, megabytes, milliseconds, rate
from benchmarks.growth import VALUE_BYTES
from benchmarks.readings import Reading
from benchmarks.servers import Subject
from benchmarks.start import START

MEMORY = "Resident memory"


def measure_memory(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Start a server without data, and add more keys for each row."""
    with bench.server(subject) as server:
        seconds = bench.generator.start(server)
        yield milliseconds(START, "without data: time to the first answer", ONLY, seconds * 1e3)
        bench.settle()
        yield megabytes(MEMORY, "idle", ONLY, server.memory_bytes())
        for keys in bench.sizes.remembered:
            bench.generator.fill(server, keys, value=VALUE_BYTES)
            bench.settle()
            row = f"{keys:,} keys of {VALUE_BYTES} bytes"
            yield megabytes(MEMORY, row, ONLY, server.memory_bytes())


def measure_one_key(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Write one key again and again, without a compaction.  The run is long enough to include snapshots."""
    writes = bench.sizes.rewrites
    with bench.server(subject) as server:
        bench.generator.start(server)
        outcome = bench.generator.run(server, "put", connections=64, keys=1, calls=writes, value=VALUE_BYTES)
        yield rate("A long run", f"{writes:,} writes to one key, 64x1", ONLY, outcome.rate)
        bench.settle()
        row = f"after {writes:,} writes of {VALUE_BYTES} bytes to one key"
        yield megabytes(MEMORY, row, ONLY, server.memory_bytes())


def measure_emptied(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Measure how much memory the server returns when its data is gone."""
    generator, keys = bench.generator, bench.sizes.emptied
    with bench.server(subject) as server:
        generator.start(server)
        generator.fill(server, keys, value=VALUE_BYTES)
        bench.settle()
        yield megabytes(MEMORY, f"full: {keys:,} keys of {VALUE_BYTES} bytes", ONLY, server.memory_bytes())
        generator.run(server, "delete-range", keys=keys, span=keys, calls=1)
        # A compaction keeps the deletions of its own revision, so it needs a later one.
        generator.run(server, "put", prefix="later/", calls=1)
        generator.run(server, "compact")
        generator.run(server, "defragment", calls=1)
        bench.settle()
        yield megabytes(MEMORY, "after deleting them, compacting and defrag", ONLY, server.memory_bytes())


PARTS = (
    Part("memory", "startup time, and memory when idle and with few keys", measure_memory),
    Part("one-key", "144,000 writes to one key: their rate, and the memory afterwards", measure_one_key),
    Part("emptied", "memory with 150,000 keys, and after deleting, compacting and defrag", measure_emptied),
)

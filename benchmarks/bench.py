"""The common parts of all benchmarks, and the order in which they run.

Each measurement starts a new server.  The servers alternate, and every second pair is in reverse order: etcd,
rusd; rusd, etcd; etcd, rusd.  So if the machine slows down during the run, both are affected equally, and
neither is always measured second.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

import attrs

from benchmarks.generator import Generator
from benchmarks.members import Cluster
from benchmarks.readings import Better, Reading, Series, collect
from benchmarks.servers import BenchmarkError, Server, Subject


@attrs.frozen
class Shape:
    """How many clients there are, and how many calls each has in flight.

    It is written as ``4x64``: 4 clients with 64 calls each.
    """

    connections: int
    streams: int

    def __str__(self) -> str:
        return f"{self.connections}x{self.streams}"


SHAPES = (Shape(1, 1), Shape(16, 1), Shape(64, 1), Shape(4, 64))


@attrs.frozen
class Sizes:
    """How much work the benchmarks do."""

    calls: float = 1.0  # the number of calls, relative to a full run
    minimal_calls: bool = True  # also measure calls without a deadline and a token
    listed: tuple[int, ...] = (1_000, 10_000)  # "list": keys per call
    counted: int = 100_000  # "count": keys
    paged: int = 50_000  # "old-pages": keys
    later_puts: int = 20_000  # "old-pages": writes after the listed revision
    watchers: int = 1_000  # "fan-out"
    idle_watchers: int = 10_000
    idle_connections: int = 100
    remembered: tuple[int, ...] = (1_000, 100_000)  # "memory": keys
    rewrites: int = 144_000  # "one-key": writes
    emptied: int = 150_000  # "emptied": keys
    grown: int = 1_000_000  # "growth": keys
    deleted: int = 100_000  # "growth": keys that are deleted with one request
    restored: int = 200_000  # "restarts": keys, besides the row with `grown` keys
    idle_seconds: float = 30.0  # "restarts"
    missed: int = 200_000  # "catch-up": writes while the member is down
    stored: int = 100_000  # "backup" and "follower-returns": keys
    briefly_missed: int = 20_000  # "follower-returns": writes while the member is down
    kills: int = 7  # "failover"
    slow_puts: int = 6  # "slow-links": puts of each size
    pods: int = 100  # "kubernetes"
    go_tests: int = 200  # tests in a row; a tenth of them with pauses, or with etcd's slow defaults
    test_keys: int = 1_000  # "kit"
    settle_seconds: float = 2.0


FULL = Sizes()
QUICK = Sizes(
    calls=0.02,
    listed=(1_000,),
    counted=5_000,
    paged=5_000,
    later_puts=2_000,
    watchers=100,
    idle_watchers=500,
    idle_connections=10,
    remembered=(1_000,),
    rewrites=2_000,
    emptied=2_000,
    grown=10_000,
    restored=2_000,
    idle_seconds=0.0,
    missed=15_000,
    stored=5_000,
    briefly_missed=7_000,
    kills=2,
    slow_puts=1,
    deleted=1_000,
    pods=5,
    go_tests=10,
    test_keys=20,
    settle_seconds=0.5,
)


@attrs.define
class Bench:
    """The environment of a measurement: the load generator, a folder for data, and the amount of work."""

    generator: Generator
    folder: Path
    sizes: Sizes = FULL
    shapes: Sequence[Shape] = SHAPES
    _servers: int = 0

    def server(self, subject: Subject) -> Server:
        """Return a new server with its own empty folder.  It is not started yet."""
        self._servers += 1
        return Server(subject, self.folder / f"server-{self._servers}")

    def cluster(self, subject: Subject, peer_urls: Sequence[str] = ()) -> Cluster:
        """Return a new cluster of three members, which are not started yet."""
        self._servers += 1
        return Cluster(subject, self.folder / f"cluster-{self._servers}", peer_urls)

    def calls(self, of_a_full_run: int) -> int:
        """Return how many calls to make, given their number in a full run."""
        return max(20, round(of_a_full_run * self.sizes.calls))

    def settle(self) -> None:
        """Wait until the server has finished its background work, so that its memory can be measured."""
        time.sleep(self.sizes.settle_seconds)


Measure = Callable[[Bench, Subject], Iterable[Reading]]


@attrs.frozen
class Part:
    """A part of the benchmarks, which ``--only`` and ``--skip`` can select.

    ``measure`` starts a server, measures it once and stops it.  A ``heavy`` part takes minutes, so
    it has fewer alternations.  Only a part that ``opens_page`` measures the subjects with an open page.
    """

    name: str
    summary: str
    measure: Measure
    heavy: bool = False
    opens_page: bool = False


@attrs.frozen
class Measurement:
    """A measurement that is about to start: ``part`` for ``subject``, in alternation ``number`` of ``of``."""

    part: Part
    number: int
    of: int
    subject: Subject


def run(
    bench: Bench,
    parts: Iterable[Part],
    subjects: Sequence[Subject],
    alternations: int,
    heavy_alternations: int,
    announce: Callable[[Measurement], None],
    failed: Callable[[Measurement, BenchmarkError], None],
) -> Iterator[list[Series]]:
    """Run the ``parts`` one after the other.  After each, yield all results so far.

    ``announce`` is called before each measurement.  If one fails, ``failed`` is called, and the
    next one starts.
    """
    found: list[tuple[str, int, Reading]] = []
    for part in parts:
        count = heavy_alternations if part.heavy else alternations
        for number in range(1, count + 1):
            for subject in subjects if number % 2 else reversed(subjects):
                if subject.has_open_page and not part.opens_page:
                    continue
                measurement = Measurement(part, number, count, subject)
                announce(measurement)
                try:
                    found += [(subject.label, number, reading) for reading in part.measure(bench, subject)]
                except BenchmarkError as error:
                    failed(measurement, error)
        yield collect(found)


ONLY = ""
"""The name of the measure in a table that has only one."""


def rate(table: str, row: str, measure: str, value: float | None) -> Reading:
    """Return a reading per second.  Higher is better."""
    return Reading(table, row, measure, "/s", Better.HIGHER, value)


def milliseconds(table: str, row: str, measure: str, value: float | None) -> Reading:
    """Return a time.  Lower is better."""
    return Reading(table, row, measure, "ms", Better.LOWER, value)


def megabytes(table: str, row: str, measure: str, size: float) -> Reading:
    """Return a size, which is given in bytes and shown in units of 1,000,000.  Lower is better."""
    return Reading(table, row, measure, "MB", Better.LOWER, size / 1e6)

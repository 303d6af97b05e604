"""The cost of a feature: the same PUTs and GETs, with the feature and without it.

A server slows down as its data grows, and a virtual machine's speed can change by half within a second.  So
each row is measured in many pairs of short runs, and only the runs within a pair are compared.  The median of
short runs hides the cost of snapshots, so don't compare these rates with those of other parts.
"""

import statistics
from collections.abc import Iterator, Mapping

import attrs

from benchmarks.bench import Bench, Shape
from benchmarks.calls import GET_KEYS, READS, WARMUP_SHARE, WRITES, run_calls
from benchmarks.generator import Flag
from benchmarks.servers import Server

PAIRS = 8
"""Four pairs are too few, because a snapshot in one or two runs then changes the result by a tenth."""

RUN_SHARE = 0.1
"""The number of calls in one run, as a fraction of those in the parts "put" and "get"."""


@attrs.frozen
class Side:
    """A server, and the load generator's flags for it.  It has ``GET_KEYS`` keys with the prefix ``get/``."""

    server: Server
    flags: Mapping[str, Flag]


@attrs.frozen
class Comparison:
    """The medians of a row: calls per second with the feature and without, and the ratio within a pair."""

    row: str
    rate_with: float
    rate_without: float
    ratio: float


def compare_rates(bench: Bench, with_feature: Side, without: Side) -> Iterator[Comparison]:
    """Measure PUTs and GETs on both sides, alternately."""
    for op, full in (("put", WRITES), ("get", READS)):
        for shape in bench.shapes:
            calls = bench.calls(round(full.get(shape, full[Shape(64, 1)]) * RUN_SHARE))
            rates: dict[bool, list[float]] = {True: [], False: []}
            for number, is_on in enumerate((True, False, False, True) * (PAIRS // 2)):
                work = _work(op, shape, calls, number)
                side = with_feature if is_on else without
                rates[is_on].append(run_calls(bench, side.server, op, shape, **work, **side.flags).rate)
            yield Comparison(
                f"{op.upper()} {shape}",
                statistics.median(rates[True]),
                statistics.median(rates[False]),
                statistics.median(on / off for on, off in zip(rates[True], rates[False], strict=True)),
            )


def _work(op: str, shape: Shape, calls: int, run: int) -> dict[str, Flag]:
    """Return the flags for the calls and keys of one run.  Each run of PUTs has its own keys."""
    warmup = round(calls * WARMUP_SHARE)
    keys, prefix = GET_KEYS, "get/"
    if op == "put":
        keys, prefix = max(512, (calls + warmup) // 2), f"put/{shape}/{run:02}/"
    return {"calls": calls, "warmup": warmup, "keys": keys, "prefix": prefix}

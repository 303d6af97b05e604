"""The cost of a feature: the same PUTs and GETs to one server, with the feature and without it.

A server becomes slower while its data grows, and a virtual machine may change its speed by half within a
second.  So each row is measured in short runs, in the order of :data:`RUNS`.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager

from benchmarks.bench import Bench, Shape
from benchmarks.calls import GET_KEYS, READS, WARMUP_SHARE, WRITES, run_calls
from benchmarks.generator import Flag
from benchmarks.servers import Server

RUNS = (True, False, False, True) * 2
"""Whether each of the runs that are compared uses the feature."""

Switch = Callable[[bool], AbstractContextManager[dict[str, Flag]]]
"""Switches the feature on or off for one run, and provides the load generator's flags for that run."""


def compare_rates(bench: Bench, server: Server, switch: Switch) -> Iterator[tuple[str, float, float]]:
    """Yield the name of each row, and its calls per second with the feature and without it.

    The server must have ``GET_KEYS`` keys with the prefix ``get/``.
    """
    for op, full in (("put", WRITES), ("get", READS)):
        for shape in bench.shapes:
            calls = bench.calls(full.get(shape, full[Shape(64, 1)]) * 2 // len(RUNS))
            rates: dict[bool, list[float]] = {True: [], False: []}
            for number, is_on in enumerate(RUNS):
                work = _work(op, shape, calls, number)
                with switch(is_on) as flags:
                    rates[is_on].append(run_calls(bench, server, op, shape, **work, **flags).rate)
            yield f"{op.upper()} {shape}", statistics.median(rates[True]), statistics.median(rates[False])


def _work(op: str, shape: Shape, calls: int, run: int) -> dict[str, Flag]:
    """Return the flags for the calls and keys of one run.  Each run of PUTs has its own keys."""
    warmup = round(calls * WARMUP_SHARE)
    keys, prefix = GET_KEYS, "get/"
    if op == "put":
        keys, prefix = max(512, (calls + warmup) // 2), f"put/{shape}/{run}/"
    return {"calls": calls, "warmup": warmup, "keys": keys, "prefix": prefix}

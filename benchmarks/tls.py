"""The cost of TLS: the same calls to one server, at a port with TLS and at a port without."""

from __future__ import annotations

import statistics
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import attrs

from benchmarks.bench import Bench, Part, Shape, rate
from benchmarks.calls import GET_KEYS, READS, VALUE_BYTES, WARMUP_SHARE, WRITES, run_calls
from benchmarks.generator import Flag
from benchmarks.readings import Better, Reading
from benchmarks.servers import Server, Subject, TlsPort
from chaos.certificates import Authority

TABLE = "Calls with and without TLS"
RUNS = (True, False, False, True) * 2
"""Whether each of the runs that are compared uses TLS."""


def measure_tls(bench: Bench, subject: Subject, *, grpc_only: bool = False) -> Iterator[Reading]:
    """PUTs and GETs on open connections, so handshakes are not measured.

    Each row is measured in short runs on the same server, as in :mod:`benchmarks.access_control`.
    """
    authority = Authority(bench.folder.resolve())  # because the server runs in another folder
    issued = authority.issue("server")
    with attrs.evolve(bench.server(subject), tls=TlsPort(issued.cert, issued.key, grpc_only)) as server:
        bench.generator.start(server)
        bench.generator.fill(server, GET_KEYS, prefix="get/", value=VALUE_BYTES)
        for op, full in (("put", WRITES), ("get", READS)):
            for shape in bench.shapes:
                calls = bench.calls(full.get(shape, full[Shape(64, 1)]) * 2 // len(RUNS))
                yield from _compare(bench, server, authority.cert, op, shape, calls)


def _compare(bench: Bench, server: Server, ca: Path, op: str, shape: Shape, calls: int) -> Iterator[Reading]:
    """Measure the runs, with ``calls`` calls each."""
    assert server.tls is not None
    warmup = round(calls * WARMUP_SHARE)
    rates: dict[bool, list[float]] = {True: [], False: []}
    for number, encrypted in enumerate(RUNS):
        flags: dict[str, Flag] = {"calls": calls, "warmup": warmup, "keys": GET_KEYS, "prefix": "get/"}
        if op == "put":
            flags |= {"keys": max(512, (calls + warmup) // 2), "prefix": f"put/{shape}/{number}/"}
        if encrypted:
            flags |= {"address": server.tls.address, "cacert": str(ca)}
        rates[encrypted].append(run_calls(bench, server, op, shape, **flags).rate)
    with_tls, without = (statistics.median(rates[encrypted]) for encrypted in (True, False))
    row = f"{op.upper()} {shape}" + (", ports only for gRPC" if server.tls.grpc_only else "")
    yield rate(TABLE, row, "with TLS", with_tls)
    yield rate(TABLE, row, "without", without)
    yield Reading(TABLE, row, "with / without", "", Better.HIGHER, with_tls / without)


PARTS = (
    Part("tls", "PUT and GET, with and without TLS", measure_tls),
    Part("tls-grpc", "the same with --listen-client-http-urls", partial(measure_tls, grpc_only=True)),
)

"""The cost of TLS: the same calls to one server, at a port with TLS and at a port without."""

from collections.abc import Iterator
from functools import partial

import attrs

from benchmarks.bench import Bench, Part, rate
from benchmarks.calls import GET_KEYS, VALUE_BYTES
from benchmarks.feature_cost import Side, compare_rates
from benchmarks.generator import Flag
from benchmarks.readings import Better, Reading
from benchmarks.servers import Subject, TlsPort
from rusd.testing.certificates import Authority

TABLE = "Calls with and without TLS"


def measure_tls(bench: Bench, subject: Subject, *, grpc_only: bool = False) -> Iterator[Reading]:
    """PUTs and GETs on open connections, so handshakes are not measured."""
    authority = Authority(bench.folder.resolve())  # because the server runs in another folder
    issued = authority.issue("server")
    port = TlsPort(issued.cert, issued.key, grpc_only)
    flags: dict[str, Flag] = {"address": port.address, "cacert": str(authority.cert)}
    with attrs.evolve(bench.server(subject), tls=port) as server:
        bench.generator.start(server)
        bench.generator.fill(server, GET_KEYS, prefix="get/", value=VALUE_BYTES)
        for found in compare_rates(bench, Side(server, flags), Side(server, {})):
            row = f"{found.row}, ports only for gRPC" if grpc_only else found.row
            yield rate(TABLE, row, "with TLS", found.rate_with)
            yield rate(TABLE, row, "without", found.rate_without)
            yield Reading(TABLE, row, "with / without", "", Better.HIGHER, found.ratio)


PARTS = (
    Part("tls", "PUT and GET, with and without TLS", measure_tls),
    Part("tls-grpc", "the same with --listen-client-http-urls", partial(measure_tls, grpc_only=True)),
)

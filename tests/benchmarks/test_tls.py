"""The load generator with TLS, and the part that uses it."""

from pathlib import Path

import pytest

from benchmarks.__main__ import ROOT
from benchmarks.bench import QUICK, Bench, Shape
from benchmarks.generator import Generator, build
from benchmarks.servers import BenchmarkError, Server, TlsPort, rusd
from benchmarks.tls import measure_tls
from rusd.testing.certificates import Authority
from tests.support.tools import program

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def generator(tmp_path_factory: pytest.TempPathFactory) -> Generator:
    program("go")
    return build(tmp_path_factory.mktemp("load"))


def test_each_row_has_both_rates_and_their_ratio(generator: Generator, tmp_path: Path) -> None:
    readings = measure_tls(Bench(generator, tmp_path, QUICK, [Shape(4, 64)]), rusd(ROOT))
    assert [(reading.row, reading.measure) for reading in readings if reading.value] == [
        (row, measure)
        for row in ("PUT 4x64", "GET 4x64")
        for measure in ("with TLS", "without", "with / without")
    ]


def test_values_of_many_records_reach_only_a_trusted_server(generator: Generator, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    issued = authority.issue("server")
    port = TlsPort(issued.cert, issued.key)
    flags = {"address": port.address, "value": 1_000_000, "keys": 16, "calls": 16, "streams": 8}
    with Server(rusd(ROOT), tmp_path / "member", tls=port) as server:
        generator.start(server)
        for op in ("put", "get"):
            assert generator.run(server, op, cacert=str(authority.cert), **flags).latency.calls == 16
        with pytest.raises(BenchmarkError, match="unknown authority"):
            generator.run(server, "get", cacert=str(Authority(tmp_path, "other").cert), **flags)

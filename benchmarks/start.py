"""Benchmark of the CPU time at startup.  On a busy machine, it determines how long a start takes."""

import contextlib
import http.client
import statistics
from collections.abc import Iterator, Sequence
from functools import partial

from benchmarks.bench import ONLY, Bench, Part, milliseconds
from benchmarks.generator import READY_SECONDS
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Server, Subject
from rusd import StartError

START = "Start-up"
STARTS = 3
"""The median leaves out a first start that reads the program from the disk, or compiles its modules."""


def measure_start(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Start servers without data, and read their CPU time as soon as they are healthy."""
    seconds = statistics.median(_cpu_until_healthy(bench.server(subject)) for _ in range(STARTS))
    yield milliseconds(START, "without data: CPU time from exec to a healthy server", ONLY, seconds * 1e3)


def _cpu_until_healthy(server: Server) -> float:
    with server:
        launch_until_healthy([server])
        return server.cpu_seconds()


def launch_until_healthy(servers: Sequence[Server]) -> None:
    """Launch the members of one cluster, and wait until each of them is healthy."""
    for server in servers:
        server.launch()
    try:
        for server in servers:
            server.wait_until(partial(_is_healthy, server), READY_SECONDS)
    except StartError as error:
        raise BenchmarkError(str(error)) from None


def _is_healthy(server: Server) -> bool:
    """Request ``/health``.

    This costs the server nothing while its port is closed.  Once the port is open, the request waits for the
    response, so it is not repeated.
    """
    with contextlib.closing(http.client.HTTPConnection(server.address, timeout=READY_SECONDS)) as connection:
        try:
            connection.request("GET", "/health")
            return connection.getresponse().status == http.HTTPStatus.OK
        except OSError, http.client.HTTPException:
            return False


PARTS = (Part("start", "CPU time from exec to a healthy server", measure_start),)

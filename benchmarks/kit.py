"""The servers of the test kit, as ``rusd cluster`` starts them, against etcd processes with default flags.

The kit records a timeline, runs all members in one thread, and keeps their files in memory.
"""

import contextlib
import json
import os
import subprocess
import time
from collections.abc import Iterator, Sequence

import attrs

from benchmarks.bench import Bench, Part, milliseconds
from benchmarks.go_tests import run_suite
from benchmarks.page import Tab, open_tab
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Subject, cpu_seconds
from benchmarks.start import launch_until_healthy

TABLE = "The test kit's servers"
TIME, CPU = "time", "CPU time"
ONE_CLIENT = {1: "1 member, one call at a time", 3: "3 members, one call at a time"}
START = {1: "1 member, until ready", 3: "3 members, until ready"}
IDLE = "3 members with fast timers, one idle second"

_FAST_TIMERS = ("--heartbeat-interval=10", "--election-timeout=100")


@attrs.frozen
class _Servers:
    """The members of a cluster that is ready, and the processes that run them."""

    urls: Sequence[str]
    pids: Sequence[int]
    timeline_url: str = ""

    def cpu_ms(self) -> float:
        return sum(map(cpu_seconds, self.pids)) * 1e3

    def shown_in(self, tab: Tab | None) -> contextlib.AbstractContextManager[None]:
        if tab is None:
            return contextlib.nullcontext()
        if not self.timeline_url:
            raise BenchmarkError("this rusd has no timeline page; choose a newer commit")
        return tab.showing(self.timeline_url, self.urls[0])


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Measure the start, the load of a typical test, and an idle cluster."""
    with open_tab() if subject.has_open_page else contextlib.nullcontext() as tab:
        if tab:
            bench.settle()  # the browser is still busy after its start
        yield from _measure(bench, subject, tab)


def _measure(bench: Bench, subject: Subject, tab: Tab | None) -> Iterator[Reading]:
    start = _etcd if subject.label == "etcd" else _rusd_cluster
    for members, row in ONE_CLIENT.items():
        with start(bench, subject, members, ()) as servers, servers.shown_in(tab):
            before = servers.cpu_ms()
            yield milliseconds(TABLE, START[members], CPU, None if tab else before)
            flags = [f"-endpoints={','.join(servers.urls)}", f"-keys={bench.sizes.test_keys}"]
            (seconds,) = run_suite(bench, subject, "TestOneCallAtATime", flags).seconds
            if tab:
                tab.wait_for(f"key/{bench.sizes.test_keys - 1}")
            yield milliseconds(TABLE, row, TIME, seconds * 1e3)
            yield milliseconds(TABLE, row, CPU, servers.cpu_ms() - before)
    with start(bench, subject, 3, _FAST_TIMERS) as servers, servers.shown_in(tab):
        bench.settle()
        before, began = servers.cpu_ms(), time.monotonic()
        bench.settle()
        yield milliseconds(TABLE, IDLE, CPU, (servers.cpu_ms() - before) / (time.monotonic() - began))


@contextlib.contextmanager
def _etcd(bench: Bench, subject: Subject, members: int, flags: Sequence[str]) -> Iterator[_Servers]:
    subject = attrs.evolve(subject, command=(*subject.command, *flags))
    servers = [bench.server(subject)] if members == 1 else bench.cluster(subject).members
    with contextlib.ExitStack() as stack:
        launch_until_healthy([stack.enter_context(server) for server in servers])
        yield _Servers([server.url for server in servers], [server.pid for server in servers])


@contextlib.contextmanager
def _rusd_cluster(_bench: Bench, subject: Subject, members: int, flags: Sequence[str]) -> Iterator[_Servers]:
    command = [*subject.command, "cluster", f"--members={members}", "--log-level=error", *flags]
    environment = {**os.environ, **subject.environment, "RUSD_ETCD_BINARY": ""}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            if not (line := process.stdout.readline()):
                raise BenchmarkError(f"rusd cluster exited with status {process.wait()}")
            ready = json.loads(line)
            yield _Servers(ready["client_urls"], [process.pid], ready.get("timeline_url", ""))
        finally:
            process.kill()


PARTS = (
    Part(
        "kit", "the test kit's servers: their start, one call at a time, and idling", measure, opens_page=True
    ),
)

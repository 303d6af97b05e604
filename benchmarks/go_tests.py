"""Go tests that each start a server, put one key and stop the server.  They are in ``go_suite/``.

rusd is started by ``rusdtest``.  etcd is embedded in the test program, so ``ETCD_BIN`` has no effect.
It is measured with its defaults, and tuned: ``TickMs = 1``, ``ElectionMs = 10`` and ``UnsafeNoFsync``.
"""

import contextlib
import ctypes
import functools
import json
import os
import shlex
import signal
import statistics
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import attrs

from benchmarks.bench import Bench, Part, milliseconds
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Subject

SUITE = Path(__file__).parent / "go_suite"
TABLE = "Go tests that start a server, put a key and stop it"
MEAN, CPU, FIRST, MEDIAN = "time per test", "CPU time per test", "first test", "median test"
ORDINARY = "after a pause"
ROWS = {
    "1 member, tuned etcd": (1, "tuned"),
    "1 member, default etcd": (1, "default"),
    "3 members, tuned etcd": (3, "tuned"),
    "3 members, default etcd": (3, "default"),
}
"""For each row, the number of members and the configuration of the embedded etcd."""

_PAUSE = "300ms"  # rusdtest prestarts servers only while tests take less than 250 ms
_PR_SET_CHILD_SUBREAPER = 36


@attrs.frozen
class Run:
    """The ``seconds`` of each test of one test program, and the CPU time of all its processes."""

    seconds: Sequence[float]
    cpu_seconds: float

    def readings(self, row: str) -> Iterator[Reading]:
        """Yield its readings.  The times per test include the first test, and so the launch of rusd."""
        yield milliseconds(TABLE, row, MEAN, statistics.mean(self.seconds) * 1e3)
        yield milliseconds(TABLE, row, CPU, self.cpu_seconds / len(self.seconds) * 1e3)
        yield milliseconds(TABLE, row, FIRST, self.seconds[0] * 1e3)
        yield milliseconds(TABLE, row, MEDIAN, statistics.median(self.seconds) * 1e3)


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """rusd has only one configuration, so both of etcd's are compared with the same rusd run."""
    tests = bench.sizes.go_tests

    @functools.cache
    def run(server: str, members: int, count: int, pause: str) -> Run:
        flags = [f"-server={server}", f"-members={members}", f"-tests={count}", f"-pause={pause}"]
        return run_suite(bench, subject, "TestInARow", flags)

    for row, (members, form) in ROWS.items():
        server = form if subject.label == "etcd" else "rusd"
        yield from run(server, members, tests // 10 if server == "default" else tests, "0").readings(row)
        # An etcd with its defaults is idle for most of each test, so it needs no pause.
        ordinary = run(server, members, tests // 10, "0" if server == "default" else _PAUSE)
        yield milliseconds(TABLE, row, ORDINARY, statistics.median(ordinary.seconds) * 1e3)


def run_suite(bench: Bench, subject: Subject, test: str, flags: Sequence[str]) -> Run:
    """Run one ``test`` of ``go_suite/``.  The first call builds the suite."""
    program = bench.folder.resolve() / "go-suite"
    if not program.exists():
        # With these settings, Go reuses the libraries that it has compiled for the reference etcd.
        build = ["go", "test", "-C", str(SUITE), "-c", "-trimpath", "-buildvcs=false", "-vet=off"]
        run_to_the_end([*build, "-o", str(program)], {"CGO_ENABLED": "0"})
    with tempfile.TemporaryDirectory(dir=program.parent) as folder:
        rusd, results = Path(folder, "rusd"), Path(folder, "results.json")
        rusd.write_text(f'#!/bin/sh\nexec {shlex.join(subject.command)} "$@"\n')
        rusd.chmod(0o755)
        flags = [f"-test.run={test}", f"-results={results}", *flags]
        variables = {**subject.environment, "RUSD_BIN": str(rusd), "TMPDIR": folder}
        cpu_seconds = run_to_the_end([str(program), "-test.timeout=10m", *flags], variables)
        return Run(json.loads(results.read_text()), cpu_seconds)


def run_to_the_end(command: Sequence[str], variables: Mapping[str, str]) -> float:
    """Run a program, wait for all processes of its group, and return their CPU time in seconds.

    ``rusdtest``'s processes exit after the test program, so its own CPU time doesn't include theirs.  Raises
    :class:`BenchmarkError` if the program fails.
    """
    cpu_seconds = 0.0
    with tempfile.TemporaryFile("w+") as log, _adopting_orphans():
        environment = {**os.environ, **variables}
        process = subprocess.Popen(command, env=environment, stdout=log, stderr=log, process_group=0)
        try:
            while True:
                pid, status, usage = os.wait4(-process.pid, 0)
                cpu_seconds += usage.ru_utime + usage.ru_stime
                if pid == process.pid:
                    process.returncode = os.waitstatus_to_exitcode(status)
        except ChildProcessError:
            pass  # the group is empty
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            raise
        if process.returncode:
            log.seek(0)
            raise BenchmarkError(f"{shlex.join(command)} failed:\n{log.read()}")
    return cpu_seconds


@contextlib.contextmanager
def _adopting_orphans() -> Iterator[None]:
    """Make this process the parent of its orphaned descendants, so that it can wait for them."""
    prctl = ctypes.CDLL(None).prctl
    if prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)):
        raise BenchmarkError("the kernel has no PR_SET_CHILD_SUBREAPER, so rusd's CPU time can't be measured")
    try:
        yield
    finally:
        prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))


PARTS = (Part("go_tests", "a new server for each Go test: rusdtest against an embedded etcd", measure),)

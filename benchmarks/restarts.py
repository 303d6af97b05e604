"""Benchmarks of starts with much data: after a bulk load, and from a backup."""

import os
import resource
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.bench import Bench, Part, milliseconds
from benchmarks.calls import VALUE_BYTES
from benchmarks.readings import Reading
from benchmarks.servers import BenchmarkError, Server, Subject
from chaos.etcd import find_etcd
from chaos.members.restoring import RESTORE_FLAGS

TABLE = "Starting with data"
TIME, CPU = "time", "CPU time"
LOADED = "a restart right after loading many keys"
IDLE = "a restart after fewer keys and an idle time"
RESTORED = "a restore and the first start"


def measure(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """Kill a server after loading it, and start it again.  Then start another from a backup of the keys."""
    sizes, backup = bench.sizes, bench.folder / "backup.db"
    for row, keys, pause in ((LOADED, sizes.grown, 0.0), (IDLE, sizes.restored, sizes.idle_seconds)):
        with bench.server(subject) as server:
            bench.generator.start(server)
            bench.generator.fill(server, keys, value=VALUE_BYTES)
            time.sleep(pause)
            server.kill()
            yield from _start(bench, server, row, keys)
            if row == IDLE:
                _run(
                    subject, str(find_etcd("etcdctl")), "--endpoints", server.url, "snapshot", "save", backup
                )
    with bench.server(subject) as server:
        is_etcd = len(subject.command) == 1
        tool = (str(find_etcd("etcdutl")),) if is_etcd else (*subject.command[:-1], "rusd.rusdutl")
        flags = [flag for flag in server.flags() if flag.startswith(RESTORE_FLAGS)]
        seconds, cpu_seconds = _run(subject, *tool, "snapshot", "restore", backup, *flags)
        yield from _start(bench, server, RESTORED, sizes.restored, seconds=seconds, cpu_seconds=cpu_seconds)


def _start(
    bench: Bench, server: Server, row: str, keys: int, *, seconds: float = 0.0, cpu_seconds: float = 0.0
) -> Iterator[Reading]:
    """Measure a start until the first response, on top of the times that are given."""
    seconds += bench.generator.start(server)
    cpu_seconds += server.cpu_seconds()
    bench.generator.run(server, "count", keys=keys, expect=keys, calls=1)
    yield milliseconds(TABLE, row, TIME, seconds * 1e3)
    yield milliseconds(TABLE, row, CPU, cpu_seconds * 1e3)


def _run(subject: Subject, *command: str | Path) -> tuple[float, float]:
    """Run a tool, and return its time and its CPU time in seconds."""
    began, before = time.monotonic(), _children_cpu_seconds()
    environment = {**os.environ, **subject.environment}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=600, check=False)
    if done.returncode:
        raise BenchmarkError(f"{command[0]} failed: {done.stderr.strip()}")
    return time.monotonic() - began, _children_cpu_seconds() - before


def _children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


PARTS = (Part("restarts", "restarts after a bulk load, and a start from a backup", measure, heavy=True),)

"""A cluster that ``chaos/shell/cluster.sh`` runs, and the resources that its members use."""

import contextlib
import os
import shlex
import socket
import subprocess
from pathlib import Path
from typing import NamedTuple

from benchmarks.members import SIZE
from benchmarks.servers import BenchmarkError, Subject, disk_bytes, memory_bytes
from rusd.testing.ports import free_port

SCRIPT = Path(__file__).resolve().parents[2] / "chaos" / "shell" / "cluster.sh"
QUOTA_BYTES = 64 * 1024**2
"""Without compaction, the load would fill this in little more than a minute."""


class Usage(NamedTuple):
    """The resources of one member at one moment."""

    memory_bytes: int
    disk_bytes: int
    descriptors: int


class ScriptedCluster:
    """Three members on free ports, with their data in the new folder ``folder``."""

    def __init__(self, subject: Subject, folder: Path) -> None:
        self.ports = consecutive_ports(2 * SIZE)[::2]
        self._folder = folder
        folder.mkdir()
        server = folder / "server"  # because the words of CHAOS_SERVER can't contain spaces
        server.write_text(f'#!/bin/sh\nexec {shlex.join(subject.command)} "$@"\n')
        server.chmod(0o755)
        self._environment = {
            **os.environ,
            **subject.environment,
            "CHAOS_DIR": str(folder),
            "CHAOS_PORT": str(self.ports[0]),
            "CHAOS_SERVER": str(server),
            "CHAOS_FLAGS": f"--quota-backend-bytes={QUOTA_BYTES}",
        }

    def run(self, *words: str) -> str:
        """Run a command of the script, and return its output."""
        done = subprocess.run(
            [SCRIPT, *words], env=self._environment, capture_output=True, text=True, timeout=120, check=False
        )
        if done.returncode:
            raise BenchmarkError(done.stderr.strip())
        return done.stdout

    def usage(self, member: int) -> Usage:
        """Measure a member.  Raises :class:`BenchmarkError` if it has exited."""
        folder = self._folder / f"n{member}"
        pid = int((folder / "pid").read_text())
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if memory := memory_bytes(pid):  # a zombie has none
                return Usage(memory, disk_bytes(folder / "data"), len(os.listdir(f"/proc/{pid}/fd")))
        raise BenchmarkError(f"n{member} has exited: {(folder / 'log').read_text()[-2000:]}")


def consecutive_ports(count: int) -> range:
    """Return ``count`` free ports in a row, as ``CHAOS_PORT`` needs them."""
    while True:
        first = free_port()
        ports = range(first, first + count)
        with contextlib.suppress(OSError):
            for port in ports:
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
            return ports

"""The servers that are compared: finding, starting and stopping them, and measuring their resources."""

import contextlib
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Self

import attrs

from chaos.etcd import NoEtcdError, find_etcd
from rusd import StartError
from rusd.testing.ports import free_port
from rusd.testing.process import Program, ServerProcess

QUOTA_BYTES = 8 * 1024**3
"""More than any part writes, so that the storage quota is never reached."""

POLL_SECONDS = 0.12
"""A little longer than the interval at which etcd commits its writes to its database."""

IDLE_SHARE = 0.05

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class BenchmarkError(Exception):
    """A measurement failed or is impossible.  The message says why."""


@attrs.frozen
class Subject:
    """A server program to measure: etcd, or one build of rusd.

    ``command`` is the start of its command line, and ``environment`` is added to this process's environment.
    ``revision`` identifies its source code.  With ``has_open_page``, a browser shows its timeline page.
    """

    label: str
    command: tuple[str, ...]
    environment: Mapping[str, str] = attrs.Factory(dict)
    revision: str = ""
    has_open_page: bool = False


def etcd() -> Subject:
    """Return the etcd that rusd is compared with; see :mod:`chaos.etcd`.

    Raises :class:`BenchmarkError` if there is none.
    """
    try:
        return Subject("etcd", (str(find_etcd()),))
    except NoEtcdError as error:
        raise BenchmarkError(str(error)) from error


def rusd(checkout: Path, label: str = "rusd", revision: str = "") -> Subject:
    """Return the rusd in a checkout.  It runs with the same Python as this process."""
    if not (checkout / "rusd" / "__main__.py").is_file():
        raise BenchmarkError(f"no rusd in {checkout}")
    # Let Python cache the bytecode, as it does for an installed package.
    environment = {"PYTHONPATH": str(checkout), "PYTHONDONTWRITEBYTECODE": ""}
    return Subject(label, (sys.executable, "-P", "-m", "rusd"), environment, revision=revision)


def compiled(checkout: Path) -> Path:
    """Return the folder of the compiled build that matches the source in ``checkout``.

    Raises :class:`BenchmarkError` if there is none.
    """
    script = checkout / "scripts" / "compiled.py"
    done = subprocess.run([sys.executable, script], capture_output=True, text=True, timeout=60, check=True)
    if not done.stdout:
        raise BenchmarkError(
            "rusd is not compiled, or its source has changed since. Run scripts/build, or measure the source"
            " with --pure"
        )
    return Path(done.stdout.rstrip("\n"))


@attrs.frozen
class TlsPort:
    """A second port for clients, with TLS.  ``cert`` and ``key`` are the server's PEM files.

    With ``grpc_only``, plain HTTP requests get a third port.  That makes etcd much faster with TLS, because
    it serves a shared port through Go's ``net/http``.
    """

    cert: Path
    key: Path
    grpc_only: bool = False
    port: int = attrs.Factory(free_port)

    @property
    def address(self) -> str:
        """The ``host:port`` for clients."""
        return f"127.0.0.1:{self.port}"


@attrs.define(eq=False)
class Server(ServerProcess):
    """A server process and its data.  As a context manager, it kills the server and deletes the data.

    rusd and etcd get the same flags, and use their defaults for everything else.  So both sync
    every write.
    """

    subject: Subject
    folder: Path
    name: str = "benchmark"
    tls: TlsPort | None = None

    def __attrs_post_init__(self) -> None:
        self.program = Program(self.subject.label, self.subject.command, self.subject.environment)

    @property
    def port(self) -> int:
        """The port for clients."""
        return self.client_port

    def settings(self) -> dict[str, Any]:
        settings = super().settings() | {"quota_backend_bytes": QUOTA_BYTES}
        if self.tls is not None:
            urls = f"{self.url},https://{self.tls.address}"
            settings |= {"listen_client_urls": urls, "advertise_client_urls": urls}
            settings |= {"cert_file": str(self.tls.cert), "key_file": str(self.tls.key)}
            if self.tls.grpc_only:
                settings["listen_client_http_urls"] = f"http://127.0.0.1:{free_port()}"
        return settings

    def check(self) -> None:
        """Raise :class:`BenchmarkError` with the end of the log if the process has exited."""
        try:
            super().check()
        except StartError as error:
            raise BenchmarkError(str(error)) from None

    stop = ServerProcess.terminate

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    # -- resources --------------------------------------------------------------------

    def memory_bytes(self) -> int:
        """Return the resident memory.  It includes mapped files."""
        return memory_bytes(self.pid)

    def peak_memory_bytes(self) -> int:
        """Return the highest resident memory so far."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) * 1024
        raise BenchmarkError("this kernel doesn't report the peak memory (VmHWM)")

    def cpu_seconds(self) -> float:
        """Return the CPU time that all its threads have used so far, in user space and in the kernel."""
        return cpu_seconds(self.pid)

    def disk_bytes(self) -> int:
        """Return the disk space of all its files."""
        return disk_bytes(self.folder)


def cpu_seconds(pid: int) -> float:
    """Return the CPU time that a process has used so far."""
    # This is the id that clock_getcpuclockid(3) returns on Linux. /proc/PID/stat counts only in steps of
    # 10 ms, and /proc/PID/task forgets the threads that have exited.
    return time.clock_gettime(~pid << 3 | 2)


def cpu_seconds_when_idle(servers: Sequence[Server], poll_seconds: float = POLL_SECONDS) -> float:
    """Wait until ``servers`` have been nearly idle for ``poll_seconds``, and return their total CPU time."""
    used = sum(map(Server.cpu_seconds, servers))
    while True:
        time.sleep(poll_seconds)
        before, used = used, sum(map(Server.cpu_seconds, servers))
        if used - before < IDLE_SHARE * poll_seconds * len(servers):
            return used


def memory_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * _PAGE_BYTES


def disk_bytes(folder: Path) -> int:
    """Return the disk space of all files in a folder."""
    total = 0
    for file in filter(Path.is_file, folder.rglob("*")):
        with contextlib.suppress(FileNotFoundError):  # a running server deletes old files
            total += file.stat().st_blocks * 512
    return total

"""The servers that are compared: finding, starting and stopping them, and measuring their resources."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Self

import attrs

from chaos.etcd import NoEtcdError, find_etcd

STOP_SECONDS = 60.0
QUOTA_BYTES = 8 * 1024**3
"""More than any part writes, so that the storage quota is never reached."""

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


class BenchmarkError(Exception):
    """A measurement is impossible or has failed.  The message says why."""


@attrs.frozen
class Subject:
    """A server program.

    ``command`` is the beginning of its command line, and ``environment`` is added to that of this
    process.  ``revision`` says which source code it is.
    """

    label: str
    command: tuple[str, ...]
    environment: Mapping[str, str] = attrs.Factory(dict)
    revision: str = ""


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
    # Python keeps the compiled modules, as it does for an installed package.
    environment = {"PYTHONPATH": str(checkout), "PYTHONDONTWRITEBYTECODE": ""}
    return Subject(label, (sys.executable, "-P", "-m", "rusd"), environment, revision=revision)


def compiled(checkout: Path) -> Path:
    """Return the folder of the compiled build that fits the source in ``checkout``.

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


def free_port() -> int:
    """Return a free TCP port of the loopback interface.

    Port 0 can't be used instead, because etcd doesn't tell which port it gets.
    """
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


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


@attrs.define
class Server:
    """A server process and its data.  As a context manager, it kills the server and deletes the data.

    rusd and etcd get the same flags, and use their defaults for everything else.  So both sync
    every write.  ``initial_cluster`` is the value of that flag.  By default, the server is the only
    member.
    """

    subject: Subject
    folder: Path
    port: int = attrs.Factory(free_port)
    peer_port: int = attrs.Factory(free_port)
    name: str = "benchmark"
    initial_cluster: str = ""
    tls: TlsPort | None = None
    _process: subprocess.Popen[bytes] | None = None

    @property
    def address(self) -> str:
        """The ``host:port`` for clients."""
        return f"127.0.0.1:{self.port}"

    @property
    def peer_url(self) -> str:
        """The URL for the other members."""
        return f"http://127.0.0.1:{self.peer_port}"

    @property
    def pid(self) -> int:
        """The id of the process, which must have been launched."""
        assert self._process is not None, "not launched"
        return self._process.pid

    @property
    def runs(self) -> bool:
        """Whether the process is running."""
        return self._process is not None and self._process.poll() is None

    def launch(self) -> None:
        """Start the process without waiting for it."""
        self.folder.mkdir(parents=True, exist_ok=True)
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self.subject.command, *self._flags()],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment(),
                cwd=self.folder,
                start_new_session=True,  # Ctrl-C reaches only this process, which then stops the server
            )

    def check(self) -> None:
        """Raise :class:`BenchmarkError` with the end of the log if the process has ended."""
        assert self._process is not None, "not launched"
        if self._process.poll() is not None:
            tail = "\n".join(self._log.read_text(errors="replace").splitlines()[-20:])
            raise BenchmarkError(
                f"{self.subject.label} has exited with status {self._process.returncode}:\n{tail}"
            )

    def kill(self) -> None:
        """Send SIGKILL and wait for the end of the process, if it is running."""
        if self._process is not None:
            self._process.kill()
            self._process.wait(STOP_SECONDS)

    def stop(self) -> None:
        """Send SIGTERM and wait for the end of the process."""
        assert self._process is not None, "not launched"
        self._process.send_signal(signal.SIGTERM)
        self._process.wait(STOP_SECONDS)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    # -- resources --------------------------------------------------------------------

    def memory_bytes(self) -> int:
        """Return the resident memory.  It includes mapped files."""
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * _PAGE_BYTES

    def peak_memory_bytes(self) -> int:
        """Return the highest resident memory so far."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) * 1024
        raise BenchmarkError("this kernel doesn't report the peak memory (VmHWM)")

    def cpu_seconds(self) -> float:
        """Return the CPU time that the process has used so far, in user space and in the kernel."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / _TICKS_PER_SECOND

    def disk_bytes(self) -> int:
        """Return the disk space of all its files."""
        return sum(one.stat().st_blocks * 512 for one in self.folder.rglob("*") if one.is_file())

    # -- helpers ----------------------------------------------------------------------

    @property
    def _log(self) -> Path:
        return self.folder / "server.log"

    def _flags(self) -> list[str]:
        client_urls, tls_flags = f"http://{self.address}", []
        if self.tls is not None:
            client_urls += f",https://{self.tls.address}"
            tls_flags = [f"--cert-file={self.tls.cert}", f"--key-file={self.tls.key}"]
            if self.tls.grpc_only:
                tls_flags.append(f"--listen-client-http-urls=http://127.0.0.1:{free_port()}")
        return [
            f"--name={self.name}",
            f"--data-dir={self.folder / 'data'}",
            f"--listen-client-urls={client_urls}",
            f"--advertise-client-urls={client_urls}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={self.initial_cluster or f'{self.name}={self.peer_url}'}",
            f"--quota-backend-bytes={QUOTA_BYTES}",
            *tls_flags,
        ]

    def _environment(self) -> dict[str, str]:
        ours = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}
        return {**ours, **self.subject.environment}

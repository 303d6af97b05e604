"""Runs a real etcd binary for one test."""

import contextlib
import functools
import json
import os
import re
import secrets
import signal
import subprocess
import tempfile
import threading
import urllib.error
import urllib.request
from http import HTTPStatus
from pathlib import Path
from typing import Any, BinaryIO, Self

import trio

import rusd
from rusd.config.old_flags import GATE_FLAGS
from rusd.environment.system.ports import reserve_port
from rusd.testing.process import UNKNOWN_FLAG, Program, ServerProcess
from rusd.testing.settings import read_setting

START_SECONDS = 30.0
_STATUS_SECONDS = 2.0

_KEPT_VARIABLES = ("ETCD_UNSUPPORTED_ARCH",)  # without it, etcd 3.4 refuses to run on arm64

_NEEDS_FSYNC = re.compile(rb"etcd Version: 3\.(4\.(\d|1[0-5])\b|5\.0-(pre|alpha))")
"""The versions that don't write their WAL at all with ``--unsafe-no-fsync`` (etcd's PRs 12751 and 12752)."""

_NO_RESPONSE = (OSError, trio.BrokenResourceError, ValueError, KeyError)

_CLEANER = ("/bin/sh", "-c", 'trap "" HUP INT TERM; read -r line; rm -rf "$0" || { sleep 1; rm -rf "$0"; }')
"""Removes a folder when its stdin closes, even if this process is killed, because etcd fills 128 MB.

The second attempt is for an etcd that created a file just before its watchdog killed it.
"""


class EtcdProcess(ServerProcess):
    """A context manager that runs a real etcd binary, with its data in a temporary folder.

    ``settings`` are fields of :class:`rusd.Config`, which are converted to etcd flags.  The ``experimental-``
    prefix is added if an older etcd requires it.

    Raises :class:`rusd.StartError`, including etcd's log, if it can't start.
    """

    def __init__(self, path: str, **settings: Any) -> None:
        self._ports = [reserve_port(), reserve_port()]
        client_port, peer_port = (port.getsockname()[1] for port in self._ports)
        variables = {name: os.environ[name] for name in _KEPT_VARIABLES if name in os.environ}
        super().__init__(
            folder=Path(tempfile.gettempdir(), f"etcd-{secrets.token_hex(8)}"),
            program=Program(path, (path,), variables),
            name=settings.get("name", "default"),
            client_port=client_port,
            peer_port=peer_port,
        )
        self._settings = settings
        self._start_bytes = 0  # the length of the startup part of the log
        self._cleaner: subprocess.Popen[bytes] | None = None
        self._switching = threading.Lock()  # held while a test stops or restarts etcd
        self._is_stopped = False

    @property
    def log(self) -> str:
        """The lines that etcd has logged since it first served clients."""
        if not self.log_path.exists():
            return ""
        with self.open_log() as log:
            return log.read().decode(errors="replace")

    def open_log(self) -> BinaryIO:
        """Open the log file at the first line of :attr:`log`."""
        file = self.log_path.open("rb")
        file.seek(self._start_bytes)
        return file

    def settings(self) -> dict[str, Any]:
        path = self.program.name
        may_skip_fsync = _knows(path, "unsafe-no-fsync") and not _NEEDS_FSYNC.search(_version(path).stdout)
        fast = {"unsafe_no_fsync": True} if may_skip_fsync else {}
        settings = super().settings() | fast | self._settings
        if "log_level" in settings:  # the default logger of etcd 3.4 ignores the level
            settings.setdefault("logger", "zap")
        if "feature_gates" in settings and not _knows(path, "feature-gates"):  # before 3.6, each was a flag
            gates = read_setting("feature_gates", settings["feature_gates"])
            flags = {flag: str(gates[gate]).lower() for flag, gate in GATE_FLAGS.items() if gate in gates}
            if len(flags) == len(gates):
                del settings["feature_gates"]
                settings |= flags
        return settings

    def spell(self, flag: str) -> str:
        path, older = self.program.name, f"experimental-{flag}"
        is_given = flag.replace("-", "_") in self._settings
        return older if is_given and not _knows(path, flag) and _knows(path, older) else flag

    def __enter__(self) -> Self:
        try:
            self.begin()
            self.wait_until_started()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self._release_ports()
        cleaner, self._cleaner = self._cleaner, None
        if cleaner is not None:
            cleaner.communicate(b"\n")

    def begin(self) -> None:
        """Create the folder, and launch etcd.  Even if this fails, the caller must call ``__exit__``."""
        self._cleaner = subprocess.Popen(  # noqa: S603 - a constant
            [*_CLEANER, self.folder],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={"PATH": f"{os.defpath}:{os.environ.get('PATH', os.defpath)}"},
            process_group=0,
        )
        self.folder.mkdir(mode=0o700)
        self.launch()

    def launch_with(self, settings: dict[str, Any]) -> None:
        """Like :meth:`begin`, but with new ``settings``.  If etcd has run before, it keeps its data."""
        self._settings = settings
        if self._cleaner is None:
            self.begin()
        else:
            self.launch()
        self._is_stopped = False

    def signal_group(self, number: signal.Signals) -> None:
        """Send a signal to etcd, even if a script has started it.  The watchdog is never left paused."""
        self._is_stopped |= number == signal.SIGKILL
        if (guard := self._guard) is not None:
            with contextlib.suppress(OSError):
                os.killpg(guard.pid, number)
                os.kill(guard.pid, signal.SIGCONT)

    async def raft_status(self) -> dict[str, Any] | None:
        """Return the ``id``, ``term`` and ``lead`` of etcd's Raft node, or None if etcd doesn't respond.

        ``/debug/vars`` has them in all versions, and needs no login, unlike ``Maintenance/Status``.
        """
        hosts = read_setting("host_whitelist", self._settings.get("host_whitelist", ())) or ["localhost"]
        with trio.move_on_after(_STATUS_SECONDS), contextlib.suppress(*_NO_RESPONSE):
            async with await trio.open_tcp_stream("127.0.0.1", self.client_port) as stream:
                await stream.send_all(f"GET /debug/vars HTTP/1.0\r\nHost: {max(hosts)}\r\n\r\n".encode())
                response = b"".join([part async for part in stream])
            status: dict[str, Any] = json.loads(response.partition(b"\r\n\r\n")[2])["raft.status"]
            return status
        return None

    def wait_until_started(self) -> None:
        """After :meth:`begin`, wait until etcd serves clients."""
        self.wait_until(self._is_serving, START_SECONDS)
        self._start_bytes = self.log_path.stat().st_size

    def stop(self) -> None:
        """Kill the process on purpose, so that :meth:`find_death` doesn't report it."""
        with self._switching:
            self._is_stopped = True
            self.kill()

    def restart(self) -> None:
        """Kill the process, and wait until a new one serves the same data."""
        with self._switching:
            self._is_stopped = True
            self.kill()
            self.launch()
            self._is_stopped = False
            self.wait_until(self._is_serving, START_SECONDS)

    def find_death(self) -> str:
        """Return etcd's exit status and last log lines if it exited unexpectedly, otherwise ""."""
        process = self.process  # another thread may replace it
        if process is None or process.poll() is None or self._is_stopped or process is not self.process:
            return ""
        if process.returncode == 0:  # a client has removed it from its cluster
            return ""
        return f"{self.program.name} exited with status {process.returncode}:\n{self.log_tail()}"

    def _release_ports(self) -> None:
        for port in self._ports:
            port.close()

    def _is_serving(self) -> bool:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"{self.url}/health", timeout=START_SECONDS):
                return True
        except urllib.error.HTTPError as error:
            # etcd answers only after its first election, so it is unhealthy only because of an alarm.
            with error:
                return error.code == HTTPStatus.SERVICE_UNAVAILABLE
        except OSError:  # it doesn't listen yet
            return False


def _knows(path: str, flag: str) -> bool:
    """Return whether the etcd at ``path`` accepts ``flag``, by trying it, because --help is incomplete."""
    return UNKNOWN_FLAG.encode() not in _version(path, f"--{flag}=").stderr


@functools.cache
def _version(path: str, *flags: str) -> subprocess.CompletedProcess[bytes]:
    try:
        return subprocess.run(  # noqa: S603 - the caller chooses the program
            [path, "--version", *flags], capture_output=True, timeout=START_SECONDS, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise rusd.StartError(f"cannot run {path}: {getattr(error, 'strerror', error)}") from error

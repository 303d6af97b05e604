"""Runs rusd or etcd as a subprocess, for tests, chaos tests and benchmarks.  Both take the same flags."""

import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import attrs

import rusd
from rusd.base.private_files import private
from rusd.base.words import last_lines
from rusd.config import FLAGS
from rusd.isolation import caller_environment, own_environment, python_variables
from rusd.testing.kit import member_settings
from rusd.testing.ports import free_port

POLL_SECONDS = 0.01
STOP_SECONDS = 120.0
UNKNOWN_FLAG = "flag provided but not defined"

_RUSD = (sys.executable, "-P", "-m", "rusd")
"""The command that runs rusd.

``-P`` keeps Python from importing from the current folder, which may be a checkout with another build.
"""

_FOR_OTHERS = ("ETCD", "GOFAIL_HTTP", "NOTIFY_SOCKET")
"""Prefixes of the environment variables that a server doesn't inherit.

The server would treat them as its own settings, or as a request to notify systemd.
"""

GUARD = ("/bin/sh", "-c", "trap '' HUP; read -r line; kill -s KILL 0")
"""A watchdog that kills its process group when its stdin closes, no matter how this process exits.

Linux's PR_SET_PDEATHSIG would kill the server when the thread that started it exits.  It also needs a fork,
which grpcio doesn't always survive.
"""


@attrs.frozen
class Program:
    """A server executable.

    ``command`` is the beginning of its command line, and ``environment`` holds extra environment variables.
    """

    name: str
    command: tuple[str, ...]
    environment: Mapping[str, str] = attrs.Factory(dict)

    def variables(self) -> dict[str, str]:
        """Return the full environment to run the program in.

        Programs other than this rusd inherit the caller's environment, because they may need the project's
        variables.
        """
        inherited = own_environment() if self.command == _RUSD else caller_environment()
        kept = {name: value for name, value in inherited.items() if not name.startswith(_FOR_OTHERS)}
        return {**kept, **self.environment}


def this_rusd() -> Program:
    """Return the rusd that this process has imported."""
    return Program("rusd", _RUSD, python_variables())


@attrs.define(eq=False, kw_only=True)
class ServerProcess:
    """A server subprocess on the loopback interface, with fixed ports, and its data and log in ``folder``.

    It can be launched repeatedly, and it never outlives this process.  Ctrl-C doesn't reach it.  By default,
    it is the only member, and advertises the addresses that it listens on.
    """

    folder: Path
    program: Program = attrs.Factory(this_rusd)
    name: str = "default"
    scheme: str = "http"
    client_port: int = attrs.Factory(free_port)
    peer_port: int = attrs.Factory(free_port)
    advertised_client_port: int = 0
    advertised_peer_url: str = ""
    initial_cluster: Sequence[str] = ()
    """All members, each as ``NAME=URL``."""
    token: str = ""
    existing: bool = False
    """Whether the member joins an existing cluster."""
    process: subprocess.Popen[bytes] | None = attrs.field(default=None, init=False)
    """The most recently launched process."""
    paused: bool = attrs.field(default=False, init=False)
    _guard: subprocess.Popen[bytes] | None = attrs.field(default=None, init=False)

    @property
    def address(self) -> str:
        """The ``host:port`` for clients."""
        return f"127.0.0.1:{self.client_port}"

    @property
    def url(self) -> str:
        """The URL for clients."""
        return f"{self.scheme}://{self.address}"

    @property
    def peer_url(self) -> str:
        """The URL that other members connect to."""
        return self.advertised_peer_url or f"{self.scheme}://127.0.0.1:{self.peer_port}"

    @property
    def data_dir(self) -> Path:
        """The member's data directory."""
        return self.folder / "data"

    @property
    def log_path(self) -> Path:
        """The log file, which collects the output of every launch."""
        return self.folder / "server.log"

    @property
    def pid(self) -> int:
        """The process id.  Only valid once the process has been launched."""
        assert self.process is not None, "not launched"
        return self.process.pid

    @property
    def running(self) -> bool:
        """Whether the process exists.  It may be paused."""
        if self.process is not None and self.process.poll() is None:
            return True
        self.kill()  # cleans up the watchdog
        return False

    def settings(self) -> dict[str, Any]:
        """Return the :class:`rusd.Config` fields to pass as flags.  Every etcd 3 release supports them."""
        settings = member_settings(self.name, self.url, self.peer_url, self.initial_cluster) | {
            "data_dir": str(self.data_dir),
            "listen_peer_urls": f"{self.scheme}://127.0.0.1:{self.peer_port}",
        }
        if self.advertised_client_port:
            settings["advertise_client_urls"] = f"{self.scheme}://127.0.0.1:{self.advertised_client_port}"
        if self.token:
            settings["initial_cluster_token"] = self.token
        if self.existing:
            settings["initial_cluster_state"] = "existing"
        return settings

    def flags(self, more: Sequence[str] = ()) -> list[str]:
        """Return the server's command-line flags, followed by ``more``."""
        flags = []
        for field, value in self.settings().items():
            name = field.replace("_", "-")
            text = value if isinstance(value, str) else FLAGS[name].kind.show(value)
            flags.append(f"--{self.spell(name)}={text}")
        return [*flags, *more]

    def spell(self, flag: str) -> str:
        """Translate an etcd 3.7 flag name to the name that this program uses."""
        return flag

    def launch(self, more: Sequence[str] = (), prepare: Callable[[], None] | None = None) -> None:
        """Start the process with the additional flags ``more``, without waiting for it to be ready.

        ``prepare`` is called in the child process, and must not take any locks.  Raises
        :class:`rusd.StartError` if the program is already running or can't be run.
        """
        if self.running:
            raise rusd.StartError(f"{self.program.name} is already running")
        command = [*self.program.command, *self.flags(more)]
        self.folder.mkdir(parents=True, exist_ok=True)
        nothing = subprocess.DEVNULL
        with open(self.log_path, "ab", opener=private) as log:
            guard = subprocess.Popen(  # noqa: S603 - a constant
                GUARD, stdin=subprocess.PIPE, stdout=nothing, stderr=nothing, process_group=0
            )
            try:
                self.process = subprocess.Popen(  # noqa: S603 - the caller chooses the program
                    command,
                    stdin=nothing,
                    stdout=log,
                    stderr=log,
                    env=self.program.variables(),
                    process_group=guard.pid,
                    preexec_fn=prepare,  # noqa: PLW1509 - see above
                )
            except OSError as error:
                guard.communicate()
                raise rusd.StartError(f"cannot run {command[0]}: {error.strerror}") from error
            self._guard = guard

    def wait_until(self, is_ready: Callable[[], bool], seconds: float) -> None:
        """Wait until ``is_ready()`` returns true.

        Raises :class:`rusd.StartError` if the process exits first.  If it still isn't ready after
        ``seconds``, it is killed, and the same error is raised.
        """
        deadline = time.monotonic() + seconds
        while not is_ready():
            self.check()
            if time.monotonic() > deadline:
                self.kill()
                raise rusd.StartError(
                    f"{self.program.name} is still not ready after {seconds:g} s:\n{self.log_tail()}"
                )
            time.sleep(POLL_SECONDS)

    def check(self) -> None:
        """Raise :class:`rusd.StartError` with the tail of the log if the process has exited."""
        if not self.running and self.process is not None:
            status = self.process.returncode
            raise rusd.StartError(f"{self.program.name} exited with status {status}:\n{self.log_tail()}")

    def log_tail(self, lines: int = 40) -> str:
        """Return the last lines of the log.

        If the server rejected an unknown flag, return only that error, because the last lines would show
        nothing but the help text that follows it.
        """
        if not self.log_path.exists():
            return "(no log)"
        log = self.log_path.read_text(errors="replace").splitlines()
        tail = "\n".join(last_lines(log, lines))
        return next((line for line in log if line.startswith(UNKNOWN_FLAG)), tail)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal, if the process exists.  A paused process is resumed so that it receives it."""
        if self.process is not None and self.running:
            self.process.send_signal(number)
            if self.paused and number != signal.SIGSTOP:
                self.process.send_signal(signal.SIGCONT)
            self.paused = number == signal.SIGSTOP

    def terminate(self) -> int:
        """Send SIGTERM, and return the exit status.  Raises :class:`subprocess.TimeoutExpired`."""
        assert self.process is not None, "not launched"
        self.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(STOP_SECONDS)
        finally:
            self.kill()

    def kill(self) -> None:
        """Send SIGKILL, if the process exists, and wait for it to exit."""
        if self.process is not None:
            self.process.kill()
            self.process.wait(STOP_SECONDS)
        guard, self._guard, self.paused = self._guard, None, False
        if guard is not None:
            guard.communicate(b"\n")  # If the server was a script, this also kills its children.

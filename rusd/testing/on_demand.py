"""``rusd cluster --on-demand``: one process for a suite, which starts a new server for each test.

Starting Python and importing rusd takes about fifty times as long as starting a server.  Each server has its
own ports, data, faults and control API.  They share only the event loop, which saves a thread for each.
"""

import contextlib
import itertools
import os
import select
import signal
import stat
import threading
import time
from collections.abc import Callable, Sequence

import trio

import rusd
from rusd.base.groups import leaves
from rusd.base.printable import printable
from rusd.control.api import ControlPort
from rusd.control.routes import CommandRoutes
from rusd.environment import LogSink
from rusd.environment.network import raise_descriptor_limit
from rusd.server.ready_file import STANDARD_OUTPUT, end_with_parent, write_ready_file
from rusd.testing.control_port import start_control
from rusd.testing.garbage import StoppedServers, free_data, raft_log_bytes
from rusd.testing.member import RecentLines
from rusd.testing.served_cluster import ServedCluster

MAX_SERVERS = 64
"""The maximum number of servers running in one process.  A cluster counts as one."""

_ENDING_SECONDS = 1.0
"""The grace period for a clean exit after stdin is closed."""

_RESPONSE_SECONDS = 0.001
"""How long to wait after a stop before collecting garbage, so that the response is sent first."""

_KEPT_LOG_LINES = 10_000

_INPUT = 0
_PIPE_BYTES = 1 << 16

Maker = Callable[[Sequence[str], LogSink], ServedCluster]
"""Creates a cluster from ``rusd cluster`` flags and a log sink that replaces its stderr.

Raises :class:`ValueError` for invalid flags.
"""


class _Server:
    """The task that runs one ``cluster``.  It never raises, because that would stop the other servers."""

    def __init__(self, cluster: ServedCluster, kept_log: RecentLines | None) -> None:
        self.cluster = cluster
        self.kept_log = kept_log
        self.failure = ""
        self.settled = trio.Event()  # set once it is serving or has failed to start
        self.must_stop = trio.Event()
        self.ended = trio.Event()

    async def run(self) -> None:
        try:
            await self.cluster.serve_here(self._wait_for_stop)
        except* Exception as group:
            error = leaves(group)[0]
            self.failure = str(error) if isinstance(error, rusd.StartError | OSError) else repr(error)
        finally:
            self.settled.set()
            self.ended.set()

    def members(self) -> list[rusd.Server]:
        return [member.server for member in self.cluster if member.server]

    async def _wait_for_stop(self) -> None:
        self.settled.set()
        await self.must_stop.wait()


class Servers:
    """Starts and stops up to ``max_servers`` servers, which ``make`` creates and ``nursery`` runs."""

    def __init__(
        self,
        make: Maker,
        stderr: LogSink,
        nursery: trio.Nursery,
        max_servers: int = MAX_SERVERS,
        stopped: StoppedServers | None = None,
    ) -> None:
        self._make = make
        self._stderr = stderr
        self._nursery = nursery
        self._max_servers = max_servers
        self._ids = itertools.count(1)
        self._servers: dict[int, _Server] = {}
        self._stopped = stopped or StoppedServers()
        self._freeing = 0  # the number of stopped servers whose data is being freed

    async def start(
        self, members: int | None = None, flags: list[str] | None = None, keep_log: bool = False
    ) -> dict[str, object]:
        """Start a server, and return its ready file contents, its ``id`` and any ``warnings`` about its
        flags.

        If ``keep_log`` is true, the log is buffered instead of written to stderr, so that tests can share
        this process without mixing their logs.  Raises :class:`ValueError` if the server can't start.
        """
        if len(self._servers) >= self._max_servers:
            raise ValueError(
                f"this process has reached its limit of {self._max_servers} servers; send /stop at the end "
                f"of each test, or start a second process. Running servers: {self._listed()}"
            )
        number = next(self._ids)
        if self._is_idle():
            self._stopped.collect_while_idle()
        all_flags = [*(flags or ()), *([] if members is None else [f"--members={members}"])]
        kept_log = RecentLines(_KEPT_LOG_LINES) if keep_log else None
        try:
            cluster = self._make(all_flags, kept_log or self._stderr)
        except (OSError, rusd.StartError) as error:
            raise ValueError(f"the server can't start: {error}") from error
        server = self._servers[number] = _Server(cluster, kept_log)
        self._nursery.start_soon(server.run, name=f"server {number}")
        await server.settled.wait()
        if server.ended.is_set():
            self._forget(number)
            raise ValueError(f"the server can't start: {server.failure}")
        warnings = [printable(text) for text in cluster.warnings]
        for text in () if keep_log else warnings:
            self._stderr.write(f"rusd cluster: {text}")
        return cluster.describe() | {"warnings": warnings, "pid": os.getpid(), "id": number}

    async def stop(self, server: int) -> dict[str, object] | None:
        """Stop a server, and free its ports and files.  With ``keep_log``, return ``log`` and ``hints``.

        Raises :class:`ValueError` if the id is unknown or the server had failed.
        """
        stopping = self._servers.get(server)
        if stopping is None:
            raise ValueError(
                f"there is no server {server}; pass the id that /start returned. "
                f"Running servers: {self._listed()}"
            )
        stopping.must_stop.set()
        await stopping.ended.wait()
        self._forget(server)
        log = str(stopping.kept_log or "")
        if stopping.failure:
            raise ValueError(
                f"the server was stopped, but had already failed: {stopping.failure}\n{log}".rstrip()
            )
        return None if stopping.kept_log is None else {"log": log, "hints": stopping.cluster.last_hints()}

    def remove_files(self) -> None:
        """Remove all servers' files before the process exits.  Safe to call from any thread."""
        for server in list(self._servers.values()):
            server.cluster.remove_files()

    def _listed(self) -> str:
        return ", ".join(map(str, self._servers)) or "none"

    def _is_idle(self) -> bool:
        return not self._servers and not self._freeing

    def _forget(self, number: int) -> None:
        if server := self._servers.pop(number, None):
            server.cluster.free_calls()
            self._freeing += 1
            self._nursery.start_soon(self._free, server.members())

    async def _free(self, members: list[rusd.Server]) -> None:
        """Free a stopped server now, so that the next test doesn't have to wait for that."""
        kept_bytes = sum(map(raft_log_bytes, members))
        while members:  # a reference that is left here would keep the server from being collected
            await free_data(members.pop())
        self._freeing -= 1
        self._stopped.add(kept_bytes)
        await trio.sleep(_RESPONSE_SECONDS)
        if self._is_idle():
            self._stopped.collect_while_idle()
        else:
            self._stopped.collect_beside([*each.members() for each in self._servers.values()])


async def serve_on_demand(
    port: ControlPort, make: Maker, stderr: LogSink, ready_file: str, with_parent: bool
) -> int:
    """Serve ``/start`` and ``/stop`` on ``port`` until a signal arrives, and return the signal number.

    ``stderr`` must not block, because many callers never read that stream.

    If the API can't start, raises :class:`rusd.StartError` in an exception group.
    """
    raise_descriptor_limit()
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with trio.open_nursery() as nursery:
            servers = Servers(make, stderr, nursery)
            routes = CommandRoutes({"/start": servers.start, "/stop": servers.stop})
            await start_control(nursery, port, routes)
            # Check before writing the ready file, because the caller may close the pipe right after reading
            # it.
            ends_with_input = _is_pipe(_INPUT)
            if ends_with_input and _is_at_end(_INPUT) and not _is_orphan():  # as in GitHub Actions
                stderr.write(
                    "rusd cluster: standard input is already closed, so rusd exits with its parent instead"
                )
                ends_with_input, with_parent = False, True
            write_ready_file(ready_file, {"control_url": port.url, "control_token": port.token})
            if ready_file == STANDARD_OUTPUT:
                os.dup2(2, 1)  # the caller reads only that one line, so a log there would fill the pipe
            nursery.start_soon(end_with_parent, ready_file, with_parent)
            if ends_with_input:
                threading.Thread(target=_end_with_input, args=[servers], name="input", daemon=True).start()
            received = await anext(signals)
            nursery.cancel_scope.cancel()
    return received


def _is_orphan() -> bool:
    """Return whether the parent exited while this process was starting, so that it was reparented.

    A process is in the same session as its original parent, unless it is a session leader.
    """
    with contextlib.suppress(OSError):
        return os.getsid(0) not in (os.getpid(), os.getsid(os.getppid()))
    return False


def _is_pipe(descriptor: int) -> bool:
    mode = os.fstat(descriptor).st_mode
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)  # Node's pipes are sockets


def _is_at_end(descriptor: int, *, wait: bool = False) -> bool:
    """Discard pending data from a pipe, and return whether its other end is closed.

    If ``wait`` is true, first wait for data or EOF.  The pipe may be non-blocking, as under Node.
    """
    try:
        for timeout in (None if wait else 0, 0):  # the first read may return data, and the second EOF
            if select.select([descriptor], [], [], timeout)[0] and not os.read(descriptor, _PIPE_BYTES):
                return True
    except BlockingIOError:  # another process has read the data
        return False
    except OSError:
        return True
    return False


def _end_with_input(servers: Servers) -> None:
    """Exit the process when its stdin pipe is closed, even if a server hangs.

    The system closes the pipe as soon as the test program exits, even after ``kill -9``.
    """
    while not _is_at_end(_INPUT, wait=True):
        pass
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(_ENDING_SECONDS)
    servers.remove_files()
    os._exit(1)

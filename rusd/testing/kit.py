"""A test configuration and environment for :func:`rusd.serve`, and hooks to intervene in the server."""

import json
import random
from collections.abc import Sequence
from typing import Any

import trio

from rusd.config import Config
from rusd.environment import (
    Clock,
    Disk,
    Environment,
    Hooks,
    RealClock,
    SocketTransport,
    Threads,
    Transport,
    WorkerThreads,
)
from rusd.environment.memory import MemoryDisk
from rusd.testing.settings import read_setting


class ListSink:
    """A :class:`~rusd.environment.LogSink` that keeps all lines of a server's log.

    Attributes:
        lines: The lines as text, oldest first.
    """

    def __init__(self) -> None:
        self.lines: list[str] = []

    def write(self, line: str) -> None:
        self.lines.append(line)

    def events(self, message: str | None = None) -> list[dict[str, Any]]:
        """Return the log lines as dictionaries: all of them, or those whose "msg" is ``message``.

        This raises :class:`ValueError` unless the log format is "json".  That is the default for
        :func:`local_config`, but :class:`~rusd.testing.Etcd` needs the setting ``log_format="json"``.
        """
        parsed: list[dict[str, Any]] = [json.loads(line) for line in self.lines]
        return [event for event in parsed if message is None or event["msg"] == message]


class ApplyGate(Hooks):
    """:class:`~rusd.environment.Hooks` that keep the server from applying committed log entries while the
    gate is closed.

    Meanwhile, writes reach the disk but aren't answered.  Linearizable reads wait, and serializable reads see
    the state from before the writes.

    A new gate is open.  Pass it as ``hooks`` to :func:`make_environment`, and call its methods in the
    server's event loop.
    """

    def __init__(self) -> None:
        self._open = trio.Event()
        self._open.set()
        self.waiting = trio.Event()
        """A ``trio.Event`` that is set as soon as an entry waits at the closed gate.  :meth:`close` replaces
        it, so read it after that call.
        """

    def close(self) -> None:
        """Hold back all entries from now on.  Does nothing if the gate is already closed."""
        if self._open.is_set():
            self._open = trio.Event()
            self.waiting = trio.Event()

    def open(self) -> None:
        """Let the entries through."""
        self._open.set()

    async def before_apply(self, first_index: int, last_index: int) -> None:
        if not self._open.is_set():
            self.waiting.set()
        await self._open.wait()


def member_settings(
    name: str, url: str, peer_url: str, initial_cluster: Sequence[str] = ()
) -> dict[str, Any]:
    """Return the fields of :class:`~rusd.Config` for a member that listens on these URLs and advertises them.

    ``initial_cluster`` lists each member as ``NAME=URL``.  By default, this member is the only one.
    """
    return {
        "name": name,
        "listen_client_urls": url,
        "advertise_client_urls": url,
        "listen_peer_urls": peer_url,
        "initial_advertise_peer_urls": peer_url,
        "initial_cluster": ",".join(initial_cluster) or f"{name}={peer_url}",
    }


def local_config(**settings: Any) -> Config:
    """Return the configuration for an in-memory member that listens on free loopback ports.  It logs only
    warnings and errors.

    Args:
        **settings: Fields of :class:`~rusd.Config`, which replace these defaults.  For example,
            ``data_dir="one.etcd"`` keeps the data in that directory.  Strings are parsed like flag values, so
            ``"false"`` and ``"1s"`` work too.

    Raises:
        TypeError: There is no such field.
        ValueError: A value is one that the flag would reject.

    Example:
        import rusd.testing

        config = rusd.testing.local_config(max_txn_ops=10)
        assert config.data_dir == ":memory:"
    """
    any_port = "http://127.0.0.1:0"
    defaults = member_settings("default", any_port, any_port) | {"data_dir": ":memory:", "log_level": "warn"}
    return Config(**{name: read_setting(name, value) for name, value in (defaults | settings).items()})


def make_environment(
    *,
    clock: Clock | None = None,
    disk: Disk | None = None,
    transport: Transport | None = None,
    seed: int = 0,
    hooks: Hooks | None = None,
    log_sink: ListSink | None = None,
    threads: Threads | None = None,
) -> Environment:
    """Return an environment for :func:`rusd.serve` with the given fakes.

    Args:
        clock: The server's clock, such as a :class:`ManualClock`.  Defaults to the real clock.
        disk: The server's disk.  Defaults to a new :class:`MemoryDisk`.  The server uses it only if its
            ``data_dir`` setting isn't ``:memory:``.
        transport: The network, such as a :class:`MemoryTransport`.  None means real sockets.
        seed: The seed for the server's random number generator.
        hooks: Callbacks for rusd's own tests.  This argument is internal, and may change.
        log_sink: Where to write the log.  Defaults to a new :class:`ListSink`, which you can read as
            ``environment.log_sink``.
        threads: Runs blocking calls.  None means real threads.

    Example:
        import rusd.testing
        import trio

        async def main():
            disk = rusd.testing.MemoryDisk()
            environment = rusd.testing.make_environment(disk=disk)
            async with rusd.serve(rusd.testing.local_config(data_dir="/data"), environment):
                assert disk.exists("/data")

        trio.run(main)
    """
    return Environment(
        clock=clock or RealClock(),
        disk=disk or MemoryDisk(),
        transport=transport or SocketTransport(),
        random=random.Random(seed),
        log_sink=log_sink or ListSink(),
        hooks=hooks or Hooks(),
        threads=threads or WorkerThreads(),
    )

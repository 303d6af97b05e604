"""One server that runs in the test's own event loop, with in-memory connections.

``async with running(...) as etcd`` yields an :class:`Etcd`.  ``await etcd.call("KV/Put", request)`` makes a
unary call, and ``etcd.open("Watch/Watch")`` opens a stream.  The server's time stands still unless the test
advances ``etcd.clock``, so nothing depends on the speed of the machine.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import attrs
import trio
import trio.testing

import rusd
from rusd.environment import Disk, Environment, Hooks, Threads
from rusd.rpc.net import Client
from rusd.testing import ListSink, ManualClock, MemoryTransport, local_config, make_environment
from tests.support.calls import Calls, connected
from tests.support.cluster import assert_no_bug
from tests.support.invariants import check_nothing_is_left
from tests.support.waiting import until

NEVER = 120.0
"""A test fails as hanging after this many seconds."""


@attrs.frozen
class Etcd(Calls):
    """A running server, and a client that is connected to it."""

    server: rusd.Server
    client: Client
    environment: Environment
    clock: ManualClock
    sink: ListSink
    started_after: int = 0
    """How many lines the server logged while it started."""

    def events(self) -> list[dict[str, Any]]:
        """Return what the server has logged since it started."""
        return self.sink.events()[self.started_after :]

    async def until(self, condition: Callable[[], bool]) -> None:
        """Let other tasks run until ``condition`` is true."""
        await until(condition, every=0)

    async def until_logged(self, message: str) -> None:
        """Let other tasks run until the server has logged ``message``.

        Most messages are logged only with ``log_level="info"``.
        """
        seen = 0
        while True:
            # Parsing the log on every iteration would take the GIL from the threads that the server is
            # waiting for.
            while len(self.sink.lines) == seen:
                await trio.lowlevel.checkpoint()
            seen = len(self.sink.lines)
            if self.sink.events(message):
                return

    async def pass_time(self, seconds: float) -> None:
        """Advance the server's clock, and wait until all tasks are blocked again."""
        self.clock.advance(seconds)
        await trio.testing.wait_all_tasks_blocked()


@asynccontextmanager
async def running(
    *,
    clock: ManualClock | None = None,
    disk: Disk | None = None,
    hooks: Hooks | None = None,
    threads: Threads | None = None,
    seed: int = 0,
    seconds: float = NEVER,
    **settings: Any,
) -> AsyncIterator[Etcd]:
    """Run a server with ``settings``, which are ``Config`` fields.

    It keeps its data on ``disk`` if one is passed, and otherwise in memory.  The block fails with
    ``trio.TooSlowError`` after ``seconds``, and with ``AssertionError`` after a leak or a logged bug.
    """
    clock, sink = clock or ManualClock(), ListSink()
    if disk is not None:
        settings.setdefault("data_dir", "/data")
    environment = make_environment(
        clock=clock,
        disk=disk,
        transport=MemoryTransport(),
        seed=seed,
        hooks=hooks,
        log_sink=sink,
        threads=threads,
    )
    with trio.fail_after(seconds):
        async with (
            rusd.serve(local_config(**settings), environment) as server,
            connected(server, environment) as calls,
        ):
            yield Etcd(server, calls.client, environment, clock, sink, len(sink.lines))
    check_nothing_is_left(server.components)
    assert_no_bug(sink.lines)

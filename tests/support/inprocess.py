"""One server in the test's own event loop, on connections in memory, and every call by its name.

``async with running(...) as etcd`` gives an :class:`Etcd`: ``await etcd.call("KV/Put", request)`` is a
unary call, ``etcd.open("Watch/Watch")`` a stream.  Time stands still unless ``etcd.clock`` is advanced, so
nothing here depends on how fast the machine is.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import attrs
import trio
import trio.testing

import rusd
from rusd.environment import Disk, Environment, Hooks
from rusd.rpc.net import Client
from rusd.testing import ListSink, ManualClock, MemoryTransport, local_config, make_environment
from tests.support.calls import Calls, connected

NEVER = 120.0
"""Seconds after which a test that hangs gives up."""


@attrs.frozen
class Etcd(Calls):
    """A running server and a client of it."""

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
        """Let others run until ``condition`` holds."""
        while not condition():
            await trio.lowlevel.checkpoint()

    async def until_logged(self, message: str) -> None:
        """Let others run until the server has logged ``message``.  Most messages are logged only with
        ``log_level="info"``.
        """
        seen = 0
        while True:
            # Parsing the log in every turn would take the GIL from the threads that the server waits for.
            while len(self.sink.lines) == seen:
                await trio.lowlevel.checkpoint()
            seen = len(self.sink.lines)
            if self.sink.events(message):
                return

    async def pass_time(self, seconds: float) -> None:
        """Move the clock and let everybody do what is due."""
        self.clock.advance(seconds)
        await trio.testing.wait_all_tasks_blocked()


@asynccontextmanager
async def running(
    *,
    clock: ManualClock | None = None,
    disk: Disk | None = None,
    hooks: Hooks | None = None,
    seed: int = 0,
    seconds: float = NEVER,
    **settings: Any,
) -> AsyncIterator[Etcd]:
    """A server with ``settings`` (fields of ``Config``); on ``disk`` if one is given, else in memory.

    It gives up after ``seconds``.
    """
    clock, sink = clock or ManualClock(), ListSink()
    if disk is not None:
        settings.setdefault("data_dir", "/data")
    environment = make_environment(
        clock=clock, disk=disk, transport=MemoryTransport(), seed=seed, hooks=hooks, log_sink=sink
    )
    with trio.fail_after(seconds):
        async with (
            rusd.serve(local_config(**settings), environment) as server,
            connected(server, environment) as calls,
        ):
            yield Etcd(server, calls.client, environment, clock, sink, len(sink.lines))

"""Calls from the gateway to the gRPC side of the same server.

They take the same way as the calls of gRPC clients, from the frames on, but through memory instead of a
socket.  So everything that holds for gRPC clients holds for the gateway too: limits, access control, the
refusals of a learner, and what happens when the server stops.

A connection serves one HTTP request at a time, and is then kept for the next one.  So a client that doesn't
read its answers delays only itself.

The tasks that serve them start with the first request, because most servers are never asked over HTTP.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import attrs
import trio

from rusd.environment.memory_network import MemoryTransport
from rusd.rpc.grpc import Code, StatusError
from rusd.rpc.net.limits import ConnectionLimits

if TYPE_CHECKING:
    from rusd.base.logs import Logger
    from rusd.environment import Environment, Listener
    from rusd.rpc.net import Server
    from rusd.rpc.net.client import Client

CLIENT_NAME = "rusd-client"
"""The metadata with the name that a test has given to the HTTP client (:mod:`rusd.control.addresses`)."""

_HOST = "gateway"
_PORT = 1


class _Connection:
    """A connection that stays open until ``closed`` is set."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.closed = trio.Event()


class InternalCalls:
    """Makes connections to ``server``, which has the gRPC methods, and serves them.  Owns their tasks."""

    def __init__(self, server: Server, environment: Environment, log: Logger) -> None:
        self.server = server
        self.most_idle = 8
        """How many connections are kept for later requests."""
        self._environment = environment
        self._log = log
        self._network = MemoryTransport()
        self._idle: list[_Connection] = []
        self._nursery: trio.Nursery | None = None
        self._unserved: Listener | None = None  # until the first request

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        self._unserved = await self._network.listen(_HOST, _PORT)
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    @asynccontextmanager
    async def client(self) -> AsyncIterator[Client]:
        """Lend a connection to the body of ``async with``.

        Raises :class:`StatusError` if the server is stopping.
        """
        connection = await self._take()
        try:
            yield connection.client
        finally:
            if connection.client.engine.accepts_calls and len(self._idle) < self.most_idle:
                self._idle.append(connection)
            else:
                connection.closed.set()

    async def _take(self) -> _Connection:
        while self._idle:
            connection = self._idle.pop()
            if connection.client.engine.accepts_calls:
                return connection
            connection.closed.set()
        if self._nursery is None:
            raise StatusError(Code.UNAVAILABLE, "etcdserver: server is starting")
        if self._unserved is not None:
            listener, self._unserved = self._unserved, None
            if self.server.is_draining:
                listener.close()
            else:
                self._nursery.start_soon(self.server.serve, listener, name="serve the calls of the gateway")
        try:
            opened: _Connection = await self._nursery.start(self._keep_open, name="connection of the gateway")
        except OSError:
            raise StatusError(Code.UNAVAILABLE, "etcdserver: server stopped") from None
        return opened

    async def _keep_open(self, task_status: trio.TaskStatus[_Connection]) -> None:
        from rusd.rpc.net.client import DEFAULT_LIMITS, over

        channel = await self._network.connect(_HOST, _PORT)
        # The HTTP connection counts this window for a client that does not read.
        limits = attrs.evolve(DEFAULT_LIMITS, stream_window=ConnectionLimits().stream_window)
        async with over(channel, self._environment, _HOST, self._log, limits=limits) as client:
            connection = _Connection(client)
            task_status.started(connection)
            await connection.closed.wait()

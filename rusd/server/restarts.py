"""A server that the control API can stop and restart within the same process."""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import attrs
import trio

from rusd.environment.system.ports import ports_kept
from rusd.server.server import Server, serve
lazy from rusd.base.logs import Logger
lazy from rusd.config import Config, Url
lazy from rusd.environment import Environment
lazy from rusd.server.components import Components

_MAJORITY_SECONDS = 3.0


class Restartable:
    """Runs successive servers with the same ports and data.  Created by :func:`serve_restartable`."""

    server: Server
    """The most recent server that finished starting and served clients."""

    def __init__(self) -> None:
        self._serving = trio.Event()
        self._must_end = trio.Event()
        self._ended = trio.Event()
        self._may_start = trio.Event()
        self._may_start.set()
        self._is_last = False
        self._scope = trio.CancelScope()
        self._starting = trio.CancelScope()

    @property
    def components(self) -> Components:
        """The components of :attr:`server`."""
        return self.server.components

    async def restart(self) -> None:
        """Drop all connections, restart the server, and wait until it is serving clients."""
        if self._serving.is_set():
            self._serving = trio.Event()
            self._must_end.set()
        await self._serving.wait()

    async def kill(self) -> None:
        """Drop all connections, and wait until the server has stopped.  Call :meth:`start` afterwards."""
        if not self._serving.is_set():  # it is still starting, and may wait for other members forever
            self._starting.cancel()
        else:
            self._serving = trio.Event()
        self._ended, self._may_start = trio.Event(), trio.Event()
        self._must_end.set()
        await self._ended.wait()

    async def start(self) -> None:
        """Restart the server after :meth:`kill`, and wait until it is serving clients.

        In a multi-member cluster, this waits only a few seconds, because the other members may be down too.
        """
        self._may_start.set()
        is_alone = len(self.components.context.machine.members.all()) == 1
        with trio.move_on_after(math.inf if is_alone else _MAJORITY_SECONDS):
            await self._serving.wait()

    async def drain(self) -> None:
        """Let in-flight client calls finish.  See :meth:`rusd.Server.drain`."""
        if self._serving.is_set():
            await self.server.drain()

    def stop(self) -> None:
        """Stop the server permanently, so that :meth:`run` returns."""
        self._is_last = True
        self._must_end.set()
        if not self._serving.is_set():  # startup may wait forever for other members
            self._scope.cancel()

    async def run(self, config: Config, environment: Environment, log: Logger) -> None:
        """Serve until :meth:`stop` is called.  Raises the same errors as :func:`rusd.serve`."""
        memory = None
        with self._scope:
            while not self._is_last:
                with trio.CancelScope() as self._starting:
                    async with serve(config, environment, log=log, memory=memory) as self.server:
                        self._must_end = trio.Event()
                        if self._may_start.is_set():  # unless kill() was called at the last moment
                            self._serving.set()
                            await self._must_end.wait()
                inputs = self.components.inputs  # this configuration has real ports in place of port 0
                config, memory = attrs.evolve(inputs.config, force_new_cluster=False), inputs.environment.disk
                self._ended.set()
                if not self._may_start.is_set():
                    with ports_kept(tcp_addresses(*config.listen_client_urls, *config.listen_peer_urls)):
                        await self._wait_for_start()

    async def _wait_for_start(self) -> None:
        while not self._may_start.is_set():
            self._ended.set()  # kill() may be called again before this task notices start()
            await self._may_start.wait()


def tcp_addresses(*urls: Url) -> list[tuple[str, int]]:
    """Return the host and the port of each URL that is not a Unix socket."""
    return [(url.host, url.port) for url in urls if not url.is_unix]


@asynccontextmanager
async def serve_restartable(
    config: Config, environment: Environment, log: Logger
) -> AsyncIterator[Restartable]:
    """Like :func:`rusd.serve`, but yields a :class:`Restartable`.

    Errors are raised in an exception group.
    """
    running = Restartable()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(running.run, config, environment, log, name="server")
        await running.restart()  # this only waits, because no server is running yet
        yield running
        running.stop()

"""A server in the test's own event loop.  Use it with ``autojump_clock``, so that no call times out."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

import rusd
from chaos.clients.client import Address
from rusd.environment import Environment
from rusd.testing import InlineThreads, MemoryTransport, TrioClock, local_config, make_environment
from tests.support.clocks import require_mock_clock

PATIENCE = 120.0


def simulated() -> Environment:
    """Connections in memory, and Trio's clock."""
    return make_environment(clock=TrioClock(), transport=MemoryTransport(), threads=InlineThreads())


@asynccontextmanager
async def served() -> AsyncIterator[tuple[Environment, Address]]:
    require_mock_clock()
    environment = simulated()
    with trio.fail_after(PATIENCE):
        async with rusd.serve(local_config(bcrypt_cost=4), environment) as server:
            host, _, port = server.client_urls[0].removeprefix("http://").rpartition(":")
            yield environment, Address(host, int(port))

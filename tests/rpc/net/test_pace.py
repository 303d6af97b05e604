"""Thousands of new connections at the same time don't keep the event loop from other work."""

import select
import socket
from contextlib import ExitStack
from typing import Any

import pytest
import trio

from rusd.rpc.net.pace import Pace
from rusd.testing.clock import ManualClock

CLIENTS = 60


def test_long_iterations_admit_more_connections() -> None:
    clock = ManualClock()
    pace = Pace(clock.monotonic, 1000)
    allowed = []
    for seconds in (0.0, 0.0005, 0.0055, 60.0, 0.0):
        clock.advance(seconds)
        allowed.append(pace.next())
    assert allowed == [1, 1, 5, 8, 1]


async def steps_to(running: Any, clock: ManualClock, target: int, seconds: float) -> list[int]:
    """Return by how much the number of connections changes per event loop iteration, up to ``target``.

    An iteration takes ``seconds``.
    """
    steps = []
    while running.server.connections != target:
        before = running.server.connections
        clock.advance(seconds)
        await trio.lowlevel.checkpoint()
        steps.append(abs(running.server.connections - before))
    return steps


@pytest.mark.skipif(not hasattr(select, "epoll"), reason="no epoll here")
async def test_only_a_few_new_connections_start_or_end_in_one_iteration(serve: Any, service: Any) -> None:
    clock = ManualClock()
    async with serve(service.registry, clock=clock) as running:
        with trio.fail_after(120):
            with ExitStack() as clients:
                for _ in range(CLIENTS):
                    clients.enter_context(socket.create_connection(("127.0.0.1", running.port)))
                assert max(await steps_to(running, clock, CLIENTS, 0.0)) <= 2
            assert max(await steps_to(running, clock, 0, 0.0)) <= 2


async def test_new_clients_are_admitted_while_iterations_are_long(serve: Any, service: Any) -> None:
    clock = ManualClock()
    async with serve(service.registry, clock=clock) as running:
        with trio.fail_after(120), ExitStack() as clients:
            for _ in range(CLIENTS):
                clients.enter_context(socket.create_connection(("127.0.0.1", running.port)))
            steps = await steps_to(running, clock, CLIENTS, 0.0051)
    assert len(steps) < CLIENTS / 2

"""Probes: clients that each keep sending requests to a single member.

Workload clients have long timeouts, and then switch to another member.  So during a fault they rarely query
the affected members, which are exactly the ones that may give a wrong response.
"""

import itertools
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from typing import Protocol

import trio

from ..clients.client import Client
from ..clients.session import Session
from ..history import Recorder
from ..model import Put, Range, prefix_end

NAME = "probe"
TIMEOUT_SECONDS = 0.6
CLIENTS = 2
"""The number of probes per member, chosen so that one always has a request in flight."""


class Probed(Protocol):
    """The part of :class:`chaos.faults.Stage` that probes need."""

    recorder: Recorder
    processes: Iterator[int]
    fault_ended: trio.lowlevel.ParkingLot

    @property
    def size(self) -> int: ...

    def client(self, member: int) -> AbstractAsyncContextManager[Client]: ...


async def ask_every_member(
    context: Probed, rate: float = 60.0, *, prefix: str = f"{NAME}/", writes: bool = True
) -> None:
    """Keep reading the keys under ``prefix`` from every member, until cancelled.

    The probes send about ``rate / 4`` requests per second in total, plus one to each member whenever a fault
    ends.  If ``writes`` is true, every fourth request of each probe is a put.
    """
    pause = 4 * CLIENTS * context.size / rate

    async def ask(member: int, delay: float, wait: Callable[[], Awaitable[None]]) -> None:
        async with context.client(member) as client:
            session = Session(
                next(context.processes), NAME, client, context.recorder, lambda: 0.0, stays=True
            )
            await trio.sleep(delay)
            for sent in itertools.count(1):
                await wait()
                is_put = writes and sent % 4 == 0
                request = (
                    Put(f"{prefix}{member}", session.unique())
                    if is_put
                    else Range(prefix, prefix_end(prefix))
                )
                await session.do(request, timeout=TIMEOUT_SECONDS)

    async with trio.open_nursery() as nursery:
        for member in range(context.size):
            for number in range(CLIENTS):
                nursery.start_soon(
                    ask, member, pause * number / CLIENTS, _Ticker(pause).wait, name=f"{NAME} of n{member}"
                )
            nursery.start_soon(ask, member, 0.0, context.fault_ended.park, name=f"{NAME} of n{member}")


class _Ticker:
    """A ticker with an interval of ``seconds``.  Time spent on a request counts towards the interval."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._next = 0.0

    async def wait(self) -> None:
        await trio.sleep_until(self._next)
        self._next = trio.current_time() + self._seconds

"""A client's connection to one member, and its checked writes."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio
from google.protobuf.message import Message

from rusd.base.tasks.together import with_background
from rusd.rpc.grpc import Code, StatusError
from tests.cluster.seeded.long_jobs.access import DENIED
from tests.cluster.seeded.long_jobs.model import REFUSALS
from tests.cluster.seeded.long_jobs.oracle import Oracle
from tests.cluster.seeded.world import log_in, metadata
from tests.support.calls import ConnectedCalls, Stream
from tests.support.cluster import Machine


class Connection(ConnectedCalls):
    """A connection to ``machine``.  The client awaits ``pace()`` before each message that it reads."""

    def __init__(self, client: Any, machine: Machine, user: str, pace: Callable[[], Awaitable[None]]) -> None:
        super().__init__(client)
        self.machine = machine
        self.server_ended = machine.ended
        self.user = user  # empty without access control
        self._token = ""
        self.pace = pace
        self.requires_leader = False
        """Whether calls send ``hasleader``, so that they fail if the member has no leader."""

    @property
    def is_lost(self) -> bool:
        """Whether the server has ended.  Its last responses may still arrive."""
        return self.server_ended.is_set()

    async def ask(self, name: str, request: Message) -> Any:
        """Make a unary call.  It has no deadline, because that would hide a job that is stuck."""
        return await self.call(name, request, metadata=await self.log_in())

    async def ask_or_denied(self, name: str, request: Message) -> Any:
        """Like :meth:`ask`, but return None if the user lacks a permission."""
        try:
            return await self.ask(name, request)
        except StatusError as error:
            if error.message != DENIED:
                raise
        return None

    @asynccontextmanager
    async def stream(self, name: str, request: Message | None = None) -> AsyncIterator[Stream]:
        async with self.open(name, request, metadata=await self.log_in()) as stream:
            yield stream

    async def log_in(self) -> list[tuple[str, bytes]]:
        """Log in if that is necessary, and return the metadata for a call."""
        if self.user and not self._token:
            self._token = await log_in(self, self.user)
        return metadata(self._token) + [("hasleader", b"true")] * self.requires_leader

    async def receive(self, stream: Stream) -> Any:
        await self.pace()
        return await stream.receive()


class Writer:
    """Makes checked writes.  It gives up on a write that is not in the log after ``patience`` seconds."""

    def __init__(self, oracle: Oracle, patience: float) -> None:
        self._oracle = oracle
        self._patience = patience

    async def write(self, connection: Connection, name: str, request: Message) -> bool:
        """Make a write, check its response or its error, and return whether it succeeded."""
        await connection.log_in()
        start, patience = self._oracle.start(), trio.CancelScope()

        async def give_up_if_lost() -> None:
            """Don't wait for the server's timeout, during which there would be little load."""
            await trio.sleep(self._patience)
            if not any(self._oracle.outcomes(start, request)):
                patience.cancel()
            await trio.sleep_forever()

        try:
            with patience:
                response = await with_background(give_up_if_lost, partial(connection.ask, name, request))
            if patience.cancelled_caught:
                raise StatusError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
        except StatusError as error:
            if error.message not in REFUSALS:
                raise
            response = error.message
        self._oracle.check_write(start, request, response)
        return not isinstance(response, str)

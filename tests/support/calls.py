"""A gRPC client for servers that run in the test's own event loop.

Methods are called by name, such as ``"KV/Put"``.  Requests and responses are protobuf messages.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio
import trio.testing
from google.protobuf.message import Message

import rusd
from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.environment import Environment
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import Client, ConnectionLimits, connect
from rusd.rpc.net.client import DEFAULT_LIMITS
from tests.support.methods import METHODS

SILENCE_SECONDS = 120.0


class Stream:
    """A streaming call that sends and receives protobuf messages."""

    def __init__(self, stream: Any, answer: type[Message]) -> None:
        self._stream = stream
        self._answer = answer

    async def send(self, request: Message) -> None:
        await self._stream.send(request.SerializeToString())

    def end(self) -> None:
        """Half-close the stream, which tells the server that there are no more requests."""
        self._stream.end()

    async def receive(self) -> Any:
        """Return the next response, or None if the stream ended with the status OK."""
        payload = await self._stream.receive()
        return None if payload is None else self._answer.FromString(payload)

    async def is_silent(self) -> bool:
        """Return True if all tasks become blocked before a response arrives.

        Otherwise, the response is lost.
        """
        with trio.move_on_after(SILENCE_SECONDS) as scope:
            async with trio.open_nursery() as nursery:

                async def look() -> None:
                    await trio.testing.wait_all_tasks_blocked()
                    scope.cancel()

                nursery.start_soon(look)
                await self.receive()
                nursery.cancel_scope.cancel()
        return scope.cancelled_caught


class Calls:
    """Makes calls to one server through ``client``, which is None while the server is not running."""

    client: Client | None

    async def call(self, name: str, request: Message, **options: Any) -> Any:
        """Make a unary call, such as ``"KV/Put"``.  Raises :class:`StatusError`."""
        assert self.client is not None, "the server does not run"
        method = METHODS[name]
        return method.response.FromString(
            await self.client.unary(method.path, request.SerializeToString(), **options)
        )

    async def refused(self, name: str, request: Message, **options: Any) -> tuple[str, str]:
        """Make a call that must fail, and return its status code and message."""
        try:
            answer = await self.call(name, request, **options)
        except StatusError as error:
            return error.code.name, error.message
        raise AssertionError(f"{name} succeeded: {answer}")

    @asynccontextmanager
    async def open(self, name: str, request: Message | None = None, **options: Any) -> AsyncIterator[Stream]:
        """Open a stream.  If ``request`` is passed, send it and half-close the stream."""
        assert self.client is not None, "the server does not run"
        method = METHODS[name]
        async with self.client.stream(method.path, **options) as raw:
            stream = Stream(raw, method.response)
            if request is not None:
                await stream.send(request)
                stream.end()
            yield stream

    # -- calls that nearly every test makes

    async def put(self, key: bytes, value: bytes = b"", **fields: Any) -> int:
        """Put a key, and return the new revision."""
        answer = await self.call("KV/Put", rpc_pb2.PutRequest(key=key, value=value, **fields))
        return int(answer.header.revision)

    async def get(self, key: bytes, range_end: bytes = b"", **fields: Any) -> Any:
        return await self.call("KV/Range", rpc_pb2.RangeRequest(key=key, range_end=range_end, **fields))

    async def value(self, key: bytes, **fields: Any) -> bytes | None:
        """Return the value of one key, or None if the key does not exist."""
        kvs = (await self.get(key, **fields)).kvs
        return kvs[0].value if kvs else None

    async def delete(self, key: bytes, range_end: bytes = b"", **fields: Any) -> Any:
        request = rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end, **fields)
        return await self.call("KV/DeleteRange", request)

    async def grant(self, ttl: int, lease: int = 0) -> int:
        """Grant a lease of ``ttl`` seconds, and return its id."""
        answer = await self.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=ttl, ID=lease))
        return int(answer.ID)

    async def remaining(self, lease: int) -> int:
        """Return the seconds that a lease has left."""
        answer = await self.call("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=lease))
        return int(answer.TTL)

    async def status(self) -> Any:
        return await self.call("Maintenance/Status", rpc_pb2.StatusRequest())

    async def members(self, *, linearizable: bool = True) -> list[Any]:
        request = rpc_pb2.MemberListRequest(linearizable=linearizable)
        return list((await self.call("Cluster/MemberList", request)).members)


class ConnectedCalls(Calls):
    """Makes calls to one server over a dedicated connection."""

    client: Client

    def __init__(self, client: Client) -> None:
        self.client = client


@asynccontextmanager
async def connected(
    server: rusd.Server, environment: Environment, limits: ConnectionLimits = DEFAULT_LIMITS
) -> AsyncIterator[ConnectedCalls]:
    """Connect to ``server`` for the duration of the ``async with`` block."""
    host, _, port = server.client_urls[0].removeprefix("http://").rpartition(":")
    log = make_logger(environment.log_sink, environment.clock)
    async with connect(environment, host, int(port), log, limits) as client:
        yield ConnectedCalls(client)

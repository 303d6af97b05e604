"""Fuzz target: HTTP/1.1 on the client port, over an in-memory channel.

Whatever is sent and however it is split, the worst outcome must be a closed connection.  The handler must get
only complete requests.
"""

from collections.abc import AsyncGenerator
from typing import Final

import trio
import trio.testing

from rusd.base.logs import make_logger
from rusd.environment.memory_network import MemoryChannel
from rusd.rpc.grpc import Deadlines
from rusd.rpc.net.http import HttpRequest, HttpResponse
from rusd.rpc.net.http1 import HttpConnection
from rusd.rpc.net.limits import ConnectionLimits
from rusd.rpc.net.sniff import Protocol, sniff, wait_readable
from rusd.testing import ListSink, ManualClock
from tests.fuzz.source import Source
from tests.support.channels import channel_pair

PIECES: Final = (
    b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n",
    b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\nabc",
    b"POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
    b"GET /parts HTTP/1.1\r\nhost: x\r\n\r\n",
    b"HEAD /parts HTTP/1.0\r\n\r\n",
    b"GET / HTTP/1.1\r\nhost: x\r\nupgrade: websocket\r\nconnection: upgrade\r\n\r\n",
    b"CONNECT x:1 HTTP/1.1\r\nhost: x\r\n\r\n",
    b"POST / HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\nab",
    b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 99999\r\n\r\n",
    b"GET / HTTP/1.1\r\n\r\n",
    b"GET /crash HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n",
    b"G",
    b"\r\n",
    b"x: y\r\n",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    b"\x16\x03\x01",
    b"GET / HTTP/9.9\r\n\r\n",
    b"POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\nfffffffff\r\n",
)


async def handler(request: HttpRequest) -> HttpResponse:
    assert request.method
    assert len(request.body) <= 1000
    if request.target == "/crash":
        raise RuntimeError("a handler's own")
    if request.target == "/parts":
        return HttpResponse(200, (), parts())
    return HttpResponse(200, [(b"x-kind", b"echo")], request.body)


async def parts() -> AsyncGenerator[bytes]:
    for part in (b"one", b"", b"two"):
        yield part


async def serve(channel: MemoryChannel, deadlines: Deadlines) -> None:
    """Serve a connection as the listener does, but only if it speaks HTTP/1.1."""
    protocol, first = await sniff(channel, wait_readable)
    if protocol is not Protocol.HTTP1:
        channel.close()
        return
    clock, sink = ManualClock(), ListSink()
    connection = HttpConnection(
        channel,
        handler,
        clock=clock,
        deadlines=deadlines,
        limits=ConnectionLimits(max_body_bytes=1000),
        log=make_logger(sink, clock),
    )
    await connection.run(first)
    failures = [event for event in sink.events() if "handler's own" not in str(event)]
    assert not failures, failures


async def converse(source: Source) -> None:
    deadlines = Deadlines()
    ours, theirs = channel_pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, ours, deadlines)
        try:
            while source.more:
                op = source.byte()
                data = source.pick(PIECES) if op & 1 else source.chunk()
                theirs.try_send(data)
                if op & 2:
                    await trio.testing.wait_all_tasks_blocked()
                    theirs.try_receive(1 << 16)
            await trio.testing.wait_all_tasks_blocked()
            theirs.try_receive(1 << 16)
        except OSError:
            pass  # the server closed the connection
        finally:
            theirs.close()
    deadlines.check()
    assert len(deadlines) == 0


def target(data: bytes) -> None:
    """Run one input.  Any exception is a bug."""
    trio.run(converse, Source(data))

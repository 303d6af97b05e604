"""Each kind of connection counts towards the memory budget, and leaves nothing behind when evicted."""

import pytest
import trio
from google.protobuf.wrappers_pb2 import StringValue

from rusd.rpc.net import ConnectionLimits, HttpResponse
from rusd.rpc.net.http import WebSocketResponse
from tests.rpc.http2.conftest import FrameFactory
from tests.rpc.net.test_http1 import get, on
from tests.rpc.net.test_websocket import BINARY, OPENING, converse, frame
from tests.support.waiting import until

SIZE = 400_000
FRAMES = FrameFactory()
NO_WINDOW = FRAMES.preface + FRAMES.settings((4, 0))
CLIENTS = {
    "HTTP/1.1 body": get(b"/body"),
    "HTTP/1.1 stream": get(b"/stream"),
    "WebSocket": OPENING + frame(BINARY, bytes(SIZE), last=False),
    "gRPC": NO_WINDOW + FRAMES.headers(1) + FRAMES.data(1, bytes(5), end=True),
}


@pytest.mark.parametrize("kind", CLIENTS)
async def test_the_client_that_holds_the_most_is_evicted(serve, service, network, kind):
    async def endless(target):
        streams.add(target)
        try:
            yield b"first"
            await trio.sleep_forever()
        finally:
            streams.remove(target)

    async def site(request):
        if request.target == "/":
            return WebSocketResponse(converse, None)
        if request.target == "/body":
            return HttpResponse(200, (), bytes(SIZE))
        held = SIZE if request.target == "/stream" else SIZE // 2
        return HttpResponse(200, (), endless(request.target), held_bytes=held)

    streams, limits = set(), ConnectionLimits(buffered_bytes=SIZE // 3, goodbye_timeout=0)
    service.registry.inline("/etcdserverpb.KV/Put", StringValue, lambda *_: bytes(SIZE))
    # Use real sockets, because closing one wakes no task.  A whole HTTP/1.1 body would fit into their
    # buffers, so that case runs in memory.
    transport = network if kind == "HTTP/1.1 body" else None
    async with serve(service.registry, site, transport=transport, limits=limits) as running:
        server, greedy, modest = running.server, await running.connect(), await running.connect()
        await on(greedy, CLIENTS[kind])
        await until(lambda: server.budget.exceeds(SIZE * 3 // 4))
        assert server.budget.evicted == 0
        await on(modest, get(b"/modest"))
        await until(lambda: (server.connections, streams) == (1, {"/modest"}))
        assert server.budget.evicted == 1
        modest.close()
        await until(lambda: not (server.connections or streams or server.budget.exceeds(0)))
        greedy.close()

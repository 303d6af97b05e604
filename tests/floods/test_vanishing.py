"""Clients that disconnect at any point in an exchange leave no logged error and no connection behind."""

import socket
import struct

import pytest
import trio

from tests.floods.conftest import FRAMES, WATCH, MakeArena, request, watch_create

WATCH_KEY = b'{"create_request":{"key":"aw=="}}'


def post(path: bytes, body: bytes) -> bytes:
    return b"POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (path, len(body), body)


def websocket(path: bytes, message: bytes) -> bytes:
    headers = b"Host: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    head = b"GET %s HTTP/1.1\r\n%sSec-WebSocket-Key: %s==\r\n\r\n" % (path, headers, b"A" * 22)
    return head + struct.pack(">BBHI", 0x81, 0xFE, len(message) + 126, 0) + message + b" " * 126


EXCHANGES = {
    "watch": post(b"/v3/watch", WATCH_KEY),
    "snapshot": post(b"/v3/maintenance/snapshot", b"{}"),
    "large answer": post(b"/v3/kv/range", b'{"key":"aw=="}'),
    "pipeline": post(b"/health", b"") * 3,
    "watch on a WebSocket": websocket(b"/v3/watch", WATCH_KEY),
    "large answer on a WebSocket": websocket(b"/v3/kv/range", b'{"key":"aw=="}'),
    "deep JSON on a WebSocket": websocket(b"/v3/watch", b"[" * 5000),
    "gRPC": FRAMES.preface
    + FRAMES.settings()
    + FRAMES.headers(1, request(WATCH))
    + FRAMES.data(1, watch_create(b"k")),
}


@pytest.mark.parametrize("reset", [False, True], ids=["closed", "reset"])
@pytest.mark.parametrize("name", EXCHANGES)
async def test_a_client_may_disconnect_after_any_pass_of_the_event_loop(
    arena: MakeArena, name: str, reset: bool
) -> None:
    async with arena() as field:
        await field.etcd.put(b"k", bytes(50_000))
        port = int(field.server.client_urls[0].rpartition(":")[2])
        first = await field.connect_raw()  # which makes the server import the gateway
        await first.send(EXCHANGES[name])
        await first.read_until(bool)
        first.close()
        await field.gone()
        for passes in range(40):
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", reset, 0))
                await field.until(lambda: field.connections > 1)
                client.sendall(EXCHANGES[name])
                for _ in range(passes):
                    await trio.lowlevel.checkpoint()
            await field.gone()
    assert [line for line in field.sink.lines if '"level":"error"' in line] == []

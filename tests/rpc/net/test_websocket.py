"""WebSockets, with a client that writes its frames by hand so that it can break the rules."""

import struct
from typing import Any

import pytest
import trio

from rusd.rpc.net import ConnectionLimits, HttpRequest
from rusd.rpc.net.http import WebSocket, WebSocketResponse
from rusd.testing.clock import ManualClock
from tests.rpc.net.test_http1 import get, on

MORE, TEXT, BINARY, CLOSE, PING, PONG = 0, 1, 2, 8, 9, 10
UPGRADE = (b"connection: Upgrade", b"upgrade: websocket")
VERSION, KEY = b"sec-websocket-version: 13", b"sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ=="
OPENING = get(b"/", *UPGRADE, VERSION, KEY)
MAX_BYTES = 400_000


def frame(opcode: int, payload: bytes = b"", *, last: bool = True) -> bytes:
    """Return a frame of a client, masked with zeros."""
    size = len(payload)
    if size < 126:
        length = bytes([128 + size])
    else:
        length = struct.pack(">BH", 254, size) if size < 65536 else struct.pack(">BQ", 255, size)
    return bytes([128 * last + opcode]) + length + bytes(4) + payload


def text(payload: bytes) -> bytes:
    return bytes([128 + TEXT, len(payload)]) + payload


def goodbye(code: int) -> bytes:
    return struct.pack(">BBH", 128 + CLOSE, 2, code)


async def converse(websocket: WebSocket) -> None:
    """Answer each message with its size, unless it is a command."""
    while (message := await websocket.receive()) not in (None, b"end"):
        if message in (b"part", b"rest"):
            await websocket.send(message.decode(), last=message == b"rest")
        elif message == b"sleep":
            await trio.sleep_forever()
        else:
            await websocket.send(str(len(message)))


async def site(request: HttpRequest) -> WebSocketResponse:
    return WebSocketResponse(converse, "Bearer" if request.header(b"sec-websocket-protocol") else None)


@pytest.fixture
async def running(serve: Any, network: Any) -> Any:
    limits = ConnectionLimits(max_body_bytes=MAX_BYTES)
    async with serve(None, site, transport=network, limits=limits, clock=ManualClock()) as running:
        yield running
        assert running.sink.messages() == []


@pytest.fixture
async def client(running: Any) -> Any:
    channel = await running.connect()
    assert (await on(channel, OPENING)).startswith(b"HTTP/1.1 101 ")
    return channel


async def test_messages_may_arrive_with_the_request(running: Any) -> None:
    response = await on(await running.connect(), OPENING + frame(TEXT, b"a") + frame(BINARY, bytes(300)))
    assert response.endswith(b"\r\n\r\n" + text(b"1") + text(b"300"))


async def test_a_message_may_arrive_byte_by_byte(client: Any) -> None:
    data = frame(TEXT, b"a" * 130, last=False) + frame(PING, b"p") + frame(MORE, "é".encode())
    assert b"".join([await on(client, bytes([byte])) for byte in data]) == b"\x8a\x01p" + text(b"132")


@pytest.mark.parametrize(("offer", "chosen"), [(b"Bearer, token", True), (b"Bearers", False)])
async def test_only_an_offered_subprotocol_is_chosen(running: Any, offer: bytes, chosen: bool) -> None:
    request = get(b"/", *UPGRADE, VERSION, KEY, b"sec-websocket-protocol: " + offer)
    response = await on(await running.connect(), request)
    assert response.startswith(b"HTTP/1.1 101 ")
    assert (b"Sec-WebSocket-Protocol: Bearer\r\n" in response) == chosen


@pytest.mark.parametrize(
    ("request_", "reason"),
    [
        (get(b"/", *UPGRADE, VERSION), b"Sec-WebSocket-Key"),
        (get(b"/", *UPGRADE, KEY), b"Sec-WebSocket-Version"),
        (get(b"/", *UPGRADE, VERSION, KEY, b"sec-websocket-protocol: \xff"), b"ascii"),
        (OPENING.replace(b"1.1\r\nhost: x", b"1.0"), b"Host"),
    ],
    ids=["key", "version", "ascii", "host"],
)
async def test_a_bad_handshake_is_refused(running: Any, request_: bytes, reason: bytes) -> None:
    response = await on(await running.connect(), request_)
    assert response.startswith(b"HTTP/1.1 400 Bad Request")
    assert reason in response
    assert running.server.connections == 0


async def test_parts_of_a_message_are_sent_at_once(client: Any) -> None:
    assert await on(client, frame(TEXT, b"part")) == b"\x01\x04part"
    assert await on(client, frame(TEXT, b"rest")) == b"\x80\x04rest"
    assert await on(client, frame(TEXT)) == text(b"0")


async def test_the_limit_is_for_each_message_and_not_for_pings(client: Any) -> None:
    for _ in range(2):
        data = frame(PONG, b"p") + frame(TEXT, bytes(MAX_BYTES))
        assert await on(client, data) == text(b"%d" % MAX_BYTES)


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (frame(BINARY, bytes(MAX_BYTES + 1)), 1009),
        (frame(TEXT, "é".encode() * (MAX_BYTES // 2 + 1)), 1009),
        (frame(TEXT, last=False) + frame(MORE, last=False) * 10_000, 1009),
        (frame(TEXT, b"\xff"), 1007),
        (frame(MORE), 1002),
        (text(b"a"), 1002),
        (frame(CLOSE, struct.pack(">H", 1001)), 1001),
    ],
    ids=["bytes", "characters", "fragments", "not UTF-8", "no beginning", "no mask", "closed"],
)
async def test_the_server_says_why_it_closes(client: Any, data: bytes, code: int) -> None:
    assert await on(client, data) == goodbye(code)


async def test_the_server_waits_for_the_clients_close_frame(running: Any, client: Any) -> None:
    assert await on(client, frame(TEXT, b"end")) == goodbye(1000)
    assert await on(client, frame(PING) + frame(TEXT, b"late")) == b""
    assert running.server.connections == 1
    assert await on(client, frame(CLOSE)) == b""
    assert running.server.connections == 0


async def test_the_server_stops_reading_if_the_handler_does(client: Any) -> None:
    await on(client, frame(TEXT, b"sleep"))
    data = frame(TEXT, bytes(1000)) * 5000
    while data and (sent := client.try_send(data)):
        data = data[sent:]
        await trio.testing.wait_all_tasks_blocked()
    assert data


async def test_unfinished_messages_count_towards_the_memory_budget(serve: Any, network: Any) -> None:
    limits = ConnectionLimits(buffered_bytes=1_000_000)
    async with serve(None, site, transport=network, limits=limits) as running:
        greedy, modest, third = [await running.connect() for _ in range(3)]
        await on(modest, OPENING + frame(BINARY, bytes(400_000), last=False))
        await on(greedy, OPENING + frame(BINARY, bytes(1_500_000), last=False))
        await on(third, OPENING + frame(BINARY, bytes(800_000), last=False))
        with pytest.raises(OSError, match=r"closed|pipe|reset"):
            await on(greedy, frame(MORE))
        assert await on(modest, frame(MORE)) == text(b"400000")
        assert running.sink.messages() == ["closing a connection"]
        assert running.server.connections == 2

"""Clients that stop reading for a while, as in a debugger.  etcd keeps their connections."""

import pytest

from tests.floods.conftest import FRAMES, WATCH, Arena, Attacker, MakeArena, request, watch_create

RECEIVE_BUFFER = 4096
CREATE = b'{"create_request":{"key":"aw=="}}'
OPENINGS = {
    "grpc": FRAMES.preface
    + FRAMES.settings((4, 2**31 - 1))
    + FRAMES.settings_ack()
    + FRAMES.window_update(0, 2**30)
    + FRAMES.headers(1, request(WATCH))
    + FRAMES.data(1, watch_create(b"k")),
    "http": b"POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%s" % (len(CREATE), CREATE),
    "websocket": b"GET /v3/watch HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    + bytes((0x81, 0x80 | len(CREATE), 0, 0, 0, 0))
    + CREATE,
}


async def paused_watchers(field: Arena, protocol: str, count: int) -> list[Attacker]:
    """Return clients that have more pending events than their sockets can hold."""
    clients = [await field.connect_raw(RECEIVE_BUFFER) for _ in range(count)]
    for client in clients:
        await client.send(OPENINGS[protocol])
    await field.until(lambda: field.server.components.context.hub.watcher_count == count)
    for _ in range(200):
        await field.etcd.put(b"k", bytes(30_000))
    return clients


@pytest.mark.parametrize("protocol", OPENINGS)
async def test_a_paused_watcher_resumes_where_it_stopped(arena: MakeArena, protocol: str) -> None:
    async with arena() as field:
        [client] = await paused_watchers(field, protocol, 1)
        await field.etcd.put(b"k", b"the end")
        await field.under(lambda: field.pass_time(400))
        last = b"the end" if protocol == "grpc" else b"dGhlIGVuZA=="
        await client.read_until(lambda data: last in data[-1000:])


@pytest.mark.parametrize("protocol", ["http", "websocket"])
async def test_paused_watchers_count_towards_the_budget(arena: MakeArena, protocol: str) -> None:
    async with arena() as field:
        field.budget.limit = 120_000
        await paused_watchers(field, protocol, 3)
        await field.until(lambda: field.budget.evicted > 0)
        assert any(
            event.get("reason", "").startswith("too much data is buffered") for event in field.sink.events()
        )

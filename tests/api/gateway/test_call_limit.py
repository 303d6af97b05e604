"""Long calls over HTTP/1.1, and all WebSockets, count towards the limit on open calls."""

import pytest

from rusd.environment import Channel
from rusd.testing import InlineThreads
from tests.api.gateway.json_client import first_response
from tests.api.gateway.test_busy_streams import WATCH, serving
from tests.api.gateway.test_large_events import drain
from tests.floods.test_crowds import connect_without_reading
from tests.floods.test_vanishing import post, websocket
from tests.support.inprocess import Etcd, running
from tests.support.waiting import until

LIMIT, ROOM = 32, 36  # with half of the reserve
REFUSAL = b"the server has too many open calls"
NAME, KEY = b'{"name":"bmFtZQ=="}', b'{"create_request":{"key":"aw=="}}'

LONG_CALLS: dict[str, tuple[bytes, int]] = {
    # The request, and the number of open calls that it counts as.
    "watch": (post(b"/v3/watch", KEY), 2),
    "watch at the old path": (post(b"/v3beta/watch", KEY), 2),
    "lock": (post(b"/v3/lock/lock", NAME), 2),
    "campaign": (post(b"/v3/election/campaign", NAME), 2),
    "observe": (post(b"/v3/election/observe", NAME), 2),
    "watch on a WebSocket": (websocket(b"/v3/watch", KEY), 4),
    "lock on a WebSocket": (websocket(b"/v3/lock/lock", NAME), 4),
    "renewals on a WebSocket": (websocket(b"/v3/lease/keepalive", b'{"ID":1}'), 4),
    "silent WebSocket": (websocket(b"/v3/kv/put", b"").partition(b"\x81")[0], 4),
}


async def begin(etcd: Etcd, request: bytes) -> tuple[Channel, bytes, bool]:
    """Send ``request``.  Return its connection, the response so far, and whether the server has closed it."""
    channel = await connect_without_reading(etcd, request)
    return channel, *await drain(channel)


@pytest.mark.parametrize("kind", LONG_CALLS)
async def test_calls_are_served_up_to_the_limit_and_refused_above_it(kind: str) -> None:
    request, weight = LONG_CALLS[kind]
    async with running(threads=InlineThreads()) as etcd:
        await etcd.put(b"name/0", b"")  # holds the lock, and leads the election
        calls = etcd.server.components.context.budget.calls
        calls.limit = LIMIT
        served = [await begin(etcd, request) for _ in range(ROOM // weight)]
        assert not any(REFUSAL in response or is_closed for _, response, is_closed in served)
        assert calls.open == ROOM

        refused, response, is_closed = await begin(etcd, request)
        assert REFUSAL in response and b'"code":8' in response
        if "WebSocket" in kind:
            assert response.endswith(b"\x88\x02\x03\xe8")  # a Close frame
        else:
            assert response.startswith(b"HTTP/1.1 429") and is_closed
        refused.close()

        served.pop()[0].close()
        await until(lambda: calls.open == ROOM - weight, every=0)
        served.append(await begin(etcd, request))
        assert REFUSAL not in served[-1][1] and calls.open == ROOM
        for channel, _, _ in served:
            channel.close()
        abandoned_keys = etcd.server.components.services.abandoned_keys
        await until(lambda: calls.open == abandoned_keys.in_flight == 0, every=0)


async def test_other_clients_cannot_lock_out_all_long_calls() -> None:
    async with running(threads=InlineThreads()) as etcd:
        calls = etcd.server.components.context.budget.calls
        calls.limit = LIMIT
        calls.open += 2 * LIMIT
        opened = [await begin(etcd, LONG_CALLS["watch"][0]) for _ in range(2)]
        assert [REFUSAL in response for _, response, _ in opened] == [False, True]
        for channel, _, _ in opened:
            channel.close()
        calls.open -= 2 * LIMIT
        await until(lambda: calls.open == calls.open_alone == 0, every=0)


async def test_only_short_requests_are_served_above_the_limit() -> None:
    async with running(threads=InlineThreads()) as etcd:
        etcd.server.components.context.budget.calls.limit = 0
        url, lease = etcd.server.client_urls[0], await etcd.grant(60)
        for path, body, status in (
            ("/v3/kv/put", b'{"key":"aw=="}', "200"),
            ("/v3/lease/keepalive", b'{"ID":%d}' % lease, "200"),
            ("/v3/maintenance/snapshot", b"{}", "429"),
        ):
            head, _ = await first_response(etcd.environment, url, path, body)
            assert head.split()[1] == status


async def test_a_call_stops_counting_when_it_ends_although_its_connection_stays_open() -> None:
    async with running(threads=InlineThreads()) as etcd:
        channel = await connect_without_reading(etcd, post(b"/v3/lock/lock", NAME))
        await channel.wait_readable()
        response, is_closed = await drain(channel)
        assert response.startswith(b"HTTP/1.1 200") and not is_closed
        assert etcd.server.components.context.budget.calls.open == 0
        channel.close()


@pytest.mark.full
@pytest.mark.parametrize(("transport", "weight"), [("HTTP/2", 1), ("HTTP/1.1", 6), ("WebSocket", 8)])
async def test_a_watch_with_tls_counts_once_with_the_memory_of_its_own_connection(
    transport: str, weight: int
) -> None:
    async with serving("HTTP/2") as (_, client):
        if transport == "HTTP/2":
            await client.call(*WATCH)
        else:
            await client.connect("http/1.1")
            encode = post if transport == "HTTP/1.1" else websocket
            await client.stream.send_all(encode(b"/v3/watch", KEY))
        await client.wait_for_watchers(1)
        assert client.server.components.context.budget.calls.open == weight

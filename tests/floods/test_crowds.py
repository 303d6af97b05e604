"""Crowds get the memory that they need, and no client waits for another.

The server's clock stands still in these tests, so a call that had to wait for some time would hang.
``tests/interop/test_large_messages.py`` has similar loads from other projects' clients.
"""

import base64
import json
import struct
import tracemalloc
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import attrs
import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2 as pb
from rusd.rpc.net.client import DEFAULT_LIMITS
from rusd.testing import InlineThreads
from tests.floods.conftest import FRAMES, PUT, RANGE, WATCH, message, request, watch_create
from tests.support import http
from tests.support.calls import connected
from tests.support.inprocess import running

CLIENTS = 50
VALUE = b"v" * 400_000
ALL = {"key": b"k", "range_end": b"l"}
NEEDED = CLIENTS * len(VALUE)
"""The memory for one copy of the value for each client."""


def budget_of(etcd):
    return etcd.server.components.context.budget


@asynccontextmanager
async def crowded(limit=3 * NEEDED, **settings):
    """Yield a server that has the value, and whose limit is not much more than the crowd needs."""
    async with running(threads=InlineThreads(), max_buffered_bytes=limit, **settings) as etcd:
        await etcd.put(b"k", VALUE)
        yield etcd


async def all_at_once(etcd, act, window=1 << 20):
    """Run ``act`` for each client, and check that none was evicted."""
    async with AsyncExitStack() as stack:
        limits = attrs.evolve(DEFAULT_LIMITS, stream_window=window)
        connecting = partial(connected, etcd.server, etcd.environment, limits)
        clients = [await stack.enter_async_context(connecting()) for _ in range(CLIENTS)]
        async with trio.open_nursery() as nursery:
            for client in clients:
                nursery.start_soon(act, client)
    assert budget_of(etcd).evicted == 0


async def get(client):
    assert await client.value(b"k") == VALUE


async def list_keys(client):
    assert (await client.get(**ALL)).kvs[0].value == VALUE


async def stream_range(client):
    async with client.open("KV/RangeStream", pb.RangeRequest(**ALL)) as stream:
        assert (await stream.receive()).range_response.kvs[0].value == VALUE


async def read_in_txn(client):
    response = await client.call("KV/Txn", pb.TxnRequest(success=[{"request_range": ALL}]))
    assert response.responses[0].response_range.kvs[0].value == VALUE


async def lose_a_compare_and_swap(client):
    swap = pb.TxnRequest(
        compare=[{"key": b"k", "target": "VERSION", "version": 0}],
        success=[{"request_put": {"key": b"k"}}],
        failure=[{"request_range": {"key": b"k"}}],
    )
    assert (await client.call("KV/Txn", swap)).responses[0].response_range.kvs[0].value == VALUE


async def put(client):
    await client.put(b"k", VALUE)


async def swap(client):
    response = await client.call("KV/Put", pb.PutRequest(key=b"k", value=VALUE, prev_kv=True))
    assert response.prev_kv.value == VALUE


async def touch(client):
    response = await client.call("KV/Put", pb.PutRequest(key=b"k", ignore_value=True, prev_kv=True))
    assert response.prev_kv.value == VALUE


async def touch_in_txn(client):
    put = {"request_put": {"key": b"k", "ignore_value": True, "prev_kv": True}}
    response = await client.call("KV/Txn", pb.TxnRequest(success=[put]))
    assert response.responses[0].response_put.prev_kv.value == VALUE


@pytest.mark.parametrize(
    "act",
    [get, list_keys, stream_range, read_in_txn, lose_a_compare_and_swap, put, touch, touch_in_txn, swap],
)
async def test_all_calls_succeed(mock_clock, act):
    async with crowded() as etcd:
        await all_at_once(etcd, act, 4096 if act is stream_range else 1 << 20)


@pytest.mark.parametrize(("connections", "calls"), [(1, 40), (5, 8), (40, 1)])
async def test_concurrent_large_writes_succeed_however_they_share_connections(mock_clock, connections, calls):
    async with crowded() as etcd, AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(connected(etcd.server, etcd.environment))
            for _ in range(connections)
        ]
        async with trio.open_nursery() as nursery:
            for client in clients * calls:
                nursery.start_soon(client.put, b"k", bytes(1_000_000))
        assert (await etcd.get(b"k")).kvs[0].version == 41


@pytest.mark.parametrize("act", [get, list_keys, read_in_txn])
async def test_one_connection_may_read_more_than_the_limit(mock_clock, act):
    async with crowded(2 * NEEDED) as etcd, trio.open_nursery() as nursery:
        for _ in range(4 * CLIENTS):
            nursery.start_soon(act, etcd)


async def test_an_unread_list_of_keys_is_not_encoded_in_advance(mock_clock):
    listing = grpc_call(RANGE, message(pb.RangeRequest(**ALL, keys_only=True)), end=True)
    async with crowded() as etcd:
        for number in range(100):
            await etcd.put(b"k%d" % number + bytes(50_000), b"")
        tracemalloc.start()
        try:
            await connect_without_reading(etcd, listing)
            await trio.testing.wait_all_tasks_blocked()
            held, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert 200_000 < held < 2_000_000


async def test_all_lists_that_are_sent_in_parts_succeed(mock_clock):
    async with crowded() as etcd:
        await etcd.put(b"k2", VALUE)
        await all_at_once(etcd, list_keys)


def text(data):
    return base64.b64encode(data).decode()


@pytest.mark.parametrize(
    ("path", "fields"), [("range", {}), ("put", {"value": text(VALUE), "prev_kv": True})], ids=["get", "put"]
)
async def test_all_json_calls_succeed(mock_clock, path, fields):
    body = json.dumps({"key": text(b"k"), **fields}).encode()

    async def post(_client):
        answer = await http.ask(etcd.environment, etcd.server.client_urls[0], f"/v3/kv/{path}", "POST", body)
        assert text(VALUE) in answer.body

    async with crowded() as etcd:
        await all_at_once(etcd, post)


@pytest.mark.parametrize("start", [0, 2], ids=["live", "from the history"])
async def test_all_watchers_get_large_events(mock_clock, start):
    created = []

    async def watch(client):
        async with client.open("Watch/Watch") as stream:
            await stream.send(
                pb.WatchRequest(create_request={**ALL, "start_revision": start, "prev_kv": True})
            )
            created.append(await stream.receive())
            if len(created) == CLIENTS:
                await etcd.delete(b"k")
                await etcd.put(b"k", b"small")
            events = []
            while not events or events[-1].kv.value != b"small":
                events += (await stream.receive()).events
            assert [event.kv.mod_revision for event in events] == list(range(start or 3, 5))
            assert events[-2].prev_kv.value == VALUE

    async with crowded() as etcd:
        await all_at_once(etcd, watch, 4096)


async def connect_without_reading(etcd, data):
    host, _, port = etcd.server.client_urls[0].removeprefix("http://").rpartition(":")
    channel = await etcd.environment.transport.connect(host, int(port))
    for start in range(0, len(data), 1 << 20):
        part = data[start : start + (1 << 20)]
        while part := part[channel.try_send(part) :]:
            await channel.wait_writable()
    return channel


def grpc_call(path, body, *, end):
    opening = FRAMES.preface + FRAMES.settings() + FRAMES.settings_ack()
    return opening + FRAMES.headers(1, request(path)) + FRAMES.data(1, body, end=end)


def json_call(path, body, length=0):
    return b"POST /v3/%s HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%s" % (
        path,
        length or len(body),
        body,
    )


JSON_WATCH = json_call(b"watch", b'{"create_request":{"key":"aw=="}}')


async def receive_until(channel, ending):
    received = b""
    while not received.endswith(ending):
        await channel.wait_readable()
        data = channel.try_receive(1 << 20)
        assert data != b""
        received += data or b""
    return received


async def receive_event_in_one_chunk(etcd):
    channel = await connect_without_reading(etcd, JSON_WATCH)
    assert text(VALUE).encode() in await receive_until(channel, b"]}}\n\r\n")


async def put_for_watchers(etcd, count, value=VALUE):
    await etcd.until(lambda: etcd.server.components.context.hub.watcher_count == count)
    await etcd.put(b"k", value)


async def test_all_json_watchers_get_a_large_event_in_one_chunk(mock_clock):
    async with crowded() as etcd, trio.open_nursery() as nursery:
        nursery.start_soon(put_for_watchers, etcd, CLIENTS)
        await all_at_once(etcd, lambda _client: receive_event_in_one_chunk(etcd))


async def test_json_watchers_share_an_event_until_they_convert_it(mock_clock):
    value = VALUE[:100_000]

    async def watch(_client):
        channel = await connect_without_reading(etcd, JSON_WATCH)
        assert text(value).encode() in await receive_until(channel, b"]}}\n\r\n")

    async with crowded(CLIENTS * len(value) // 2) as etcd, trio.open_nursery() as nursery:
        nursery.start_soon(put_for_watchers, etcd, CLIENTS, value)
        await all_at_once(etcd, watch)


async def test_responses_that_have_been_read_do_not_make_the_server_split_chunks(mock_clock):
    async with crowded(NEEDED) as etcd, AsyncExitStack() as stack:
        while budget_of(etcd).total <= NEEDED * 3 // 4:
            await get(await stack.enter_async_context(connected(etcd.server, etcd.environment)))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(put_for_watchers, etcd, 1)
            await receive_event_in_one_chunk(etcd)


async def test_paused_watchers_share_one_copy_of_an_event(mock_clock):
    async with crowded(NEEDED // 2) as etcd:
        for _ in range(CLIENTS):
            await connect_without_reading(etcd, grpc_call(WATCH, watch_create(b"k"), end=False))
        await put_for_watchers(etcd, CLIENTS, bytes(1_000_000))
        await trio.testing.wait_all_tasks_blocked()
        assert budget_of(etcd).exceeds(900_000)
        assert budget_of(etcd).evicted == 0


UNFINISHED_PUT = grpc_call(PUT, message(bytes(1_000_000))[:10_000], end=False)
STALLING = {
    "gRPC read": grpc_call(RANGE, message(pb.RangeRequest(key=b"k")), end=True),
    "JSON read": json_call(b"kv/range", b'{"key":"aw=="}'),
    "JSON watch": json_call(b"watch", b'{"create_request":{"key":"aw==","start_revision":2}}'),
    "gRPC write": UNFINISHED_PUT + FRAMES.data(1, bytes(10_000)) * 40,
    "JSON write": json_call(b"kv/put", b" " * len(VALUE), 1_000_000),
}


async def stall(etcd, stalling):
    await connect_without_reading(etcd, STALLING[stalling])
    await trio.testing.wait_all_tasks_blocked()


@pytest.mark.parametrize("stalling", STALLING)
async def test_stalled_clients_below_the_limit_stay_connected_and_delay_no_other(mock_clock, stalling):
    async with crowded(NEEDED) as etcd:
        while not budget_of(etcd).exceeds(NEEDED * 3 // 4):
            await stall(etcd, stalling)
        await etcd.pass_time(20)
        for act in (get, list_keys, stream_range):
            await act(etcd)
        await etcd.put(b"not watched", VALUE)
        assert budget_of(etcd).evicted == 0


@pytest.mark.parametrize("stalling", STALLING)
async def test_above_the_limit_a_client_is_closed_and_the_log_names_the_flag(mock_clock, stalling):
    async with crowded(NEEDED // 4) as etcd:
        for _ in range(CLIENTS):
            await stall(etcd, stalling)
        assert not budget_of(etcd).exceeds(NEEDED // 4 + 2 * len(VALUE))
        closed = [event for event in etcd.events() if "too much data" in event.get("reason", "")]
        assert len(closed) == budget_of(etcd).evicted > 0
        assert {event["limit"] for event in closed} == {
            "5000000 bytes for all clients; use --max-buffered-bytes to allow more"
        }
        await etcd.put(b"small", b"value")


async def test_one_connection_with_many_unfinished_requests_delays_no_other(mock_clock):
    begun = message(bytes(2_000_000))[:10_000]
    streams = [
        FRAMES.headers(n, request(PUT)) + FRAMES.data(n, begun) + FRAMES.data(n, bytes(10_000)) * 6
        for n in range(1, 200, 2)
    ]
    async with running() as etcd:
        await connect_without_reading(etcd, b"".join([FRAMES.preface, FRAMES.settings(), *streams]))
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(3):
            await etcd.put(b"k", bytes(1_000_000))


async def test_many_unfinished_requests_shrink_no_window_and_get_credit(mock_clock):
    """Each request uses more than half of its window, which is when the server replenishes it."""
    begun, streams = message(bytes(2_000_000))[:10_000], range(1, 80, 2)
    sent = [FRAMES.preface, FRAMES.settings(), FRAMES.settings_ack()]
    for n in streams:
        sent += [FRAMES.headers(n, request(PUT)), FRAMES.data(n, begun), FRAMES.data(n, bytes(16_000)) * 70]
    async with running() as etcd:
        for _ in range(CLIENTS):
            await connect_without_reading(etcd, UNFINISHED_PUT)
        channel = await connect_without_reading(etcd, b"".join([*sent, FRAMES.ping()]))
        frames = FRAMES.parse(await receive_until(channel, FRAMES.ping(ack=True)))
    (settings,) = [frame.payload for frame in frames if frame.kind == "SETTINGS" and frame.payload]
    assert dict(struct.iter_unpack(">HI", settings))[4] == 2 << 20  # INITIAL_WINDOW_SIZE
    assert {frame.stream_id for frame in frames if frame.kind == "WINDOW_UPDATE"} == {0, *streams}


async def test_all_chunked_json_writes_succeed(mock_clock):
    body = json.dumps({"key": text(b"k"), "value": text(VALUE)}).encode()
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n"

    async def post(_client):
        channel = await connect_without_reading(etcd, b"%s%x\r\n%s\r\n0\r\n\r\n" % (head, len(body), body))
        await channel.wait_readable()
        assert channel.try_receive(100).startswith(b"HTTP/1.1 200")

    async with crowded() as etcd:
        await all_at_once(etcd, post)

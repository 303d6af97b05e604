"""A crowd of JSON watchers doesn't convert a large event all at once, and a paused one's copy is counted."""

import gc
import json
import tracemalloc
from contextlib import contextmanager

import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from rusd.rpc.net.http1 import HttpConnection
from rusd.testing import MemoryTransport
from tests.api.gateway.test_busy_streams import serving
from tests.floods.conftest import FRAMES
from tests.floods.test_crowds import connect_without_reading
from tests.floods.test_vanishing import post, websocket
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.waiting import until

WATCHERS = 40
INTERNAL_ERROR = 2
TRANSPORTS = {
    "HTTP/1.0": lambda path, body: post(path, body).replace(b"HTTP/1.1", b"HTTP/1.0"),
    "HTTP/1.1": post,
    "WebSocket": websocket,
}


@contextmanager
def traced():
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()


async def open_watches(etcd, transport, count=WATCHERS, headers=b"", **options):
    body = json.dumps({"create_request": {"key": "aw==", "range_end": "bA==", **options}}).encode()
    call = TRANSPORTS[transport](b"/v3/watch", body).replace(b"Host:", headers + b"Host:")
    channels = [await connect_without_reading(etcd, call) for _ in range(count)]
    await until(lambda: etcd.server.components.context.hub.watcher_count == count, every=0)
    return channels


async def write(etcd, events, size):
    puts = [{"request_put": {"key": b"k%d" % number, "value": bytes(size)}} for number in range(events)]
    await etcd.call("KV/Txn", rpc_pb2.TxnRequest(success=puts))


async def read_line(channel, size):
    received, tail = 0, b""
    while b"]}}" not in tail:
        await channel.wait_readable()
        data = channel.try_receive(16 << 20)
        assert data != b""
        received, tail = received + len(data or b""), (tail + (data or b"")[-10:])[-10:]
    assert received > size


async def drain(channel):
    """Return all that the server sends before it blocks, and whether it has closed the connection."""
    parts = []
    while True:
        await trio.testing.wait_all_tasks_blocked()
        if not (data := channel.try_receive(16 << 20)):
            return b"".join(parts), data == b""
        parts.append(data)


@pytest.mark.parametrize("transport", ["HTTP/1.1", "WebSocket"])
@pytest.mark.parametrize(
    ("events", "size", "prev_kv"),
    [(1, 500_000, False), (1, 1_400_000, False), (1, 1_400_000, True), (3, 450_000, False)],
)
async def test_watchers_convert_a_large_response_a_few_at_a_time(
    autojump_clock, transport, events, size, prev_kv
):
    response_bytes = events * size * (1 + prev_kv)
    async with running_cluster("a", network=MemoryTransport(buffer_bytes=16 << 20)) as cluster:
        etcd = cluster["a"]
        await write(etcd, events, size)
        channels = await open_watches(etcd, transport, prev_kv=prev_kv)
        with traced():
            async with trio.open_nursery() as nursery:
                for channel in channels:
                    nursery.start_soon(read_line, channel, response_bytes)
                await write(etcd, events, size)
            _, peak = tracemalloc.get_traced_memory()
        assert peak < WATCHERS * response_bytes * 3 // 4


async def test_a_small_response_does_not_wait_for_other_clients_large_events(autojump_clock):
    served = []

    async def read(channel):
        await read_line(channel, 1_400_000)
        served.append(channel)

    async with running_cluster("a", network=MemoryTransport(buffer_bytes=16 << 20)) as cluster:
        etcd = cluster["a"]
        channels = await open_watches(etcd, "HTTP/1.1")
        async with trio.open_nursery() as nursery:
            for channel in channels:
                nursery.start_soon(read, channel)
            await write(etcd, 1, 1_400_000)
            renewal = await connect_without_reading(etcd, post(b"/v3/lease/keepalive", b'{"ID": 1}'))
            await renewal.wait_readable()
            assert len(served) < 4


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_the_half_sent_events_of_paused_watchers_are_freed_above_the_limit(transport):
    limit = 10_000_000
    async with running(max_buffered_bytes=limit) as etcd:
        channels = await open_watches(etcd, transport)
        with traced():
            await write(etcd, 1, 1_400_000)
            await trio.testing.wait_all_tasks_blocked()
            held, _ = tracemalloc.get_traced_memory()
        assert held < 3 * limit
        cut = 0
        for channel in channels:
            received, is_closed = await drain(channel)
            if b"]}}" not in received and b'"error"' not in received:
                cut += 1
                assert is_closed
            assert b'"events"' not in received or b"]}}" in received or b'"error"' not in received
            channel.close()
        assert cut
        await until(lambda: not etcd.server.components.context.budget.exceeds(0), every=0)
        await trio.testing.wait_all_tasks_blocked()
        assert not any(type(each) is HttpConnection for each in gc.get_objects()), "a reference cycle"


async def test_a_half_sent_event_still_counts_after_its_call_has_ended():
    async with running() as etcd:
        (channel,) = await open_watches(etcd, "HTTP/1.0", count=1, headers=b"Grpc-Timeout: 5S\r\n")
        await write(etcd, 1, 1_400_000)
        await etcd.pass_time(0)
        await etcd.pass_time(6)
        context = etcd.server.components.context
        assert context.hub.watcher_count == 0
        assert context.budget.exceeds(1_400_000)
        channel.close()
        await etcd.pass_time(0)
        assert not context.budget.exceeds(0)


@pytest.mark.usefixtures("no_collector")
async def test_nothing_is_left_of_a_websocket_that_is_lost_while_its_error_is_sent(autojump_clock):
    async with running_cluster("a", network=MemoryTransport(buffer_bytes=150)) as cluster:
        call = websocket(b"/v3/unknown", b"{}")  # after the handshake, the buffer has no room for the error
        channel = await connect_without_reading(cluster["a"], call)
        await trio.testing.wait_all_tasks_blocked()
        channel.reset()
        await trio.testing.wait_all_tasks_blocked()
        assert not any(type(each) is HttpConnection for each in gc.get_objects()), "a reference cycle"


async def test_the_sent_part_of_a_long_line_is_freed():
    async with running() as etcd:
        for number in range(100):
            await etcd.put(b"k%d" % number, bytes(40_000))
        with traced():
            (channel,) = await open_watches(etcd, "WebSocket", count=1, start_revision=1)
            received, held = 0, []
            for pause_at in (500_000, 4_000_000):  # the line has 5.3 MB
                while received < pause_at:
                    await channel.wait_readable()
                    data = channel.try_receive(100_000)
                    assert data != b""
                    received += len(data or b"")
                await trio.testing.wait_all_tasks_blocked()
                held.append(tracemalloc.get_traced_memory()[0])
        assert held[0] - held[1] > 1_500_000


@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_a_single_response_may_exceed_the_limit(transport):
    async with running(max_buffered_bytes=1_000_000) as etcd:
        for number in range(20):
            await etcd.put(b"k%d" % number, bytes(200_000))
        (channel,) = await open_watches(etcd, transport, count=1, prev_kv=True)
        await etcd.call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l"))
        received, is_closed = await drain(channel)
        assert b"]}}" in received
        assert not is_closed
        assert etcd.server.components.context.hub.watcher_count == 1


@pytest.mark.full
async def test_a_line_that_is_cut_over_http2_resets_only_its_stream():
    async with serving("HTTP/2", {"max_buffered_bytes": 2_000_000}) as (etcd, client):
        client.window = 1000
        for key in ("YQ==", "Yg=="):
            await client.call("/v3/watch", {"create_request": {"key": key}})
        await client.wait_for_watchers(2)
        await etcd.put(b"a", bytes(1_500_000))
        await etcd.put(b"b", bytes(1_000_000))
        await until(lambda: client.server.components.context.budget.evicted, every=0)
        await client.stream.send_all(FRAMES.settings((4, 1 << 30)))
        received = b""
        while b"]}}" not in received or FRAMES.rst_stream(1, INTERNAL_ERROR) not in received:
            received += await client.stream.receive_some(1 << 20) or pytest.fail("the connection was closed")
        await client.wait_for_watchers(1)

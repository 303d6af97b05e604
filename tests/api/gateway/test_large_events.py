"""A crowd of JSON watchers doesn't convert a large event all at once, and a paused one's copy is counted."""

import json
import tracemalloc
from contextlib import contextmanager

import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from rusd.testing import MemoryTransport
from tests.floods.test_crowds import connect_without_reading
from tests.floods.test_vanishing import post, websocket
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.waiting import until

WATCHERS = 40
TRANSPORTS = {"HTTP/1.1": post, "WebSocket": websocket}


@contextmanager
def traced():
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()


async def open_watches(etcd, transport, **options):
    body = json.dumps({"create_request": {"key": "aw==", "range_end": "bA==", **options}}).encode()
    call = TRANSPORTS[transport](b"/v3/watch", body)
    channels = [await connect_without_reading(etcd, call) for _ in range(WATCHERS)]
    await until(lambda: etcd.server.components.context.hub.watcher_count == WATCHERS, every=0)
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


@pytest.mark.parametrize("transport", TRANSPORTS)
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


async def test_paused_websockets_are_closed_if_their_half_sent_events_exceed_the_limit():
    limit = 10_000_000
    async with running(max_buffered_bytes=limit) as etcd:
        await open_watches(etcd, "WebSocket")
        with traced():
            await write(etcd, 1, 1_400_000)
            await trio.testing.wait_all_tasks_blocked()
            held, _ = tracemalloc.get_traced_memory()
        assert held < 4 * limit  # one response may exceed the limit

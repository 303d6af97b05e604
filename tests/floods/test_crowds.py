"""Ordinary clients that all act at once, and together need several times the memory budget.

The tests stop Trio's clock with ``mock_clock``, because the budget's checks follow that clock too.
"""

from __future__ import annotations

import base64
import json
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import attrs
import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2 as pb
from rusd.rpc.grpc import uploads
from rusd.rpc.grpc.budget import PATIENCE_CHECKS
from rusd.rpc.net.backpressure import CHECK_SECONDS
from rusd.rpc.net.client import DEFAULT_LIMITS
from rusd.store.watch import excerpts
from rusd.testing import InlineThreads
from tests.floods.conftest import FRAMES, PUT, RANGE, WATCH, message, request, watch_create
from tests.support import http
from tests.support.calls import connected
from tests.support.inprocess import running
from tests.support.scale import Scaled

CLIENTS = 50
LIMIT = 12 << 20
VALUE = b"v" * 400_000
ALL = {"key": b"k", "range_end": b"l"}


def budget_of(etcd):
    return etcd.server.components.context.budget


@asynccontextmanager
async def crowded(limit=LIMIT, **settings):
    """Yield a server with a small budget.  Its clock advances whenever the clients have nothing to do."""

    async def keep_checking():
        while True:
            await trio.testing.wait_all_tasks_blocked()
            etcd.clock.advance(CHECK_SECONDS)

    async with running(threads=InlineThreads(), **settings) as etcd, trio.open_nursery() as nursery:
        budget_of(etcd).limit, budget_of(etcd).uploads.limit = limit, limit // 12
        for server in etcd.server.components.client_servers:
            server.limits = attrs.evolve(server.limits, wide_connections=2)
        await etcd.put(b"k", VALUE)
        nursery.start_soon(keep_checking)
        yield etcd
        nursery.cancel_scope.cancel()


class Sampler(trio.abc.Instrument):
    """Notes whether the budget has ever been full, or an upload has waited."""

    def __init__(self, budget):
        self._budget = budget
        self.has_waited = False

    def after_task_step(self, _task):
        self.has_waited |= self._budget.is_full or self._budget.uploads.has_waiters


async def all_at_once(etcd, act, window=1 << 20):
    """Run ``act`` for each client.  Return whether any work had to wait, and check that none was evicted."""
    budget = budget_of(etcd)
    sampler = Sampler(budget)
    trio.lowlevel.add_instrument(sampler)
    async with AsyncExitStack() as stack:
        limits = attrs.evolve(DEFAULT_LIMITS, stream_window=window)
        connecting = partial(connected, etcd.server, etcd.environment, limits)
        clients = [await stack.enter_async_context(connecting()) for _ in range(CLIENTS)]
        async with trio.open_nursery() as nursery:
            for client in clients:
                nursery.start_soon(act, client)
    assert budget.evicted == 0
    return sampler.has_waited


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


@pytest.mark.parametrize("limit", [LIMIT, 20 * LIMIT], ids=["above the limit", "below it"])
@pytest.mark.parametrize(
    "act",
    [get, list_keys, stream_range, read_in_txn, lose_a_compare_and_swap, put, touch, touch_in_txn, swap],
)
async def test_all_calls_succeed(mock_clock, act, limit):
    async with crowded(limit) as etcd:
        assert await all_at_once(etcd, act, 4096 if act is stream_range else 1 << 20) == (limit == LIMIT)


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


async def test_all_lists_that_are_sent_in_parts_succeed(mock_clock):
    async with crowded(hooks=Scaled(large_bytes=1000)) as etcd:
        await etcd.put(b"k2", VALUE)
        assert await all_at_once(etcd, list_keys)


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
        assert await all_at_once(etcd, post)


@pytest.mark.parametrize("start", [0, 2], ids=["live", "from the history"])
@pytest.mark.parametrize("is_shared", [True, False], ids=["shared", "copied"])
async def test_all_watchers_get_large_events(mock_clock, start, is_shared, monkeypatch):
    if not is_shared:
        if not excerpts.__file__.endswith(".py"):
            pytest.skip("the cache of a compiled build can't be disabled")
        monkeypatch.setattr(excerpts, "_STALE_FACTOR", 10**9)
        monkeypatch.setattr(excerpts, "EVENT_BYTES", 10**7)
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

    async with crowded(hooks=Scaled(backlog_bytes=LIMIT // 3)) as etcd:
        has_waited = await all_at_once(etcd, watch, 4096)
        assert has_waited or is_shared


async def connect_without_reading(etcd, data):
    host, _, port = etcd.server.client_urls[0].removeprefix("http://").rpartition(":")
    channel = await etcd.environment.transport.connect(host, int(port))
    while data := data[channel.try_send(data) :]:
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


async def test_all_json_watchers_get_a_large_event_in_one_chunk(mock_clock):
    async def watch(_client):
        channel = await connect_without_reading(
            etcd, json_call(b"watch", b'{"create_request":{"key":"aw=="}}')
        )
        received = b""
        while not received.endswith(b"]}}\n\r\n"):
            await channel.wait_readable()
            data = channel.try_receive(1 << 20)
            assert data != b""
            received += data or b""
        assert text(VALUE).encode() in received

    async def write():
        await etcd.until(lambda: etcd.server.components.context.hub.watcher_count == CLIENTS)
        await etcd.put(b"k", VALUE)

    async with crowded(2 * LIMIT) as etcd, trio.open_nursery() as nursery:
        nursery.start_soon(write)
        assert await all_at_once(etcd, watch)
        assert not [event for event in etcd.events() if "memory is low" in event["msg"]]


async def test_paused_watchers_share_one_copy_of_an_event(mock_clock):
    async with running() as etcd:
        budget_of(etcd).limit = 3 * LIMIT
        for _ in range(CLIENTS):
            await connect_without_reading(etcd, grpc_call(WATCH, watch_create(b"k"), end=False))
        await etcd.until(lambda: etcd.server.components.context.hub.watcher_count == CLIENTS)
        await etcd.put(b"k", bytes(1_000_000))
        await trio.testing.wait_all_tasks_blocked()
        assert (budget_of(etcd).is_full, budget_of(etcd).evicted) == (False, 0)


STALLING = {
    "gRPC read": grpc_call(RANGE, message(pb.RangeRequest(key=b"k")), end=True),
    "JSON read": json_call(b"kv/range", b'{"key":"aw=="}'),
    "JSON watch": json_call(b"watch", b'{"create_request":{"key":"aw==","start_revision":2}}'),
}


@pytest.mark.parametrize("stalling", STALLING)
async def test_stalled_clients_delay_only_large_responses_and_only_for_a_while(mock_clock, stalling):
    async def pass_checks(count):
        for _ in range(count):
            await etcd.pass_time(CHECK_SECONDS * 1.01)

    async def get_large():
        await get(etcd)
        served.set()

    served = trio.Event()
    async with (
        running(threads=InlineThreads(), hooks=Scaled(backlog_bytes=LIMIT // 3)) as etcd,
        trio.open_nursery() as nursery,
    ):
        budget = budget_of(etcd)
        budget.limit = LIMIT
        await etcd.put(b"k", VALUE)
        while not budget.is_full:
            await connect_without_reading(etcd, STALLING[stalling])
            await trio.testing.wait_all_tasks_blocked()
        await pass_checks(2 * PATIENCE_CHECKS)
        assert budget.evicted == 0, "no other client is waiting"
        for _ in range(CLIENTS):
            await connect_without_reading(etcd, STALLING[stalling])
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(get_large)

        async with etcd.open("KV/RangeStream", pb.RangeRequest(**ALL, keys_only=True)) as keys:
            assert (await keys.receive()).range_response.count == 1
        async with etcd.open("Watch/Watch") as watch:
            await watch.send(pb.WatchRequest(create_request={"key": b"small", "start_revision": 1}))
            await watch.receive()
            await etcd.put(b"small", bytes(10_000))
            assert (await watch.receive()).events[0].kv.value == await etcd.value(b"small")
        await etcd.pass_time(100)  # a pause of the member counts as one check
        await pass_checks(PATIENCE_CHECKS - 1)
        assert (served.is_set(), budget.evicted) == (False, 0)
        await pass_checks(1)
        await served.wait()
        assert budget.evicted > 0
        assert budget.total <= LIMIT


@pytest.mark.parametrize("protocol", ["gRPC", "JSON"])
async def test_stalled_writers_delay_only_large_writes_and_only_for_a_while(mock_clock, protocol):
    if protocol == "JSON":
        begun = json_call(b"kv/put", b" " * 70_000, 1_000_000)
    else:
        begun = (
            grpc_call(PUT, message(bytes(1_000_000))[:10_000], end=False) + FRAMES.data(1, bytes(10_000)) * 6
        )
    async with running(threads=InlineThreads()) as etcd, trio.open_nursery() as nursery:
        budget_of(etcd).uploads.limit = 2_000_000
        for _ in range(10):
            await connect_without_reading(etcd, begun)
        await trio.testing.wait_all_tasks_blocked()
        async with connected(etcd.server, etcd.environment) as client:
            nursery.start_soon(client.put, b"large", bytes(1_000_000))
            for _ in range(uploads.PATIENCE_CHECKS):
                await client.put(b"small", bytes(20_000))
                assert await client.value(b"small") == bytes(20_000)
                await etcd.pass_time(CHECK_SECONDS * 1.01)
            assert await etcd.value(b"large") is None
            await etcd.pass_time(CHECK_SECONDS * 1.01)
            assert await etcd.value(b"large") == bytes(1_000_000)
        assert budget_of(etcd).evicted == 0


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


async def test_all_chunked_json_writes_succeed(mock_clock):
    body = json.dumps({"key": text(b"k"), "value": text(VALUE)}).encode()
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n"

    async def post(_client):
        channel = await connect_without_reading(etcd, b"%s%x\r\n%s\r\n0\r\n\r\n" % (head, len(body), body))
        await channel.wait_readable()
        assert channel.try_receive(100).startswith(b"HTTP/1.1 200")

    async with crowded() as etcd:
        assert await all_at_once(etcd, post)


async def test_a_watch_is_created_and_cancelled_while_its_events_wait_for_memory(mock_clock):
    async with running(hooks=Scaled(backlog_bytes=0)) as etcd, etcd.open("Watch/Watch") as watch:
        budget = budget_of(etcd)
        budget.limit = LIMIT
        await etcd.put(b"k", VALUE)
        while not budget.is_full:
            await connect_without_reading(etcd, STALLING["gRPC read"])
            await trio.testing.wait_all_tasks_blocked()
        for _ in range(2):
            await watch.send(pb.WatchRequest(create_request={"key": b"k", "start_revision": 2}))
            assert (await watch.receive()).created
        await watch.send(pb.WatchRequest(cancel_request={"watch_id": 0}))
        assert (await watch.receive()).canceled
        budget.limit = 20 * LIMIT
        await etcd.pass_time(2 * CHECK_SECONDS)
        response = await watch.receive()
        assert (response.watch_id, response.events[0].kv.value) == (1, VALUE)

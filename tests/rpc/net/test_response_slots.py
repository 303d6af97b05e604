"""A stopped client behind a proxy doesn't keep the slots of the proxy's connection, but a slow link does."""

from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from rusd.rpc.net import ConnectionLimits
from tests.floods.conftest import FRAMES, RANGE, message, request
from tests.floods.test_crowds import ALL, connect_without_reading
from tests.support.inprocess import running
from tests.support.scale import Scaled

SLOTS = ConnectionLimits().long_answers
LIST_BYTES = 300_000
PLENTY = 1 << 30


class Proxy:
    """A connection whose streams get no credit beyond ``stream_window``, unless a test gives it."""

    def __init__(self, etcd, channel):
        self._etcd, self._channel = etcd, channel
        self._received = bytearray()
        self.streams = []

    async def send(self, data):
        assert self._channel.try_send(data) == len(data)
        await trio.testing.wait_all_tasks_blocked()

    async def start_lists(self, count, credit=0):
        """Start lists, and return the stream of the last one."""
        for _ in range(count):
            self.streams.append(stream := 2 * len(self.streams) + 1)
            data = FRAMES.headers(stream, request(RANGE))
            data += FRAMES.data(stream, message(rpc_pb2.RangeRequest(**ALL)), end=True)
            await self.send(data + (FRAMES.window_update(stream, credit) if credit else b""))
        return stream

    async def read(self):
        """Read all that the server sends, and return the streams whose responses have begun and ended."""
        while data := self._channel.try_receive(PLENTY):
            self._received += data
            await trio.testing.wait_all_tasks_blocked()
        assert data is None, "the server closed the connection"
        headers = [frame for frame in FRAMES.parse(bytes(self._received)) if frame.kind == "HEADERS"]
        return {frame.stream_id for frame in headers}, {
            frame.stream_id for frame in headers if frame.flags & 1
        }

    async def begun_after(self, seconds):
        await self._etcd.pass_time(seconds)
        return len((await self.read())[0])


async def connect(etcd, stream_window=1000, connection_window=PLENTY):
    windows = FRAMES.settings((4, stream_window)) + FRAMES.window_update(0, connection_window)
    return Proxy(etcd, await connect_without_reading(etcd, FRAMES.preface + windows + FRAMES.settings_ack()))


@asynccontextmanager
async def proxied(*, stream_window=1000, connection_window=PLENTY, **settings):
    async with running(**settings) as etcd:
        for key in (b"k1", b"k2", b"k3"):
            await etcd.put(key, bytes(LIST_BYTES // 3))
        yield etcd, await connect(etcd, stream_window, connection_window)


async def test_another_client_gets_a_slot_after_a_second_and_the_stopped_one_can_resume():
    async with proxied() as (_, proxy):
        await proxy.start_lists(SLOTS + 8)
        wanted = await proxy.start_lists(1, credit=PLENTY)
        assert await proxy.begun_after(0.9) == SLOTS
        assert await proxy.begun_after(0.2) == SLOTS + 9
        assert (await proxy.read())[1] == {wanted}
        await proxy.send(FRAMES.settings((4, LIST_BYTES + 1000)))
        assert (await proxy.read())[1] == set(proxy.streams)
        await proxy.send(FRAMES.settings((4, 1000)))
        await proxy.start_lists(SLOTS + 1)  # no slot was freed twice
        assert await proxy.begun_after(0) == len(proxy.streams) - 1


async def test_further_stalled_responses_lose_their_slots_sooner():
    async with proxied() as (_, proxy):
        await proxy.start_lists(3 * SLOTS + 1)
        begun = [await proxy.begun_after(seconds) for seconds in (0, 1.01, 0.09, 0.02, 0.11)]
        assert begun == [SLOTS, 2 * SLOTS, 2 * SLOTS, 3 * SLOTS, 3 * SLOTS + 1]


async def test_a_list_that_is_read_does_not_restart_the_longer_wait():
    async with proxied() as (_, proxy):
        await proxy.start_lists(SLOTS)
        await proxy.start_lists(1, credit=PLENTY)
        await proxy.start_lists(SLOTS + 1)
        assert await proxy.begun_after(1.01) == 2 * SLOTS + 1
        assert await proxy.begun_after(0.11) == 2 * SLOTS + 2


async def test_calls_that_give_up_do_not_prolong_the_wait():
    async with proxied() as (_, proxy):
        await proxy.start_lists(SLOTS)
        for _ in range(3):
            impatient = await proxy.start_lists(1)
            assert await proxy.begun_after(0.3) == SLOTS
            await proxy.send(FRAMES.rst_stream(impatient))
        await proxy.start_lists(1)
        assert await proxy.begun_after(0.2) == SLOTS + 1


async def test_a_cancelled_response_frees_its_slot_immediately():
    async with proxied() as (_, proxy):
        await proxy.start_lists(SLOTS + 2)
        await proxy.send(FRAMES.rst_stream(1))
        assert await proxy.begun_after(0) == SLOTS + 1


@pytest.mark.parametrize(
    "windows",
    [{"stream_window": PLENTY}, {"stream_window": 50_000}, {"connection_window": 1, "stream_window": 5000}],
    ids=["full socket", "full socket and small windows", "no credit for the connection"],
)
async def test_responses_keep_their_slots_on_a_slow_link(windows):
    async with proxied(**windows) as (etcd, proxy):
        await proxy.start_lists(3 * SLOTS)
        for _ in range(5):
            await etcd.pass_time(1.1)
        assert not etcd.server.components.context.budget.exceeds((SLOTS + 4) * LIST_BYTES)


async def test_stalled_responses_keep_their_slots_before_the_connection_would_be_closed():
    async with proxied(max_buffered_bytes=3 * SLOTS * LIST_BYTES) as (_, proxy):
        await proxy.start_lists(4 * SLOTS)
        assert [await proxy.begun_after(1.1) for _ in range(3)] == [2 * SLOTS] * 3


async def test_several_connections_with_stalled_responses_stay_below_the_limit_together():
    async with proxied(max_buffered_bytes=4 * SLOTS * LIST_BYTES) as (etcd, first):
        proxies = [first, await connect(etcd), await connect(etcd)]
        for proxy in proxies:
            await proxy.start_lists(3 * SLOTS)
        assert [await proxy.begun_after(1.1) for proxy in proxies] == [SLOTS] * 3


async def test_a_stalled_response_loses_its_slot_while_another_stream_waits_for_the_link():
    async with proxied() as (etcd, proxy):
        for key in (b"k4", b"k5", b"k6"):
            await etcd.put(key, bytes(1_000_000))
        await proxy.start_lists(SLOTS + 1)
        await proxy.read()
        await proxy.send(FRAMES.window_update(1, PLENTY))  # this fills the socket
        budget = etcd.server.components.context.budget
        assert budget.exceeds(0)  # which also measures the total
        before = budget.total
        await etcd.pass_time(1.1)
        assert budget.exceeds(before + LIST_BYTES // 2)


async def test_an_unread_list_counts_with_each_of_its_keys():
    async with running(hooks=Scaled(part_bytes=1000), max_txn_ops=10_000) as etcd:
        puts = [{"request_put": {"key": b"k%d" % number}} for number in range(10_000)]
        await etcd.call("KV/Txn", rpc_pb2.TxnRequest(success=puts))
        proxy = await connect(etcd)
        await proxy.start_lists(4)
        assert etcd.server.components.context.budget.exceeds(4 * (8 * 10_000 + 60_000))


@pytest.mark.parametrize("keys_only", [False, True])
async def test_a_list_that_stays_unread_for_two_compactions_counts_in_full(monkeypatch, keys_only):
    monkeypatch.setitem(ALL, "keys_only", keys_only)
    async with proxied() as (etcd, proxy):
        for number in range(12):
            await etcd.put(b"k%d" % number + bytes(100_000), bytes(200_000))
        await proxy.start_lists(1)
        budget, counts_in_full = etcd.server.components.context.budget, []
        for seconds in (0, 0.5, 0.6, 1):
            await etcd.pass_time(seconds)
            await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=await etcd.put(b"a")))
            counts_in_full.append(budget.exceeds(3_600_000))
        assert counts_in_full == [False, False, True, True]
        assert not budget.exceeds(5_000_000)


async def test_unread_lists_are_closed_before_a_writer():
    async with running(
        hooks=Scaled(part_bytes=1000), max_txn_ops=30_000, max_buffered_bytes=5_000_000
    ) as etcd:
        for first in range(0, 30_000, 1000):
            puts = [{"request_put": {"key": b"k%d" % number}} for number in range(first, first + 1000)]
            await etcd.call("KV/Txn", rpc_pb2.TxnRequest(success=puts))
        for _ in range(15):
            await (await connect(etcd)).start_lists(1)
        await etcd.put(b"large", bytes(1_400_000))
        assert etcd.server.components.context.budget.evicted

"""The server creates no backlog for a watcher that reads, and serves other clients while it sends."""

from contextlib import AsyncExitStack
from unittest.mock import patch

import attrs
import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from rusd.base.sizes import SIZES
from rusd.rpc.net.client import DEFAULT_LIMITS
from rusd.store.watch.stream import CONGESTED_ANSWERS
from rusd.testing import MemoryTransport
from tests.support.calls import connected
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.scale import Scaled

SHORT_QUEUES = {"unsent_bytes": 2 << 20, "buffered_revisions": 2}
"""A watcher that is 2 MiB behind reads the history, and gets all of its backlog in one response."""

FAST_READER = attrs.evolve(
    DEFAULT_LIMITS, stream_window=16 << 20, connection_window=16 << 20, receive_bytes=16 << 20
)
"""A client that takes all of the server's output in each event loop iteration."""


def fast_cluster(*names, **settings):
    def prepare(machine):
        machine.sizes, machine.syncs_in_thread = attrs.evolve(SIZES, **SHORT_QUEUES), True

    return running_cluster(
        *names, prepare=prepare, network=MemoryTransport(buffer_bytes=16 << 20), **settings
    )


async def open_watch(stack, machine):
    calls = await stack.enter_async_context(connected(machine.server, machine.environment, FAST_READER))
    stream = await stack.enter_async_context(calls.open("Watch/Watch"))
    await stream.send(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")))
    assert (await stream.receive()).created
    return stream


async def largest_response(stream, events):
    """Read this number of events, and return the size of the largest response."""
    revisions, largest = [], 0
    while len(revisions) < events:
        response = await stream.receive()
        assert not response.canceled
        revisions += [event.kv.mod_revision for event in response.events]
        largest = max(largest, response.ByteSize())
    assert revisions == list(range(revisions[0], revisions[0] + events))
    return largest


@pytest.mark.parametrize(
    ("value_bytes", "watchers", "is_txn"),
    [(30_000, 1, False), (100_000, 1, False), (1_000_000, 1, False), (100_000, 8, False), (100_000, 8, True)],
)
async def test_watchers_keep_up_with_writes_that_commit_together(
    autojump_clock, value_bytes, watchers, is_txn
):
    put = rpc_pb2.PutRequest(key=b"k", value=bytes(value_bytes))
    txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put)])

    async def read(stream):
        assert await largest_response(stream, count) < value_bytes + 100

    async with fast_cluster("a") as cluster, AsyncExitStack() as stack:
        machine, count = cluster["a"], 6_000_000 // value_bytes
        streams = [await open_watch(stack, machine) for _ in range(watchers)]
        machine.thread_seconds = lambda: 0.5  # a slow disk
        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(machine.call, *(("KV/Txn", txn) if is_txn else ("KV/Put", put)))
            for stream in streams:
                nursery.start_soon(read, stream)


@pytest.mark.parametrize("needs_snapshot", [False, True])
async def test_a_followers_watcher_gets_small_responses_after_a_partition(autojump_clock, needs_snapshot):
    settings = {"snapshot_count": 30, "snapshot_catchup_entries": 1} if needs_snapshot else {}
    async with fast_cluster("a", "b", "c", **settings) as cluster, AsyncExitStack() as stack:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        stream, store = await open_watch(stack, follower), follower.state.store
        cluster.isolate(follower)
        await trio.sleep(30)  # so that the leader sends it nothing more
        for _ in range(50):
            await leader.put(b"k", bytes(100_000))
        cluster.network.heal()
        assert await largest_response(stream, 50) < SIZES.batch_bytes + 101_000
        assert (follower.state.store is not store) == needs_snapshot


@pytest.mark.parametrize(
    ("is_leader", "unapplied", "is_charged"), [(True, 5000, True), (False, 500, True), (False, 501, False)]
)
async def test_watchers_slow_a_leader_down_but_not_a_follower_that_lags(
    autojump_clock, is_leader, unapplied, is_charged
):
    async with fast_cluster("a", "b", "c") as cluster, AsyncExitStack() as stack:
        leader = await cluster.leader()
        machine = leader if is_leader else (await cluster.followers())[0]
        await open_watch(stack, machine)
        observer, costs = machine.state.observer, []
        publish = observer.revision_published

        def publish_with_lag(revision, records):
            with patch.object(type(machine.replica.core), "unapplied", unapplied):
                costs.append(publish(revision, records))

        with patch.object(observer, "revision_published", publish_with_lag):
            await leader.put(b"k", bytes(20_000))
            await cluster.agree()
        assert [cost > 0 for cost in costs] == [is_charged]


@pytest.mark.full
async def test_a_followers_watcher_gets_every_event_after_a_pause_of_2000_puts(autojump_clock):
    def prepare(machine):
        machine.apply_seconds = lambda: 1.0 if machine.name in paused else 0.0

    paused, network = set(), MemoryTransport(buffer_bytes=16 << 20)
    async with (
        running_cluster(*"abc", prepare=prepare, network=network) as cluster,
        AsyncExitStack() as stack,
    ):
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        stream = await open_watch(stack, follower)
        paused.add(follower.name)
        for _ in range(20):
            async with trio.open_nursery() as nursery:
                for _ in range(100):
                    nursery.start_soon(leader.put, b"k", bytes(20_000))
        assert follower.replica.core.unapplied > 1500
        paused.clear()
        await largest_response(stream, 2000)  # checks the revisions
        assert follower.replica.core.unapplied == 0


@pytest.mark.parametrize(("value_bytes", "puts"), [(100_000, 4), (400_000, 1)])
async def test_many_watchers_of_large_values_share_a_time_slice(value_bytes, puts):
    """Other clients are served only between event loop iterations."""
    async with running(hooks=Scaled(pump_microseconds=1000)) as etcd, AsyncExitStack() as stack:
        hub = etcd.server.components.context.hub
        streams = [await open_watch(stack, etcd) for _ in range(60)]
        async with trio.open_nursery() as nursery:
            for _ in range(puts):
                nursery.start_soon(etcd.put, b"k", bytes(value_bytes))
            for stream in streams:
                nursery.start_soon(largest_response, stream, puts)
            while (before := hub.events_sent) < puts * len(streams):
                await trio.lowlevel.checkpoint()
                # A time slice sends 1 MB.  Trio runs tasks in any order, so up to two iterations have passed.
                # Each has one slice, and one of them has two more if it empties the queue and applies a put.
                assert (hub.events_sent - before) * value_bytes <= 4_000_000


async def test_requests_wait_while_a_client_does_not_read_and_are_all_answered_later():
    count = CONGESTED_ANSWERS + 20
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await stream.send(rpc_pb2.WatchRequest(create_request={"key": b"k"}))
        for _ in range(8):  # more than the server queues for a client that doesn't read
            await etcd.put(b"k", bytes(1_000_000))
        for _ in range(count):
            await stream.send(rpc_pb2.WatchRequest(create_request={"key": b"other"}))
        await trio.testing.wait_all_tasks_blocked()
        assert CONGESTED_ANSWERS <= etcd.server.components.context.hub.watcher_count < count
        created, events = [], 0
        while len(created) <= count or events < 8:
            response = await stream.receive()
            created += [response.watch_id] * response.created
            events += len(response.events)
        assert created == list(range(count + 1))

"""A call that is waiting for a quorum holds no memory once its client has cancelled it."""

import tracemalloc
from contextlib import suppress

import pytest
import trio

from etcdpb.rpc_pb2 import PutRequest, RangeRequest, TxnRequest
from etcdpb.v3election_pb2 import CampaignRequest, LeaderRequest
from rusd.rpc.grpc import PendingAnswer, StatusError
from rusd.rpc.grpc.call import RelayedAnswer
from rusd.rpc.http2 import ErrorCode
from tests.support.calls import connected
from tests.support.cluster import running_cluster
from tests.support.operations import get, put

LARGE = b"k" * 300_000
KEYS = [b"%d" % number + bytes(500) for number in range(600)]
CALLS = 4

READS = {
    "range": ("KV/Range", RangeRequest(key=LARGE)),
    "txn": ("KV/Txn", TxnRequest(success=[get(LARGE)])),
    "wide txn": ("KV/Txn", TxnRequest(success=list(map(get, KEYS)))),
    "leader": ("Election/Leader", LeaderRequest(name=LARGE)),
    "streamed range": ("KV/RangeStream", RangeRequest(key=LARGE)),
}
WRITES = {
    "put": ("KV/Put", PutRequest(key=LARGE)),
    "wide txn": ("KV/Txn", TxnRequest(success=list(map(put, KEYS)))),
    "campaign": ("Election/Campaign", CampaignRequest(name=b"job", lease=1, value=LARGE)),
}


def running_pair():
    return running_cluster("a", "b", max_txn_ops=1000, heartbeat_interval=500, election_timeout=5000)


async def call_and_cancel(calls, name, request):
    with suppress(StatusError):
        await calls.call(name, request)


async def copies_kept(machine, name, request, *, closes):
    """Cancel some waiting calls.  Return how many copies of each request the server keeps in memory."""
    async with connected(machine.server, machine.environment) as calls:
        tracemalloc.start()
        try:
            async with trio.open_nursery() as nursery:
                for _ in range(CALLS):
                    nursery.start_soon(call_and_cancel, calls, name, request)
                await trio.sleep(0.1)
                assert machine.replica.core.pending_calls == CALLS
                if closes:
                    calls.client.end(ErrorCode.NO_ERROR, "given up")
                else:
                    nursery.cancel_scope.cancel()
            await trio.sleep(0.1)
            on_disk = tracemalloc.Filter(inclusive=False, filename_pattern="*/rusd/environment/blocks.py")
            size = sum(each.size for each in tracemalloc.take_snapshot().filter_traces([on_disk]).traces)
        finally:
            tracemalloc.stop()
    return round(size / CALLS / request.ByteSize())


@pytest.mark.parametrize(("kind", "closes"), [*((kind, True) for kind in READS), ("range", False)])
async def test_a_read_is_dropped(autojump_clock, kind, closes):
    async with running_pair() as cluster:
        leader = await cluster.leader()
        cluster.isolate(leader)
        assert await copies_kept(leader, *READS[kind], closes=closes) == 0
        assert leader.replica.core.pending_calls == 0


def test_giving_up_a_relayed_response_gives_up_its_source():
    class Source(PendingAnswer):
        def give_up(self):
            self.settle(b"dropped")

    source = Source()
    RelayedAnswer(source).give_up()
    assert source.result() == b"dropped"


@pytest.mark.parametrize("kind", WRITES)
async def test_a_write_without_a_leader_is_dropped(autojump_clock, kind):
    async with running_pair() as cluster:
        leader = await cluster.leader()
        await leader.grant(600, 1)
        cluster.isolate(leader)
        await cluster.until(lambda: not leader.replica.leader_id)
        assert await copies_kept(leader, *WRITES[kind], closes=True) == 0
        cluster.heal()
        assert await (await cluster.leader()).put(b"next") == 2


@pytest.mark.parametrize("kind", WRITES)
async def test_a_write_in_the_log_keeps_only_its_entry(autojump_clock, kind):
    async with running_pair() as cluster:
        leader, (follower,) = await cluster.leader(), await cluster.followers()
        await leader.grant(600, 1)
        await cluster.stop(follower.name)
        assert await copies_kept(leader, *WRITES[kind], closes=True) == 1
        await cluster.start(follower.name)
        await cluster.until(lambda: leader.state.store.current_revision > 1)

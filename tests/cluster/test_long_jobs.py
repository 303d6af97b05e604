"""Long jobs finish while the load continues, and long reads survive a snapshot from the leader."""

import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing

import attrs
import pytest
import trio

from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.base.sizes import Sizes
from rusd.member.replica import transfers
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import connect
from rusd.rpc.net.client import DEFAULT_LIMITS
from rusd.store.state import snapshot
from tests.cluster.test_transfers import forgetful_cluster, installed, leave_behind
from tests.support.calls import Calls, ConnectedCalls
from tests.support.cluster import Machine, running_cluster
from tests.support.task_order import HOST

KEYS = 200


@pytest.fixture(autouse=True)
def no_cut_within_an_entry(monkeypatch):
    """Fail if a backup or a snapshot begins during a large entry.  It could have a lease without its keys."""
    cut, within_entries = snapshot.cut, []

    def checked_cut(*arguments, **options):
        replica = getattr(HOST.get(None), "latest_replica", None)
        if replica is not None and not replica.core.between_entries:
            within_entries.append(trio.lowlevel.current_task().name)
        return cut(*arguments, **options)

    monkeypatch.setattr(snapshot, "cut", checked_cut)
    monkeypatch.setattr(transfers, "cut", checked_cut)
    yield
    assert not within_entries


def use_small_steps(machine: Machine) -> None:
    machine.sizes = Sizes(
        apply_records=14,
        chunk_records=20,
        compaction_records=20,
        hash_records=20,
        large_records=5,
        page=4,
        publish_at_once=4,
        stream_keys=10,
        turn_records=20,
    )


def puts(numbers, value=b""):
    return rpc_pb2.TxnRequest(
        success=[{"request_put": {"key": b"key/%03d" % number, "value": value}} for number in numbers]
    )


async def fill(etcd: Calls, value=b"") -> None:
    for first in range(0, KEYS, 100):
        await etcd.call("KV/Txn", puts(range(first, first + 100), value))


async def write_ten(etcd: Calls) -> None:
    await etcd.call("KV/Txn", puts(range(10)))


async def hash_all(etcd: Calls) -> None:
    await etcd.call("Maintenance/HashKV", rpc_pb2.HashKVRequest())


async def back_up(etcd: Calls) -> None:
    async with etcd.open("Maintenance/Snapshot", rpc_pb2.SnapshotRequest()) as stream:
        while await stream.receive() is not None:
            pass


async def defragment(etcd: Calls) -> None:
    await etcd.call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())


async def compact(etcd: Calls) -> None:
    await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=await etcd.put(b"k"), physical=True))


@asynccontextmanager
async def load(call: Callable[[Calls], Awaitable[None]], etcd: Calls, clock) -> AsyncIterator[None]:
    """Make overlapping calls during the block, and fail if the block outlasts 500 of them."""
    calls, has_begun = itertools.count(), trio.Event()

    async def keep_calling():
        while next(calls) < 500:
            await call(etcd)
            clock.jump(0.01)  # the clock doesn't advance by itself while tasks are busy
            has_begun.set()
        raise AssertionError("the job is starved")

    async with trio.open_nursery() as nursery:
        for _ in range(8):
            nursery.start_soon(keep_calling)
        await has_begun.wait()
        yield
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("job", [back_up, compact, defragment])
@pytest.mark.parametrize("call", [write_ten, hash_all, back_up])
async def test_a_job_finishes_while_other_calls_overlap(call, job, autojump_clock):
    async with running_cluster("a", prepare=use_small_steps, snapshot_count=1) as cluster:
        await fill(cluster["a"])
        async with load(call, cluster["a"], autojump_clock):
            await job(cluster["a"])
        await cluster.agree()


async def test_a_follower_gets_a_snapshot_while_transactions_continue(autojump_clock):
    async with forgetful_cluster("a", "b", "c", prepare=use_small_steps) as cluster:
        leader, absent = await leave_behind(cluster, running=True)
        async with load(write_ten, leader, autojump_clock):
            cluster.heal()
            await cluster.until(lambda: installed(absent) > 0)


async def test_a_defragmentation_does_not_wait_for_the_compactors_pauses(autojump_clock):
    settings = {"compaction_batch_limit": 1, "compaction_sleep_interval": 3600}
    async with running_cluster("a", **settings) as cluster:
        await fill(cluster["a"])
        await cluster["a"].call("KV/Compact", rpc_pb2.CompactionRequest(revision=3))
        await trio.sleep(1)
        assert cluster["a"].state.store.compactions
        with trio.fail_after(1):
            await defragment(cluster["a"])
        assert not cluster["a"].state.store.compactions


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_stalled_range_stream_is_complete_or_fails_after_a_snapshot(is_compacted, autojump_clock):
    async with forgetful_cluster("a", "b", "c", prepare=use_small_steps) as cluster:
        follower, _ = await cluster.followers()
        await fill(follower, bytes(2000))
        old_store, environment = follower.state.store, follower.environment
        limits = attrs.evolve(DEFAULT_LIMITS, stream_window=8192)
        log = make_logger(environment.log_sink, environment.clock)
        request = rpc_pb2.RangeRequest(key=b"key/", range_end=b"key0")
        async with (
            connect(environment, "127.0.0.1", follower.port, log, limits) as client,
            ConnectedCalls(client).open("KV/RangeStream", request) as stream,
        ):
            whole = (await stream.receive()).range_response
            leader, absent = await leave_behind(cluster, running=True)
            if is_compacted:
                await compact(leader)
            cluster.heal()
            await cluster.agree()
            assert absent is follower and installed(follower)
            assert old_store.is_discarded

            async def read_on():
                while (response := await stream.receive()) is not None:
                    whole.MergeFrom(response.range_response)

            if is_compacted:
                with pytest.raises(StatusError, match="has been compacted"):
                    await read_on()
            else:
                await read_on()
                assert len(whole.kvs) == whole.count == KEYS


async def test_a_lease_is_listed_with_all_keys_if_the_store_is_replaced_after_each_step(autojump_clock):
    def replace_store():
        if trio.lowlevel.current_task().name.startswith("leasetimetolive"):
            state = cluster["a"].state
            old = state.store
            with closing(snapshot.cut(state, 0, 0, (), ())) as cut:
                snapshot.load(state, cut.header, iter(cut.dump.next_chunk, None))
            old.retire(lambda collection: collection.clear())

    def prepare(machine):
        use_small_steps(machine)
        machine.after_slice = replace_store

    async with running_cluster("a", prepare=prepare) as cluster:
        lease = await cluster["a"].grant(100)
        for number in range(30):
            await cluster["a"].put(b"%d" % number, lease=lease)
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True)
        assert len((await cluster["a"].call("Lease/LeaseTimeToLive", request)).keys) == 30

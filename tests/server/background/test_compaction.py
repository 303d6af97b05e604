"""The compactor shares its jobs with defragmentations, snapshots and later compactions."""

from types import SimpleNamespace

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.store.mvcc import Store
from rusd.testing import MemoryDisk
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.scale import Scaled

KEYS = 4000


@pytest.mark.parametrize("batch", [2100, 2356])  # either task can reach the end of the batch
@pytest.mark.parametrize("other", ["defragmentation", "snapshot", "compaction"])
async def test_no_key_is_lost_if_another_task_advances_a_compaction(other, batch):
    disk = MemoryDisk()
    sizes = {"snapshot": {"garbage_bytes": 0, "max_log_bytes": 0}, "compaction": {"max_garbage_bytes": 0}}
    async with running(disk=disk, hooks=Scaled(**sizes.get(other, {})), compaction_batch_limit=batch) as etcd:
        for first in range(0, KEYS, 100):
            puts = [{"request_put": {"key": b"%d" % number}} for number in range(first, first + 100)]
            await etcd.call("KV/Txn", rpc_pb2.TxnRequest(success=puts))
        for size in (1_000_000, 0, 0):
            revision = await etcd.put(b"0", bytes(size))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(etcd.call, "KV/Compact", rpc_pb2.CompactionRequest(revision=revision - 1))
            store = etcd.server.components.context.machine.store
            await etcd.until(lambda: store.compact_revision > 0)
            if other == "compaction":
                await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision))
            await etcd.call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())
    async with running(disk=disk.crash()) as etcd:
        assert (await etcd.get(b"\0", b"\0", count_only=True)).count == KEYS


@pytest.mark.parametrize(("batch", "batches"), [(-1, 1), (4, 3)])
async def test_a_compaction_pauses_between_batches_and_reaches_each_crash_point(
    batch, batches, autojump_clock
):
    reached = []
    points = {"a": SimpleNamespace(reach=reached.append)}
    async with running_cluster(
        "a", points=points, compaction_batch_limit=batch, compaction_sleep_interval=1
    ) as cluster:
        for _ in range(10):
            revision = await cluster["a"].put(b"k")
        began = trio.current_time()
        await cluster["a"].call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True))
        assert round(trio.current_time() - began) == batches - 1
    assert [point.removeprefix("compact") for point in reached if point.startswith("compact")] == [
        *("BeforeCommitScheduledCompact", "AfterCommitScheduledCompact"),
        *("AfterAcquiredBatchTxLock", "BeforeCommitBatch", "AfterCommitBatch") * batches,
        *("BeforeSetFinishedCompact", "AfterSetFinishedCompact"),
    ]
    for kind, count in ("ConfChange", 1), ("EntryNormal", 13):  # with the version and the member's name
        applies = [point for point in reached if point.endswith(kind)]
        assert applies == [f"beforeApplyOne{kind}", f"afterApplyOne{kind}"] * count


@pytest.mark.parametrize("budget", [0, -3])
def test_an_exhausted_budget_is_not_mistaken_for_the_end_of_the_history(budget):
    store = Store()
    for number in range(10):
        store.put(b"%d" % number, b"", 0)
    job = store.compact(store.current_revision)
    assert any(job.step(budget) for _ in range(100))
    store.check()

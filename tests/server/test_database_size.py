"""The size that counts against the quota survives a restart, and doesn't depend on the compactor."""

import contextlib

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.api.services.quota import Quota
from rusd.environment import RealDisk
from rusd.rpc.grpc import StatusError
from rusd.rusdutl.defrag import defragment
from rusd.testing import MemoryDisk
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.scale import Scaled

VALUE, QUOTA_BYTES = bytes(20_000), 300_000


async def compact(etcd):
    await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=(await etcd.status()).header.revision))


async def disarm(etcd):
    request = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=etcd.server.member_id, alarm="NOSPACE")
    await etcd.call("Maintenance/Alarm", request)


async def fill_with_freed_space(**settings):
    async with running(quota_backend_bytes=QUOTA_BYTES, **settings) as etcd:
        with contextlib.suppress(StatusError):
            while True:
                await etcd.put(b"k", VALUE)
        await compact(etcd)
        await etcd.server.components.replication.snapshotter.take()
        return (await etcd.status()).dbSize


async def test_a_full_database_stays_full_until_it_is_defragmented():
    disk = MemoryDisk()
    size = await fill_with_freed_space(disk=disk)
    disk = disk.crash()
    async with running(disk=disk, quota_backend_bytes=QUOTA_BYTES) as etcd:
        assert (await etcd.status()).dbSize == size
        await disarm(etcd)
        with pytest.raises(StatusError, match="database space exceeded"):
            await etcd.put(b"k", VALUE)
        await etcd.call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())
    async with running(disk=disk.crash(), quota_backend_bytes=QUOTA_BYTES) as etcd:
        await disarm(etcd)
        await etcd.put(b"k", VALUE)


async def test_a_snapshot_from_the_leader_defragments_a_follower(autojump_clock):
    async with running_cluster("a", "b", "c", snapshot_count=5, snapshot_catchup_entries=1) as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        await leader.put(b"k", 10 * VALUE)
        await cluster.agree()
        assert (await follower.status()).dbSize > 10 * len(VALUE)
        cluster.isolate(follower)
        await trio.sleep(10)  # the leader keeps no entries for a member that is gone
        for _ in range(20):
            await leader.put(b"k")
            await compact(leader)
        cluster.network.reset_connections(leader.name, follower.name)
        cluster.heal()
        await cluster.agree()
        assert (await follower.status()).dbSize < 10 * len(VALUE)


@pytest.mark.parametrize("cause", ["rusdutl defrag", "missing", "truncated", "flipped bit"])
async def test_without_a_stored_size_a_member_starts_defragmented(tmp_path, cause):
    settings = {"disk": RealDisk(fsync=False), "data_dir": str(tmp_path)}
    await fill_with_freed_space(**settings)
    file = tmp_path / "member" / "db-size"
    data = file.read_bytes()
    match cause:
        case "rusdutl defrag":
            defragment(str(tmp_path), timeout=10)
        case "missing":
            file.unlink()
        case "truncated":
            file.write_bytes(data[:-7])
        case "flipped bit":
            file.write_bytes(data[:-6] + b"\1" + data[-5:])
    async with running(**settings) as etcd:
        status = await etcd.status()
        assert status.dbSize == status.dbSizeInUse
        assert await etcd.value(b"k") == VALUE


async def test_a_blocked_compactor_raises_no_alarm_and_catches_up_without_pauses():
    settings = {"quota_backend_bytes": QUOTA_BYTES, "compaction_batch_limit": 1}
    async with running(hooks=Scaled(garbage_bytes=100_000), **settings) as etcd:
        store = etcd.server.components.context.machine.store
        pin = store.pin()
        for _ in range(40):
            await etcd.put(b"k", VALUE)
            await compact(etcd)
        assert store.bytes_in_use > 2 * QUOTA_BYTES
        jobs = list(store.compactions)
        pin.release()
        await etcd.until(lambda: jobs[1].done)  # the clock is frozen, so a pause would never end
        assert store.bytes_compacted == 0
        assert not any(job.examined for job in jobs[1:-1])


async def test_writes_do_not_outrun_a_slow_compactor():
    async with running(hooks=Scaled(max_garbage_bytes=100_000), compaction_batch_limit=1) as etcd:
        store = etcd.server.components.context.machine.store
        for _ in range(40):
            await etcd.put(b"k", VALUE)
            await compact(etcd)
            assert store.bytes_compacted < 130_000
        store.check()


def test_the_memory_of_compacted_records_has_a_limit():
    quota = Quota(QUOTA_BYTES, lambda: 0)
    quota.limit_garbage(4 << 30)
    assert quota.admits(1)
    quota.limit_garbage(5 << 30)
    assert not quota.admits(1)

"""A restart with a long log: the memory that it needs, and what Raft starts with."""

import contextlib
import tracemalloc

import pytest

from etcdpb import rpc_pb2
from rusd.environment import RealDisk
from rusd.member.storage.recovery import scan
from rusd.raft import Entry, EntryType, HardState
from rusd.store.state import RequestKind, proposal, replacement
from rusd.testing import MemoryDisk
from tests.support import access
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.scale import Scaled
from tests.support.stored_member import stored_member

MIB = 1 << 20


@pytest.mark.parametrize("kind", ["large values", "ignore_value", "torn write"])
async def test_a_restart_does_not_hold_the_compacted_history(tmp_path, kind):
    disk = RealDisk(fsync=False)
    settings = {"disk": disk, "data_dir": str(tmp_path), "snapshot_catchup_entries": 4}
    async with running(**settings) as etcd:
        await etcd.put(b"k", bytes(MIB // 4))
        put = {"ignore_value": True} if kind == "ignore_value" else {"value": bytes(MIB // 4)}
        for _ in range(25):
            for _ in range(4):
                revision = await etcd.put(b"k", **put)
            await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True))
    if kind == "torn write":
        log = scan(disk, f"{tmp_path}/member/wal")
        with contextlib.closing(disk.open(log.path)) as file:
            file.write_at(log.tail, log.last_batch[:2])
    tracemalloc.start()
    try:
        async with running(**settings) as etcd:
            assert (await etcd.get(b"k")).kvs[0].version == 101
            assert tracemalloc.get_traced_memory()[1] < 12 * MIB  # of 25 MiB that were written
    finally:
        tracemalloc.stop()


async def test_a_restarted_leader_still_has_the_entries_that_a_follower_missed(autojump_clock):
    async with running_cluster("a", "b", "c", snapshot_catchup_entries=20) as cluster:
        for _ in range(40):
            await cluster["a"].put(b"k", bytes(40_000))
        await cluster.agree()
        await cluster.stop("c")
        await (await cluster.leader()).put(b"k", b"missed")
        await cluster.stop("a")
        await cluster.stop("b")
        await cluster.launch("a")
        late = await cluster.start("c")
        assert await late.value(b"k") == b"missed"
        assert not late.sink.events("applied snapshot")
        await cluster.agree()


async def test_a_new_cluster_can_be_forced_from_a_long_log(autojump_clock):
    async with running_cluster("a", "b", snapshot_catchup_entries=2) as cluster:
        for _ in range(40):
            await cluster["a"].put(b"k", bytes(40_000))
        await cluster.stop("a")
        await cluster.stop("b")
        survivor = await cluster.start("a", force_new_cluster=True)
        assert [member.name for member in await survivor.members()] == ["a"]
        assert (await survivor.get(b"k")).kvs[0].version == 40


async def test_the_replay_does_not_stop_between_the_halves_of_a_permission_change():
    disk, applied = MemoryDisk(), []

    class Noting(Scaled):
        def observe(self, replica):
            applied.append(replica.applied_index)

    async with running(disk=disk) as etcd:
        await access.add_role(
            etcd, "r", *((access.READ, b"a", end) for end in (b"b", b"c")), (access.WRITE, b"a", b"c")
        )
    with stored_member("/data", disk) as stored:
        half, wal = stored.recovered.entries[-2], stored.wal
        assert replacement.is_first_half(half.data)
        wal.write(HardState(wal.hard_state.term, wal.hard_state.vote, half.index), ())
    async with running(disk=disk, hooks=Noting(short_log_bytes=0)):
        assert applied == [half.index - 1]


@pytest.mark.parametrize("short_log_bytes", [0, MIB])
async def test_the_replay_continues_after_entries_that_have_no_effect(short_log_bytes):
    disk = MemoryDisk()
    async with running(disk=disk) as etcd:
        await etcd.put(b"leased", lease=await etcd.grant(600, 1))
    requests = [
        (RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1), 1),  # decided in an earlier term
        (RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=2), 0),
        (RequestKind.COMPACT, rpc_pb2.CompactionRequest(revision=99), 0),
        (RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=3, TTL=600), 0),
    ]
    with stored_member("/data", disk) as stored:
        entries = [
            Entry(9, index, EntryType.NORMAL, proposal.encode(kind, 1, 1, index, request, term=term))
            for index, (kind, request, term) in enumerate(requests, stored.wal.last_index + 1)
        ]
        stored.wal.write(HardState(9, 0, entries[-1].index), entries)
    async with running(disk=disk, hooks=Scaled(short_log_bytes=short_log_bytes)) as etcd:
        assert await etcd.value(b"leased") == b""
        assert await etcd.remaining(3) > 0

"""Snapshots of a running server: taken under load, loaded at startup, retried, and used to trim the log."""

import math
import threading
from contextlib import suppress
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from etcdpb.rpc_pb2 import (
    CompactionRequest,
    DefragmentRequest,
    HashKVRequest,
    MemberAddRequest,
    StatusRequest,
    TxnRequest,
)
from rusd.base.sizes import Sizes
from rusd.environment import WorkerThreads
from rusd.member.replica import SyncPolicy, snapshotter
from rusd.member.replica.snapshotter import RETRY_SECONDS
from rusd.member.storage import WalFailedError
from rusd.member.storage.snapshot import SnapshotWriter
from rusd.rpc.grpc import StatusError
from rusd.store.mvcc import Dump
from rusd.testing import FaultDisk, ManualClock, MemoryDisk
from tests.support.cluster import running_cluster
from tests.support.inprocess import Etcd, running
from tests.support.scale import Scaled
from tests.support.waiting import until

SNAPSHOTS, LOG = "/data/member/snap", "/data/member/wal"


def snapshots(disk: MemoryDisk) -> list[str]:
    return [name for name in disk.list_directory(SNAPSHOTS) if name.endswith(".snap")]


async def settled_files(etcd: Etcd, disk: MemoryDisk) -> list[str]:
    """All files among the snapshots, at a time when none is being written or removed."""
    await trio.testing.wait_all_tasks_blocked()  # a snapshot that is due begins, but may wait for a thread
    async with etcd.server.components.replication.snapshotter.writing:
        return disk.list_directory(SNAPSHOTS)


async def write(etcd: Etcd, count: int, *, size: int = 10) -> None:
    """``count`` puts over few keys, so that the log outgrows the state."""
    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(etcd.put, b"k%d" % (number % 20), bytes(size))
    await etcd.call(
        "KV/Compact", CompactionRequest(revision=(await etcd.get(b"k")).header.revision, physical=True)
    )


async def picture(etcd: Etcd) -> object:
    everything = await etcd.get(b"\0", b"\0")
    everything.header.raft_term = 0
    hashed = await etcd.call("Maintenance/HashKV", HashKVRequest())
    return everything, hashed.hash_revision, hashed.compact_revision


async def test_a_snapshot_is_taken_under_load_and_a_restart_begins_with_it() -> None:
    disk = MemoryDisk()
    async with running(disk=disk, snapshot_count=50, log_level="info") as etcd:
        for _ in range(6):
            await write(etcd, 100)
            await etcd.until_logged("saved snapshot")
        lease = await etcd.grant(600)
        await etcd.put(b"leased", lease=lease)
        expected = await picture(etcd)
        assert 1 <= len(await settled_files(etcd, disk)) <= 2
    after = disk.crash()
    async with running(disk=after, snapshot_count=50) as etcd:
        assert await picture(etcd) == expected
        await settled_files(etcd, after)  # during a snapshot, a thread would write the revocation
        await etcd.pass_time(602)
        assert (await etcd.get(b"leased")).count == 0


async def test_a_defragmentation_gives_disk_space_back() -> None:
    disk = MemoryDisk()

    def used() -> int:
        size = 0
        for name in snapshots(disk):
            with suppress(FileNotFoundError):  # a thread may remove an old snapshot meanwhile
                size += disk.open(f"{SNAPSHOTS}/{name}").size()
        return size

    async with running(disk=disk, snapshot_count=50) as etcd:
        await write(etcd, 60, size=10_000)
        await etcd.until(lambda: bool(snapshots(disk)))
        await etcd.delete(b"k", b"l")
        await etcd.call("KV/Compact", CompactionRequest(revision=62, physical=True))
        large = used()
        assert large > 100_000
        await etcd.call("Maintenance/Defragment", DefragmentRequest())
        assert used() < 10_000
        await etcd.put(b"after")
        expected = await picture(etcd)
    async with running(disk=disk.crash(), snapshot_count=50) as etcd:
        assert await picture(etcd) == expected


async def test_a_large_snapshot_is_synced_in_parts() -> None:
    async with running(disk=MemoryDisk(), hooks=Scaled(snapshot_sync_bytes=2_000_000)) as etcd:
        await write(etcd, 5, size=1_100_000)
        taker = etcd.server.components.replication.snapshotter
        await taker.take()
        assert sum(taker.sync_seconds.counts) == 3  # after two values, after four, and at the end


class SmallDisk(MemoryDisk):
    """Has ``room`` bytes for snapshots and for what the log has yet to write."""

    room = math.inf

    def shared_free_bytes(self, _path: str, _other: str) -> float:
        return self.room - self.used()

    def used(self) -> int:
        return sum(self.open(f"{SNAPSHOTS}/{name}").size() for name in self.list_directory(SNAPSHOTS))


async def test_a_defragmentation_leaves_the_last_free_space_for_the_log_and_says_so() -> None:
    disk = SmallDisk()
    async with running(disk=disk) as etcd:
        await write(etcd, 60, size=10_000)
        disk.room = 250_000  # the snapshot would just fit
        size = (await etcd.call("Maintenance/Status", StatusRequest())).dbSize
        with pytest.raises(StatusError, match=r"failed to defragment.*no space left on device"):
            await etcd.call("Maintenance/Defragment", DefragmentRequest())
        assert disk.list_directory(SNAPSHOTS) == []
        assert (await etcd.call("Maintenance/Status", StatusRequest())).dbSize == size
        await etcd.delete(b"k", b"l")
        await write(etcd, 1)
        await etcd.call("Maintenance/Defragment", DefragmentRequest())  # a small state is no danger
        assert len(snapshots(disk)) == 1


async def test_the_spare_snapshot_is_removed_on_a_full_disk() -> None:
    disk = SmallDisk()
    async with running(disk=disk) as etcd:
        take = etcd.server.components.replication.snapshotter.take
        for _ in range(2):
            await write(etcd, 20, size=10_000)
            await take()
        before = snapshots(disk)
        disk.room = disk.used() + 900_000
        await write(etcd, 20, size=10_000)
        await take()
        assert etcd.sink.events("the disk is nearly full; keeping only one snapshot")
        assert snapshots(disk)[0] == before[1] != snapshots(disk)[1]
        expected = await picture(etcd)
    async with running(disk=disk.crash()) as etcd:
        assert await picture(etcd) == expected


async def test_no_room_is_made_if_the_newest_snapshot_was_deleted():
    disk = MemoryDisk()
    async with running(disk=disk) as etcd:
        taker = etcd.server.components.replication.snapshotter
        for _ in range(2):
            await write(etcd, 2)
            await taker.take()
        older, newest = snapshots(disk)
        disk.remove(f"{SNAPSHOTS}/{newest}")
        async with taker.writing:
            assert not await taker.make_room()
        assert snapshots(disk) == [older]


@pytest.mark.parametrize("fails", [False, True])
async def test_the_event_loop_never_touches_the_file_of_a_snapshot(fails, monkeypatch) -> None:
    calls = set()

    def noting(name):
        method = getattr(SnapshotWriter, name)

        def call(*arguments, **options):
            calls.add((name, trio.lowlevel.in_trio_run()))
            if fails and name == "finish":
                raise OSError("the disk is broken")
            return method(*arguments, **options)

        return call

    names = ["__init__", "write", "finish", *(["abort"] if fails else [])]
    async with running(disk=MemoryDisk()) as etcd:
        await etcd.put(b"k")
        for name in names:
            monkeypatch.setattr(SnapshotWriter, name, noting(name))
        with suppress(StatusError):
            await etcd.call("Maintenance/Defragment", DefragmentRequest())
    assert calls == {(name, False) for name in names}


async def test_a_defragmentation_does_not_wait_for_the_retry_of_a_snapshot() -> None:
    memory = MemoryDisk()
    disk = FaultDisk(memory)
    async with running(clock=ManualClock(), disk=disk, snapshot_count=50) as etcd:
        disk.fail("create")
        await write(etcd, 120)
        await etcd.until_logged("failed to write a snapshot; will try again")
        await etcd.call("Maintenance/Defragment", DefragmentRequest())
        assert snapshots(memory)


class SlowChunks:
    """Advances ``clock`` with each chunk of a snapshot, and counts the chunks."""

    def __init__(self, clock: ManualClock, seconds: float, monkeypatch: pytest.MonkeyPatch) -> None:
        self.count = 0
        next_chunk = Dump.next_chunk

        def slow_chunk(dump: Dump) -> bytes | None:
            self.count += 1
            clock.advance(seconds)
            return next_chunk(dump)

        monkeypatch.setattr(Dump, "next_chunk", slow_chunk)


@pytest.mark.parametrize(
    ("chunk_seconds", "rest_seconds"), [(0.004, 0.008), (3.0, snapshotter.MAX_REST_SECONDS)]
)
async def test_a_snapshot_pauses_between_its_chunks(
    chunk_seconds: float, rest_seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Twice as long as the chunk took, but not for long because the disk was slow."""
    clock, disk = ManualClock(), MemoryDisk()
    chunks = SlowChunks(clock, chunk_seconds, monkeypatch)
    async with running(clock=clock, disk=disk, snapshot_count=50) as etcd:
        while not chunks.count:
            await etcd.put(b"k", bytes(100))
        for expected in (1, 2, 3):
            await trio.testing.wait_all_tasks_blocked()
            assert chunks.count == expected
            await etcd.put(b"meanwhile")
            await etcd.pass_time(rest_seconds - 0.0001)
            assert chunks.count == expected
            await etcd.pass_time(0.0002)
        await etcd.until(lambda: bool(snapshots(disk)))


async def test_the_log_needs_a_thread_only_while_a_snapshot_is_synced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shared: list[bool] = []
    inline, finish = SyncPolicy.inline, SnapshotWriter.finish
    syncing, may_finish = threading.Event(), threading.Event()

    def note(policy: SyncPolicy, now: float, *, disk_is_shared: bool) -> bool:
        shared.append(disk_is_shared)
        return inline(policy, now, disk_is_shared=disk_is_shared)

    def slow_finish(writer: SnapshotWriter) -> None:
        syncing.set()
        may_finish.wait(120)
        finish(writer)

    monkeypatch.setattr(SyncPolicy, "inline", note)
    monkeypatch.setattr(SnapshotWriter, "finish", slow_finish)
    clock = ManualClock()
    chunks = SlowChunks(clock, 0.004, monkeypatch)
    async with running(clock=clock, disk=MemoryDisk(), snapshot_count=50) as etcd:
        while not chunks.count:
            await etcd.put(b"k", bytes(100))
        await etcd.put(b"between two chunks")
        assert not any(shared)
        while not syncing.is_set():
            await etcd.pass_time(0.01)
        await etcd.put(b"during the sync")
        may_finish.set()
        assert shared[-1]


async def test_the_file_of_a_cancelled_snapshot_is_not_removed_in_the_event_loop() -> None:
    removed_in: list[threading.Thread] = []
    writer = SimpleNamespace(abort=lambda: removed_in.append(threading.current_thread()))
    with trio.CancelScope() as scope:
        async with snapshotter.new_snapshot_file(WorkerThreads(), lambda: writer):
            scope.cancel()
            await trio.lowlevel.checkpoint()
    assert scope.cancelled_caught
    assert len(removed_in) == 1
    assert removed_in != [threading.current_thread()]


async def test_a_snapshot_does_not_pause_while_another_one_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, disk = ManualClock(), MemoryDisk()
    chunks = SlowChunks(clock, 0.004, monkeypatch)
    async with running(clock=clock, disk=disk, snapshot_count=50) as etcd, trio.open_nursery() as nursery:
        while not chunks.count:
            await etcd.put(b"k", bytes(100))
        taker = etcd.server.components.replication.snapshotter
        nursery.start_soon(taker.take)  # waits, as a received one would
        await trio.testing.wait_all_tasks_blocked()
        assert taker.writing.statistics().tasks_waiting
        await etcd.pass_time(snapshotter.MAX_REST_SECONDS)  # ends the pause that had already begun
        await etcd.until(lambda: bool(snapshots(disk)))
        nursery.cancel_scope.cancel()


async def test_a_snapshot_does_not_pause_while_the_log_outgrows_it(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, disk = ManualClock(), MemoryDisk()
    chunks = SlowChunks(clock, 0.004, monkeypatch)
    async with running(clock=clock, disk=disk, snapshot_count=50) as etcd:
        while not chunks.count:
            await etcd.put(b"k", bytes(100))
        await etcd.put(b"bulk", bytes(Sizes().short_log_bytes))
        await etcd.pass_time(snapshotter.MAX_REST_SECONDS)  # ends the pause that had already begun
        await etcd.until(lambda: bool(snapshots(disk)))


async def test_a_small_state_that_is_overwritten_is_not_snapshotted_too_often() -> None:
    """All snapshots together stay within a small multiple of the log."""
    disk, by_default = MemoryDisk(), Scaled(usual_snapshot_count=10, min_log_bytes=0)
    async with running(disk=disk, snapshot_count=10, hooks=by_default) as etcd:
        for number in range(40):
            await etcd.put(b"large%d" % number, bytes(50_000))
        await trio.testing.wait_all_tasks_blocked()
        seen = set(snapshots(disk))
        for number in range(100):
            await etcd.put(b"k", b"%d" % number)  # small entries: the large state is not written again
            seen |= set(snapshots(disk))
        assert len(seen) <= 3


async def test_the_log_before_the_older_of_two_snapshots_is_deleted() -> None:
    disk = MemoryDisk()
    async with running(disk=disk, snapshot_count=20) as etcd:
        kept: set[str] = set()
        for _ in range(8):
            await write(etcd, 60, size=1_000_000 // 60)
            kept |= set(await settled_files(etcd, disk))
        assert len(await settled_files(etcd, disk)) == 2
        assert len(kept) > 2
        assert all(name.endswith(".snap") for name in kept)
    async with running(disk=disk.crash()) as etcd:
        assert (await etcd.get(b"k0")).count == 1


@pytest.mark.parametrize("operation", ["create", "rename", "sync_directory"])
async def test_a_snapshot_that_fails_harms_nothing_and_is_tried_again(operation: str) -> None:
    memory = MemoryDisk()
    disk = FaultDisk(memory)
    async with running(disk=disk, snapshot_count=50) as etcd:
        disk.fail(operation)  # type: ignore[arg-type]
        for _ in range(2):
            await write(etcd, 60)
        await etcd.until_logged("failed to write a snapshot; will try again")
        await etcd.put(b"k", b"after")
        if operation != "sync_directory":
            assert snapshots(memory) == []
        await etcd.pass_time(RETRY_SECONDS + 1)
        await etcd.until(lambda: bool(snapshots(memory)))
    async with running(disk=memory.crash()) as etcd:
        assert await etcd.value(b"k") == b"after"


async def test_a_snapshot_that_cannot_be_recorded_in_the_log_stops_the_server() -> None:
    """The marker is a log write like any other: after it fails, nothing can be acknowledged."""
    memory = MemoryDisk()
    disk = FaultDisk(memory)
    with pytest.raises(BaseExceptionGroup) as caught:  # noqa: PT012
        async with running(disk=disk, snapshot_count=50) as etcd:
            for _ in range(45):
                await etcd.put(b"k", bytes(100))
            finish = disk.rename

            def fail_after_rename(source: str, target: str) -> None:
                finish(source, target)
                disk.fail("sync")

            disk.rename = fail_after_rename  # type: ignore[method-assign]
            await etcd.server.components.replication.snapshotter.take()
    assert caught.value.split(WalFailedError)[1] is None
    async with running(disk=memory.crash()) as etcd:
        assert (await etcd.get(b"k")).kvs[0].version == 45


@pytest.mark.full
async def test_a_crash_at_any_write_of_the_first_start_leaves_no_half_member() -> None:
    """Wherever the power fails, the next start either creates the member or finds it complete."""
    for nth in range(1, 40):
        memory = MemoryDisk()
        disk = FaultDisk(memory)
        disk.stop_after(None, nth)
        try:
            async with running(disk=disk) as etcd:
                await etcd.put(b"k", b"v")
            finished = True
        except BaseException:
            finished = False
        for after in (memory.crash(), memory.copy()):
            async with running(disk=after) as etcd:
                await etcd.put(b"k", b"again")
                assert await etcd.value(b"k") == b"again"
        if finished:
            assert nth > 5
            return
    raise AssertionError("the first start takes more writes than this test tries")


async def test_with_the_default_count_a_few_log_bytes_make_no_snapshot() -> None:
    disk = MemoryDisk()
    async with running(disk=disk, snapshot_count=20, hooks=Scaled(usual_snapshot_count=20)) as etcd:
        for number in range(60):
            await etcd.put(b"k", b"%d" % number)
        await trio.testing.wait_all_tasks_blocked()
        assert not snapshots(disk)
    smaller = Scaled(usual_snapshot_count=20, min_log_bytes=20_000)
    async with running(disk=disk, snapshot_count=20, hooks=smaller) as etcd:
        await etcd.put(b"k", b"last")
        await etcd.until(lambda: bool(snapshots(disk)))


@pytest.mark.parametrize("usual", [5, 10], ids=["above the default", "the default"])
async def test_a_large_count_on_the_command_line_waits_for_the_log_to_grow(usual) -> None:
    disk, explicit = MemoryDisk(), frozenset({"snapshot-count"})
    hooks = Scaled(usual_snapshot_count=usual)
    async with running(disk=disk, snapshot_count=10, hooks=hooks, explicit=explicit) as etcd:
        await write(etcd, 40)
        await trio.testing.wait_all_tasks_blocked()
        assert not snapshots(disk)


async def put_in_one_txn(etcd: Etcd, count: int) -> None:
    puts = [{"request_put": {"key": b"k%d" % number, "value": bytes(100)}} for number in range(count)]
    await etcd.call("KV/Txn", TxnRequest(success=puts))


@pytest.mark.parametrize(("count", "is_due"), [(20, True), (19, False), (100, False)])
async def test_each_put_of_a_transaction_counts_unless_the_count_is_small(count, is_due) -> None:
    disk, hooks = MemoryDisk(), Scaled(usual_snapshot_count=20, min_log_bytes=5000)
    async with running(disk=disk, snapshot_count=count, hooks=hooks) as etcd:
        await put_in_one_txn(etcd, 90)
        assert bool(await settled_files(etcd, disk)) == is_due


async def test_bursts_of_changes_cause_a_snapshot_only_when_they_add_up_to_half_the_state(autojump_clock):
    async with running_cluster("a", snapshot_count=20, prepare=sized(1000)) as cluster:
        machine = cluster["a"]
        await put_in_one_txn(machine, 128)
        counts = []
        for _ in range(5):
            await trio.sleep(30)
            counts.append(len(machine.sink.events("saved snapshot to disk")))
            await put_in_one_txn(machine, 24)
            await machine.call(
                "KV/Compact", CompactionRequest(revision=await machine.put(b"k"), physical=True)
            )
        assert counts[:3] == [1, 1, 1]
        assert counts[-1] == 2


def sized(min_log_bytes: int):
    return lambda machine: setattr(
        machine, "sizes", Sizes(usual_snapshot_count=20, min_log_bytes=min_log_bytes)
    )


async def test_large_values_cause_no_snapshot_until_they_are_compacted() -> None:
    disk, hooks = MemoryDisk(), Scaled(usual_snapshot_count=10, min_log_bytes=100_000)
    async with running(disk=disk, snapshot_count=10, hooks=hooks) as etcd:
        for _ in range(20):
            revision = await etcd.put(b"large", bytes(50_000))
        await trio.testing.wait_all_tasks_blocked()
        assert not snapshots(disk)
        await etcd.call("KV/Compact", CompactionRequest(revision=revision, physical=True))
        await etcd.put(b"k")
        await etcd.until(lambda: bool(snapshots(disk)))


async def test_a_small_count_applies_however_large_the_state_is() -> None:
    disk = MemoryDisk()
    async with running(disk=disk, snapshot_count=10, log_level="info", hooks=Scaled()) as etcd:
        await etcd.put(b"large", bytes(200_000))
        while (await etcd.status()).raftAppliedIndex < 33:
            await etcd.put(b"k")
            await settled_files(etcd, disk)
        saved = [event["snapshot-index"] for event in etcd.sink.events("saved snapshot")]
    assert saved == [11, 22, 33]  # etcd waits until the count is exceeded


async def test_a_defragmentation_frees_the_entries_of_a_sole_member() -> None:
    disk = MemoryDisk()
    async with running(disk=disk) as etcd:
        log = etcd.server.components.replication.replica.core.node.log
        await write(etcd, 60)
        assert log.entries_held > 60
        await etcd.call("Maintenance/Defragment", DefragmentRequest())
        assert log.entries_held == 0
        await write(etcd, 5)
        expected = await picture(etcd)
    async with running(disk=disk.crash()) as etcd:
        assert await picture(etcd) == expected


async def test_a_defragmentation_keeps_the_entries_that_another_member_needs(autojump_clock) -> None:
    async with running_cluster("a") as cluster:
        leader, learner = cluster["a"], cluster.add_machine("b")
        await leader.call("Cluster/MemberAdd", MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True))
        await leader.call("Maintenance/Defragment", DefragmentRequest())
        await cluster.join("b")
        await cluster.agree()
        assert not learner.sink.events("applied snapshot")


@pytest.mark.parametrize("count", [5000, 10_000])
async def test_a_few_large_entries_cause_a_snapshot_once_most_of_them_are_compacted(count) -> None:
    disk = MemoryDisk()
    async with running(disk=disk, snapshot_count=count, hooks=Scaled(max_log_bytes=100_000)) as etcd:
        for _ in range(20):
            revision = await etcd.put(b"large", bytes(50_000))
        await etcd.call("KV/Compact", CompactionRequest(revision=revision - 12))
        assert not await settled_files(etcd, disk)
        await etcd.call("KV/Compact", CompactionRequest(revision=revision))
        assert len(await settled_files(etcd, disk)) == 1


async def test_snapshots_from_the_leader_do_not_pile_up(autojump_clock) -> None:
    async with running_cluster("a", "b", "c", snapshot_catchup_entries=5) as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        for _ in range(3):
            await follower.crash(0)
            await trio.sleep(5)
            for _ in range(20):
                await leader.put(b"k")
            await cluster.start(follower.name)
            await cluster.agree()
        assert len(follower.sink.events("applied snapshot")) == 3
        assert len(snapshots(follower.disk)) == 1


async def test_a_snapshot_records_no_change_of_members_that_can_still_be_overwritten(autojump_clock) -> None:
    async with running_cluster("a", "b", "c", strict_reconfig_check=False) as cluster:
        leader = await cluster.leader()
        before = leader.replica.configuration
        async with trio.open_nursery() as nursery:
            add = MemberAddRequest(peerURLs=["http://127.0.0.1:9"], isLearner=True)
            nursery.start_soon(leader.refused, "Cluster/MemberAdd", add)
            await until(lambda: leader.replica.configuration != before, every=0)
            cluster.isolate(leader)
            await leader.call("Maintenance/Defragment", DefragmentRequest())
            assert leader.replica.configuration != before
        await cluster.stop(leader.name)
        cluster.network.heal()
        await cluster.start(leader.name)
        await cluster.agree()
        assert leader.replica.configuration == before

"""Snapshots for lagging members, which must catch up despite faults and while writes continue."""

import errno
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any
from unittest.mock import Mock

import attrs
import pytest
import trio
from trio.testing import MockClock

from etcdpb import rusd_pb2
from etcdpb.rpc_pb2 import CompactionRequest, DefragmentRequest, MemberAddRequest, PutRequest
from rusd.base.sizes import Sizes
from rusd.control.crash_points import CrashPoints
from rusd.environment import Environment
from rusd.environment.memory import disk_error
from rusd.member.replica import PeerError
from rusd.member.replica.transfers import NEAR_ENTRIES, STALL_TIMEOUT_SECONDS
from rusd.member.storage.snapshot import SnapshotName
from rusd.raft import Message
from rusd.store.state import RequestKind
from rusd.store.state.loading import Loading
from rusd.testing import make_environment
from rusd.testing.fault_disk import Operation
from tests.support.cluster import Cluster, Machine, running_cluster

LOG_ENTRIES = 10


def forgetful_cluster(*names: str, **settings: Any) -> AbstractAsyncContextManager[Cluster]:
    """Run a cluster that keeps only a few log entries for members that are down."""
    return running_cluster(*names, snapshot_count=15, snapshot_catchup_entries=LOG_ENTRIES, **settings)


async def write(machine: Machine, count: int, first: int = 0) -> None:
    for number in range(first, first + count):
        await machine.put(b"k%d" % (number % 12), b"%d" % number)


async def leave_behind(cluster: Cluster, *, running: bool = False) -> tuple[Machine, Machine]:
    """Write more than the leader's log keeps while one follower is absent.  Return leader and follower.

    The follower is stopped.  With ``running``, it is only isolated.
    """
    leader, (absent, _) = await cluster.leader(), await cluster.followers()
    if running:
        cluster.isolate(absent)
    else:
        await cluster.stop(absent.name)
    progress = leader.replica.progress[absent.id]
    await cluster.until(lambda: not (progress.active or progress.was_active))
    await write(leader, 4 * LOG_ENTRIES)
    # Otherwise it would get the entries in flight.
    cluster.network.reset_connections(leader.name, absent.name)
    return leader, absent


def installed(machine: Machine) -> int:
    """Return how many snapshots of other members a machine has installed."""
    return len(machine.sink.events("applied snapshot"))


@pytest.mark.full
async def test_the_members_log_what_etcds_own_tests_wait_for(autojump_clock: MockClock) -> None:
    async with forgetful_cluster("a", "b", "c") as cluster:
        leader, absent = await leave_behind(cluster)
        await cluster.start(absent.name)
        await cluster.until(lambda: leader.sink.events("sent database snapshot"))
        (sending,), (sent,) = (
            leader.sink.events(f"{verb} database snapshot") for verb in ("sending", "sent")
        )
        assert sending["remote-peer-id"] == sent["remote-peer-id"] == f"{absent.id:x}"
        assert absent.sink.events("applySnapshot: opened snapshot backend")

        await cluster.stop(absent.name)
        await cluster.start(absent.name)
        (recovered,) = absent.sink.events("Recovering from snapshot backend")
        assert recovered["snapshot-index"] == sent["snapshot-index"]
        await leader.call("Maintenance/Defragment", DefragmentRequest())
        assert leader.sink.events("finished defragmenting directory")


async def test_a_member_that_was_down_for_long_catches_up_while_writes_continue(
    autojump_clock: MockClock,
) -> None:
    async with forgetful_cluster("a", "b", "c") as cluster:
        leader, absent = await leave_behind(cluster)
        lease = await leader.grant(100)
        await leader.put(b"leased", lease=lease)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write, leader, 3 * LOG_ENTRIES, 1000)
            await cluster.start(absent.name)
        await cluster.agree()
        assert installed(absent) == 1
        assert absent.state.leases.keys(lease) == [b"leased"]
        assert await absent.put(b"k") == absent.state.store.current_revision
        # After a restart, it finds the snapshot on its own disk.
        await cluster.crash(absent.name, survival=0.0)
        await cluster.start(absent.name)
        await cluster.agree()
        assert installed(absent) == 1


@pytest.mark.full
async def test_a_member_that_returns_need_not_wait_for_the_next_heartbeat(autojump_clock: MockClock) -> None:
    async with forgetful_cluster("a", "b", "c", heartbeat_interval=5000, election_timeout=50_000) as cluster:
        _, absent = await leave_behind(cluster)  # ends soon after a heartbeat
        began = trio.current_time()
        await cluster.start(absent.name)
        assert installed(absent) == 1
        assert trio.current_time() - began < 1


@pytest.mark.full
async def test_the_log_in_memory_is_bounded_while_a_member_is_away(autojump_clock: MockClock) -> None:
    async with forgetful_cluster("a", "b", "c") as cluster:
        await leave_behind(cluster)
        for machine in cluster.machines.values():
            if machine.is_running:
                assert machine.replica.core.node.log.entries_held <= LOG_ENTRIES + 1


async def test_a_member_that_joins_a_cluster_with_history_gets_a_snapshot(autojump_clock: MockClock) -> None:
    async with forgetful_cluster("a") as cluster:
        await write(cluster["a"], 5 * LOG_ENTRIES)
        machine = cluster.add_machine("b")
        await cluster["a"].call("Cluster/MemberAdd", MemberAddRequest(peerURLs=[machine.peer_url]))
        await cluster.join("b")
        await cluster.agree()
        assert installed(cluster["b"]) == 1
        assert cluster["b"].is_running


class Chunks:
    """The chunks of a snapshot, from a list."""

    def __init__(self, chunks: Sequence[bytes]) -> None:
        self._chunks = iter(chunks)

    def __aiter__(self) -> Chunks:
        return self

    async def __anext__(self) -> bytes:
        await trio.lowlevel.checkpoint()
        for chunk in self._chunks:
            return chunk
        raise StopAsyncIteration


async def test_a_transfer_that_breaks_is_restarted(autojump_clock: MockClock) -> None:
    damages: list[Callable[[list[bytes]], list[bytes]]] = [
        lambda chunks: chunks[:1] + chunks[2:],  # one is missing
        lambda chunks: [chunks[0], chunks[1][:-1], *chunks[2:]],  # one is too short
        lambda chunks: [chunks[0], chunks[1], *chunks[1:]],  # one is duplicated
    ]
    async with forgetful_cluster("a", "b", "c") as cluster:
        leader, absent = await leave_behind(cluster)
        network = leader.components.replication.network
        send = network.send_snapshot

        async def send_damaged(message: Message, header: bytes, chunks: AsyncIterator[bytes]) -> None:
            if damages:
                chunks = Chunks(damages.pop()([chunk async for chunk in chunks]))
            await send(message, header, chunks)

        network.send_snapshot = send_damaged  # type: ignore[method-assign]
        await cluster.start(absent.name)
        await cluster.agree()
        assert installed(absent) == 1
        assert len(leader.sink.events("failed to send database snapshot")) == 3
        assert leader.state.store.pins == 0
        sent, received = (machine.components.replication.transfers for machine in (leader, absent))
        await cluster.until(lambda: sent.sent[absent.id].succeeded)
        for counts in (sent.sent[absent.id], received.received[leader.id]):
            assert (counts.under_way, counts.succeeded, counts.failed) == (0, 1, 3)
            assert sum(counts.seconds.counts) == 1


@pytest.mark.parametrize("stalls", [False, True])
async def test_the_leader_keeps_the_entries_after_a_snapshot_unless_the_member_stalls(autojump_clock, stalls):
    async with forgetful_cluster("a") as cluster:
        leader, learner = cluster["a"], cluster.add_machine("b")
        await write(leader, 2 * LOG_ENTRIES)
        await leader.call("Cluster/MemberAdd", MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True))
        network, log = leader.components.replication.network, leader.replica.core.node.log
        send = network.send_snapshot

        async def send_during_writes(*snapshot):
            await send(*snapshot)
            cluster.isolate(learner)
            for _ in range(NEAR_ENTRIES + 1):
                leader.replica.propose(RequestKind.PUT, PutRequest(key=b"k"), lambda *_: None)
            await trio.sleep(0.01)

        network.send_snapshot = send_during_writes
        await cluster.launch(
            "b", initial_cluster=cluster.initial_cluster(*"ab"), initial_cluster_state="existing"
        )
        await cluster.until(lambda: log.entries_held > NEAR_ENTRIES)
        await trio.sleep(STALL_TIMEOUT_SECONDS - 1 if stalls else 3)
        await leader.put(b"k")
        assert log.entries_held > NEAR_ENTRIES
        if not stalls:
            cluster.network.heal()
        await trio.sleep(2)
        await leader.put(b"k")
        await trio.sleep(0.2)
        assert log.entries_held <= LOG_ENTRIES + 1
        assert installed(learner) == 1


async def test_transfers_that_fail_again_and_again_do_not_stop_compactions(autojump_clock: MockClock) -> None:
    async with forgetful_cluster("a", "b", "c", compaction_batch_limit=10) as cluster:
        leader, absent = await leave_behind(cluster, running=True)
        store, began = leader.state.store, trio.Event()

        async def stall(_message: Message, _header: bytes, _chunks: AsyncIterator[bytes]) -> None:
            began.set()
            await trio.sleep(1)
            raise PeerError("the peer stopped reading the snapshot")

        leader.components.replication.network.send_snapshot = stall  # type: ignore[method-assign, assignment]
        cluster.network.heal()
        await began.wait()
        compaction = CompactionRequest(revision=store.current_revision)
        await leader.replica.propose_and_wait(RequestKind.COMPACT, compaction)
        assert store.compactions
        with trio.fail_after(2):  # during the second try
            await cluster.until(lambda: not store.compactions)
        assert installed(absent) == 0


async def test_a_member_with_a_full_disk_makes_room_for_the_next_try(autojump_clock: MockClock) -> None:
    async with forgetful_cluster("a", "b", "c") as cluster:
        _, absent = await leave_behind(cluster, running=True)
        await absent.components.replication.snapshotter.take()
        absent.disk.fail("create", error=disk_error(errno.ENOSPC))
        cluster.network.heal()
        await cluster.agree()
        assert absent.sink.events("the disk is nearly full; keeping only one snapshot")
        assert installed(absent) == 1


@pytest.mark.parametrize("operation", ["write", "sync"])
async def test_a_disk_error_in_one_batch_of_a_large_snapshot_fails_the_transfer(
    operation: Operation, autojump_clock: MockClock
) -> None:
    def prepare(machine: Machine) -> None:
        machine.sizes = Sizes(chunk_records=4, received_batch_bytes=100)

    async with forgetful_cluster("a", "b", "c", prepare=prepare) as cluster:
        leader, absent = await leave_behind(cluster, running=True)
        absent.disk.fail(operation, nth=2)
        cluster.network.heal()
        await cluster.agree()
        assert len(leader.sink.events("failed to send database snapshot")) == 1
        assert sum(absent.components.replication.transfers.sync_seconds.counts) > 4  # one for each batch
        await cluster.crash(absent.name, survival=0.0)
        await cluster.start(absent.name)
        await cluster.agree()
        assert installed(absent) == 1


@pytest.mark.parametrize("operation", ["write", "sync"])
async def test_a_late_disk_error_in_a_snapshots_last_batch_fails_the_transfer(operation, autojump_clock):
    async with forgetful_cluster("a", "b", "c") as cluster:
        leader, absent = await leave_behind(cluster, running=True)
        message, header, chunks = await intercept(cluster, leader, absent)

        async def fail_later():
            await trio.sleep(0.5)
            absent.disk.fail(operation)

        async def chunks_then_fault():
            for chunk in chunks:  # they fit into one batch
                yield chunk
            nursery.start_soon(fail_later)
            seconds = iter([1.0])  # only the next call in a thread is slow
            absent.thread_seconds = lambda: next(seconds, 0.0)

        async with trio.open_nursery() as nursery:
            with pytest.raises(PeerError, match="failed to load or store the snapshot"):
                await absent.replica.receive_snapshot(message, header, chunks_then_fault())
        assert installed(absent) == 0
        cluster.network.heal()
        await cluster.agree()
        await cluster.crash(absent.name, survival=0.0)
        await cluster.start(absent.name)
        await cluster.agree()


@pytest.mark.full
async def test_the_leader_needs_no_snapshot_file_to_send_its_state(autojump_clock: MockClock) -> None:
    async with forgetful_cluster("a", "b", "c") as cluster:
        leader, absent = await leave_behind(cluster)
        await leader.components.replication.snapshotter.take()
        for name in leader.disk.list_directory("/data/member/snap"):
            file = leader.disk.open(f"/data/member/snap/{name}")
            file.write_at(file.size() // 2, b"\xff\x00\xff\x00")
        saved = len(leader.sink.events("saved snapshot"))
        await cluster.start(absent.name)
        await cluster.agree()
        assert installed(absent) == 1
        assert len(leader.sink.events("saved snapshot")) == saved
        assert not leader.sink.events("failed to send database snapshot")


async def test_a_member_serves_at_once_if_the_snapshot_contains_its_own_announcement(
    autojump_clock: MockClock,
) -> None:
    async with forgetful_cluster("a", "b", "c") as cluster:
        leader, absent = await leave_behind(cluster)
        network = leader.components.replication.network
        send, before = network.send_snapshot, leader.replica.applied_index

        async def send_later(message: Message, header: bytes, chunks: AsyncIterator[bytes]) -> None:
            assert message.snapshot is not None
            if message.snapshot.index == before:
                raise PeerError("the member has not announced itself yet")
            await send(message, header, chunks)

        network.send_snapshot = send_later  # type: ignore[method-assign]
        await cluster.launch(absent.name)
        await cluster.until(lambda: installed(absent) == 1)
        began = trio.current_time()
        await cluster.until(lambda: len(absent.sink.events("ready to serve client requests")) == 2)
        assert trio.current_time() - began < 0.5


async def intercept(cluster: Cluster, leader: Machine, absent: Machine) -> tuple[Message, bytes, list[bytes]]:
    """Return the leader's next snapshot instead of delivering it, and isolate ``absent``."""
    sent = []

    async def keep(message: Message, header: bytes, chunks: AsyncIterator[bytes]) -> None:
        sent.append((message, header, [chunk async for chunk in chunks]))
        cluster.isolate(absent)
        raise PeerError("the test keeps it")

    network = leader.components.replication.network
    send, network.send_snapshot = network.send_snapshot, keep  # type: ignore[method-assign]
    cluster.network.heal()
    await cluster.until(lambda: bool(sent))
    network.send_snapshot = send  # type: ignore[method-assign]
    return sent[0]


@pytest.mark.parametrize(
    "point",
    ["snapshotAfterChunk", "raftBeforeSave", "raftBeforeApplySnap", "applyBeforeOpenSnapshot"],
)
async def test_snapshots_that_overlap_leave_the_newest_state_in_memory_and_on_disk(point, autojump_clock):
    """The member stalls at ``point``, while its own snapshots alternate with transfers that time out."""

    def prepare(machine: Machine) -> None:
        machine.points = CrashPoints(sleep=lambda seconds: seconds)
        machine.sizes = Sizes(chunk_records=16)

    async with forgetful_cluster("a", "b", "c", prepare=prepare) as cluster:
        leader, absent = await leave_behind(cluster, running=True)
        sent = []
        for number in range(3):
            await write(leader, 1, number)
            sent.append(await intercept(cluster, leader, absent))
        absent.points.sleep_at(point, 2.5)
        async with trio.open_nursery() as nursery:
            for message, header, chunks in sent:
                nursery.start_soon(absent.call, "Maintenance/Defragment", DefragmentRequest())
                await trio.sleep(0.01)
                with trio.move_on_after(1):
                    await absent.replica.receive_snapshot(message, header, Chunks([b"", *chunks]))
        await trio.sleep(3)
        assert absent.points.setting(point).count == 1
        assert absent.replica.applied_index == leader.replica.applied_index
        transfers = absent.components.replication.transfers
        assert transfers.received[leader.id].under_way == absent.state.store.pins == 0
        files = absent.disk.list_directory("/data/member/snap")
        assert max(files) == SnapshotName(message.snapshot.index, message.snapshot.term).name
        await absent.call("Maintenance/Defragment", DefragmentRequest())  # replaces the received file
        assert absent.sink.events("saved snapshot")[-1]["snapshot-index"] == message.snapshot.index
        await cluster.crash(absent.name, survival=0.0)
        crashed = absent.latest_replica
        await cluster.launch(absent.name)
        await cluster.until(lambda: absent.latest_replica is not crashed)
        assert absent.latest_replica.applied_index == message.snapshot.index  # while it is still cut off
        cluster.network.heal()
        await absent.wait_serving()
        await cluster.agree()


LOW_MEMORY = "memory is running out while receiving a snapshot"


@pytest.mark.parametrize(("resident", "warnings"), [(750_000_000, 0), (750_000_001, 1)])
async def test_a_follower_warns_once_for_each_snapshot_that_nearly_fills_its_memory(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, resident: int, warnings: int
) -> None:
    def limited(**parts: Any) -> Environment:
        return attrs.evolve(make_environment(**parts), usable_memory=lambda: 1_000_000_000)

    def prepare(machine: Machine) -> None:
        machine.sizes = Sizes(chunk_records=16)

    monkeypatch.setattr("tests.support.cluster.make_environment", limited)
    monkeypatch.setattr("rusd.member.replica.transfers.resident_memory", lambda: resident)
    async with forgetful_cluster("a", "b", "c", prepare=prepare) as cluster:
        for snapshots in 1, 2:
            await leave_behind(cluster, running=True)
            cluster.network.heal()
            await cluster.agree()
            lines = [line for each in cluster.machines.values() for line in each.sink.events(LOW_MEMORY)]
            assert [line["limit"] for line in lines] == ["1.0 GB"] * warnings * snapshots


async def test_a_follower_without_memory_for_a_snapshot_says_so_once_and_catches_up_later(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with forgetful_cluster("a", "b", "c") as cluster:
        leader, absent = await leave_behind(cluster, running=True)
        with monkeypatch.context() as patch:
            patch.setattr(Loading, "feed", Mock(side_effect=MemoryError))
            cluster.network.heal()

            def refusals() -> int:
                failures = leader.sink.events("failed to send database snapshot")
                return sum("too little memory" in str(failure["error"]) for failure in failures)

            await cluster.until(lambda: refusals() >= 3)
        [line] = absent.sink.events(LOW_MEMORY)
        assert "twice the leader's memory" in line["needs"] and "raise the limit" in line["advice"]
        await cluster.agree()


async def test_a_snapshot_that_is_wrong_or_not_needed_is_refused(autojump_clock: MockClock) -> None:
    async with forgetful_cluster("a", "b", "c") as cluster:
        leader, absent = await leave_behind(cluster, running=True)
        message, header, chunks = await intercept(cluster, leader, absent)
        snapshot = message.snapshot
        assert snapshot is not None

        async def offer(message: Message, header: bytes) -> None:
            await absent.replica.receive_snapshot(message, header, Chunks(chunks))

        def with_snapshot(**fields: Any) -> Message:
            return message.replace(snapshot=attrs.evolve(snapshot, **fields))

        before = absent.replica.applied_index
        with_learner = attrs.evolve(snapshot.configuration, learners=frozenset({9}))
        for wrong_message, wrong_header in (
            (with_snapshot(index=snapshot.index + 1), header),
            (with_snapshot(term=snapshot.term + 1), header),
            (with_snapshot(configuration=with_learner), header),
            (message, header + b"\xff"),
            (message, b""),
        ):
            with pytest.raises(PeerError):
                await offer(wrong_message, wrong_header)
        with pytest.raises(PeerError, match="the term is now"):
            await offer(with_snapshot(term=1).replace(term=message.term - 1), header)
        future = rusd_pb2.SnapshotHeader.FromString(header)
        future.term = message.term + 1
        with pytest.raises(PeerError, match="no valid snapshot"):
            await offer(with_snapshot(term=future.term), future.SerializeToString())
        assert absent.replica.applied_index == before
        files = absent.disk.list_directory("/data/member/snap")
        assert SnapshotName(snapshot.index, snapshot.term).name not in files
        assert not [name for name in files if not name.endswith(".snap")]

        await offer(message, header)
        assert absent.replica.applied_index >= snapshot.index
        with pytest.raises(PeerError, match="is not needed"):
            await offer(message, header)
        cluster.network.heal()
        await cluster.agree()


@pytest.mark.parametrize(  # from the snapshot's file to the new log
    "operation", [n if n in (11, 18, 21) else pytest.param(n, marks=pytest.mark.full) for n in range(10, 23)]
)
async def test_a_disk_that_stops_during_an_installation_harms_nothing(
    operation: int, autojump_clock: MockClock
) -> None:
    async with forgetful_cluster("a", "b", "c") as cluster:
        _, absent = await leave_behind(cluster)
        absent.disk.stop_after(None, operation, written=100)
        await cluster.launch(absent.name)
        with trio.move_on_after(5):
            await absent.ended.wait()
        if absent.is_running:
            await cluster.crash(absent.name, survival=0.5)
        await cluster.start(absent.name)
        await cluster.agree()

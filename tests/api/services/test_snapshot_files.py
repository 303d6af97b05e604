"""Snapshots for clients (``Maintenance/Snapshot``)."""

import hashlib
from collections.abc import AsyncIterator

import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from rusd.api.services.snapshot_files import SnapshotFiles
from rusd.environment.memory import MemoryDisk
from rusd.rpc.grpc import StatusError
from rusd.store.state import StateMachine
from rusd.testing import FaultDisk, InlineThreads
from tests.etcd_files.backend.conftest import load
from tests.support.inprocess import Etcd, running
from tests.support.scale import Scaled

BLOB_BYTES = 32 * 1024


async def messages(etcd: Etcd) -> AsyncIterator[rpc_pb2.SnapshotResponse]:
    async with etcd.open("Maintenance/Snapshot", rpc_pb2.SnapshotRequest()) as stream:
        while (message := await stream.receive()) is not None:
            yield message


async def save(etcd: Etcd) -> StateMachine:
    """Take a snapshot, check its hash, and return the state in it."""
    blobs = [message.blob async for message in messages(etcd)]
    content = b"".join(blobs[:-1])
    assert hashlib.sha256(content).digest() == blobs[-1]
    return load(content)


async def test_the_messages_match_etcds() -> None:
    async with running() as etcd:
        await etcd.put(b"k", bytes(3 * BLOB_BYTES))
        sent = [message async for message in messages(etcd)]
    size = sum(len(message.blob) for message in sent[:-1])
    assert size % 4096 == 0
    assert [len(message.blob) for message in sent[:-2]] == [BLOB_BYTES] * (len(sent) - 2)
    for message in sent[:-1]:
        size -= len(message.blob)
        assert message.remaining_bytes == size
    assert (sent[-1].remaining_bytes, len(sent[-1].blob)) == (0, 32)
    assert {message.version for message in sent} == {"3.7.0"}


async def test_a_snapshot_contains_the_whole_state() -> None:
    async with running() as etcd:
        await etcd.grant(60, lease=7)
        await etcd.put(b"a", b"1", lease=7)
        await etcd.put(b"b", b"2")
        await etcd.delete(b"b")
        machine = await save(etcd)
        (member,) = await etcd.members()
    assert machine.store.current_revision == 4
    assert machine.store.get(b"b") is None
    assert machine.store.get(b"b", 3) is not None
    assert machine.leases.keys(7) == [b"a"]
    assert [member.id for member in machine.members.all()] == [member.ID]


@pytest.mark.full
async def test_a_snapshot_reflects_one_revision_despite_concurrent_writes_and_compactions() -> None:
    async with running(hooks=Scaled(turn_records=1)) as etcd:
        for number in range(1500):
            await etcd.put(b"k%d" % (number % 700), b"%d" % number)
        saved: list[StateMachine] = []
        async with trio.open_nursery() as nursery:

            async def take() -> None:
                saved.append(await save(etcd))

            nursery.start_soon(take)
            number = 0
            while not saved:
                number += 1
                revision = await etcd.put(b"k%d" % (number % 700), b"later")
                if number == 10:
                    await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision))
        (machine,) = saved
        revision = machine.store.current_revision
        assert 1501 <= revision < 1500 + number
        assert machine.store.key_count == 700
        newest = max(record.mod_revision for record in machine.store.range(b"\0", b"\0").records)
        assert newest == revision


async def test_a_snapshot_needs_no_disk() -> None:
    disk = FaultDisk(MemoryDisk())
    async with running(disk=disk) as etcd:
        for number in range(3):
            await etcd.put(b"k%d" % number, bytes(900_000))
        await etcd.put(b"k")
        created = disk.counts["create"]
        sent = [len(message.blob) async for message in messages(etcd)]
        assert set(sent[:-2]) == {BLOB_BYTES}
        assert (await save(etcd)).store.key_count == 4
        assert disk.counts["create"] == created


async def test_a_slow_client_does_not_block_a_compaction_and_still_gets_the_compacted_history() -> None:
    async with running() as etcd:
        for number in range(8):  # more than a connection's window
            await etcd.put(b"k", bytes([number]) * 1_000_000)
        async with etcd.open("Maintenance/Snapshot", rpc_pb2.SnapshotRequest()) as stream:
            blobs = [(await stream.receive()).blob]
            revision = await etcd.put(b"k", b"later")
            await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True))
            while (message := await stream.receive()) is not None:
                blobs.append(message.blob)
    store = load(b"".join(blobs[:-1])).store
    assert [store.get(b"k", revision).value[0] for revision in range(2, 10)] == list(range(8))  # type: ignore[union-attr]


async def test_many_clients_take_turns() -> None:
    class Reader:
        writable = False

        def __init__(self) -> None:
            self.may_read = trio.Event()

        async def send(self, _message: bytes) -> None:
            served.add(self)
            await self.may_read.wait()

    served: set[Reader] = set()
    readers = [Reader() for _ in range(8)]
    async with running() as etcd, trio.open_nursery() as nursery:
        # Without threads, no call is in flight when all tasks are blocked.
        files = SnapshotFiles(etcd.server.components.context, threads=InlineThreads(), max_files=2)
        for reader in readers:
            nursery.start_soon(files.send, reader)
            await trio.testing.wait_all_tasks_blocked()
        for finished, reader in enumerate(readers):
            assert served == set(readers[: finished + 2])
            reader.may_read.set()
            await trio.testing.wait_all_tasks_blocked()


async def test_a_client_that_does_not_read_loses_its_transfer_only_if_another_one_is_waiting() -> None:
    class Stalled:
        writable = False

        def __init__(self) -> None:
            self.is_served = trio.Event()
            self.error = ""

        async def send(self, _message: bytes) -> None:
            self.is_served.set()
            await trio.sleep_forever()

        async def ask(self, files: SnapshotFiles) -> None:
            with pytest.raises(StatusError) as ended:
                await files.send(self)
            self.error = ended.value.message

    async with running() as etcd, trio.open_nursery() as nursery:
        files = SnapshotFiles(etcd.server.components.context, max_files=1)
        first, second = Stalled(), Stalled()
        nursery.start_soon(first.ask, files)
        await first.is_served.wait()
        await etcd.pass_time(1000)
        nursery.start_soon(second.ask, files)
        await trio.testing.wait_all_tasks_blocked()
        for seconds in (60, 1, 1, 1, 1):  # a pause of the member counts as one check
            await etcd.pass_time(seconds)
        assert not first.error
        assert not second.is_served.is_set()
        await etcd.pass_time(1)
        await second.is_served.wait()
        assert "stopped reading" in first.error
        nursery.cancel_scope.cancel()


async def test_a_slow_client_that_keeps_reading_keeps_its_transfer_while_another_one_waits() -> None:
    class Slow:
        writable = False  # and it has no send_nowait

        async def send(self, message: bytes) -> None:
            blobs.append(rpc_pb2.SnapshotResponse.FromString(message).blob)
            await etcd.pass_time(0.01)

    blobs: list[bytes] = []
    async with running() as etcd:
        for _ in range(6):
            await etcd.put(b"k", bytes(1_000_000))
        # All messages together take about twice as long as the client may pause.
        files = SnapshotFiles(etcd.server.components.context, max_files=1, patience_seconds=1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(files.send, Slow())
            nursery.start_soon(files.send, Slow())
    first, second = blobs[: len(blobs) // 2], blobs[len(blobs) // 2 :]
    assert hashlib.sha256(b"".join(first[:-1])).digest() == first[-1] == second[-1]

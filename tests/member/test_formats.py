"""New content has a new format version: in the tables, in files, and between members."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from google.protobuf.descriptor import Descriptor

from etcdpb import rpc_pb2, rusd_pb2
from rusd.member import formats
from rusd.member.formats import FIRST_FORMAT, FormatAgreement, format_of_entries, newest_format
from rusd.member.storage import FormatError, wal
from rusd.member.storage.snapshot import SnapshotName, SnapshotReader, SnapshotWriter
from rusd.raft import Entry, EntryType, MessageType, bootstrap
from rusd.rpc.grpc import StatusError
from rusd.store.state import RequestKind, proposal
from rusd.testing import MemoryDisk
from tests.support.cluster import running_cluster

FORMAT_1 = set((Path(__file__).parent / "format-1.txt").read_text().splitlines())
NEXT = newest_format() + 1
GRANT = rpc_pb2.LeaseGrantRequest(TTL=60)


def fields_of(message: Descriptor, seen: set[str]) -> Iterator[str]:
    """Yield a line for each field and each value of an enum in ``message``, and in the messages in it."""
    if message.full_name in seen:
        return
    seen.add(message.full_name)
    for field in message.fields:
        if field.containing_type is rusd_pb2.SnapshotHeader.DESCRIPTOR and field.name in formats.PARTS:
            continue
        yield f"field {field.full_name} = {field.number}"
        for value in field.enum_type.values if field.enum_type else ():
            if field.full_name != "rusdpb.ConfigurationChange.type" or value.number not in formats.CHANGES:
                yield f"value {field.full_name} {value.name} = {value.number}"
        if field.message_type is not None:
            yield from fields_of(field.message_type, seen)


def content_without_version() -> set[str]:
    """Return all that members can store or send, except what the tables give a version."""
    kinds = [kind for kind in RequestKind if kind not in formats.KINDS]
    lines = {f"kind {kind.name} = {kind.value}" for kind in kinds}
    lines |= {f"entry {each.name} = {each.value}" for each in EntryType}
    lines |= {f"message {each.name} = {each.value}" for each in MessageType}
    of_keys = {
        RequestKind.PUT: rpc_pb2.PutRequest(),
        RequestKind.DELETE_RANGE: rpc_pb2.DeleteRangeRequest(),
        RequestKind.TXN: rpc_pb2.TxnRequest(),
    }
    messages: list[Any] = [
        of_keys[kind] if kind in of_keys else proposal.DECODERS[kind](b"") for kind in kinds
    ]
    seen: set[str] = set()
    for message in (*messages, rusd_pb2.SnapshotHeader, rusd_pb2.ConfigurationChange, rusd_pb2.Identity):
        lines.update(fields_of(message.DESCRIPTOR, seen))
    return lines


def test_all_content_is_of_format_1_or_has_a_later_version() -> None:
    """``format-1.txt`` is what rusd 0.1.0 reads, so it never changes."""
    content = content_without_version()
    assert not content - FORMAT_1, (
        "new content needs a version in rusd/member/formats.py: see CONTRIBUTING.md"
    )
    assert not FORMAT_1 - content, "content of format 1 must keep its number and its version"
    assert proposal.DEEP_TXN not in list(RequestKind), "this number is taken"
    for table in (formats.KINDS, formats.CHANGES, formats.PARTS):
        assert all(version > FIRST_FORMAT for version in table.values())


# -- files ------------------------------------------------------------------------------------------------


def entry(index: int, kind: RequestKind) -> Entry:
    return Entry(1, index, data=proposal.encode(kind, 1, 1, index, GRANT))


def test_a_log_gets_a_newer_version_with_its_first_newer_entry_and_keeps_it() -> None:
    disk = MemoryDisk()
    entries = [entry(1, RequestKind.PUT), entry(2, RequestKind.LEASE_GRANT), entry(3, RequestKind.PUT)]
    with pytest.MonkeyPatch.context() as next_release:
        next_release.setitem(formats.KINDS, RequestKind.LEASE_GRANT, NEXT)
        log = wal.create(disk, "/wal", b"")
        for each, version in zip(entries, (FIRST_FORMAT, NEXT, NEXT), strict=True):
            log.write(None, [each])
            log.sync()
            log.close()
            log, recovered = wal.open(disk, "/wal")
            assert log.format_version == version
        log.close()
    assert recovered.entries == entries
    with pytest.raises(FormatError, match=f"the log has format version {NEXT}, and this rusd reads only"):
        wal.open(disk, "/wal")


def test_a_membership_change_has_the_version_of_its_type(monkeypatch: pytest.MonkeyPatch) -> None:
    change = rusd_pb2.ConfigurationChange(type=rusd_pb2.ConfigurationChange.ADD_LEARNER)
    _, entries = bootstrap([(1, change.SerializeToString())])
    assert format_of_entries([*entries, Entry(2, 2)]) == FIRST_FORMAT
    monkeypatch.setitem(formats.CHANGES, change.type, NEXT)
    assert format_of_entries([*entries, Entry(2, 2)]) == NEXT


def test_only_a_snapshot_with_a_newer_part_has_a_newer_version() -> None:
    disk = MemoryDisk()
    disk.make_directory("/snap")
    plain, with_part = SnapshotName(1, 1), SnapshotName(2, 1)
    with pytest.MonkeyPatch.context() as next_release:
        next_release.setitem(formats.PARTS, "leases", NEXT)
        for name, leases in ((plain, []), (with_part, [rusd_pb2.Lease(id=1)])):
            header = rusd_pb2.SnapshotHeader(index=name.index, leases=leases)
            SnapshotWriter(disk, "/snap", name, header.SerializeToString()).finish()
            SnapshotReader(disk, "/snap", name).close()
    SnapshotReader(disk, "/snap", plain).close()
    with pytest.raises(
        FormatError, match=f"the snapshot has format version {NEXT}, and this rusd reads only"
    ):
        SnapshotReader(disk, "/snap", with_part)


# -- between members ----------------------------------------------------------------------------------------


def test_a_format_waits_for_all_peers_only_until_it_is_in_use() -> None:
    agreement = FormatAgreement(newest=2)
    agreement.connected(7, reads=2)
    agreement.connected(8, reads=1)
    assert agreement.peers_without(1, [7, 8, 9]) == []
    assert agreement.peers_without(2, [7, 8, 9]) == [8, 9]
    agreement.disconnected(7)
    assert agreement.peers_without(2, [7]) == [7]
    agreement.use(2)
    agreement.use(1)
    assert agreement.peers_without(2, [7, 8, 9]) == []


async def test_a_leader_drops_a_forwarded_request_that_a_member_may_not_understand(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: Any
) -> None:
    monkeypatch.setitem(formats.KINDS, RequestKind.LEASE_GRANT, NEXT)
    async with running_cluster("a", "b", "c") as cluster:
        leader, (follower, other) = await cluster.leader(), await cluster.followers()
        cluster.network.part([(leader.name, other.name), (other.name, leader.name)])
        await trio.sleep(10)  # the leader forgets what that member reads, and the follower does not
        with pytest.raises(StatusError, match="timed out"):
            await follower.call("Lease/LeaseGrant", GRANT)
        assert not (await leader.call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest())).leases


async def test_a_member_refuses_a_snapshot_of_a_newer_format_and_says_what_to_do(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: Any
) -> None:
    async with running_cluster("a", "b", "c", snapshot_count=5, snapshot_catchup_entries=1) as cluster:
        leader, (old, _) = await cluster.leader(), await cluster.followers()
        cluster.isolate(old)
        monkeypatch.setitem(formats.PARTS, "leases", NEXT)  # the members already know which formats they read
        await leader.call("Lease/LeaseGrant", GRANT)
        await trio.sleep(10)
        for _ in range(20):
            await leader.put(b"k", b"v")
        cluster.network.heal()
        await cluster.until(lambda: bool(old.sink.events("rejected a peer")))
        assert "upgrade it" in old.sink.events("rejected a peer")[0]["advice"]
        assert not old.sink.events("receiving database snapshot")

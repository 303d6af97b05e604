"""Reading a stopped etcd whose log has entries that aren't in its database."""

import json

import google_crc32c
import pytest
from google.protobuf.message import Message

from etcdpb import rpc_pb2 as pb
from etcdpb import rusd_pb2
from rusd.base.steps import ENDLESS, finish
from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint_field
from rusd.environment.memory import MemoryDisk
from rusd.etcd_files.bbolt import Database
from rusd.etcd_files.errors import RefusedError
from rusd.etcd_files.log import create_log, read_log
from rusd.etcd_files.stopped import StoppedMember, read_member
from rusd.raft import HardState
from rusd.store.auth.tokens import Identity
from rusd.store.state import RequestKind as Kind
from rusd.store.state.proposal import prepare
from tests.etcd_files.backend.conftest import save
from tests.etcd_files.directories import files_of, put_files

LOGS = "/data/member/wal"
ENTRY = 2  # the type of a record
PUT, HEADER = 4, 100  # fields of etcd's InternalRaftRequest
ADD, REMOVE, UPDATE = range(3)
MEMBER = 0x8E9E05C52164694D


def number(field: int, value: int) -> bytes:
    return varint_field(tag(field, VARINT), value)


def content(field: int, value: bytes) -> bytes:
    return length_delimited(tag(field, LENGTH_DELIMITED), value)


def request(field: int, message: Message, user: str = "", auth_revision: int = 100) -> bytes:
    """Return the fields of an entry with a request."""
    header = content(2, user.encode()) + number(3, auth_revision)
    return content(4, content(HEADER, header) + content(field, message.SerializeToString()))


def change(kind: int, member: int, *urls: str) -> bytes:
    """Return the fields of an entry that changes the membership."""
    about = content(4, json.dumps({"peerURLs": urls}).encode()) if urls else b""
    return number(1, 1) + content(4, number(2, kind) + number(3, member) + about)


def read_with(*entries: bytes, name="stopped", overwrite=False, force_new_cluster=False) -> StoppedMember:
    """Read a directory with more entries.  With ``overwrite``, each replaces the last one in a later term."""
    disk, files = MemoryDisk(), files_of(name)
    put_files(disk, "/data", files)
    log = read_log(LOGS, disk=disk)
    first, records, checksum = log.last_index + 1, b"", 0
    for count, fields in enumerate(entries):
        term, index = (log.last_term + count, first) if overwrite else (log.last_term, first + count)
        entry = number(2, term) + number(3, index) + fields
        checksum = google_crc32c.extend(checksum, entry)
        record = number(1, ENTRY) + number(2, checksum) + content(3, entry)
        records += len(record).to_bytes(8, "little") + record
    put_files(disk, LOGS, {f"{1:016x}-{first:016x}.wal": records})
    return read_member(Database(files["member/snap/db"]), disk, LOGS, force_new_cluster=force_new_cluster)


NOSPACE = pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE")
TXN = pb.TxnRequest(success=[{"request_put": {"key": b"t"}}])
GRANT, REVOKE = pb.LeaseGrantRequest(ID=1, TTL=60), pb.LeaseRevokeRequest(ID=1)
LEASED = pb.PutRequest(key=b"k", lease=1)
REQUESTS = [  # with their fields in InternalRaftRequest
    (4, Kind.PUT, pb.PutRequest(key=b"new")),
    (5, Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k")),
    (6, Kind.TXN, TXN),
    (7, Kind.COMPACT, pb.CompactionRequest(revision=5)),
    (8, Kind.LEASE_GRANT, GRANT),
    (10, Kind.ALARM, NOSPACE),
    (1200, Kind.ROLE_ADD, pb.AuthRoleAddRequest(name="root")),
    (1100, Kind.USER_ADD, pb.AuthUserAddRequest(name="root", hashedPassword="YQ==")),
    # These need the ones above.
    (9, Kind.LEASE_REVOKE, REVOKE),
    (1103, Kind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="root", hashedPassword="Yg==")),
    (1104, Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root")),
    (1203, Kind.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="root", perm={"key": b"k"})),
    (1204, Kind.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest(role="root", key=b"k")),
    (1000, Kind.AUTH_ENABLE, pb.AuthEnableRequest()),
    (1011, Kind.AUTH_DISABLE, pb.AuthDisableRequest()),
    (1105, Kind.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="root", role="root")),
    (1101, Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="root")),
    (1201, Kind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="root")),
]


def test_a_forced_member_applies_each_kind_of_request() -> None:
    model, entries = read_with(force_new_cluster=True).machine, []
    for field, kind, message in REQUESTS:
        entries.append(request(field, message, "root"))
        model.apply(kind, prepare(kind, message), ENDLESS, Identity("root", model.auth.revision))
        finish(model.store.compaction_steps(ENDLESS))
        assert save(read_with(*entries, force_new_cluster=True).machine) == save(model), kind


@pytest.mark.parametrize(
    "entry",
    [
        *(request(field, message) for field, _, message in REQUESTS[:8]),
        change(ADD, 7, "http://b:1"),
        change(REMOVE, MEMBER),
        change(UPDATE, MEMBER, "http://b:1"),
    ],
    ids=range(11),
)
def test_a_member_whose_database_lacks_a_change_is_refused(entry: bytes) -> None:
    with pytest.raises(RefusedError, match="was killed"):
        read_with(entry)


def test_entries_without_an_effect_are_skipped() -> None:
    reads = (3, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301)
    entries = [request(field, pb.RangeRequest()) for field in reads]
    entries += [change(UPDATE, 7, "http://b:1"), change(ADD, 8, "http://b:1"), change(REMOVE, 8)]
    entries.append(change(UPDATE, MEMBER, "http://localhost:2380"))
    entries += [request(9, REVOKE, "u"), request(PUT, LEASED, "u")]
    for name in ("stopped", "auth"):
        before, after = read_with(name=name), read_with(*entries, name=name)
        assert save(after.machine) == save(before.machine)
        assert after.hard_state == HardState(before.term, MEMBER, before.hard_state.commit + len(entries))


def test_a_write_is_applied_only_if_its_user_and_the_alarms_allowed_it() -> None:
    before, write = read_with(name="auth").machine, pb.PutRequest(key=b"k")
    now = before.auth.revision
    allowed = request(PUT, write, "root", now)
    denied = [request(PUT, write, "other", now), request(PUT, write, "root", now - 1)]
    entries = allowed, *denied, request(10, NOSPACE, "root", now), allowed
    after = read_with(*entries, name="auth", force_new_cluster=True).machine
    assert after.store.current_revision == before.store.current_revision + 1


def test_a_forced_member_has_its_latest_urls_and_all_others_are_removed() -> None:
    entries = change(UPDATE, MEMBER, "http://new:1"), change(ADD, 7, "http://b:1"), change(UPDATE, MEMBER)
    members = read_with(*entries, force_new_cluster=True).machine.members
    assert [(each.id, each.name, *each.peer_urls) for each in members.all()] == [
        (MEMBER, "default", "http://new:1")
    ]
    assert set(members.removed()) == {7, *read_with().machine.members.removed()}


def test_an_entry_that_a_later_leader_overwrote_is_not_applied() -> None:
    before = read_with()
    puts = (request(PUT, pb.PutRequest(key=key)) for key in (b"lost", b"kept"))
    after = read_with(*puts, overwrite=True, force_new_cluster=True)
    assert after.machine.store.current_revision == before.machine.store.current_revision + 1
    assert (after.term, after.hard_state.commit) == (before.term + 1, before.hard_state.commit + 1)


@pytest.mark.parametrize(
    ("name", "entries"),
    [
        ("stopped", [request(9999, TXN)]),
        ("stopped", [request(1200, pb.AuthRoleAddRequest())]),
        ("stopped", [request(1100, pb.AuthUserAddRequest(name="u", password="p"))]),
        ("stopped", [request(10, NOSPACE), request(6, TXN)]),
        ("auth", [request(6, TXN, "other")]),
        ("auth", [request(8, GRANT), request(PUT, LEASED, "root"), request(9, REVOKE, "other")]),
    ],
    ids=["unknown", "role-without-name", "plain-password", "txn-with-alarm", "denied-txn", "denied-revoke"],
)
def test_a_request_whose_result_might_differ_in_etcd_is_left_to_etcd(name: str, entries: list[bytes]) -> None:
    with pytest.raises(RefusedError, match="only this etcd can apply the last entries"):
        read_with(*entries, name=name, force_new_cluster=True)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (content(8, b"cut")[:-1], f"{LOGS} has an unreadable entry"),
        (content(HEADER, content(2, b"\xff")), f"{LOGS} has an unreadable entry"),
        (number(8, 1), "start it once more"),
        (b"\x25\0\0\0\0", "start it once more"),
    ],
    ids=["truncated", "user-is-not-text", "number-for-message", "fixed-width-field"],
)
def test_an_unreadable_entry_is_refused_with_the_reason(data: bytes, reason: str) -> None:
    with pytest.raises(RefusedError, match=reason):
        read_with(content(4, data))


def test_a_log_that_is_empty_or_has_a_changed_byte_is_refused() -> None:
    ((name, log),) = (item for item in files_of("stopped").items() if item[0].endswith(".wal"))
    for data, reason in (log.replace(b"default", b"Default"), "checksum mismatch"), (bytes(64), "is empty"):
        put_files(disk := MemoryDisk(), "/data", {name: data})
        with pytest.raises(RefusedError, match=reason):
            read_log(LOGS, disk=disk)


def test_a_new_log_has_the_records_that_etcd_expects(tmp_path) -> None:
    """tests/interop/test_snapshots.py starts a real etcd on such a log."""
    create_log(str(tmp_path / "wal"), rusd_pb2.Identity(member_id=5, cluster_id=6), 9, 2, [5])
    (file,) = (tmp_path / "wal").iterdir()
    assert file.name == "0000000000000000-0000000000000000.wal"
    assert file.read_bytes() == bytes.fromhex(
        "0600000000000082 080410001a000000"  # the checksum so far
        "0e00000000000082 080110ac90e0e609 1a04080510060000"  # the ids
        "0a00000000000086 080510ac90e0e609 1a00000000000000"  # a snapshot at index 0
        "0e00000000000082 08031081adcf8603 1a04080218090000"  # the term and the commit index
        "1200000000000086 080510a9f6c6b507 1a08080910021a02 0805000000000000"  # the snapshot, with its voters
    )

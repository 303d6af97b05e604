"""Reading a stopped etcd whose log has entries that aren't in its database."""

from __future__ import annotations

import google_crc32c
import pytest

from etcdpb import rpc_pb2
from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint_field
from rusd.environment.memory import MemoryDisk
from rusd.etcd_files.bbolt import Database
from rusd.etcd_files.errors import RefusedError
from rusd.etcd_files.log import read_log
from rusd.etcd_files.stopped import StoppedMember, read_member
from tests.etcd_files.directories import files_of, put_files

LOGS = "/data/member/wal"
ENTRY = 2  # the type of a record
PUT, LEASE_GRANT, ROLE_ADD, UNKNOWN = 4, 8, 1200, 9999  # fields of etcd's InternalRaftRequest


def number(field: int, value: int) -> bytes:
    return varint_field(tag(field, VARINT), value)


def content(field: int, value: bytes) -> bytes:
    return length_delimited(tag(field, LENGTH_DELIMITED), value)


def put(key: bytes) -> bytes:
    return content(PUT, rpc_pb2.PutRequest(key=key, value=b"v").SerializeToString())


def read_with(*requests: bytes, force_new_cluster: bool = False) -> StoppedMember:
    """Read ``stopped`` with one more entry, which each request overwrites in a later term."""
    disk, files = MemoryDisk(), files_of("stopped")
    put_files(disk, "/data", files)
    log = read_log(LOGS, disk=disk)
    index, records, checksum = log.last_index + 1, b"", 0
    for term, request in enumerate(requests, log.last_term):
        entry = number(2, term) + number(3, index) + content(4, request)
        checksum = google_crc32c.extend(checksum, entry)
        record = number(1, ENTRY) + number(2, checksum) + content(3, entry)
        records += len(record).to_bytes(8, "little") + record
    put_files(disk, LOGS, {f"{1:016x}-{index:016x}.wal": records})
    return read_member(Database(files["member/snap/db"]), disk, LOGS, force_new_cluster=force_new_cluster)


def test_an_entry_that_a_later_leader_overwrote_is_not_applied() -> None:
    before = read_with()
    after = read_with(put(b"lost"), put(b"kept"), force_new_cluster=True)
    assert after.machine.store.current_revision == before.machine.store.current_revision + 1
    assert (after.term, after.hard_state.commit) == (before.term + 1, before.hard_state.commit + 1)


@pytest.mark.parametrize(
    "data", [content(UNKNOWN, b"x"), content(ROLE_ADD, b"")], ids=["unknown-kind", "role-without-name"]
)
def test_a_request_whose_result_might_differ_in_etcd_is_left_to_etcd(data: bytes) -> None:
    with pytest.raises(RefusedError, match="only this etcd can apply the last entries"):
        read_with(data, force_new_cluster=True)


@pytest.mark.parametrize(
    ("data", "reason"),
    [(number(LEASE_GRANT, 1), "field 8 is a number"), (b"\x25\0\0\0\0", "a field has an unknown type")],
    ids=["number-for-message", "fixed-width-field"],
)
def test_an_unreadable_entry_is_refused_with_the_reason(data: bytes, reason: str) -> None:
    with pytest.raises(RefusedError, match=rf"{LOGS} has an unreadable entry \({reason}\)"):
        read_with(data)

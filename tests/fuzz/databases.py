"""Fuzz target: etcd's snapshot files.

The input either damages a valid file, or replaces entries in its buckets while keeping all page structures
valid.  The file must be rejected with a :class:`~rusd.etcd_files.bbolt.DatabaseError`, or else be usable,
with a state that survives saving and loading it again.
"""

from functools import cache
from typing import Final

from etcdpb import rpc_pb2
from rusd.etcd_files import backend
from rusd.etcd_files.backend import Backend
from rusd.etcd_files.bbolt import Database, DatabaseError
from rusd.store.state import Member, RequestKind, StateMachine
from tests.etcd_files.backend.conftest import history_hash, save
from tests.etcd_files.bbolt.conftest import write_file
from tests.fuzz.source import Source
from tests.support.requests import decoded

PAGE_BYTES: Final = 1024

Buckets = dict[bytes, dict[bytes, bytes]]


@cache
def good_buckets() -> Buckets:
    """Return the buckets of a small state that has something in each of them."""
    machine = StateMachine()
    machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=60))
    for number in range(12):
        put = rpc_pb2.PutRequest(key=b"k%d" % (number % 4), value=b"v" * 40, lease=number % 2)
        machine.apply(RequestKind.PUT, decoded(put))
    machine.apply(RequestKind.DELETE_RANGE, decoded(rpc_pb2.DeleteRangeRequest(key=b"k1")))
    job = machine.store.compact(5)
    while not job.step():
        pass
    machine.members.add(Member(5, ("http://a:1",), "one", ("http://a:2",)))
    machine.members.add(Member(6, ("http://b:1",)))
    machine.members.remove(6)
    machine.alarms.activate(5, 1)
    machine.cluster_version, machine.downgrade_target = "3.7.0", "3.6.0"
    return {name: dict(bucket) for name, bucket in Database(save(machine)).buckets.items()}


def as_file(buckets: Buckets) -> bytes:
    return write_file({name: sorted(entries.items()) for name, entries in buckets.items()}, PAGE_BYTES)


def damaged_file(source: Source) -> bytes:
    content = bytearray(as_file(good_buckets()))
    while source.more:
        op, at = source.byte(), source.short() % (len(content) + 1)
        match op & 3:
            case 0 | 1 if content:
                content[at % len(content)] ^= source.byte()
            case 2:
                content[at : at + 16] = source.chunk()[:16].ljust(16, b"\0")
            case 3 if op & 128:
                del content[at:]
    return bytes(content)


def file_with_any_entries(source: Source) -> bytes:
    """Return a structurally valid file whose entries have arbitrary content."""
    buckets = {name: dict(entries) for name, entries in good_buckets().items()}
    while source.more:
        op = source.byte()
        name = sorted(buckets)[source.byte() % len(buckets)]
        entries = buckets[name]
        if not entries:
            continue
        key = sorted(entries)[source.byte() % len(entries)]
        value = bytearray(entries[key])
        match op & 3:
            case 0:
                del entries[key]
            case 1 if value:
                value[source.byte() % len(value)] = source.byte()
                entries[key] = bytes(value)
            case 2:
                entries[key] = source.chunk()
            case 3:
                changed = bytearray(key)
                changed[source.byte() % len(changed)] = source.byte()
                entries[bytes(changed)] = entries.pop(key)
    return as_file(buckets)


def target(data: bytes) -> None:
    """Run one input.  Any exception is a bug."""
    source = Source(data)
    content = (damaged_file, file_with_any_entries)[source.byte() % 2](source)
    machine = StateMachine()
    try:
        database = Database(content)
        backend.examine(database)
        backend.load(machine, Backend(database))
    except DatabaseError:
        return
    machine.members.check()
    machine.leases.check()
    before = machine.store.range(b"\0", b"\0").records
    again = StateMachine()
    backend.load(again, Backend(Database(save(machine))))
    assert again.store.current_revision == machine.store.current_revision
    assert [record.field for record in again.store.range(b"\0", b"\0").records] == [
        record.field for record in before
    ]
    assert again.members.all() == machine.members.all()
    assert history_hash(again) == history_hash(machine)

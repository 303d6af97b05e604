"""Converting the state to an etcd database file, and back."""

import json
from collections.abc import Iterable
from typing import Any

import pytest

from etcdpb import rpc_pb2, rusd_pb2
from rusd.base.sizes import SIZES
from rusd.base.steps import ENDLESS, TimeBudget, finish
from rusd.etcd_files import backend
from rusd.etcd_files.backend import Contents
from rusd.etcd_files.bbolt import Database, DatabaseError, Writer
from rusd.store.auth.tokens import Identity
from rusd.store.mvcc import CompactedError
from rusd.store.mvcc.record import put_record
from rusd.store.state import CORRUPT, Member, RequestKind, StateMachine
from rusd.store.state import snapshot as state_snapshot
from rusd.store.state.proposal import prepare
from rusd.store.state.snapshot import cut
from tests.etcd_files.backend.conftest import buckets, history_hash, load, save
from tests.etcd_files.bbolt.conftest import write_file
from tests.fuzz import databases
from tests.fuzz.targets import load_corpus

SAMPLE_HASH_KV = 2_690_465_142
"""What ``etcdutl hashkv`` shows for the sample."""

BIG_LEASE, NEGATIVE_LEASE = 1 << 62, -5


def apply(machine: StateMachine, kind: RequestKind, request: Any) -> Any:
    result = machine.apply(kind, prepare(kind, request), ENDLESS, Identity("root", machine.auth.revision))
    assert not hasattr(result, "send"), "a request that takes several steps"
    return result


@pytest.fixture
def machine() -> StateMachine:
    """A state with something in each of its parts."""
    machine = StateMachine()
    for lease in (BIG_LEASE, NEGATIVE_LEASE, 7):
        apply(machine, RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60))
    machine.leases.checkpoint(7, 20)
    for number in range(30):
        put = rpc_pb2.PutRequest(key=b"k%d" % (number % 7), value=b"v" * number, lease=(0, 7)[number % 2])
        apply(machine, RequestKind.PUT, put)
    apply(machine, RequestKind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k1", range_end=b"k4"))
    job = apply(machine, RequestKind.COMPACT, rpc_pb2.CompactionRequest(revision=20))
    while not job.step():
        pass
    machine.members.add(Member(1 << 63, ("http://a:1", "http://a:2"), "one", ("http://a:3",)))
    machine.members.add(Member(12, ("http://b:1",), is_learner=True))
    machine.members.add(Member(13, ("http://c:1",)))
    machine.members.remove(13)
    machine.alarms.activate(12, CORRUPT)
    machine.cluster_version, machine.downgrade_target = "3.7.0", "3.6.0"
    return machine


def test_an_etcd_snapshot_is_read(sample: bytes) -> None:
    machine = load(sample)
    assert machine.store.current_revision == 10
    assert history_hash(machine) == SAMPLE_HASH_KV
    (member,) = machine.members.all()
    assert (member.name, member.client_urls) == ("m1", ("http://127.0.0.1:23900",))
    assert machine.cluster_version == "3.7.0"
    assert len(machine.leases) == 2


def test_an_etcd_snapshot_is_reproduced_byte_for_byte(sample: bytes) -> None:
    ours, theirs = buckets(save(load(sample))), buckets(sample)
    # The position in the log isn't part of the state: the test chooses it.
    for name in (b"consistent_index", b"term"):
        assert ours[b"meta"].pop(name)
        assert theirs[b"meta"].pop(name)
    assert ours == theirs


def test_the_whole_state_survives_a_round_trip(machine: StateMachine) -> None:
    again = load(save(machine))
    assert again.store.current_revision == machine.store.current_revision
    assert again.store.compact_revision == 20
    for revision in (0, 21, 25):  # members remember different hashes of 20, where they were compacted
        assert history_hash(again, revision) == history_hash(machine, revision)
        range_ = {"key": b"\0", "range_end": b"\0", "revision": revision}
        theirs, ours = (store.range(**range_).records for store in (machine.store, again.store))
        assert [record.field for record in ours] == [record.field for record in theirs]
    assert again.leases.states() == machine.leases.states()
    assert again.leases.keys(7) == machine.leases.keys(7) != []
    assert again.members.all() == machine.members.all()
    assert again.members.removed() == [13]
    configuration = {"voters": [1 << 63], "learners": [12], "auto_leave": False}
    assert json.loads(buckets(save(machine))[b"meta"][b"confState"]) == configuration
    assert again.alarms.active() == [(12, CORRUPT)]
    assert (again.cluster_version, again.downgrade_target) == ("3.7.0", "3.6.0")


def test_an_empty_state_survives_a_round_trip() -> None:
    content = save(StateMachine(), storage_version="")
    again = load(content)
    assert (again.store.current_revision, again.store.compact_revision) == (1, -1)
    status = backend.examine(Database(content))
    assert (status.revision, status.keys, status.size, status.version) == (0, 0, len(content), "")


def test_a_bumped_revision_is_compacted_and_survives(sample: bytes) -> None:
    machine = load(sample, bump_revision=1000)
    for again in (machine, load(save(machine))):
        assert (again.store.current_revision, again.store.compact_revision) == (1010, 1010)
        with pytest.raises(CompactedError):
            again.store.get(b"huge", 1009)
        record = again.store.get(b"huge")
        assert record is not None
        assert record.mod_revision == 10
    apply(machine, RequestKind.PUT, rpc_pb2.PutRequest(key=b"huge"))
    assert machine.store.current_revision == 1011
    assert load(save(machine)).store.current_revision == 1011


def test_large_values_are_written_in_short_steps() -> None:
    machine = StateMachine()
    for number in range(20):
        apply(machine, RequestKind.PUT, rpc_pb2.PutRequest(key=b"%d" % number, value=bytes(1_000_000)))
    writer, budget = Writer(), TimeBudget()
    state = state_snapshot.cut(machine, 9, 2, (), ())
    steps = backend.write_steps(writer, state, "3.7.0", budget)
    is_done = False
    while not is_done:
        budget.left = SIZES.turn_records
        is_done = next(steps, True) is True
        assert sum(map(len, writer.take())) < 4_000_000
    state.close()


def test_a_revision_without_changes_survives(sample: bytes) -> None:
    """``--bump-revision`` leaves an entry that only marks a revision."""
    marked = buckets(sample)
    marked[b"key"][(500).to_bytes(8, "big") + b"_" + bytes(8)] = b""
    machine = load(write_file({name: sorted(entries.items()) for name, entries in marked.items()}))
    assert machine.store.current_revision == 500
    assert load(save(machine)).store.current_revision == 500


def test_a_compaction_that_etcd_started_is_finished(sample: bytes) -> None:
    marked = buckets(sample)
    marked[b"meta"][b"scheduledCompactRev"] = (9).to_bytes(8, "big") + b"_" + bytes(8)
    machine = load(write_file({name: sorted(entries.items()) for name, entries in marked.items()}))
    assert machine.store.compact_revision == 9
    assert not machine.store.compactions


def test_a_key_is_kept_even_if_its_lease_is_missing(machine: StateMachine) -> None:
    """As in etcd, which only logs it."""
    changed = buckets(save(machine))
    changed[b"lease"].clear()
    again = load(write_file({name: sorted(entries.items()) for name, entries in changed.items()}))
    record = again.store.get(b"k4")
    assert record is not None
    assert record.lease == 7
    assert len(again.leases) == 0


def test_missing_buckets_are_empty() -> None:
    machine = load(write_file({b"meta": []}))
    assert (machine.store.current_revision, machine.store.key_count) == (1, 0)


def test_the_status_matches_etcdutls(sample: bytes) -> None:
    status = backend.examine(Database(sample))
    assert status == backend.Status(0x289B4754, revision=10, keys=4, size=45056, version="3.7.0")


REVISION = (2).to_bytes(8, "big") + b"_" + bytes(8)


@pytest.mark.parametrize(
    ("bucket", "key", "value"),
    [
        (b"key", b"short", b"x"),
        (b"key", REVISION + b"x", b"x"),
        (b"key", b"\xff" * 8 + b"_" + bytes(8), b"x"),
        (b"key", REVISION, b"\xff"),
        (b"key", REVISION, b"\x0a\x01k"),
        (b"key", REVISION, b"\x10\x02\x18\x02\x20\x01"),  # no key
        (b"key", REVISION, b"\x0a\x01k\x10\x02\x18\x02"),  # no version
        (b"key", REVISION, b"\x0a\x01k\x18\x02\x20\x01"),  # never created
        (b"key", REVISION, b"\x0a\x01k\x10\x03\x18\x02\x20\x01"),  # created later
        (b"lease", bytes(8), b"\xff"),
        (b"lease", bytes(8), b"\x10\x05"),
        (b"members", b"1", b"{"),
        (b"members", b"1", b"[]"),
        (b"members", b"1", b"[" * 100_000),
        (b"members", b"1", b'{"id":-1}'),
        (b"members_removed", b"x", b"removed"),
        (b"alarm", b"\xff", b""),
        (b"cluster", b"downgrade", b"3"),
        (b"meta", b"finishedCompactRev", b"3"),
    ],
)
def test_damaged_data_causes_a_clear_error(bucket: bytes, key: bytes, value: bytes) -> None:
    with pytest.raises(DatabaseError, match="use another copy"):
        load(write_file({bucket: [(key, value)]}))


def test_each_damaged_file_that_the_fuzzer_has_kept_is_refused_or_usable() -> None:
    corpus = load_corpus("databases")
    assert corpus
    for data in corpus:
        databases.target(data)


@pytest.mark.parametrize(
    "encoded",
    [
        b"\x0a\x01k\x10\x02\x18\x02\x20\x01\x2a\x01v",
        b"\x2a\x01v\x0a\x01k\x10\x02\x18\x02\x20\x01",
        b"\x0a\x01k\x10\x82\x00\x18\x02\x20\x01\x2a\x01v",
        b"\x0a\x01k\x10\x02\x18\x02\x20\x01\x2a\x01v\x78\x01",
        b"\x0a\x01k\x10\x02\x18\x09\x20\x01\x2a\x01v",
    ],
    ids=["usual", "another order", "a padded number", "an unknown field", "another revision"],
)
def test_any_encoding_of_a_put_gives_the_same_record(encoded: bytes) -> None:
    revision = (2).to_bytes(8, "big") + b"_" + bytes(8)
    record = load(write_file({b"key": [(revision, encoded)]})).store.get(b"k")
    assert (record.field, record.value) == (put_record(b"k", 2, 2, 0, 1, b"v", 0).field, b"v")


def test_a_removed_member_that_etcd_left_in_the_file_is_ignored(machine: StateMachine) -> None:
    changed = buckets(save(machine))
    changed[b"members_removed"][b"c"] = b"removed"
    again = load(write_file({name: sorted(entries.items()) for name, entries in changed.items()}))
    assert [member.id for member in again.members.all()] == [1 << 63]
    assert again.members.removed() == [12, 13]


def test_the_lease_message_has_the_same_fields_as_etcds() -> None:
    """In etcd's ``leasepb.Lease``, field 1 is the id, 2 is the TTL, and 3 is the remaining TTL."""
    assert rusd_pb2.Lease(id=1, ttl=2, remaining_ttl=3).SerializeToString() == b"\x08\x01\x10\x02\x18\x03"


@pytest.mark.parametrize(
    "lengths",
    [
        [],
        [1],
        [900],
        [*range(100, 140)] * 60,
        range(16_280, 16_400),
        range(20_380, 20_440),
        [0, 1300, 4000, 7] * 300,
    ],
)
def test_a_dry_run_computes_the_meta_pages_and_the_file_size(lengths: Iterable[int]) -> None:
    machine = StateMachine()
    for number, length in enumerate(lengths):
        apply(machine, RequestKind.PUT, rpc_pb2.PutRequest(key=b"k", value=bytes(length)))
        if number % 3 == 2:
            apply(machine, RequestKind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k"))
    state = cut(machine, 9, 2, (), ())
    contents = Contents(state.summary, "3.7.0")
    finish(contents.collect_steps(state, ENDLESS))
    state.close()
    file = save(machine)
    assert finish(contents.measure_steps(ENDLESS)) == (file[:8192], len(file))
    assert history_hash(load(file)) == history_hash(machine)

"""Reads, writes and compaction, with the corner cases of etcd."""

import gc

import pytest

from rusd.base.sizes import SIZES
from rusd.base.steps import ENDLESS, finish
from rusd.store.mvcc import CompactedError, FutureRevisionError, Record, Store
from rusd.store.mvcc.index import contains
from tests.support.slices import Sliced


def meta(record):
    return record.create_revision, record.mod_revision, record.version


# -- revisions and metadata -----------------------------------------------------


def test_an_empty_store_has_revision_1() -> None:
    store = Store()
    assert store.current_revision == 1
    assert store.compact_revision == -1
    assert store.bytes_in_use == 0
    assert store.range(b"\x00", b"\x00").records == []
    assert store.range(b"\x00", b"\x00").revision == 1
    store.check()


def test_the_first_write_creates_revision_2(player) -> None:
    assert player.put(b"a") == 2
    assert player.store.current_revision == 2


def test_a_put_of_the_same_value_is_a_change(player) -> None:
    player.put(b"a", b"v")
    player.put(b"a", b"v")
    assert meta(player.store.get(b"a")) == (2, 3, 2)


def test_deleting_a_missing_key_changes_nothing(player) -> None:
    player.put(b"a")
    assert player.delete(b"b") is None
    assert player.delete(b"b", b"\x00") is None
    assert player.store.current_revision == 2


def test_a_transaction_without_changes_creates_no_revision(player) -> None:
    transaction = player.store.begin()
    assert transaction.range(b"a").revision == 1
    assert not transaction.changed
    assert transaction.publish() is None
    assert finish(transaction.publish_steps(ENDLESS)) is None
    assert player.store.current_revision == 1


def test_a_deleted_key_can_be_created_again(player) -> None:
    player.put(b"a")
    player.put(b"a")
    player.delete(b"a")
    player.put(b"a")
    assert meta(player.store.get(b"a")) == (5, 5, 1)
    assert meta(player.store.get(b"a", 3)) == (2, 3, 2)
    assert player.store.get(b"a", 4) is None


def test_a_put_without_a_lease_removes_the_lease(player) -> None:
    player.put(b"a", b"", 7)
    changes = player.write(lambda transaction: transaction.put(b"a", b""))
    assert changes.records[0].lease == 0
    assert changes.previous[0].lease == 7


def test_all_deletes_of_a_request_have_the_same_revision(player) -> None:
    for key in (b"c", b"a", b"b"):
        player.put(key)
    changes = player.delete(b"a", b"c")
    assert [(r.key, r.mod_revision, r.sub) for r in changes.records] == [(b"a", 5, 0), (b"b", 5, 1)]
    assert [r.key for r in changes.previous] == [b"a", b"b"]
    assert player.keys() == [b"c"]


def test_an_empty_value_is_not_a_missing_key(player) -> None:
    player.put(b"a", b"")
    assert player.store.get(b"a").value == b""
    assert player.store.get(b"b") is None


# -- inside a transaction -------------------------------------------------------


def test_delete_then_put_in_one_transaction_restarts_the_version(player) -> None:
    player.put(b"a", b"old", 7)
    player.put(b"a")

    def change(transaction):
        transaction.delete_range(b"a")
        assert transaction.get(b"a") is None
        assert transaction.range(b"a", b"\x00").count == 0
        transaction.put(b"a", b"new")

    changes = player.write(change)
    assert [(r.sub, r.tombstone) for r in changes.records] == [(0, True), (1, False)]
    assert meta(player.store.get(b"a")) == (4, 4, 1)
    assert meta(player.store.get(b"a", 3)) == (2, 3, 2)
    assert changes.previous[1] is None


def test_put_then_delete_in_one_transaction_leaves_no_key(player) -> None:
    player.put(b"a", b"", 7)

    def change(transaction):
        transaction.put(b"a", b"", 8)
        transaction.put(b"b", b"")
        assert [r.lease for r in transaction.delete_range(b"a", b"\x00")] == [8, 0]

    changes = player.write(change)
    assert player.keys() == []
    assert player.keys(2) == [b"a"]
    assert [r and r.lease for r in changes.previous] == [7, None, 8, 0]
    assert player.store.previous(changes.records[2]).lease == 7
    assert player.store.previous(changes.records[3]) is None


def test_a_change_is_invisible_before_it_is_published(player) -> None:
    player.put(b"a", b"1")
    transaction = player.store.begin()
    transaction.put(b"a", b"2")
    transaction.put(b"b", b"")
    assert player.store.get(b"a").value == b"1"
    assert player.keys() == [b"a"]
    assert player.store.count(b"\x00", b"\x00") == 1
    inside = transaction.range(b"\x00", b"\x00")
    assert [r.key for r in inside.records] == [b"a", b"b"]
    assert inside.revision == 3
    assert transaction.range(b"\x00", b"\x00", revision=2).count == 1
    assert transaction.range(b"\x00", b"\x00", limit=1).more
    assert transaction.range(b"\x00", b"\x00", count_only=True).records == []
    transaction.publish()
    assert player.keys() == [b"a", b"b"]


def test_a_transaction_on_an_old_revision_cannot_be_published(player) -> None:
    late = player.store.begin()
    late.put(b"b", b"")
    player.put(b"a")
    with pytest.raises(RuntimeError):
        late.publish()
    assert player.keys() == [b"a"]


@pytest.mark.full
@pytest.mark.parametrize("budget", [1, SIZES.page, 3 * SIZES.page])
def test_readers_see_the_previous_revision_during_a_large_delete(player, budget) -> None:
    size = 8 * SIZES.page + 5
    names = [b"k%06d" % number for number in range(size)]
    player.write(lambda transaction: [transaction.put(name, b"v") for name in names])
    player.put(b"z")
    transaction = player.store.begin()
    store = player.store

    def check_reads() -> None:
        assert store.current_revision == 3
        assert store.count(b"\x00", b"\x00") == store.key_count == size + 1
        assert store.count(names[3], names[50]) == 47
        assert store.get(names[0]).mod_revision == 2
        assert [r.key for r in store.range(b"k", b"k000010").records] == names[:10]
        assert store.range(b"\x00", b"\x00", limit=3).more

    for steps in (
        Sliced(lambda budget: transaction.delete_steps(b"k", b"l", budget)),
        Sliced(transaction.publish_steps),
    ):
        while not steps.step(budget) and store.current_revision == 3:
            check_reads()
            if steps.pauses % 50 == 1:  # a check looks at every key
                store.check()
        assert steps.pauses >= size / (budget + SIZES.page)
        while not steps.step(budget):
            assert player.keys() == [b"z"]
            if steps.pauses % 50 == 1:
                store.check()
    store.check()
    assert player.keys() == [b"z"]
    assert len(player.keys(3)) == size + 1


# -- ranges ---------------------------------------------------------------------


@pytest.fixture
def abc(player):
    for key in (b"a", b"b", b"c"):
        player.put(key)
    return player


@pytest.mark.parametrize(
    ("key", "range_end", "expected"),
    [
        (b"b", b"", [b"b"]),
        (b"x", b"", []),
        (b"b", b"\x00", [b"b", b"c"]),
        (b"\x00", b"\x00", [b"a", b"b", b"c"]),
        (b"a", b"c", [b"a", b"b"]),
        (b"b", b"b", []),
        (b"c", b"a", []),
        (b"a\x00", b"b\x00", [b"b"]),
    ],
)
def test_range_end_has_the_same_meaning_as_in_etcd(abc, key, range_end, expected) -> None:
    assert [r.key for r in abc.store.range(key, range_end).records] == expected
    assert abc.store.count(key, range_end) == len(expected)
    assert [name for name in (b"a", b"b", b"c") if contains(key, range_end, name)] == expected
    assert abc.store.range(key, range_end, revision=3).count == len(set(expected) - {b"c"})


def test_reads_at_future_and_compacted_revisions_are_refused(abc) -> None:
    abc.store.compact(3)
    for read in (abc.store.get, abc.store.count):
        with pytest.raises(FutureRevisionError) as future:
            read(b"a", revision=5)
        with pytest.raises(CompactedError) as compacted:
            read(b"a", revision=2)
    assert (future.value.revision, future.value.current_revision) == (5, 4)
    assert (compacted.value.revision, compacted.value.compact_revision) == (2, 3)
    assert abc.keys(3) == [b"a", b"b"]
    assert abc.keys(-1) == [b"a", b"b", b"c"]


# -- compaction -----------------------------------------------------------------


def test_an_empty_store_can_be_compacted_at_0_once(player) -> None:
    player.compact(0)
    assert player.store.compact_revision == 0
    with pytest.raises(CompactedError):
        player.store.compact(0)


def test_compactions_at_compacted_and_future_revisions_are_refused(abc) -> None:
    abc.compact(4)
    with pytest.raises(CompactedError):
        abc.store.compact(4)
    with pytest.raises(FutureRevisionError):
        abc.store.compact(5)
    with pytest.raises(CompactedError):
        Store().compact(-1)


def test_compaction_keeps_the_newest_change_of_each_key(player) -> None:
    player.put(b"a")
    player.put(b"a")
    player.put(b"b")
    player.put(b"a")
    player.compact(4)
    assert player.stored() == [(b"a", 3, 0, False), (b"b", 4, 0, False), (b"a", 5, 0, False)]


def test_a_tombstone_at_the_compact_revision_stays_until_the_next_compaction(player) -> None:
    player.put(b"a")
    player.delete(b"a")
    player.put(b"b")
    player.compact(3)
    assert player.stored() == [(b"a", 3, 0, True), (b"b", 4, 0, False)]
    assert [(revision, len(records)) for revision, records in player.store.changes(3, 9)] == [(3, 1), (4, 1)]
    player.compact(4)
    assert player.stored() == [(b"b", 4, 0, False)]
    assert player.store.bytes_in_use == player.store.account([player.store.get(b"b")])


def test_a_key_with_an_older_tombstone_is_removed_completely(player) -> None:
    player.put(b"a")
    player.delete(b"a")
    player.put(b"b")
    player.compact(4)
    assert player.stored() == [(b"b", 4, 0, False)]
    player.put(b"a")
    assert meta(player.store.get(b"a")) == (5, 5, 1)


def test_a_put_after_a_delete_at_the_compact_revision_is_kept(player) -> None:
    player.put(b"a")
    player.write(lambda t: (t.delete_range(b"a"), t.put(b"a", b"new")))
    player.compact(3)
    assert player.stored() == [(b"a", 3, 1, False)]
    assert player.store.get(b"a", 3).value == b"new"


def test_reads_and_writes_work_during_a_compaction(player) -> None:
    for number in range(2000):  # more than a chunk of history
        player.put(b"k%d" % (number % 7))
    player.delete(b"k3")
    job = player.store.compact(1500)
    with pytest.raises(CompactedError):
        player.keys(1499)
    with pytest.raises(CompactedError):
        player.store.changes(1499, 2000)
    steps = 0
    while not job.step(50):
        steps += 1
        assert len(player.keys(1500)) == 7
        assert len(player.keys()) == 6
        revisions = [revision for revision, _ in player.store.changes(1501, player.store.current_revision)]
        assert revisions == list(range(1501, player.store.current_revision + 1))
        player.put(b"k0")
        player.store.check()
    assert steps > 30
    assert len(player.stored()) == 7 + player.store.current_revision - 1500


def test_a_compaction_removes_changes_only_after_all_pins_are_released(abc) -> None:
    abc.put(b"a")
    pin, other = abc.store.pin(), abc.store.pin()
    job = abc.store.compact(5)
    assert abc.store.compact_revision == 5
    assert not any(job.step(100) for _ in range(10))
    pin.release()
    pin.release()  # the second call must not release the other pin
    assert not any(job.step(100) for _ in range(10))
    other.release()
    while not job.step(100):
        pass
    assert not abc.store.compactions


def test_a_compaction_only_waits_for_reads_below_its_revision(abc) -> None:
    abc.put(b"a")
    below, at = abc.store.pin(4), abc.store.pin(5)
    job = abc.store.compact(5)
    assert job.waits and not job.step(100)
    below.release()
    assert not job.waits
    while not job.step(100):
        pass
    at.release()


def test_overlapping_reads_do_not_stop_compactions(abc) -> None:
    for number in range(20):
        abc.put(b"k%d" % number)
    job = abc.store.compact(10)

    def read() -> Sliced:
        return Sliced(lambda budget: abc.store.range_steps(b"\0", b"\0", budget))

    under_way = read()
    for _ in range(20):
        following = read()
        following.step(1)
        while not under_way.step(5):
            pass
        assert abc.store.pins == 1
        job.step(100)
        assert len(under_way.result.records) == 23
        under_way = following
    under_way.close()
    assert job.done


def test_compactions_run_one_after_the_other(abc) -> None:
    first, second = abc.store.compact(3), abc.store.compact(4)
    assert abc.store.compactions[-1] is second
    while not second.step(1):
        assert abc.keys(4) == [b"a", b"b", b"c"]
    assert first.done


def test_many_neighbouring_keys_can_be_deleted_at_once() -> None:
    store = Store()
    writing = store.begin()
    for number in range(5000):
        writing.put(b"%05d" % number, b"")
    finish(writing.publish_steps(ENDLESS))
    deleting = store.begin()
    deleting.delete_range(b"01010", b"01990")
    finish(deleting.publish_steps(ENDLESS))
    store.check()
    assert store.count(b"\x00", b"\x00") == store.key_count == 4020
    assert store.range(b"01005", b"01995", limit=7).records[5].key == b"01990"


def test_the_changes_of_a_large_transaction_are_removed_in_steps(player) -> None:
    names = [b"%d" % number for number in range(500)]
    for _ in range(2):
        player.write(lambda transaction: [transaction.put(name, b"") for name in names])
    job = player.store.compact(3)
    steps = 1
    while not job.step(10):
        steps += 1
    assert steps > 100
    assert len(player.stored()) == 500


@pytest.mark.parametrize("revision", [1022, 1023, 1024, 2047, 2050])
def test_removed_changes_free_their_memory(player, revision) -> None:
    for _ in range(2100):
        player.put(b"only here, once per revision")
    for compacted in (revision - 500, revision):
        player.compact(compacted)
    gc.collect()
    alive = [r for r in gc.get_objects() if type(r) is Record and r.key == b"only here, once per revision"]
    assert len(alive) == player.store.current_revision - revision + 1
    assert len(list(player.store.changes(revision, 3000))) == len(alive)
    chunks = (player.store.current_revision >> 10) - (revision >> 10) + 1
    assert len(player.store.history.chunks()) == chunks


# -- history --------------------------------------------------------------------


def test_changes_are_returned_in_order_and_grouped_by_revision(player) -> None:
    player.put(b"a")
    player.write(lambda t: (t.put(b"b", b""), t.delete_range(b"a"), t.put(b"c", b"")))
    got = [(revision, [r.key for r in records]) for revision, records in player.store.changes(1, 100)]
    assert got == [(2, [b"a"]), (3, [b"b", b"a", b"c"])]
    assert list(player.store.changes(4, 100)) == []


def test_there_is_no_previous_value_from_a_compacted_revision(player) -> None:
    player.put(b"a", b"1")
    player.put(b"a", b"2")
    player.put(b"a", b"3")
    second, third = (next(iter(player.store.changes(r, r)))[1][0] for r in (3, 4))
    assert player.store.previous(second).value == b"1"
    player.compact(3)
    assert player.store.previous(second) is None
    assert player.store.previous(third).value == b"2"


@pytest.mark.parametrize(
    ("value_bytes", "in_etcd"), [(10, 77), (100, 180), (1000, 1383), (2500, 4124), (10_000, 10_330)]
)
def test_a_change_takes_as_much_space_as_in_etcds_database(player, value_bytes, in_etcd) -> None:
    """Measured by filling etcd 3.7.4."""
    player.put(b"key/00000001", bytes(value_bytes))
    assert player.store.bytes_in_use == pytest.approx(in_etcd, rel=0.03)


def test_the_size_follows_puts_and_compactions(player) -> None:
    player.put(b"a", b"x" * 1000)
    one = player.store.bytes_in_use
    player.put(b"a", b"x" * 1000)
    player.compact(3)
    assert player.store.bytes_in_use == one


def test_an_interrupted_publication_does_not_stop_compactions(abc) -> None:
    abc.store.publish_at_once = 0
    writing = abc.store.begin()
    for number in range(3):
        writing.put(b"k%d" % number, b"")
    publication = Sliced(writing.publish_steps)
    publication.step()
    assert abc.store.pins == 1
    publication.close()
    assert abc.store.pins == 0

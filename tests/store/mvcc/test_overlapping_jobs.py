"""Dumps and hashes run together with compactions, and a replaced store is complete or refuses to be read."""

from contextlib import closing

import pytest

from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import ENDLESS, TimeBudget, finish
from rusd.etcd_files.backend import Contents
from rusd.store.mvcc import Record, Store
from rusd.store.mvcc.errors import DiscardedError
from rusd.store.mvcc.history import Cursor
from rusd.store.mvcc.ranges import read_page
from rusd.store.state import StateMachine
from rusd.store.state.snapshot import cut
from tests.support.slices import Sliced


def compacted_store():
    """Return a store whose compaction has not begun to remove anything."""
    store = Store()
    for number in range(60):
        transaction = store.begin()
        transaction.put(b"k%d" % (number % 7), b"")
        transaction.put(b"once%d" % number, b"")
        transaction.delete_range(b"k%d" % ((number + 3) % 7))
        transaction.publish()
    return store, store.compact(50)


def dumped(dump, between=lambda: None):
    found = []
    while records := dump.take(4):
        found += [(record.mod_revision, record.sub) for record in records]
        between()
    dump.close()
    return found


@pytest.mark.parametrize("records", [1, 3, 10, 40, 1000])
def test_an_earlier_compaction_runs_during_a_dump_and_a_hash_without_changing_them(records):
    quiet, _ = compacted_store()
    expected_hash = quiet.hash_kv(0)
    while not expected_hash.step():
        pass
    store, compaction = compacted_store()
    dump, hashing = store.dump(), store.hash_kv(0)
    later = store.compact(55)

    def advance():
        later.step(records)
        hashing.step(4)

    assert dumped(dump, advance) == dumped(quiet.dump())
    finish(compaction.steps(ENDLESS))
    assert compaction.done
    while not hashing.step():
        assert later.waits
    assert hashing.result == expected_hash.result
    finish(store.compaction_steps(ENDLESS))
    store.check()


def test_two_generators_can_take_turns_at_one_compaction():
    store, job = compacted_store()
    batch = job.steps(TimeBudget(0), max_examined=5)
    next(batch)
    job.step(50)
    finish(batch)
    assert job.examined == 55
    finish(job.steps(ENDLESS))
    store.check()


def test_a_slice_hashes_few_large_values_even_at_the_end_of_a_batch():
    store = Store(Sizes(slice_bytes=100))
    for number in range(20):
        store.put(b"%d" % number, bytes(100), 0)
    job = store.compact(store.current_revision)
    next(job.steps(TimeBudget(SIZES.turn_records), max_examined=10))
    assert job.examined == 1


def test_a_backup_skips_garbage_in_steps():
    machine = StateMachine()
    for _ in range(2000):
        machine.store.put(b"k", b"", 0)
    machine.store.compact(machine.store.current_revision)
    with closing(cut(machine, 1, 1, (), ())) as state:
        collecting = Sliced(lambda budget: Contents(state.summary, "").collect_steps(state, budget))
        while not collecting.step():
            pass
    assert collecting.pauses >= 2000 // SIZES.backup_records


def test_a_replaced_store_is_complete_until_its_last_pin_is_released():
    store, compaction = compacted_store()
    expected = dumped(store.dump())
    compaction.step(30)
    dump, pin, freed = store.dump(), store.pin(store.current_revision), []
    store.retire(freed.append)
    assert compaction.done
    assert dumped(dump) == expected
    assert not store.is_discarded
    assert store.get(b"once0") is not None
    pin.release()
    assert store.is_discarded
    count = len(freed)
    pin.release()
    assert len(freed) == count


READS = {
    "get": lambda store: store.get(b"once0"),
    "put": lambda store: store.put(b"once0", b"", 0),
    "range": lambda store: store.range(b"a", b"z"),
    "old range": lambda store: store.range(b"a", b"z", revision=55),
    "count": lambda store: store.count(b"a", b"z"),
    "page": lambda store: read_page(store, b"a", b"z", 55, 10),
    "range in steps": lambda store: finish(store.range_steps(b"a", b"z", ENDLESS)),
    "transaction": lambda store: store.begin().get(b"once0"),
    "changes": lambda store: list(store.changes(55, 60)),
    "changes since": lambda store: store.changes_since(55, 0, 60, 10),
    "cursor": lambda store: Cursor(store.history, 60).take(10),
    "retained": lambda store: store.retained(Record(b"k", 2, 2, 0, 1, 0, b""), 50),
    "hash": lambda store: store.hash_kv(0),
    "dump": lambda store: store.dump(),
    "pin": lambda store: store.pin(),
}


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_a_replaced_store_without_pins_refuses_every_read(read):
    store, _ = compacted_store()
    store.retire(lambda _collection: None)
    with pytest.raises(DiscardedError):
        read(store)

"""Reads that skip most of a range, or most of the history, give the same results as those that read all."""

import random

import pytest

from rusd.base.sizes import Sizes
from rusd.base.steps import TimeBudget, finish
from rusd.store.mvcc import RangeRequest, Store, evaluate_steps
from rusd.store.mvcc.index import contains
from rusd.store.mvcc.requests import ORDER_ASCEND, ORDER_DESCEND, ORDER_NONE
from rusd.store.watch import WatchHub
from rusd.store.watch.index import HistoryIndex
from rusd.store.watch.matching import is_empty_range
from rusd.store.watch.watcher import Watcher

KEYS = [b"\0", *(b"k%02d" % number for number in range(45))]
BUDGET = 1e9
STREAM = WatchHub(Store()).open_stream(lambda: None, header_prefix=bytes)


def random_store(chance):
    """Return a store, all its changes, and the records of each readable revision."""
    store, changes, states = Store(), [], {1: {}}
    for _ in range(chance.choice((5, 60, 300))):
        transaction = store.begin()
        for key in chance.choices(KEYS, k=chance.choice((1, 1, 6))):
            if chance.random() < 0.7:
                transaction.put(key, b"v")
            else:
                transaction.delete_range(key, chance.choice((b"", key + b"9", b"k2")))
        if published := transaction.publish():
            changes += published.records
            states[published.revision] = states[published.revision - 1] | {
                r.key: r for r in published.records
            }
    if chance.random() < 0.5:
        job = store.compact(chance.randint(1, store.current_revision))
        job.step(chance.choice((1, 50, 10_000)))
    return store, changes, {at: state for at, state in states.items() if at >= store.compact_revision}


def random_range(chance):
    return chance.choice(KEYS), chance.choice((b"\0", b"l", b"l", chance.choice(KEYS)))


@pytest.mark.parametrize("seed", range(30))
def test_pages_and_counts_at_any_revision(seed):
    chance = random.Random(seed)
    store, _, states = random_store(chance)
    for _ in range(100):
        (key, end), revision = random_range(chance), chance.choice(list(states))
        order, limit = (
            chance.choice((ORDER_NONE, ORDER_ASCEND, ORDER_DESCEND)),
            chance.choice((0, 1, 2, 7, 40)),
        )
        lowest = chance.choice((0, chance.randint(1, revision)))
        present = [
            r for name, r in sorted(states[revision].items()) if r.version and contains(key, end, name)
        ]
        expected = [r for r in present if r.mod_revision >= lowest][:: -1 if order == ORDER_DESCEND else 1]
        request = RangeRequest(key, end, limit, revision, order, min_mod_revision=lowest)
        budget = TimeBudget(chance.choice((0, BUDGET)), Sizes(page=chance.choice((1, 2, 5, 500))))
        result = finish(evaluate_steps(store, request, budget))
        assert list(result.records) == expected[: limit or None]
        assert (result.count, result.more) == (len(present), 0 < limit < len(expected))
        assert store.count(key, end, revision) == len(present)
        plain = store.range(key, end, revision=revision, limit=limit)
        assert (plain.records, plain.more) == (present[: limit or None], 0 < limit < len(present))


@pytest.mark.parametrize("seed", range(60))
def test_the_changes_that_are_selected_for_watchers(seed):
    """A compaction may be running.  Then a watch from its revision gets all changes, or is refused."""
    chance = random.Random(seed)
    store, changes, _ = random_store(chance)
    index = HistoryIndex(Sizes(catch_up_steps=chance.choice((1, 5, 50))))
    for _ in range(100):
        key, end = chance.choice((random_range(chance), (chance.choice(KEYS), b"")))
        lowest = max(1, store.first_whole_revision_of(key, end))
        first = (
            chance.choice((lowest, chance.randint(lowest, store.current_revision + 1))),
            chance.randint(0, 2),
        )
        if is_empty_range(key, end):
            continue
        found, position = [], first
        while position[0] <= store.current_revision:
            some, position, _ = index.find(Watcher(STREAM, 0, key, end, 0, 0), store, position)
            found += some
        index.check()
        later = [r for r in changes if first <= (r.mod_revision, r.sub)]
        assert found == [r for r in later if contains(key, end, r.key)]


def test_a_running_compaction_hides_no_change_from_a_watcher():
    store = Store()
    transaction = store.begin()
    transaction.put(b"k", b"")
    transaction.delete_range(b"k")
    for number in range(100):
        transaction.put(b"other %d" % number, b"")
    changes = transaction.publish().records
    job = store.compact(2)
    while store.first_whole_revision == 2:
        assert (
            HistoryIndex(Sizes()).find(Watcher(STREAM, 0, b"k", b"", 0, 0), store, (2, 0))[0] == changes[:2]
        )
        job.step(10)


def test_the_last_key_is_found_behind_many_deleted_ones():
    store = Store()
    for number in range(5000):
        store.put(b"k%05d" % number, b"", 0)
    transaction = store.begin()
    transaction.delete_range(b"k00100", b"l")
    transaction.publish()
    budget = TimeBudget(BUDGET)
    result = finish(evaluate_steps(store, RangeRequest(b"k", b"l", 1, sort_order=ORDER_DESCEND), budget))
    assert [record.key for record in result.records] == [b"k00099"]
    assert BUDGET - budget.left < 10


def cost_of(keys, rewritten, **fields):
    store = Store()
    for number in (*range(keys), *range(rewritten)):
        store.put(b"k%05d" % number, b"", 0)
    budget = TimeBudget(BUDGET)
    finish(evaluate_steps(store, RangeRequest(b"k", b"l", revision=keys + 1, **fields), budget))
    return BUDGET - budget.left


@pytest.mark.parametrize("rewritten", [0, 100])
@pytest.mark.parametrize(
    "fields",
    [
        {"limit": 10, "sort_order": ORDER_DESCEND},
        {"limit": 10, "min_mod_revision": 5},
        {"limit": 1},
        {"count_only": True},
    ],
)
def test_the_cost_does_not_depend_on_the_size_of_the_range(fields, rewritten):
    assert cost_of(10_000, rewritten, **fields) == cost_of(1000, rewritten, **fields)

"""A list in pages at an old revision counts its keys only once."""

import pytest

from etcdpb import rpc_pb2
from rusd.base.steps import TimeBudget, finish
from rusd.store.mvcc import Store
from rusd.store.mvcc.page_counts import PageCounts
from rusd.store.mvcc.ranges import evaluate_steps

BUDGET = 1e9


@pytest.fixture
def store():
    """2,000 keys at revision 2001.  Some of them are deleted afterwards, and others created."""
    store = Store()
    for number in range(0, 4000, 2):
        store.put(b"k%04d" % number, b"", 0)
    for number in range(0, 4000, 7):
        transaction = store.begin()
        if number % 2:
            transaction.put(b"k%04d" % number, b"", 0)
        else:
            transaction.delete_range(b"k%04d" % number)
        transaction.publish()
    return store


def page(store, key, end=b"l", revision=2001):
    """Return a page, and how much work it took to count the keys."""
    budget = TimeBudget(BUDGET)
    result = finish(store.range_steps(key, end, budget, revision=revision, limit=101))
    whole = store.range(key, end, revision=revision)
    assert (result.count, result.records) == (whole.count, whole.records[:101])
    return result, BUDGET - budget.left - len(result.records)


def test_only_the_first_page_looks_at_all_keys(store):
    result, first_cost = page(store, b"k")
    while result.more:
        result, cost = page(store, result.records[99].key + b"\0")
        assert cost <= first_cost / 2


@pytest.mark.parametrize("key", [b"k", b"k0198", b"k0199", b"k0200", b"k0200\0"])
@pytest.mark.parametrize(("end", "revision"), [(b"l", 2001), (b"k3", 2001), (b"l", 2300)])
def test_other_reads_are_not_mistaken_for_the_next_page(store, key, end, revision):
    page(store, b"k")
    page(store, key, end, revision)


class Reader:
    """Lists the keys of revision 2001, five at a time."""

    def __init__(self, store, **options):
        self.store, self.remaining = store, 2000
        self.request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", revision=2001, limit=5, **options)

    def cost_of_next_page(self):
        budget = TimeBudget(BUDGET)
        result = finish(evaluate_steps(self.store, self.request, budget))
        assert (result.count, len(result.records), result.more) == (self.remaining, 5, True)
        self.request.key, self.remaining = result.records[-1].key + b"\0", self.remaining - 5
        return BUDGET - budget.left


def test_an_explicit_ascending_order_costs_nothing(store):
    reader = Reader(store, sort_order="ASCEND")
    first_cost = reader.cost_of_next_page()
    assert reader.cost_of_next_page() <= first_cost / 4


def test_readers_of_one_revision_keep_their_own_positions(store):
    readers = [Reader(store) for _ in range(4)]
    first_cost = min(reader.cost_of_next_page() for reader in readers)
    for reader, pages in list(zip(readers, [1, 1, 3, 70], strict=True)) * 2:
        assert max(reader.cost_of_next_page() for _ in range(pages)) <= first_cost / 4


def test_a_page_may_begin_with_the_last_key_of_the_previous_one(store):
    result, first_cost = page(store, b"k")
    while result.more:
        result, cost = page(store, result.records[99].key)
        assert cost <= first_cost / 2


@pytest.mark.parametrize("revisions", [1, 300])
def test_hundreds_of_readers_keep_their_positions(store, revisions):
    counts, records = PageCounts(), store.range(b"k", b"l", revision=2001).records
    for reader in range(300):
        counts.remember(b"l", reader % revisions, records[: reader + 3], 2000)
    for reader in range(300):
        assert counts.count(records[reader + 2].key, b"l", reader % revisions) == 1998 - reader


def test_only_a_new_position_displaces_the_oldest(store):
    counts, records = PageCounts(max_positions=2), store.range(b"k", b"l", limit=3).records
    for revision in (1, 2, 3, 3, 3):
        counts.remember(b"l", revision, records, 10)
    assert [counts.count(records[2].key, b"l", revision) for revision in (1, 2, 3)] == [None, 8, 8]


@pytest.mark.parametrize("options", [{"limit": 1}, {"limit": 700}, {"count_only": True}])
@pytest.mark.parametrize("end", [b"l", b"\0", b"k0010", b"k3500"])
def test_a_read_after_a_write_in_a_transaction_visits_only_the_keys_that_it_returns(store, options, end):
    transaction = store.begin()
    transaction.delete_range(b"k0002")
    transaction.delete_range(b"k3000", b"k3010")
    for key in (b"a", b"k0003", b"k0004", b"k3002", b"k3601", b"k3601", b"z"):
        transaction.put(key, b"", 0)
    transaction.delete_range(b"k3601")
    budget = TimeBudget(BUDGET)
    result = finish(transaction.range_steps(b"k", end, budget, **options))
    transaction.publish()
    expected = store.range(b"k", end, **options)
    assert (result.records, result.count, result.more) == (expected.records, expected.count, expected.more)
    assert BUDGET - budget.left < 40 + 2 * len(result.records)

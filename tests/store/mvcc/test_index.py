"""The index: deleted keys stay in it until a compaction, and must cost the readers little."""

import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rusd.base.steps import discard_steps
from rusd.store.mvcc import RangeRequest, Store
from rusd.store.mvcc.index import prefix_end
from tests.support.slices import Sliced, run_sliced
from tests.support.work import counted

ALL = b"\0"


def name(number: int) -> bytes:
    return b"%06d" % number


def store_with(keys: int, *deleted: tuple[int, int]) -> Store:
    """Return a store with the keys from 0 on, in which the ranges ``deleted`` were deleted."""
    store = Store()
    transaction = store.begin()
    for number in range(keys):
        transaction.put(name(number), b"")
    transaction.publish()
    transaction = store.begin()
    for start, end in deleted:
        transaction.delete_range(name(start), name(end))
    transaction.publish()
    return store


positions = st.integers(0, 300)
ranges = st.tuples(positions, positions)


@given(st.lists(ranges | positions.map(lambda n: (n, n + 1)), max_size=6), ranges, st.integers(0, 70))
def test_ranges_leave_out_any_runs_of_deleted_keys(
    deleted: list[tuple[int, int]], asked: tuple[int, int], limit: int
) -> None:
    store = store_with(300, *deleted)
    expected = [name(n) for n in range(*asked) if not any(start <= n < end for start, end in deleted)]
    key, end = map(name, asked)
    in_steps = run_sliced(lambda budget: store.range_steps(key, end, budget, limit=limit), budget=7)
    for result in (store.range(key, end, limit=limit), in_steps):
        assert [record.key for record in result.records] == expected[: limit or None]
        assert result.count == store.count(key, end) == len(expected)
    store.check()


@pytest.fixture(scope="module")
def three_of_20000() -> Store:
    return store_with(20_000, (0, 7_000), (7_001, 15_000), (15_001, 19_999))


def test_a_read_skips_long_runs_of_deleted_keys(three_of_20000: Store) -> None:
    with counted() as work:
        result = three_of_20000.range(ALL, ALL)
    assert [record.key for record in result.records] == [name(7_000), name(15_000), name(19_999)]
    assert work.calls < 2_000
    assert three_of_20000.cost(RangeRequest(ALL, ALL)) < 100


def test_a_read_in_steps_skips_them_too(three_of_20000: Store) -> None:
    job = Sliced(lambda budget: three_of_20000.range_steps(ALL, ALL, budget))
    while not job.step(100):
        pass
    assert len(job.result.records) == 3
    assert job.pauses <= 3


def test_many_short_runs_of_deleted_keys_count_for_the_cost_of_a_read() -> None:
    store = store_with(4_000, *[(start + 1, start + 40) for start in range(0, 4_000, 40)])
    assert store.count(ALL, ALL) == 100
    assert store.cost(RangeRequest(ALL, ALL)) > 500


def test_a_former_store_is_freed_in_steps() -> None:
    collections = store_with(3_000, (0, 1_000)).collections()
    job = Sliced(lambda budget: discard_steps(collections, budget))
    while not job.step(100):
        pass
    assert job.pauses >= 6
    assert not any(collections)


def test_shrinking_frees_the_space_of_compacted_keys() -> None:
    store = store_with(2000, (5, 1995))
    transaction = store.begin()
    transaction.delete_range(name(0))
    transaction.publish()
    job = store.compact(store.current_revision)
    while not job.step():
        pass
    before = sys.getsizeof(store.index.histories)
    store.index.shrink()
    assert sys.getsizeof(store.index.histories) < before / 20
    store.check()
    assert [record.key for record in store.range(b"0", ALL).records] == [
        name(number) for number in (*range(1, 5), *range(1995, 2000))
    ]


def test_the_end_of_a_prefix_is_the_first_key_without_it() -> None:
    for last in range(255):
        for rest in (b"", b"\xff\xff"):
            assert prefix_end(bytes([0xFF, last]) + rest) == bytes([0xFF, last + 1])
    assert prefix_end(b"") == prefix_end(b"\xff") == ALL

"""Sorting in steps gives the same result as ``sorted``, and every step is short."""

import random
from collections.abc import Callable
from functools import partial
from operator import itemgetter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rusd.base import sorting
from rusd.base.sizes import SIZES, Sizes
from rusd.base.sorting import sort_by_steps, sort_keys_steps, sort_steps
from rusd.base.steps import ENDLESS, TimeBudget, finish
from tests.support.slices import run_sliced

TURN = 1000
SIZE = 30 * SIZES.sort_run


def alike(runs: int) -> list[int]:
    """Return runs with nearly the same items.

    If all runs were sampled at the same positions, the sample would miss most values.
    """
    return [
        number % SIZES.sort_run * 1_000_003 + number // SIZES.sort_run
        for number in range(runs * SIZES.sort_run)
    ]


SHAPES: dict[str, Callable[[random.Random], list[int]]] = {
    "any": lambda chance: [chance.randrange(1 << 40) for _ in range(SIZE)],
    "in order": lambda _: list(range(SIZE)),
    "in the opposite order": lambda _: list(range(SIZE, 0, -1)),
    "not a whole number of runs": lambda chance: [
        chance.randrange(1 << 40) for _ in range(5 * SIZES.sort_run + 1)
    ],
    "runs that are alike": lambda _: alike(200),
}


def test_a_short_list_is_sorted_without_a_pause() -> None:
    with pytest.raises(StopIteration) as stopped:
        next(sort_steps([3, 1, 2], TimeBudget(0)))
    assert stopped.value.value == [1, 2, 3]


def test_an_empty_list_stays_empty() -> None:
    assert finish(sort_steps([], ENDLESS)) == []
    assert finish(sort_by_steps([], ENDLESS, id)) == []


@given(items=st.lists(st.integers(0, 40), max_size=120))
def test_the_result_matches_sorted(items: list[int]) -> None:
    before = items[:]
    assert finish(sort_steps(items, TimeBudget(2, Sizes(page=3, sort_run=8, sample_every=2)))) == sorted(
        items
    )
    assert items == before


@pytest.mark.parametrize("reverse", [False, True])
@given(values=st.lists(st.integers(0, 40), max_size=120))
def test_with_a_key_the_result_matches_sorted(values: list[int], reverse: bool) -> None:
    """Equal items keep their order.  They can be told apart by their position."""
    items = list(zip(values, range(len(values)), strict=True))
    before = items[:]
    result = finish(sort_by_steps(items, TimeBudget(2, Sizes(page=3)), itemgetter(0), reverse=reverse))
    assert result == sorted(items, key=itemgetter(0), reverse=reverse)
    assert items == before


@pytest.mark.parametrize("shape", SHAPES)
def test_no_step_sorts_many_more_items_than_a_run(shape: str, monkeypatch: pytest.MonkeyPatch) -> None:
    items = SHAPES[shape](random.Random(1))
    largest = 0

    def watched_sort(part: Any) -> list[int]:
        nonlocal largest
        result = sorted(part)
        largest = max(largest, len(result))
        return result

    monkeypatch.setattr(sorting, "sorted", watched_sort, raising=False)
    assert run_sliced(partial(sort_steps, items), budget=TURN) == sorted(items)
    assert largest < 2 * SIZES.sort_run


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("shape", SHAPES)
def test_with_a_key_no_step_compares_many_more_items_than_allowed(shape: str, reverse: bool) -> None:
    key_calls = peak = 0

    def key(value: int) -> int:
        nonlocal key_calls
        key_calls += 1
        return value

    def at_pause() -> None:
        nonlocal key_calls, peak
        peak = max(peak, key_calls)
        key_calls = 0

    items = SHAPES[shape](random.Random(1))[: 20 * SIZES.sort_run]
    result = run_sliced(lambda budget: sort_by_steps(items, budget, key, reverse=reverse), at_pause, TURN)
    assert result == sorted(items, reverse=reverse)
    assert peak <= TURN + 2 * SIZES.page


@given(st.lists(st.lists(st.sampled_from([b"\0", b"a", b"\xff", b"long" * 40]), max_size=5).map(b"".join)))
def test_keys_are_sorted_even_if_some_are_prefixes_of_others(keys: list[bytes]) -> None:
    keys = [*keys, *reversed(keys)] * 8
    budget = TimeBudget(2, Sizes(page=3, sort_run=8, sample_every=2))
    assert finish(sort_keys_steps(keys[:], budget)) == sorted(keys)


@pytest.mark.parametrize("prefix", [b"", b"/registry/pods/", b"x" * 200])
def test_many_keys_are_sorted_in_many_steps(prefix: bytes) -> None:
    keys = [prefix + b"%d" % number for number in SHAPES["not a whole number of runs"](random.Random(1))]
    pauses: list[None] = []
    assert run_sliced(partial(sort_keys_steps, keys), lambda: pauses.append(None), 500) == sorted(keys)
    assert len(pauses) >= 5

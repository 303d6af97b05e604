"""Sort large lists incrementally, in steps that are short enough for the event loop.

:func:`sort_steps` is a sample sort:

1. The items are cut into runs, and each run is sorted.
2. A sample of all runs gives the boundaries of the *buckets*, each about as large as a run.
3. Every run is cut at these boundaries.  The pieces that belong to one bucket are sorted together.

Concatenating the buckets gives the result.  All sorting is done by Python's own ``sorted``, on lists that fit
into the processor's cache.  So for up to millions of items, this takes no longer than sorting all of them at
once.

:func:`sort_keys_steps` first groups byte strings by their prefixes, which needs no comparisons.

:func:`sort_by_steps` merges short runs through a heap.  This takes longer, but needs fewer sort keys at a
time: one per run, or one per item in a single run.  That matters because a sort key can be a megabyte-sized
value.
"""

import math
from bisect import bisect_left
from collections.abc import Callable, Iterator
from heapq import merge
from itertools import chain, islice, pairwise
from typing import Any, Protocol

from rusd.base.steps import CHEAP, Steps, TimeBudget


class Comparable(Protocol):
    """An item that can be sorted without a key."""

    def __lt__(self, other: Any, /) -> bool: ...


_SORTED = 8
"""Sorting this many items costs as much as one record (see :mod:`rusd.base.steps`)."""

_LONGEST_PREFIX = 128
"""The maximum length of the prefix used to group keys, in bytes."""


def sort_keys_steps(keys: list[bytes], budget: TimeBudget) -> Steps[list[bytes]]:
    """Return ``sorted(keys)``, computed in steps.

    Grouping by prefix replaces about ten comparisons per key, mostly cache misses, with one lookup.  This
    halves the time for a million keys (benchmark "growth").
    """
    if len(keys) <= 4 * budget.sizes.sort_run:
        return (yield from sort_steps(keys, budget))
    sample = keys[:: len(keys) // budget.sizes.sort_run]
    if sample == sorted(sample):  # the keys are probably sorted, so each needs only one comparison
        return (yield from sort_steps(keys, budget))
    length = yield from _prefix_length(sample, budget)
    groups: dict[bytes, list[bytes]] = {}
    for first in range(0, len(keys), budget.page):
        _group(keys[first : first + budget.page], length, groups)
        budget.left -= budget.page / _SORTED
        if budget.left <= 0:
            yield
    prefixes = yield from sort_steps(list(groups), budget)
    result: list[bytes] = []
    for prefix in prefixes:
        group = groups.pop(prefix)
        if len(group) <= budget.sizes.sort_run:
            group.sort()
            budget.left -= len(group) / _SORTED
        else:
            group = yield from sort_steps(group, budget)
        for first in range(0, len(group), budget.sizes.sort_run):
            piece = group[first : first + budget.sizes.sort_run]
            result += piece
            budget.left -= 1 + len(piece) / CHEAP
            if budget.left <= 0:
                yield
    return result


def _prefix_length(sample: list[bytes], budget: TimeBudget) -> Steps[int]:
    """Return the longest prefix length that splits ``sample`` into groups averaging at least four keys."""
    low, high = 0, _LONGEST_PREFIX
    while low < high:
        length = (low + high + 1) // 2
        if 4 * len({key[:length] for key in sample}) <= len(sample):
            low = length
        else:
            high = length - 1
        budget.left -= len(sample) / _SORTED
        if budget.left <= 0:
            yield
    return low


def _group(keys: list[bytes], length: int, groups: dict[bytes, list[bytes]]) -> None:
    for key in keys:
        prefix = key[:length]
        group = groups.get(prefix)
        if group is None:
            groups[prefix] = [key]
        else:
            group.append(key)


def sort_steps[C: Comparable](items: list[C], budget: TimeBudget) -> Steps[list[C]]:
    """Return ``sorted(items)``, computed in steps.

    If a large number of items are equal, they all land in one bucket, and that step may take longer.
    """
    if len(items) <= budget.page or budget.left == math.inf:  # a single step, which takes half the time
        return sorted(items)
    runs: list[list[C]] = []
    for first in range(0, len(items), budget.sizes.sort_run):
        run = yield from _merged([items[first : first + budget.sizes.sort_run]], budget)
        runs.append(run)
    in_order = not any(after[0] < before[-1] for before, after in pairwise(runs))
    pieces = runs if in_order else (yield from _buckets(runs, budget))
    return (yield from _concatenated(pieces, budget))


def _buckets[C: Comparable](runs: list[list[C]], budget: TimeBudget) -> Steps[list[list[C]]]:
    """Move the items from ``runs`` into sorted buckets, and return the buckets."""
    every = budget.sizes.sample_every
    per_run = budget.sizes.sort_run // every
    sample: list[C] = []
    for number, run in enumerate(runs):
        # Start at a different item in each run.  Otherwise runs that are alike would have the same sample.
        sample += run[number % every :: every]
    sample = yield from sort_steps(sample, budget)
    pieces: list[list[C]] = []
    # Start with the last bucket, because its items are at the end of each run and can be cut off there.
    for mark in reversed(sample[per_run::per_run]):
        taken = yield from _taken_steps(runs, mark, budget)
        bucket = yield from _merged(taken, budget)
        pieces.append(bucket)
    lowest = yield from _merged(runs, budget)
    return [lowest, *reversed(pieces)]


def _taken_steps[C: Comparable](runs: list[list[C]], mark: C, budget: TimeBudget) -> Steps[list[list[C]]]:
    """Remove the items greater than or equal to ``mark`` from each run, and return them."""
    taken: list[list[C]] = []
    for run in runs:
        position = bisect_left(run, mark)
        if position < len(run):
            taken.append(run[position:])
            del run[position:]
        budget.left -= 1
        if budget.left <= 0:
            yield
    return taken


def _merged[C: Comparable](runs: list[list[C]], budget: TimeBudget) -> Steps[list[C]]:
    bucket = sorted(chain.from_iterable(runs))
    budget.left -= len(bucket) / _SORTED
    if budget.left <= 0:
        yield
    return bucket


def _concatenated[T](pieces: list[list[T]], budget: TimeBudget) -> Steps[list[T]]:
    """Concatenate ``pieces`` into one list.

    This empties ``pieces`` one by one.  Freeing all of them at the end would take too long.
    """
    result: list[T] = []
    pieces.reverse()
    while pieces:
        piece = pieces.pop()
        result += piece
        budget.left -= len(piece) / CHEAP
        if budget.left <= 0:
            yield
    return result


def sort_by_steps[T](
    items: list[T], budget: TimeBudget, key: Callable[[T], Any], *, reverse: bool = False
) -> Steps[list[T]]:
    """Return ``sorted(items, key=key, reverse=reverse)``.  Like ``sorted``, this is stable."""
    runs: list[list[T]] = []
    in_order = True
    for first in range(0, len(items), budget.page):
        run = sorted(items[first : first + budget.page], key=key, reverse=reverse)
        if runs and in_order:
            before, after = key(runs[-1][-1]), key(run[0])
            in_order = bool(after <= before if reverse else before <= after)
        runs.append(run)
        budget.left -= len(run)
        if budget.left <= 0:
            yield
    if in_order:
        return (yield from _concatenated(runs, budget))
    # A run's items are freed as they are merged.  Freeing all of them at the end would take too long.
    merged = merge(*map(_drained, runs), key=key, reverse=reverse)
    result: list[T] = []
    while part := list(islice(merged, budget.page)):
        result += part
        budget.left -= len(part)
        if budget.left <= 0:
            yield
    return result


def _drained[T](run: list[T]) -> Iterator[T]:
    run.reverse()
    while run:
        yield run.pop()

"""Index helpers that use ``sortedcontainers`` internals.  No other module touches them.

A ``SortedDict`` is a dict with a ``SortedList`` of its keys, which stores them in chunks of about a thousand.
An index of the chunks gives the position of a key in O(log n), and so the number of keys in a range.

Adding or removing hundreds of thousands of keys would block the event loop for too long.  But readers must
never see such a change partially applied.  So :func:`merge_steps` builds the new chunks in steps, without
changing the old ones.  It returns a function that replaces the old chunks in a few microseconds.

``SortedList`` has no public method for that.  So this module uses attributes that its documentation
describes: ``_lists``, ``_maxes``, ``_load``, and the index ``_index`` with its ``_offset``.  An empty index
is rebuilt on demand.  ``setup.cfg`` allows only the versions that have them.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Any, Final

from sortedcontainers import SortedDict, SortedList

from rusd.base.steps import CHEAP, Steps, TimeBudget

FROM_KEY: Final = b"\x00"
"""The ``range_end`` that means "all keys from ``key`` on"."""

Commit = Callable[[], list[list[bytes]]]
"""Completes a merge.  Returns the old chunks, which the caller should free in steps."""

replace_value: Final[Callable[[Any, bytes, Any], None]] = dict.__setitem__
"""Replace the value of an existing ``SortedDict`` key without running any Python code."""

set_default_unsorted: Final[Callable[[Any, bytes, Any], Any]] = dict.setdefault
"""Like ``SortedDict.setdefault``, but without updating the sorted list of keys.

The caller must merge any new keys into that list.
"""


def keys_of(mapping: SortedDict[bytes, Any]) -> SortedList[bytes]:
    """Return the internal sorted list of ``mapping``'s keys."""
    inside: Any = mapping
    keys: SortedList[bytes] = inside._list
    return keys


def refill(mapping: SortedDict[bytes, Any]) -> None:
    """Rebuild the hash table of ``mapping`` so that it is no larger than its keys require.  O(n)."""
    plain: Any = dict  # the methods of a SortedDict would sort the keys again
    items = dict(plain.items(mapping))
    plain.clear(mapping)
    plain.update(mapping, items)


def span(keys: SortedList[bytes], key: bytes, range_end: bytes) -> tuple[int, int]:
    """Return a range's start (inclusive) and end (exclusive) positions in ``keys``."""
    inside: Any = keys
    length: int = inside._len
    if not length:
        return 0, 0
    start = keys.bisect_left(key)
    if not range_end:
        return start, start + int(start < length and keys[start] == key)
    if range_end == FROM_KEY:
        return start, length
    return start, max(start, keys.bisect_left(range_end))


def take_chunks(keys: SortedList[bytes]) -> list[list[bytes]]:
    """Empty the list.  Return its chunks, which the caller should free in steps."""
    inside: Any = keys
    chunks: list[list[bytes]] = inside._lists[:]
    keys.clear()
    return chunks


def check_keys(keys: SortedList[bytes]) -> None:
    """Raise :class:`AssertionError` if an invariant is broken, or a key is duplicated.

    ``SortedList._check`` can't be used, because it refuses the small chunks that a merge can leave.
    """
    inside: Any = keys
    chunks = inside._lists
    found = list(chain.from_iterable(chunks))
    assert all(chunks), "an empty chunk"
    assert found == sorted(set(found)), "out of order"
    assert len(found) == len(keys), "miscounted"
    assert inside._maxes == [chunk[-1] for chunk in chunks], "last keys"
    if inside._index:
        leaves = inside._index[inside._offset : inside._offset + len(chunks)]
        assert leaves == list(map(len, chunks)), "positions"
        assert inside._index[0] == len(found), "positions"


def merge_steps(
    keys: SortedList[bytes], leaving: Sequence[bytes], entering: Sequence[bytes], budget: TimeBudget
) -> Steps[Commit]:
    """Incrementally prepare to remove ``leaving`` and add ``entering``.  Both lists must be sorted.

    The list must not change before the returned function is called.
    """
    if not leaving and not entering:
        return list
    inside: Any = keys
    maxes: list[bytes] = inside._maxes
    lowest = min([part[0] for part in (leaving, entering) if part])
    highest = max([part[-1] for part in (leaving, entering) if part])
    first = min(bisect_left(maxes, lowest), max(len(maxes) - 1, 0))
    last = min(bisect_left(maxes, highest) + 1, len(maxes))
    merge = _Merge(leaving, entering, inside._load)
    for number in range(first, max(last, 1)):
        # Keys that sort after all existing ones go into the last chunk.
        is_last = number >= len(maxes) - 1
        merge.take(inside._lists[number] if maxes else [], None if is_last else maxes[number])
        budget.left -= merge.cost
        while merge.unfinished:
            if budget.left <= 0:
                yield
            merge.merge_more()
            budget.left -= merge.cost
        if budget.left <= 0:
            yield
    return partial(_replace_chunks, keys, slice(first, last), merge.chunks, len(entering) - len(leaving))


def _replace_chunks(
    keys: SortedList[bytes], which: slice, chunks: list[list[bytes]], growth: int
) -> list[list[bytes]]:
    inside: Any = keys
    replaced: list[list[bytes]] = inside._lists[which]
    inside._lists[which] = chunks
    inside._maxes[which] = [chunk[-1] for chunk in chunks]
    inside._len += growth
    inside._index.clear()
    return replaced


class _Merge:
    """Builds the new chunks for a merge, in order."""

    def __init__(self, leaving: Sequence[bytes], entering: Sequence[bytes], chunk_keys: int) -> None:
        self.chunks: list[list[bytes]] = []
        self.cost = 0.0  # the cost of the last call, see rusd.base.steps
        self._chunk_keys = chunk_keys  # `SortedList` splits a chunk that reaches twice this size
        self._leaving = leaving
        self._entering = entering
        self._left = 0  # how many of `leaving` are done
        self._entered = 0  # how many of `entering` are done
        self._stop = 0  # the end of the current chunk's keys in `entering`
        self._kept: list[bytes] = []
        self._may_extend = False  # whether the last chunk is new, and not shared with the old list

    @property
    def unfinished(self) -> bool:
        """Whether part of the current chunk still has to be merged."""
        return bool(self._kept) or self._entered < self._stop

    def take(self, chunk: list[bytes], bound: bytes | None) -> None:
        """Start merging the next old chunk.

        The merge covers the added and removed keys up to ``bound``, or all remaining ones if it is ``None``.
        """
        leaving, entering = self._leaving, self._entering
        left_stop = len(leaving) if bound is None else bisect_right(leaving, bound, self._left)
        self._stop = len(entering) if bound is None else bisect_right(entering, bound, self._entered)
        if left_stop == self._left and self._stop == self._entered:
            self.chunks.append(chunk)
            self._may_extend = False
            self.cost = 0.25
            return
        gone = set(leaving[self._left : left_stop])
        self._left = left_stop
        self._kept = [key for key in chunk if key not in gone] if gone else list(chunk)
        self.cost = len(chunk) / CHEAP

    def merge_more(self) -> None:
        """Merge the next batch of new keys into the current chunk."""
        stop = min(self._entered + self._chunk_keys, self._stop)
        added = self._entering[self._entered : stop]
        self._entered = stop
        kept = self._kept
        cut = len(kept) if stop == self._stop else bisect_right(kept, added[-1])
        piece = kept[:cut]
        self._kept = kept[cut:]
        if added:
            piece = sorted([*piece, *added]) if piece else list(added)  # linear for two sorted lists
        self.cost = len(piece) / CHEAP
        for start in range(0, len(piece), self._chunk_keys):
            self._append(piece[start : start + self._chunk_keys])

    def _append(self, piece: list[bytes]) -> None:
        if self._may_extend and len(self.chunks[-1]) + len(piece) <= self._chunk_keys:
            self.chunks[-1] += piece
        else:
            self.chunks.append(piece)
            self._may_extend = True

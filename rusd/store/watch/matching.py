"""Finds the watchers whose range contains a changed key.

This lookup runs for every changed key, and there may be thousands of watchers.  So each kind of range has
its own data structure:

* single keys: a dictionary, O(1)
* ``[key, range_end)``: an :class:`~rusd.store.watch.intervals.IntervalTree`, O(log n + hits)
* open-ended ranges: a sorted list of start keys, O(hits)

Watchers of the same range share one dictionary.  So even with thousands of them, adding or removing one takes
O(1), and they are returned in insertion order.
"""

from bisect import bisect_left, insort
from collections.abc import Collection
from typing import Final

from rusd.store.watch.intervals import IntervalTree

FROM_KEY: Final = b"\x00"
"""The ``range_end`` that means "every key from ``key`` on"."""


def is_empty_range(key: bytes, range_end: bytes) -> bool:
    """Return whether the range is empty.  Single keys and open-ended ranges are never empty."""
    return range_end not in (b"", FROM_KEY) and key >= range_end


class Matcher[T]:
    """Finds members by key.  Each member is registered for a range of keys.

    Ranges are given as in etcd's requests.  An empty ``range_end`` means the single key ``key``, and a
    zero byte means all keys from ``key`` on.  Otherwise it is the first key after the range.
    """

    __slots__ = ("_keys", "_open", "_ranges", "_starts")

    def __init__(self) -> None:
        self._keys: dict[bytes, dict[T, None]] = {}
        self._ranges: IntervalTree[T] = IntervalTree()
        self._open: dict[bytes, dict[T, None]] = {}
        self._starts: list[bytes] = []  # the keys of _open, sorted

    def add(self, key: bytes, range_end: bytes, member: T) -> None:
        """Register ``member`` for a range, which must not be empty."""
        if not range_end:
            self._keys.setdefault(key, {})[member] = None
        elif range_end != FROM_KEY:
            self._ranges.add(key, range_end, member)
        else:
            if key not in self._open:
                insort(self._starts, key)
            self._open.setdefault(key, {})[member] = None

    def remove(self, key: bytes, range_end: bytes, member: T) -> None:
        """Undo :meth:`add`.  Raises :class:`KeyError` if ``member`` is not registered for this range."""
        if not range_end:
            _discard(self._keys, key, member)
        elif range_end != FROM_KEY:
            self._ranges.remove(key, range_end, member)
        elif _discard(self._open, key, member):
            del self._starts[bisect_left(self._starts, key)]

    def find(self, key: bytes) -> Collection[T]:
        """Return the members whose range contains ``key``.

        Their order depends only on earlier calls, so it is the same in each run of a test.
        """
        single = self._keys.get(key, ())
        if not self._starts and not self._ranges:
            return single
        found = list(single)
        self._ranges.find_into(key, found)
        for start in self._starts:
            if start > key:
                break
            found.extend(self._open[start])
        return found

    def check(self) -> None:
        """Check the invariants.  Raises :class:`AssertionError`."""
        self._ranges.check()
        assert self._starts == sorted(self._open), "open ranges and their starts differ"
        assert all(self._keys.values()), "a key without members"
        assert all(self._open.values()), "an open range without members"


def _discard[T](groups: dict[bytes, dict[T, None]], key: bytes, member: T) -> bool:
    """Remove ``member`` from its group, and return whether it was the last one."""
    members = groups[key]
    del members[member]
    if members:
        return False
    del groups[key]
    return True

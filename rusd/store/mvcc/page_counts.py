"""Caches how many keys remain after each page of a listing.  The store is correct without this module.

Every response includes the number of keys in its range.  At an old revision, counting them means visiting
each key, so a paginated listing like Kubernetes' would take quadratic time.  But a revision never changes, so
each page's count can be derived from the previous page's.
"""

from collections.abc import Sequence
from typing import Final

from rusd.store.mvcc.index import KeyIndex
from rusd.store.mvcc.record import Record

_MAX_KEY_BYTES: Final = 4096


class PageCounts:
    """The positions and remaining key counts of the most recent paginated listings.

    It keeps ``max_positions`` in total, whether or not the readers list the same revision.
    """

    def __init__(self, max_positions: int = 1024) -> None:
        self._max_positions = self._room = max_positions
        # (range end, revision) → remaining keys → the key before them, the first of them, and the number of
        # readers at this position.
        self._lists: dict[tuple[bytes, int], dict[int, tuple[bytes, bytes, int]]] = {}

    def remember(self, range_end: bytes, revision: int, records: Sequence[Record], total: int) -> None:
        """Cache the number of keys that remain after one page of a listing.

        ``records`` are the first records in the range, and ``total`` is the range's key count.  The last of
        these records will be the first on the next page.
        """
        if len(records) < 2 or len(records) == total:
            return
        before, first = records[-2].key, records[-1].key
        if max(len(range_end), len(before), len(first)) > _MAX_KEY_BYTES:
            return
        lists = self._lists
        positions = lists[range_end, revision] = lists.pop((range_end, revision), {})
        self._room += len(positions)
        # A fast reader's old positions must not displace a slow one's.
        left = total if total in positions else total - 1  # the page may repeat the last key
        old = positions.pop(left, None)
        if old is not None and old[2] > 1:
            positions[left] = (old[0], old[1], old[2] - 1)
        remaining = total - len(records) + 1
        shared = positions.pop(remaining, None)
        positions[remaining] = (before, first, 1 if shared is None else shared[2] + 1)
        self._room -= len(positions)
        if self._room < 0:
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        lists = self._lists
        self._room += 1
        oldest = next(iter(lists))
        del lists[oldest][next(iter(lists[oldest]))]
        if not lists[oldest]:
            del lists[oldest]

    def count(self, key: bytes, range_end: bytes, revision: int) -> int | None:
        """Return the range's key count at ``revision`` if it continues a cached listing, else None."""
        for remaining, (before, first, _) in self._lists.get((range_end, revision), {}).items():
            if before <= key <= first:
                return remaining + 1 if key == before else remaining  # some clients repeat the last key
        return None

    def check(self, index: KeyIndex, compact_revision: int) -> None:
        """Count the keys in ``index`` again, and raise :class:`AssertionError` if a cached count differs."""
        used = sum(map(len, self._lists.values()))
        assert 0 <= self._room == self._max_positions - used, "the cached positions are miscounted"
        for (range_end, revision), positions in self._lists.items():
            if revision < compact_revision:  # no reader can continue this listing
                continue
            for remaining, (before, first, _) in positions.items():
                counts = [index.at(key, range_end, revision, 1)[1] for key in (before, first)]
                assert counts == [remaining + 1, remaining], f"the cached count from {first!r} on is wrong"

"""Caches how many keys remain after each page of a listing.  The store is correct without this module.

Every response includes the number of keys in its range.  At an old revision, counting them means visiting
each key, so a paginated listing like Kubernetes' would take quadratic time.  But a revision never changes, so
each page's count can be derived from the previous page's.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rusd.store.mvcc.record import Record

_MAX_LISTS: Final = 64
_MAX_KEY_BYTES: Final = 4096


class PageCounts:
    """The positions and remaining key counts of the most recent paginated listings."""

    def __init__(self) -> None:
        # (range end, revision) → two adjacent keys, and the number of keys from the second one onwards.
        self._positions: dict[tuple[bytes, int], tuple[bytes, bytes, int]] = {}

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
        positions = self._positions
        positions.pop((range_end, revision), None)
        positions[range_end, revision] = (before, first, total - len(records) + 1)
        if len(positions) > _MAX_LISTS:
            del positions[next(iter(positions))]

    def count(self, key: bytes, range_end: bytes, revision: int) -> int | None:
        """Return the range's key count at ``revision`` if it continues a cached listing, else None."""
        position = self._positions.get((range_end, revision))
        return position[2] if position is not None and position[0] < key <= position[1] else None

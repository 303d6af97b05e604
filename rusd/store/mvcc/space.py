"""The space that records would take in etcd's database, and how much of it a compaction frees."""

from array import array
from collections import Counter
from collections.abc import Sequence
from typing import Final

from rusd.store.mvcc.record import Record

_CHUNK_BITS: Final = 10
_CHUNK_MASK: Final = (1 << _CHUNK_BITS) - 1
_TOTAL: Final = _CHUNK_MASK + 1
"""The position of a chunk's total, after the counters for its revisions."""

_PAGE_BYTES: Final = 4096
_RECORD_OVERHEAD_BYTES: Final = 17 + 16
"""The overhead per change in etcd's database: the revision key plus bbolt's leaf element."""


def _space(field_bytes: int) -> int:
    """Return the space that a change takes in etcd's database, given the length of its ``field``.

    etcd fills pages to 90 %, with at least two changes per page.  Larger changes take several pages.
    """
    size = _RECORD_OVERHEAD_BYTES + field_bytes
    changes = max(2, _PAGE_BYTES * 9 // 10 // size)
    pages = -(-changes * size // _PAGE_BYTES)
    return (pages * _PAGE_BYTES + _RECORD_OVERHEAD_BYTES) // changes  # plus the parent page's entry


_SPACE: Final = [_space(size) for size in range(_PAGE_BYTES)]
"""Precomputed results of :func:`_space` for small changes, because every write needs one."""


def space_of(record: Record) -> int:
    """Return the number of bytes that ``record`` would take in etcd's database."""
    length = len(record.field)
    return _SPACE[length] if length < _PAGE_BYTES else _space(length)


class Reclaimable:
    """Counts, for each revision, the bytes that only a compaction at or above that revision frees.

    A compaction removes its records in the background.  With these counters, its effect on the database size
    is known as soon as it is applied.  So the size is a function of the log, not of the compactor's speed.

    A value can be freed at the revision that overwrites or deletes it.  A tombstone can be freed at the
    revision after its own, unless the same transaction changes its key again.
    """

    def __init__(self) -> None:
        self._chunks: dict[int, array[int]] = {}

    def add(self, revision: int, size: int) -> None:
        """Count ``size`` bytes that a compaction at ``revision`` frees.  O(1)."""
        chunk = self._chunks.get(revision >> _CHUNK_BITS)
        if chunk is None:
            chunk = self._chunks[revision >> _CHUNK_BITS] = array("q", [0]) * (_TOTAL + 1)
        chunk[revision & _CHUNK_MASK] += size
        chunk[_TOTAL] += size

    def add_changes(
        self, records: Sequence[Record], previous: Sequence[Record | None], latest: dict[bytes, Record]
    ) -> None:
        """Count one or more changes of a transaction, and the ``previous`` values that they replace.

        ``latest`` has the transaction's last change to each key that it has put.
        """
        replaced = tombstones = 0
        for value in previous:
            if value is not None:
                replaced += space_of(value)
        for record in records:
            if not record.version:
                if latest.get(record.key, record).sub > record.sub:
                    replaced += space_of(record)
                else:
                    tombstones += space_of(record)
        if replaced:
            self.add(records[0].mod_revision, replaced)
        if tombstones:
            self.add(records[0].mod_revision + 1, tombstones)

    def add_loaded(self, records: list[Record], successions: list[tuple[Record, Record]]) -> None:
        """Count changes from a snapshot.  ``successions`` has pairs of consecutive changes to one key."""
        for record in records:
            if not record.version:
                self.add(record.mod_revision + 1, space_of(record))
        for older, newer in successions:
            if older.version:
                self.add(newer.mod_revision, space_of(older))
            elif older.mod_revision == newer.mod_revision:  # this tombstone is freed one revision earlier
                self.add(older.mod_revision, space_of(older))
                self.add(older.mod_revision + 1, -space_of(older))

    def take(self, revision: int) -> int:
        """Return the number of bytes that a compaction at ``revision`` frees, and stop counting them."""
        last = revision >> _CHUNK_BITS
        size = 0
        partly = self._chunks.get(last)
        if partly is not None:
            stop = (revision & _CHUNK_MASK) + 1
            size = sum(partly[:stop])
            partly[:stop] = array("q", [0]) * stop
            partly[_TOTAL] -= size
        for number in list(self._chunks):
            if number < last:
                size += self._chunks.pop(number)[_TOTAL]
        return size

    def check(self, retained: Sequence[Record]) -> None:
        """Raise :class:`AssertionError` unless the counters match the store's changes, oldest first."""
        expected: Counter[int] = Counter()
        next_change: dict[bytes, int] = {}  # its revision, by key
        for record in reversed(retained):
            freed_at = next_change.get(record.key)
            if not record.version and freed_at != record.mod_revision:
                freed_at = record.mod_revision + 1
            if freed_at is not None:
                expected[freed_at] += space_of(record)
            next_change[record.key] = record.mod_revision
        counted: Counter[int] = Counter()
        for number, chunk in self._chunks.items():
            assert chunk[_TOTAL] == sum(chunk[:_TOTAL]), "the total of a chunk is wrong"
            for position in range(_TOTAL):
                if chunk[position]:
                    counted[(number << _CHUNK_BITS) + position] = chunk[position]
        assert counted == expected, "the reclaimable bytes are miscounted"

"""All changes to the store, in revision order.

The history has two parts.  Up to the *base revision* it is a sorted list of the records that survived a
compaction or came from a snapshot.  Above the base revision no change is missing, so changes are indexed by
revision number, in chunks of 1024 revisions.

:mod:`rusd.store.mvcc.compaction` decides which records to keep, and :mod:`rusd.store.mvcc.index` indexes the
changes by key.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from sortedcontainers import SortedList

from rusd.base.sizes import SIZES, Sizes
from rusd.store.mvcc.keys import span
from rusd.store.mvcc.record import Record

# The changes in one revision.  Most revisions have just one, which is stored without a list.
Slot = Record | list[Record] | None

_CHUNK_BITS: Final = 10
_CHUNK_MASK: Final = (1 << _CHUNK_BITS) - 1

by_mod_revision = attrgetter("mod_revision")
by_revision_and_sub = attrgetter("mod_revision", "sub")


class LostChanges:
    """The keys that lost a change made at ``revision`` when the store was compacted at that revision.

    This happens if a transaction changes a key twice, because a compaction keeps only the last change.
    """

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.keys: SortedList[bytes] = SortedList()
        self._loaded = 0  # changes loaded for this revision

    def note_dropped(self, records: list[Record]) -> None:
        """Record any lost changes in the next batch of records that the compaction drops."""
        if records and records[-1].mod_revision == self.revision:
            self.keys.update([record.key for record in records if record.mod_revision == self.revision])

    def note_loaded(self, records: list[Record]) -> None:
        """Detect lost changes in the next batch of records from a snapshot.

        A snapshot shows a lost change only as a gap in the sub revisions, so every key after the gap is
        treated as affected.
        """
        start = bisect_left(records, self.revision, key=by_mod_revision)
        for record in records[start : bisect_right(records, self.revision, key=by_mod_revision)]:
            if record.sub != self._loaded:
                self.keys.add(record.key)
            self._loaded += 1

    def concern(self, revision: int, key: bytes, range_end: bytes) -> bool:
        """Return whether any key in the range may have lost a change made at ``revision``.  O(log n)."""
        if revision != self.revision:
            return False
        start, stop = span(self.keys, key, range_end)
        return start < stop


class History:
    """The store's changes, indexed by revision.

    A compaction replaces ``base`` with a new list, and never modifies it.  So an iteration in progress can
    continue with the old list.
    """

    def __init__(self, base: list[Record], base_revision: int) -> None:
        self.base = base
        self.base_revision = base_revision
        self.lost = LostChanges(0)
        self._chunks: dict[int, list[Slot]] = {}

    def append(self, revision: int, records: list[Record]) -> None:
        """Add the next revision's changes, sorted by sub revision.  O(1).

        The caller must not modify the list afterwards, because it isn't copied.
        """
        slot: Slot = records[0] if len(records) == 1 else records
        position = revision & _CHUNK_MASK
        chunk = self._chunks.get(revision >> _CHUNK_BITS)
        if chunk is None:
            chunk = self._chunks[revision >> _CHUNK_BITS] = [None] * position
        chunk.append(slot)

    def chunks(self) -> list[list[Slot]]:
        """Return the internal lists that hold the changes above the base revision."""
        return list(self._chunks.values())

    def above_base(self, revision: int) -> Sequence[Record]:
        """Return the changes in ``revision``, which must be above the base revision.  O(1)."""
        slot = self._chunks[revision >> _CHUNK_BITS][revision & _CHUNK_MASK]
        return slot if isinstance(slot, list) else (slot,)  # type: ignore[return-value]

    def slots(self, first: int, last: int) -> list[Slot]:
        """Return the changes in revisions ``first`` to ``last``, with one list item per revision.

        The result stops early if it reaches the end of the chunk that contains ``first``.

        ``first`` must be above the base revision.  Raises :class:`LookupError` if it doesn't exist.
        """
        start = first & _CHUNK_MASK
        found = self._chunks[first >> _CHUNK_BITS][start : start + last - first + 1]
        if not found:
            raise IndexError(f"no revision {first}")
        return found

    def between(self, first: int, last: int) -> Iterator[tuple[int, Sequence[Record]]]:
        """Yield ``(revision, changes)`` for each non-empty revision from ``first`` to ``last``."""
        if first <= self.base_revision:
            start = bisect_left(self.base, first, key=by_mod_revision)
            stop = bisect_right(self.base, last, key=by_mod_revision)
            part = (self.base[position] for position in range(start, stop))
            for revision, records in groupby(part, key=by_mod_revision):
                yield revision, tuple(records)
        for revision in range(max(first, self.base_revision + 1), last + 1):
            yield revision, self.above_base(revision)

    def since(self, revision: int, sub: int, last: int, limit: int) -> list[Record]:
        """Return up to ``limit`` changes, from ``(revision, sub)`` through revision ``last``.

        Returns fewer only if it reaches the end.
        """
        found: list[Record] = []
        if revision <= self.base_revision:
            start = bisect_left(self.base, (revision, sub), key=by_revision_and_sub)
            stop = bisect_right(self.base, last, key=by_mod_revision)
            found = self.base[start : min(stop, start + limit)]
            revision, sub = self.base_revision + 1, 0
        while revision <= last and len(found) < limit:
            records = self.above_base(revision)  # no change is missing here, so `sub` is also the position
            found += records[sub : sub + limit - len(found)]
            revision += 1
            sub = 0
        return found

    def compacted(self, revision: int, base: list[Record]) -> list[list[Slot]]:
        """Replace the changes up to ``revision`` with ``base``.

        If the base revision is already higher than ``revision``, the changes up to the base revision are
        replaced instead.  Returns the old lists.  The caller should empty them in steps, because freeing a
        million records at once blocks the event loop.
        """
        dropped: list[list[Slot]] = [self.base]  # type: ignore[list-item]
        first_chunk = self.base_revision >> _CHUNK_BITS  # the previous compaction may have emptied part of it
        self.base = base
        if revision <= self.base_revision:
            return dropped
        self.base_revision = revision
        last_chunk = revision >> _CHUNK_BITS
        for number in range(first_chunk, last_chunk):
            chunk = self._chunks.pop(number, None)
            if chunk is not None:
                dropped.append(chunk)
        partly = self._chunks.get(last_chunk)
        if partly is not None:
            stop = (revision & _CHUNK_MASK) + 1
            dropped.append(partly[:stop])
            partly[:stop] = [None] * len(partly[:stop])
        return dropped


class Cursor:
    """Iterates over all records up to ``last_revision``, in slices.

    The store must be pinned during the iteration (``Store.pin``).  Newer changes may be added.
    """

    def __init__(self, history: History, last_revision: int, sizes: Sizes = SIZES) -> None:
        self._sizes = sizes
        self._history = history
        self._last_revision = last_revision
        self._base = history.base
        self._base_position = 0
        self.base_stop = bisect_right(self._base, last_revision, key=by_mod_revision)
        self._revision = history.base_revision + 1
        self._rest: Sequence[Record] = ()
        self._rest_position = 0
        self._held: list[Record] = []  # records that did not fit into the previous slice

    def take(self, budget: int) -> list[Record]:
        """Return the next batch of records, or an empty list at the end.

        A batch has at most ``budget`` records and ``slice_bytes`` bytes, unless it is a single larger record.
        """
        records = self._held or self.take_any_size(budget)
        stop = min(budget, _fitting(records, self._sizes.slice_bytes))
        self._held = records[stop:]
        return records[:stop] if self._held else records

    def take_any_size(self, budget: int) -> list[Record]:
        """Like :meth:`take`, but without the limit on bytes.  Don't use both methods on one cursor."""
        assert budget > 0, "an empty batch would be mistaken for the end of the history"
        if self._base_position < self.base_stop:
            start = self._base_position
            self._base_position = min(start + budget, self.base_stop)
            return self._base[start : self._base_position]
        records: list[Record] = []
        while len(records) < budget:
            if self._rest_position < len(self._rest):
                # A revision can have a million changes, and so need several slices.
                start = self._rest_position
                self._rest_position = start + budget - len(records)
                records += self._rest[start : self._rest_position]
            elif self._revision <= self._last_revision:
                last = self._revision + min(budget - len(records), self._sizes.slice_revisions) - 1
                for slot in self._history.slots(self._revision, min(last, self._last_revision)):
                    self._revision += 1
                    if type(slot) is list:
                        self._rest, self._rest_position = slot, 0
                        break
                    records.append(slot)  # type: ignore[arg-type]
            else:
                break
        return records


def _fitting(records: Sequence[Record], slice_bytes: int) -> int:
    """Return how many leading ``records`` fit in one slice."""
    size = sum([len(record.field) for record in records])
    if size <= slice_bytes:
        return len(records)
    size = 0
    for count, record in enumerate(records):
        size += len(record.field)
        if size > slice_bytes and count:
            return count
    return len(records)

"""All changes to the store, in revision order.

The history has two parts.  Up to the *base revision* it is a sorted list of the records that survived a
compaction or came from a snapshot.  Above the base revision no change is missing, so changes are indexed by
revision number, in chunks of 1024 revisions.

:mod:`rusd.store.mvcc.compaction` decides which records to keep, and :mod:`rusd.store.mvcc.index` indexes the
changes by key.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, groupby
from operator import attrgetter
from typing import Final

from sortedcontainers import SortedList

from rusd.base.sizes import SIZES, Sizes
from rusd.store.mvcc.errors import DiscardedError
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

    A compaction replaces ``base`` with a new list, and then empties the old one.  So a reader that pauses
    must keep its position as a revision, as :class:`Cursor` does.
    """

    def __init__(self, base: list[Record], base_revision: int) -> None:
        self.base = base
        self.base_revision = base_revision
        self.lost = LostChanges(0)
        self.is_discarded = False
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
        if self.is_discarded:
            raise DiscardedError
        if first <= self.base_revision:
            start = bisect_left(self.base, first, key=by_mod_revision)
            stop = bisect_right(self.base, last, key=by_mod_revision)
            part = (self.base[position] for position in range(start, stop))
            for revision, records in groupby(part, key=by_mod_revision):
                yield revision, tuple(records)
        for revision in range(max(first, self.base_revision + 1), last + 1):
            yield revision, self.above_base(revision)

    def since(self, revision: int, sub: int, last: int, limit: int, sizes: Sizes = SIZES) -> list[Record]:
        """Return up to ``limit`` changes, from ``(revision, sub)`` through revision ``last``.

        Returns fewer only if it reaches the end.
        """
        if self.is_discarded:
            raise DiscardedError
        found: list[Record] = []
        if revision <= self.base_revision:
            start = bisect_left(self.base, (revision, sub), key=by_revision_and_sub)
            stop = bisect_right(self.base, last, key=by_mod_revision)
            found = self.base[start : min(stop, start + limit)]
            revision, sub = self.base_revision + 1, 0
        while revision <= last and len(found) < limit:
            # Each revision has a change, so no more revisions are needed than records.
            stop = revision + min(limit - len(found), sizes.slice_revisions)
            slots = self.slots(revision, min(stop - 1, last))
            if not sub and list not in map(type, slots):  # checks all slots without a Python loop
                found += slots  # type: ignore[arg-type]
                revision += len(slots)
                continue
            for slot in slots:
                if type(slot) is list:  # no change is missing here, so `sub` is also the position
                    found += slot[sub : sub + limit - len(found)]
                elif not sub:
                    found.append(slot)  # type: ignore[arg-type]
                revision, sub = revision + 1, 0
                if len(found) == limit:
                    break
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

    Between the slices, changes may be added, and a compaction may run.  The cursor then skips the records
    that the compaction has removed.
    """

    def __init__(self, history: History, last_revision: int, sizes: Sizes = SIZES) -> None:
        self._sizes = sizes
        self._history = history
        self._last_revision = last_revision
        self._revision = self._sub = 0  # of the next record
        self._left_over = 0  # how many records did not fit into the last slice, so no more need be looked up

    def take(self, budget: int) -> list[Record]:
        """Return the next batch of records, or an empty list at the end.

        A batch has at most ``budget`` records and ``slice_bytes`` bytes, unless it is a single larger record.
        """
        records = self._peek(min(budget, self._left_over or budget))
        stop = _fitting(records, self._sizes.slice_bytes)
        self._left_over = len(records) - stop
        return self._advance(records[:stop])

    def take_any_size(self, budget: int) -> list[Record]:
        """Like :meth:`take`, but without the limit on bytes."""
        return self._advance(self._peek(budget))

    def _peek(self, budget: int) -> list[Record]:
        assert budget > 0, "an empty batch would be mistaken for the end of the history"
        return self._history.since(self._revision, self._sub, self._last_revision, budget, self._sizes)

    def _advance(self, records: list[Record]) -> list[Record]:
        if records:
            self._revision, self._sub = records[-1].mod_revision, records[-1].sub + 1
        return records


def _fitting(records: Sequence[Record], slice_bytes: int) -> int:
    """Return how many leading ``records`` fit in one slice."""
    sizes = [len(record.field) for record in records]
    if sum(sizes) <= slice_bytes:
        return len(records)
    return max(1, bisect_right(list(accumulate(sizes)), slice_bytes))

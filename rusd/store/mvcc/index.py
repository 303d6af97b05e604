"""The key index, which keeps the keys sorted and maps each one to its changes.

A ``SortedDict`` maps each key to its changes, oldest first.  Most keys have a single change, which is stored
directly instead of in a list.  etcd's index groups a key's changes into generations, which end when it is
deleted.  That isn't needed here, because each record has its ``create_revision`` and ``version``.

A deleted key stays in the ``SortedDict`` until a compaction has removed all its changes.  A ``SortedList``
also holds these deleted keys.  So the number of keys in a range is the difference between two counts, which
takes O(log n), and a large deletion changes only that list.
"""

import sys
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final, cast

from sortedcontainers import SortedDict, SortedList

from rusd.base.sorting import sort_keys_steps, sort_steps
from rusd.base.steps import Steps, TimeBudget, discard_steps
from rusd.store.mvcc.errors import DiscardedError
from rusd.store.mvcc.history import by_mod_revision
from rusd.store.mvcc.keys import (
    FROM_KEY,
    check_keys,
    keys_of,
    merge_steps,
    refill,
    replace_value,
    set_default_unsorted,
    span,
    take_chunks,
)
from rusd.store.mvcc.record import Record

KeyHistory = Record | list[Record]

Garbage = list[list[Any] | dict[Any, Any]]
"""Large collections that are no longer used.  The caller empties them in steps, because freeing a million
objects at once blocks the event loop."""

by_key = attrgetter("key")

_EVER: Final = 1 << 61
"""A revision higher than any real one."""

_SKIP_COST: Final = 32
"""The cost of finding the end of a run of deleted keys, in records (see :mod:`rusd.base.steps`)."""

_SPARSE_BYTES_PER_KEY: Final = 240
"""The dict is shrunk above this size per key, which is four times the 60 bytes that growth can require."""

PASSED_PER_RECORD: Final = 8
"""How many deleted keys can be skipped, one by one, in the time it takes to read one record."""


def contains(key: bytes, range_end: bytes, candidate: bytes) -> bool:
    """Return whether ``candidate`` is in the range defined by ``key`` and ``range_end``."""
    if not range_end:
        return candidate == key
    return key <= candidate and (range_end == FROM_KEY or candidate < range_end)


def prefix_end(prefix: bytes) -> bytes:
    """Return the ``range_end`` for all keys that begin with ``prefix``."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else FROM_KEY


def newest_at(history: KeyHistory, revision: int) -> Record | None:
    """Return the newest change at or below ``revision``.  It can be a tombstone."""
    if type(history) is not list:
        return history if history.mod_revision <= revision else None  # type: ignore[union-attr,return-value]
    newest = history[-1]
    if newest.mod_revision <= revision:
        return newest
    if history[-2].mod_revision <= revision:  # the usual case, which needs no search
        return history[-2]
    position = bisect_right(history, revision, key=by_mod_revision)
    return history[position - 1] if position else None


class KeyIndex:
    """A sorted mapping from each key to its changes.

    ``deleted`` lists the keys in ``histories`` that don't exist at the newest revision visible to readers.
    """

    def __init__(self) -> None:
        self.histories: SortedDict[bytes, KeyHistory] = SortedDict()
        self.deleted: SortedList[bytes] = SortedList()
        self._keys = keys_of(self.histories)
        # The same object.  With this type, mypyc calls `get` directly, which it doesn't do for `[key]`.
        self._dict = cast("dict[bytes, KeyHistory]", self.histories)
        self.is_discarded = False
        # Only between load() and order_steps():
        self._unordered: list[bytes] = []
        self._tombstones: list[Record] = []

    @property
    def key_count(self) -> int:
        """The number of keys that exist at the newest revision."""
        return len(self.histories) - len(self.deleted)

    def add(self, record: Record) -> None:
        """Add ``record`` as the latest change to its key.

        This is O(1) if the key exists both before and after the change, and O(log n) otherwise.
        """
        before = self._append(record)
        if before is None or before.version:
            if not record.version:
                self.deleted.add(record.key)
        elif record.version:
            self.deleted.remove(record.key)

    def _append(self, record: Record) -> Record | None:
        """Append a change to its key's history.  Return the previous change, or ``None`` for a new key."""
        key = record.key
        history = self._dict.get(key)
        if history is None:
            self.histories[key] = record
            return None
        if isinstance(history, Record):
            replace_value(self.histories, key, [history, record])
            return history
        history.append(record)
        return history[-2]

    def add_steps(
        self, records: Sequence[Record], newest: Mapping[bytes, Record], budget: TimeBudget
    ) -> Steps[Callable[[], Garbage]]:
        """Incrementally add a large number of changes from one revision.

        ``newest`` must contain the last change to every key that is changed more than once.

        Call the returned function to commit the update.  Until then, the set of existing keys reflects the
        previous revision, but a key's history may already include the new changes.
        """
        appearing: list[bytes] = []
        vanishing: list[bytes] = []
        for start in range(0, len(records), budget.page):
            budget.left -= self._add_page(records[start : start + budget.page], newest, appearing, vanishing)
            if budget.left <= 0:
                yield
        leaving = yield from sort_steps(appearing, budget)
        entering = yield from sort_steps(vanishing, budget)
        commit = yield from merge_steps(self.deleted, leaving, entering, budget)
        return lambda: [commit(), leaving, entering, appearing, vanishing]

    def _add_page(
        self,
        records: Sequence[Record],
        newest: Mapping[bytes, Record],
        appearing: list[bytes],
        vanishing: list[bytes],
    ) -> int:
        """Add changes from one revision, tracking which keys they create and delete.  Return the cost."""
        cost = len(records)
        may_repeat = bool(newest)
        for record in records:
            key = record.key
            before = self._append(record)
            if before is None:
                self.deleted.add(key)  # readers must not count it yet
                cost += 2
            if may_repeat and key in newest:
                if newest[key] is not record:
                    continue
                before = self.get(key, record.mod_revision - 1)
            if before is not None and before.version:
                if not record.version:
                    vanishing.append(key)
            elif record.version:
                appearing.append(key)
        return cost

    def load(self, records: list[Record]) -> list[tuple[Record, Record]]:
        """Add changes from a snapshot.  :meth:`order_steps` must be called before the next read.

        Returns ``(previous change, change)`` for each change that is not the first one to its key.
        """
        successions: list[tuple[Record, Record]] = []
        histories = self.histories
        for record in records:
            key = record.key
            history = set_default_unsorted(histories, key, record)
            if history is record:
                self._unordered.append(key)
            elif type(history) is list:
                record.key = history[0].key  # one object for all versions
                successions.append((history[-1], record))
                history.append(record)
            else:
                record.key = history.key
                successions.append((history, record))
                replace_value(histories, key, [history, record])
            if not record.version:
                self._tombstones.append(record)
        return successions

    def order_steps(self, budget: TimeBudget) -> Steps[None]:
        """Sort the keys of a new index after :meth:`load`.  O(n log n)."""
        tombstones = self._tombstones
        deleted: list[bytes] = []
        while tombstones:
            deleted += [last.key for last in tombstones[-budget.page :] if self.newest_is(last, _EVER)]
            del tombstones[-budget.page :]
            budget.left -= budget.page / 4
            if budget.left <= 0:
                yield
        for keys, unordered in ((self._keys, self._unordered), (self.deleted, deleted)):
            ordered = yield from sort_keys_steps(unordered, budget)
            commit = yield from merge_steps(keys, (), ordered, budget)
            commit()
            yield from discard_steps([unordered, ordered], budget)

    def shrink(self) -> None:
        """Shrink the dict if most of its keys have been removed.

        Python does not shrink a dict when keys are removed.  This is O(n), and blocks the event loop.
        """
        histories = self._dict
        if sys.getsizeof(histories) > _SPARSE_BYTES_PER_KEY * len(histories):
            refill(self.histories)

    def dismantle(self) -> Garbage:
        """Return the index's collections so they can be freed in steps.  Later reads raise an error."""
        self.is_discarded = True
        return [take_chunks(self._keys), take_chunks(self.deleted), self._dict]

    def get(self, key: bytes, revision: int) -> Record | None:
        """Return the record for ``key`` at ``revision``, or ``None`` if the key didn't exist then."""
        if self.is_discarded:
            raise DiscardedError
        history = self._dict.get(key)
        if history is None:
            return None
        record = newest_at(history, revision)
        return record if record is not None and record.version else None

    def get_newest(self, key: bytes) -> Record | None:
        """Return the latest record for ``key``, or ``None`` if the key doesn't exist."""
        if self.is_discarded:
            raise DiscardedError
        history = self._dict.get(key)
        if history is None:
            return None
        newest = history[-1] if type(history) is list else history
        return newest if newest.version else None  # type: ignore[union-attr,return-value]

    def count(self, key: bytes, range_end: bytes) -> int:
        """Return the number of keys in a range at the newest revision.  O(log n)."""
        first, last = span(self.deleted, key, range_end)
        return self.width(key, range_end) - (last - first)

    def width(self, key: bytes, range_end: bytes) -> int:
        """Return the number of indexed keys in a range, including deleted ones.  O(log n)."""
        start, stop = self._span(key, range_end)
        return stop - start

    def cost(self, key: bytes, range_end: bytes, limit: int) -> int:
        """Estimate the worst-case cost of :meth:`newest`, in records.  O(log n)."""
        first, last = span(self.deleted, key, range_end)
        count = self.width(key, range_end) - (last - first)
        if 0 < limit < count:
            count = limit
        return count + min((last - first) // PASSED_PER_RECORD, count * _SKIP_COST)

    def newest(self, key: bytes, range_end: bytes, limit: int, revision: int) -> tuple[list[Record], int]:
        """Return the records in a range at the newest ``revision``, and the range's total key count.

        ``limit`` is the maximum number of records; 0 means all.  While :meth:`add_steps` is running,
        ``revision`` is the previous revision.  This takes O(log n + records), and O(log² n) for each long run
        of deleted keys between them.
        """
        start, stop = self._span(key, range_end)
        first, last = span(self.deleted, key, range_end)
        total = stop - start - (last - first)
        wanted = limit if 0 < limit < total else total
        if first == last:
            return self._existing(self._keys[start : start + wanted], revision), total
        records: list[Record] = []
        # Scanning a few extra keys is cheaper than finding the ends of many short runs.
        spare = wanted // 8 + 2
        while len(records) < wanted:
            run = self._deleted_run(start, first, last - first)
            start += run
            size = min(wanted - len(records) + spare, stop - start)
            spare = _SKIP_COST
            found = self._existing(self._keys[start : start + size], revision)
            records += found
            start += size
            first += run + size - len(found)
        del records[wanted:]
        return records, total

    def at(self, key: bytes, range_end: bytes, revision: int, limit: int) -> tuple[list[Record], int]:
        """Like :meth:`newest`, but at any revision.  O(n) in the range's keys, including deleted ones."""
        start, stop = self._span(key, range_end)
        records = self._existing(self._keys[start:stop], revision)
        total = len(records)
        if limit > 0:
            del records[limit:]
        return records, total

    def page(
        self, key: bytes, range_end: bytes, revision: int, size: int, *, is_newest: bool
    ) -> tuple[list[Record], bytes | None]:
        """Return the records for the first ``size`` keys of a range, and the key to continue from.

        There can be fewer records, because some keys may not exist at ``revision``.  If ``is_newest`` is
        true, leading deleted keys are skipped without being counted.  The next key is ``None`` at the end of
        the range.
        """
        start, stop = self._span(key, range_end)
        if is_newest:
            first, last = span(self.deleted, key, range_end)
            start += self._deleted_run(start, first, last - first)
        keys = self._keys[start : min(stop, start + size)]
        return self._existing(keys, revision), keys[-1] + b"\x00" if start + size < stop else None

    def last_page(
        self, key: bytes, range_end: bytes, revision: int, size: int, *, is_newest: bool
    ) -> tuple[list[Record], bytes]:
        """Like :meth:`page`, but for the last keys, in descending order.

        Returns the end of the remaining range, or ``b""`` if nothing remains.
        """
        start, stop = self._span(key, range_end)
        if is_newest:
            first, last = span(self.deleted, key, range_end)
            stop -= self._deleted_run(stop - 1, last - 1, last - first, -1)
        # If only the empty key remained, the range could end at a zero byte, which means "no end".
        first = stop - size if stop - size > start + 1 else start
        keys = self._keys[first:stop]
        return self._existing(keys[::-1], revision), keys[0] if first > start else b""

    def count_page(self, key: bytes, range_end: bytes, revision: int, size: int) -> tuple[int, bytes | None]:
        """Like :meth:`page`, but only count the records, without building a list of them."""
        start, stop = self._span(key, range_end)
        keys = self._keys[start : min(stop, start + size)]
        histories: list[Any] = list(map(self._dict.get, keys))
        count = 0
        for history in histories:
            record: Record | None = history[-1] if type(history) is list else history
            # A key that exists now has existed ever since it was created.
            if record is not None and not 0 < record.create_revision <= revision:
                record = newest_at(history, revision)
            if record is not None and record.version:
                count += 1
        return count, keys[-1] + b"\x00" if start + size < stop else None

    def _span(self, key: bytes, range_end: bytes) -> tuple[int, int]:
        if self.is_discarded:
            raise DiscardedError
        return span(self._keys, key, range_end)

    def _deleted_run(self, start: int, first: int, count: int, step: int = 1) -> int:
        """Return the number of consecutive deleted keys from position ``start`` on.

        ``step`` is the direction, 1 or -1.  The range has ``count`` deleted keys, from position ``first`` in
        :attr:`deleted` on.  That list and the list of all keys match until the run ends, and differ at every
        later position, so a binary search finds the end.
        """
        keys, deleted = self._keys, self.deleted
        if not count or keys[start] != deleted[first]:
            return 0
        low, high = 1, count
        guess = high  # a deleted prefix is a single run
        while low < high:
            if keys[start + step * (guess - 1)] == deleted[first + step * (guess - 1)]:
                low = guess
            else:
                high = guess - 1
            guess = (low + high + 1) // 2
        return low

    def _existing(self, keys: list[bytes], revision: int) -> list[Record]:
        """Return the records for ``keys`` at ``revision``, skipping keys that don't exist."""
        # Doing the lookups in a separate loop lets their cache misses overlap.
        histories: list[Any] = list(map(self._dict.get, keys))
        records: list[Record] = []
        for history in histories:
            record: Record | None = history[-1] if type(history) is list else history
            if record is not None and record.mod_revision > revision:
                record = newest_at(history, revision)
            if record is not None and record.version:
                records.append(record)
        return records

    def newest_is(self, record: Record, revision: int) -> bool:
        """Return whether ``record`` is the newest change to its key at or below ``revision``."""
        if self.is_discarded:
            raise DiscardedError
        history = self._dict.get(record.key)
        return history is not None and newest_at(history, revision) is record

    def forget(self, record: Record, revision: int) -> bool:
        """Remove the changes to ``record.key`` that a compaction at ``revision`` discards.

        Returns whether ``record`` itself is kept.  It must not be newer than ``revision``.
        """
        key = record.key
        history = self._dict.get(key)
        if history is None:  # the key was removed together with its tombstone
            return False
        if type(history) is not list:
            if history is not record:
                return False
            if record.version or record.mod_revision == revision:
                return True
            self._remove(key)
            return False
        position = bisect_right(history, revision, key=by_mod_revision) - 1
        if position < 0:  # the older changes are already gone
            return False
        newest = history[position]
        stays = newest.version > 0 or newest.mod_revision == revision
        del history[: position if stays else position + 1]
        if not history:
            self._remove(key)
        elif len(history) == 1:
            replace_value(self.histories, key, history[0])
        return stays and newest is record

    def check(self, revision: int) -> None:
        """Raise :class:`AssertionError` if an invariant is broken.

        ``revision`` is the newest revision that is visible to readers.
        """
        check_keys(self._keys)
        check_keys(self.deleted)
        assert len(self._keys) == len(self.histories), "keys"
        assert list(self.deleted) == [key for key in self._keys if self.get(key, revision) is None], "deleted"
        for key in self._keys:
            history = self.histories[key]
            changes = history if isinstance(history, list) else [history]
            assert not isinstance(history, list) or len(history) > 1, key
            _check_key(key, changes)

    def _remove(self, key: bytes) -> None:
        del self.histories[key]
        self.deleted.remove(key)


def _check_key(key: bytes, changes: list[Record]) -> None:
    """Check that a key's puts and deletes form a valid sequence."""
    before: Record | None = None
    for record in changes:
        assert record.key == key
        if before is not None:
            revision_and_sub = (record.mod_revision, record.sub)
            assert (before.mod_revision, before.sub) < revision_and_sub, key
        if record.version and before is not None:
            again = before.version > 0
            created = before.create_revision if again else record.mod_revision
            assert record.version == before.version + 1, key
            assert record.create_revision == created, key
        if not record.version:
            assert before is None or before.version, f"{key!r} deleted twice"
        before = record

"""A write transaction, which collects changes and then publishes all of them as the next revision.

All changes in a transaction have the same revision.  Their sub revisions are 0, 1, 2 and so on.  Before
:meth:`WriteTransaction.publish`, only reads through the transaction see the changes.

A transaction that deletes a million keys takes seconds.  So slow methods also have incremental versions
(:mod:`rusd.base.steps`).  Between the steps, other readers see the old revision, because the new revision's
lists are built separately.  They replace the old lists in the last step.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final  # noqa: TID251

from sortedcontainers import SortedList

from rusd.base.compiling import mypyc_attr
from rusd.base.steps import ENDLESS, Steps, TimeBudget, discard_steps, finish
from rusd.store.mvcc.index import PASSED_PER_RECORD, Garbage, by_key
from rusd.store.mvcc.keys import span, take_chunks
from rusd.store.mvcc.ranges import RangeResult, growth_of, read_page, read_steps
from rusd.store.mvcc.record import Record, next_record, tombstone_record

if TYPE_CHECKING:
    from rusd.store.mvcc.requests import RangeRequest
    from rusd.store.mvcc.store import Pin, Store


@mypyc_attr(acyclic=True)
class Changes:
    """A transaction's changes: its revision, its new records, and the records that they replace."""

    __slots__ = ("previous", "records", "revision")

    def __init__(self, revision: int, records: list[Record], previous: list[Record | None]) -> None:
        self.revision = revision
        self.records = records
        self.previous = previous


@mypyc_attr(acyclic=True)
class WriteTransaction:
    """A set of pending changes to a store.  ``revision`` is the store's revision when the transaction began.

    Reads see the store through two layers.  The *overlay* holds the latest change to each key that was put or
    individually deleted.  Under it, the *gaps* are the ranges that were deleted.  Their keys are not in the
    overlay, because a dict of a million keys would block the event loop when it resizes.
    """

    __slots__ = (
        "_gaps",
        "_overlay",
        "_previous",
        "_records",
        "_sorted",
        "_sorted_records",
        "_store",
        "revision",
    )

    takes_shaped_by: Final = True

    def __init__(self, store: Store) -> None:
        self._store = store
        self.revision = store.current_revision
        self._records: list[Record] = []
        self._previous: list[Record | None] = []
        self._overlay: dict[bytes, Record] = {}
        # Sorted keys that alternate between the start (inclusive) and the end (exclusive) of a gap.
        self._gaps: list[bytes] | None = None
        self._sorted: SortedList[bytes] | None = None  # the overlay's keys, built on the first range read
        self._sorted_records = 0  # how many records have been processed into _sorted

    @property
    def view_revision(self) -> int:
        """The revision that the transaction's reads see: ``revision``, plus one after the first change."""
        return self.revision + 1 if self._records else self.revision

    @property
    def compact_revision(self) -> int:
        """The store's compact revision."""
        return self._store.compact_revision

    @property
    def changed(self) -> bool:
        """Whether there are any changes."""
        return bool(self._records)

    # -- reading --------------------------------------------------------------

    def get(self, key: bytes) -> Record | None:
        """Return the record for ``key``, or ``None`` if the key doesn't exist in the transaction."""
        record = self._overlay.get(key) if self._records else None
        if record is None:
            return None if self._gaps and self._in_gap(key) else self._store.index.get(key, self.revision)
        return record if record.version else None

    def _in_gap(self, key: bytes) -> bool:
        return self._gaps is not None and bisect_right(self._gaps, key) % 2 == 1

    def _add_gap(self, start: bytes, end: bytes) -> None:
        gaps = self._gaps = self._gaps or []
        first, last = bisect_left(gaps, start), bisect_right(gaps, end)
        # Merge the new gap with any gaps that it overlaps or touches.
        gaps[first:last] = ([] if first % 2 else [start]) + ([] if last % 2 else [end])

    def range(
        self,
        key: bytes,
        range_end: bytes = b"",
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
    ) -> RangeResult:
        """Read a range, like :meth:`rusd.store.mvcc.store.Store.range`.

        If no revision is given, the result includes this transaction's changes.
        """
        view_revision = self.view_revision
        own = self._records and (revision <= 0 or revision == view_revision)
        if not own and (revision > 0 or self._store.current_revision == self.revision):
            result = self._store.range(key, range_end, revision=revision, limit=limit, count_only=count_only)
            result.revision = view_revision
            return result
        if not range_end:
            record = self.get(key)
            found = [] if record is None or count_only else [record]
            return RangeResult(found, int(record is not None), False, view_revision)
        return finish(self.range_steps(key, range_end, ENDLESS, limit=limit, count_only=count_only))

    def range_steps(
        self,
        key: bytes,
        range_end: bytes,
        budget: TimeBudget,
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
        shaped_by: RangeRequest | None = None,
    ) -> Steps[RangeResult]:
        """Incremental version of :meth:`range`.  See :func:`~rusd.store.mvcc.ranges.read_steps`."""
        if self._records and (revision <= 0 or revision == self.view_revision):
            return (yield from self._own_range_steps(key, range_end, limit, budget, count_only=count_only))
        result = yield from read_steps(
            self._store,
            key,
            range_end,
            budget,
            revision=revision,
            limit=limit,
            count_only=count_only,
            pinned_revision=0 if revision > 0 else self.revision,
            shaped_by=shaped_by,
        )
        result.revision = self.view_revision
        return result

    def _own_range_steps(
        self, key: bytes, range_end: bytes, limit: int, budget: TimeBudget, *, count_only: bool
    ) -> Steps[RangeResult]:
        """Read a range, including this transaction's unpublished changes."""
        records: list[Record] = []
        total, size = 0, limit if limit > 0 else budget.page
        start: bytes | None = key
        yield from self._sort_overlay(budget)
        while start is not None:
            has_enough = count_only or 0 < limit <= len(records)
            if has_enough and range_end and len(self._records) < self._store.index.width(start, range_end):
                total += yield from self._count_steps(start, range_end, budget)
                break
            page, start = self._page(start, range_end, budget, size)
            total += len(page)
            size = min(2 * size, budget.page)  # some of the keys may have been deleted
            if not has_enough:
                records += page
            if budget.left <= 0:
                yield
        if limit > 0:
            del records[limit:]
        return RangeResult(records, total, not count_only and len(records) < total, self.view_revision)

    def _count_steps(self, key: bytes, range_end: bytes, budget: TimeBudget) -> Steps[int]:
        """Count the keys in a range without visiting them.  O(n) in this transaction's changes."""
        count = self._store.index.count(key, range_end)
        for start in range(0, len(self._records), budget.page):
            changes = self._records[start : start + budget.page]
            count += growth_of(changes, key, range_end)
            if budget.spend(1 + len(changes) / PASSED_PER_RECORD):
                yield
        return count

    def _sort_overlay(self, budget: TimeBudget) -> Steps[None]:
        """Sort the overlay's keys.  Put-only transactions don't need this."""
        if not self._overlay:
            return
        keys = self._sorted
        if keys is None:
            keys = self._sorted = SortedList()
        while self._sorted_records < len(self._records):
            part = self._records[self._sorted_records : self._sorted_records + budget.page]
            for record in part:
                if record.key in self._overlay and record.key not in keys:
                    keys.add(record.key)
            self._sorted_records += len(part)
            budget.left -= len(part)
            if budget.left <= 0:
                yield

    def _page(
        self, key: bytes, range_end: bytes, budget: TimeBudget, size: int
    ) -> tuple[list[Record], bytes | None]:
        """Read up to ``size`` keys.  Return their records and the next key, which is ``None`` at the end.

        This sees the changes that were made before :meth:`_sort_overlay`.
        """
        if not range_end:
            record = self.get(key)
            budget.left -= 1
            return ([] if record is None else [record]), None
        size = int(max(1, min(size, budget.left, budget.page)))
        page, stop = read_page(self._store, key, range_end, self.revision, size)
        budget.left -= len(page) if stop is None else max(len(page), size / PASSED_PER_RECORD)
        if self._gaps and page and not self._is_between_gaps(page[0].key, page[-1].key):
            page = [record for record in page if not self._in_gap(record.key)]
        if self._sorted is not None:
            overlay = self._overlay
            first, last = span(self._sorted, key, range_end)
            own = self._sorted[first : min(last, first + size)]
            if last - first > size and (stop is None or own[-1] < stop):
                stop = own[-1] + b"\x00"
            if stop is not None:
                del own[bisect_left(own, stop) :]
            live = [
                record for record in page if record.key not in overlay and (stop is None or record.key < stop)
            ]
            if own:
                live += [overlay[name] for name in own if overlay[name].version]
                live.sort(key=by_key)
            budget.left -= len(own)
            page = live
        return page, stop

    def _is_between_gaps(self, lowest: bytes, highest: bytes) -> bool:
        gaps = self._gaps or []
        position = bisect_right(gaps, lowest)
        return position % 2 == 0 and position == bisect_right(gaps, highest)

    # -- changing ---------------------------------------------------------------

    def put(self, key: bytes, value: bytes, lease: int = 0) -> tuple[Record, Record | None]:
        """Set a key.  Return the new record and the previous one (or ``None``)."""
        previous = self._overlay.get(key) if self._records else None
        if previous is None:  # a transaction that writes begins at the newest revision
            previous = None if self._gaps and self._in_gap(key) else self._store.index.get_newest(key)
        elif not previous.version:
            previous = None
        record = next_record(previous, key, self.revision + 1, len(self._records), value, lease)
        store = self._store
        store.puts += 1
        store.put_bytes += len(key) + len(value)
        self._overlay[key] = record
        self._records.append(record)
        self._previous.append(previous)
        return record, previous

    def delete_range(self, key: bytes, range_end: bytes = b"") -> list[Record]:
        """Delete the keys in a range, and return their records in key order."""
        if not range_end:
            self._store.deletes += 1
            record = self.get(key)
            if record is None:
                return []
            self._add_tombstones([record])
            self._overlay[key] = self._records[-1]
            return [record]
        deleted: list[Record] = []
        finish(self.delete_steps(key, range_end, ENDLESS, deleted))
        return deleted

    def delete_steps(
        self,
        key: bytes,
        range_end: bytes,
        budget: TimeBudget,
        deleted: list[Record] | None = None,
        *,
        alone: bool = False,
    ) -> Steps[int]:
        """Delete a range in steps, and return the number of keys deleted.

        If ``deleted`` is given, the old records are appended to it.  Set ``alone`` only if this is the
        transaction's only operation, because later reads in the transaction then won't see the deletion.
        """
        self._store.deletes += 1
        count = 0
        start: bytes | None = key
        yield from self._sort_overlay(budget)
        while start is not None:
            # The next page begins after the keys that are deleted here.
            victims, start = self._page(start, range_end, budget, budget.page)
            self._add_tombstones(victims)
            if victims and not alone:
                self._hide(self._records[-len(victims) :])
            count += len(victims)
            if deleted is not None:
                deleted += victims
            budget.left -= len(victims)
            if budget.left <= 0:
                yield
        return count

    def _hide(self, tombstones: list[Record]) -> None:
        """Hide all keys from the first to the last of ``tombstones`` from later reads."""
        self._add_gap(tombstones[0].key, tombstones[-1].key + b"\x00")
        overlay = self._overlay
        if overlay:
            for tombstone in tombstones:
                if tombstone.key in overlay:
                    overlay[tombstone.key] = tombstone

    def delete_keys(self, keys: Sequence[bytes], *, alone: bool = False) -> None:
        """Delete individual keys, in the given order.  Ignores keys that don't exist.

        Set ``alone`` only if the transaction does nothing else, and deletes no key twice.  The deletions are
        then not added to the overlay, so later reads in the transaction won't see them.
        """
        if not alone:
            for key in keys:
                self.delete_range(key)
            return
        self._store.deletes += len(keys)
        self._add_tombstones([record for record in map(self.get, keys) if record is not None])

    def _add_tombstones(self, victims: list[Record]) -> None:
        revision, records = self.revision + 1, self._records
        for victim in victims:
            records.append(tombstone_record(victim.key, revision, len(records)))
        self._previous += victims

    def count_txn(self) -> None:
        """Count a multi-operation transaction in the metrics."""
        self._store.txns += 1

    def count_range(self) -> None:
        """Count one of this transaction's range reads in the metrics."""
        self._store.ranges += 1

    # -- publishing -------------------------------------------------------------

    def publish(self) -> Changes | None:
        """Publish the changes as the store's next revision.  Return them, or ``None`` if there are none."""
        records = self._records
        if not records:
            return None
        store = self._begin_publication()
        add = store.index.add
        for record in records:
            add(record)
        store.bytes_in_use += store.account(records)
        store.reclaimable.add_changes(records, self._previous, self._overlay)
        self._end_publication(store)
        return Changes(self.revision + 1, records, self._previous)

    @property
    def changes(self) -> Changes:
        """The changes so far.  The returned lists keep growing as the transaction continues."""
        return Changes(self.revision + 1, self._records, self._previous)

    def publish_steps(self, budget: TimeBudget) -> Steps[Changes | None]:
        """Incremental version of :meth:`publish`.  Other readers see the revision only when complete."""
        if len(self._records) <= self._store.publish_at_once:
            return self.publish()
        commit = yield from self.prepare_steps(budget)
        garbage = commit()
        yield from discard_steps(garbage, budget)
        return self.changes

    def prepare_steps(self, budget: TimeBudget) -> Steps[Callable[[], Garbage]]:
        """Incrementally prepare a large set of changes, and return a function that publishes them.

        Call that function before yielding to the event loop.  It returns the collections that are no longer
        used, for :func:`~rusd.base.steps.discard_steps`.
        """
        store = self._begin_publication()
        store.publishing = True
        pin = store.pin()  # a compaction would change the lists that are being prepared
        records = self._records
        size = 0
        try:
            commit_index = yield from store.index.add_steps(records, self._overlay, budget)
            for start in range(0, len(records), budget.page):
                page = records[start : start + budget.page]
                size += store.account(page)
                store.reclaimable.add_changes(
                    page, self._previous[start : start + budget.page], self._overlay
                )
                budget.left -= budget.page / 4
                if budget.left <= 0:
                    yield
        except BaseException:
            # A snapshot is replacing the store.  Release the pin, because a client may be waiting for a
            # compaction.
            pin.release()
            raise
        return partial(self._commit, store, commit_index, size, pin)

    def _commit(self, store: Store, commit_index: Callable[[], Garbage], size: int, pin: Pin) -> Garbage:
        garbage = commit_index()
        store.bytes_in_use += size
        store.publishing = False
        pin.release()
        self._end_publication(store)
        garbage.append(self._overlay)
        if self._sorted is not None:
            garbage.append(take_chunks(self._sorted))
        return garbage

    def _begin_publication(self) -> Store:
        store = self._store
        if store.current_revision != self.revision or store.publishing:
            raise RuntimeError("another transaction was published since this one began")
        return store

    def _end_publication(self, store: Store) -> None:
        store.history.append(self.revision + 1, self._records)
        store.current_revision = self.revision + 1

"""The multi-version key-value store.

Every transaction creates a new revision.  Every revision can be read until it is compacted.  The semantics
match etcd's.

The store is deterministic.  It uses no clock, no I/O and no random numbers, and never iterates over a set or
dict whose order could differ between two members.  It doesn't evaluate requests; that is done by
:mod:`rusd.store.mvcc.ranges` and :mod:`rusd.store.mvcc.operations`.  It doesn't manage leases either, and
only stores each key's lease id.

Readers and the writer share one thread.  Work that would block it for too long is split into steps.  It is
either a generator (:mod:`rusd.base.steps`) or an object with a ``step(budget)`` method.  Between the steps,
readers see the previous revision.

A reader that pauses must either pin the store (:meth:`Store.pin`), or fetch the member's store again and
check its revision after each pause, because a compaction or a snapshot can remove what it reads.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any, Final

from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import ENDLESS, Steps, TimeBudget, finish
from rusd.store.mvcc import garbage, hashing, transaction
from rusd.store.mvcc.compaction import Compaction
from rusd.store.mvcc.errors import CompactedError, DiscardedError, FutureRevisionError
from rusd.store.mvcc.hashing import HashKv, HashKvJob
from rusd.store.mvcc.history import Cursor, History
from rusd.store.mvcc.index import Garbage, KeyIndex
from rusd.store.mvcc.keys import FROM_KEY
from rusd.store.mvcc.page_counts import PageCounts
from rusd.store.mvcc.ranges import RangeResult, fetch_limit, read_steps
from rusd.store.mvcc.record import Record, next_record
from rusd.store.mvcc.requests import RangeRequest
from rusd.store.mvcc.snapshot import Dump
from rusd.store.mvcc.space import Reclaimable, space_of

FIRST_REVISION: Final = 1
"""The current revision of an empty store."""

NEVER_COMPACTED: Final = -1

_FEW_KEYS: Final = 32
"""Reading this many keys at an old revision is faster than counting them in steps."""


class Pin:
    """Keeps a part of a store's history readable until :meth:`release` is called.  See :meth:`Store.pin`."""

    def __init__(self, pinned: dict[Pin, int], on_release: Callable[[], None] | None = None) -> None:
        self._pinned = pinned
        self._on_release = on_release

    def release(self) -> None:
        """Allow compactions to continue.  Safe to call twice."""
        if self._pinned.pop(self, None) is not None and self._on_release is not None:
            self._on_release()


class Store:
    """Keys, values and their history.

    ``current_revision`` is the revision of the last transaction, or 1 in an empty store.
    ``compact_revision`` is -1 until the first compaction.  ``bytes_in_use`` estimates the space that etcd's
    database would need for all records in memory.  It includes ``bytes_compacted``, the records that
    unfinished compactions have yet to remove.
    """

    takes_shaped_by: Final = True

    def __init__(self, sizes: Sizes = SIZES) -> None:
        self.sizes = sizes
        self.current_revision = FIRST_REVISION
        self.compact_revision = NEVER_COMPACTED
        self.index = KeyIndex()
        self.history = History([], FIRST_REVISION)
        self.page_counts = PageCounts()
        self.bytes_in_use = 0
        self.bytes_compacted = 0
        self.reclaimable = Reclaimable()
        # Metrics, counted since the server started:
        self.puts = 0
        self.put_bytes = 0  # the keys and values that were put
        self.deletes = 0  # operations, not keys: a delete of a range counts once
        self.ranges = 0  # only those in transactions; the gRPC metrics count the others
        self.txns = 0  # transactions with more than one operation
        self._pinned: dict[Pin, int] = {}
        self.compaction_hashes: list[HashKv] = []
        self.compactions: deque[Compaction] = deque()
        # Whether a large transaction is being published in steps.  The index can then have changes that are
        # newer than current_revision, so reads must leave them out.
        self.publishing = False
        self.publish_at_once = sizes.publish_at_once
        self.is_discarded = False  # set by collections(), after which reads raise DiscardedError
        self._free: Callable[[Any], None] | None = None  # set by retire()

    def continue_counts_of(self, former: Store) -> None:
        """Copy the metric counters from the store that this one replaces.

        They must not decrease, because Prometheus would interpret that as a restart.
        """
        self.puts = former.puts
        self.put_bytes = former.put_bytes
        self.deletes = former.deletes
        self.ranges = former.ranges
        self.txns = former.txns

    # -- reading --------------------------------------------------------------

    @property
    def key_count(self) -> int:
        """The number of keys that exist at the current revision."""
        return self.index.key_count

    @property
    def bytes_retained(self) -> int:
        """The value that ``bytes_in_use`` will have when all compactions have finished."""
        return self.bytes_in_use - self.bytes_compacted

    @property
    def view_revision(self) -> int:
        """The revision that :meth:`range` and :meth:`get` read if none is given."""
        return self.current_revision

    @property
    def first_whole_revision(self) -> int:
        """The oldest revision that still has all of its changes.

        This is normally the compact revision.  It is the next one if the compact revision changed a key twice
        and the compaction dropped one of those changes.
        """
        return self.first_whole_revision_of(b"", FROM_KEY)

    def first_whole_revision_of(self, key: bytes, range_end: bytes) -> int:
        """Like :attr:`first_whole_revision`, but consider only the keys in a range."""
        revision = self.compact_revision
        return revision + 1 if self.history.lost.concern(revision, key, range_end) else revision

    def get(self, key: bytes, revision: int = 0) -> Record | None:
        """Return the record for ``key``, or ``None`` if it doesn't exist.

        A ``revision`` of 0 or less means the current revision.  Raises :class:`CompactedError` or
        :class:`FutureRevisionError`.
        """
        return self.index.get(key, self.check_readable(revision) if revision > 0 else self.current_revision)

    def count(self, key: bytes, range_end: bytes = b"", revision: int = 0) -> int:
        """Return the number of keys in a range at ``revision``.  O(log n) for the current revision.

        Raises the same errors as :meth:`get`.
        """
        return self.range(key, range_end, revision=revision, count_only=True).count

    def range(
        self,
        key: bytes,
        range_end: bytes = b"",
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
    ) -> RangeResult:
        """Read the records in a range, in key order, and count its keys.

        ``range_end`` is exclusive.  If it is empty, the range is only ``key``; if it is a single zero byte,
        the range is open-ended.  A ``limit`` of 0 or less means no limit.  Raises the same errors as
        :meth:`get`.
        """
        at = self.check_readable(revision) if revision > 0 else self.current_revision
        if not range_end:
            record = self.index.get(key, at)
            found = [] if record is None else [record]
            return RangeResult([] if count_only else found, len(found), False, self.current_revision)
        if at == self.current_revision:
            if count_only:
                return RangeResult([], self.index.count(key, range_end), False, at)
            records, total = self.index.newest(key, range_end, limit, at)
        elif (count_only or limit > 0) and self.index.width(key, range_end) > _FEW_KEYS:
            return finish(
                self.range_steps(key, range_end, ENDLESS, revision=at, limit=limit, count_only=count_only)
            )
        else:
            records, total = self.index.at(key, range_end, at, limit)
            if count_only:
                return RangeResult([], total, False, self.current_revision)
        return RangeResult(records, total, len(records) < total, self.current_revision)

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
        """Incremental version of :meth:`range`.  See :func:`rusd.store.mvcc.ranges.read_steps`."""
        return read_steps(
            self,
            key,
            range_end,
            budget,
            revision=revision,
            limit=limit,
            count_only=count_only,
            shaped_by=shaped_by,
        )

    def cost(self, request: RangeRequest) -> int:
        """Estimate how many keys must be read to answer ``request``.  O(log n)."""
        key, range_end = request.key, request.range_end
        if not range_end:
            return 1
        if 0 < request.revision < self.current_revision:
            return self.index.width(key, range_end)
        if request.count_only:
            return 1
        return self.index.cost(key, range_end, fetch_limit(request))

    def check_readable(self, revision: int) -> int:
        """Validate and return ``revision``.  A value of 0 or less selects the current revision.

        Raises the same errors as :meth:`get` if it can't be read.
        """
        if revision <= 0:
            return self.current_revision
        if revision > self.current_revision:
            raise FutureRevisionError(revision, self.current_revision)
        if revision < self.compact_revision:
            raise CompactedError(revision, self.compact_revision)
        return revision

    def changes(self, first_revision: int, last_revision: int) -> Iterator[tuple[int, Sequence[Record]]]:
        """Iterate over the revisions from ``first_revision`` to ``last_revision`` and their changes.

        Both bounds are inclusive.  Revisions without changes are skipped.  Consume the iterator before
        yielding to the event loop, because a compaction can remove changes later.  Raises
        :class:`CompactedError`.
        """
        if first_revision < self.compact_revision:
            raise CompactedError(first_revision, self.compact_revision)
        return self.history.between(first_revision, min(last_revision, self.current_revision))

    def changes_since(self, revision: int, sub: int, last_revision: int, limit: int) -> list[Record]:
        """Return up to ``limit`` changes in order, from ``(revision, sub)`` through ``last_revision``.

        Returns fewer only if it reaches the end.  Raises :class:`CompactedError`.
        """
        if revision < self.compact_revision:
            raise CompactedError(revision, self.compact_revision)
        return self.history.since(revision, sub, min(last_revision, self.current_revision), limit)

    def previous(self, record: Record) -> Record | None:
        """Return the key's record at the revision before ``record``, for an event's ``prev_kv``.

        Returns ``None`` if the key didn't exist, or if that revision is compacted.
        """
        revision = record.mod_revision - 1
        if revision < self.compact_revision:
            return None
        return self.index.get(record.key, revision)

    # -- writing --------------------------------------------------------------

    def begin(self) -> transaction.WriteTransaction:
        """Begin a transaction at the current revision.

        Any number of transactions can be open, because one that changes nothing serves as a consistent read
        view.  Only a transaction that began at the newest revision can be published.
        """
        return transaction.WriteTransaction(self)

    def put(self, key: bytes, value: bytes, lease: int) -> tuple[Record, Record | None]:
        """Set one key in a new revision.  Return the new record and the previous one (or None).

        This is equivalent to a transaction with one put, but twice as fast.
        """
        if self.publishing:
            raise RuntimeError("a transaction is being published")
        revision = self.current_revision + 1
        previous = self.index.get_newest(key)
        record = next_record(previous, key, revision, 0, value, lease)
        self.index.add(record)
        self.history.append(revision, [record])
        self.current_revision = revision
        self.bytes_in_use += space_of(record)
        if previous is not None:
            self.reclaimable.add(revision, space_of(previous))
        self.puts += 1
        self.put_bytes += len(key) + len(value)
        return record, previous

    def compact(self, revision: int) -> Compaction:
        """Compact the history before ``revision``.

        Older revisions become unreadable, and running the returned job removes them.  Raises
        :class:`CompactedError` if ``revision`` is already compacted, and :class:`FutureRevisionError` if it
        is above the current one.
        """
        if revision <= self.compact_revision:
            raise CompactedError(revision, self.compact_revision)
        if revision > self.current_revision:
            raise FutureRevisionError(revision, self.current_revision)
        job = Compaction(self, revision, self.compact_revision)
        self.compact_revision = revision
        self.bytes_compacted += self.reclaimable.take(revision)
        self.compactions.append(job)
        return job

    @property
    def has_much_garbage(self) -> bool:
        """Whether compacted records take so much memory that removing them should not wait."""
        return garbage.is_much(self)

    def compaction_steps(self, budget: TimeBudget) -> Steps[None]:
        """Run the unfinished compactions, until they are done or have to wait for a pin."""
        if self.compactions:
            yield from self.compactions[-1].steps(budget)

    # -- the whole state --------------------------------------------------------

    def pin(self, revision: int = NEVER_COMPACTED) -> Pin:
        """Keep the history from ``revision`` on readable, even if a snapshot replaces this store.

        Only compactions above ``revision`` have to wait.  A new reader pins the compact revision or a later
        one.  So a compaction waits only for the readers that began before it, and overlapping readers can't
        starve it.  The default stops all compactions.  Raises :class:`DiscardedError`.
        """
        if self.is_discarded:
            raise DiscardedError
        pin = Pin(self._pinned, self._discard_if_unused)
        self._pinned[pin] = revision
        return pin

    @property
    def pins(self) -> int:
        """The number of active pins."""
        return len(self._pinned)

    def is_pinned(self, revision: int) -> bool:
        """Return whether a compaction at ``revision`` has to wait."""
        return any(pinned < revision for pinned in self._pinned.values())

    def retire(self, free: Callable[[Any], None]) -> None:
        """End the compactions of a store that a snapshot has replaced, and discard it after its last pin.

        ``free`` is called with each of its collections, once that is no longer needed.
        """
        for job in self.compactions:  # they stay listed, because a pinned dump must still skip their garbage
            for collection in job.finish():
                free(collection)
        self._free = free
        self._discard_if_unused()

    def _discard_if_unused(self) -> None:
        if self._free is not None and not self._pinned:
            for collection in self.collections():
                self._free(collection)

    def collections(self) -> Garbage:
        """Return the store's collections, so that the caller can free them in steps.

        From now on, every read raises :class:`DiscardedError`, because it would miss keys.
        """
        self.is_discarded = self.history.is_discarded = True
        self.compactions.clear()  # they refer to this store
        return [self.history.base, *self.history.chunks(), *self.index.dismantle()]

    def hash_kv(self, revision: int) -> HashKvJob:
        """Start computing etcd's HashKV up to ``revision``.  0 means the current revision.

        Raises the same errors as :meth:`get`.  See :mod:`rusd.store.mvcc.hashing`.
        """
        return hashing.hash_kv(self, revision)

    def dump(self) -> Dump:
        """Start writing out the history up to the current revision, in slices.

        The dump must be closed, because it pins the history.  See :mod:`rusd.store.mvcc.snapshot`.
        """
        return Dump(self)

    def retained(self, record: Record, compact_revision: int) -> bool:
        """Return whether a compaction at ``compact_revision`` keeps ``record``.

        It keeps all newer records, and each key's newest record up to that revision.  A tombstone is kept
        only if it is exactly at ``compact_revision``.
        """
        if record.mod_revision > compact_revision:
            return True
        if not record.version and record.mod_revision != compact_revision:
            return False
        return self.index.newest_is(record, compact_revision)

    def account(self, records: Sequence[Record]) -> int:
        """Return how much ``records`` add to ``bytes_in_use``."""
        size = 0
        for record in records:
            size += space_of(record)
        return size

    def check(self) -> None:
        """Raise :class:`AssertionError` if an invariant is broken.  This reads the whole store."""
        _check(self)


def _check(store: Store) -> None:
    index, history = store.index, store.history
    assert store.current_revision >= FIRST_REVISION
    assert NEVER_COMPACTED <= store.compact_revision <= store.current_revision
    assert history.base_revision <= store.current_revision
    index.check(store.current_revision)
    cursor = Cursor(history, store.current_revision)
    records: list[Record] = []
    while part := cursor.take(1000):
        records += part
    revisions = [(record.mod_revision, record.sub) for record in records]
    assert revisions == sorted(set(revisions)), "history is out of order"
    assert all(revision[0] <= store.current_revision for revision in revisions)
    per_key = list(
        chain.from_iterable(
            entry if isinstance(entry, list) else [entry] for entry in index.histories.values()
        )
    )
    if not store.publishing:
        assert all(record.mod_revision <= store.current_revision for record in per_key)
    kept = [record for record in records if store.retained(record, store.compact_revision)]
    indexed = {id(record) for record in per_key}
    assert all(id(record) in indexed for record in kept), "a retained change is not in the index"
    assert store.bytes_retained == store.account(kept), "the size depends on the compactions' progress"
    store.page_counts.check(index, store.compact_revision)
    if not store.publishing:
        store.reclaimable.check(kept)
    if store.compactions or store.publishing:
        return
    assert len(kept) == len(records) == len(per_key), "history and index differ"
    assert store.bytes_in_use == store.account(records)

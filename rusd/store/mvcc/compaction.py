"""Incrementally removes the old changes that a compaction discards.

After ``Store.compact``, revisions before the *compact revision* can no longer be read.  This job then goes
through all records up to that revision.  It keeps each key's newest record and drops the others.  If the
newest record is a tombstone, it is kept only if it is exactly at the compact revision, as in etcd.

The job waits as long as a reader has pinned a record that it would remove.

etcd remembers a hash for each compaction, which covers the records before the removal.  This job
computes the same hash.  If the previous compaction is still running, there is no hash, as in etcd.

A job without a hash leaves its work to the next one, if that is already waiting.  Otherwise frequent
compactions of a large store would queue up forever, because each one examines all keys.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from rusd.base.steps import CHEAP
from rusd.store.mvcc.hashing import KvHasher, remember
from rusd.store.mvcc.history import Cursor, LostChanges, Slot
from rusd.store.mvcc.record import Record

if TYPE_CHECKING:
    from rusd.store.mvcc.store import Store


class Compaction:
    """An incremental job that removes compacted records.  ``done`` is true once all are removed."""

    def __init__(self, store: Store, revision: int, previous_revision: int) -> None:
        self.revision = revision
        self.previous_revision = previous_revision
        self.done = False
        self.removed = 0
        """The number of records removed so far."""
        self.examined = 0
        """The number of records examined so far, whether kept or removed."""
        self._store = store
        self._cursor: Cursor | None = None
        self._base: list[Record] = []
        self._lost = LostChanges(revision)
        self._rest_position: int | None = None
        self._garbage: list[list[Slot]] | None = None
        self._superseded: list[Compaction] = []  # the older jobs that are done when this one is
        self._hasher = None if store.compactions else KvHasher(previous_revision, revision)

    def step(self, budget: int = 1000) -> bool:
        """Process about ``budget`` records, but at least one, and return whether this compaction is done.

        Compactions run in order.  If an older one is unfinished, this advances that one instead.  It does
        nothing while :attr:`waits` is true.  Several tasks may take turns at one job.
        """
        if self.done or self.waits:
            return self.done
        jobs = self._store.compactions
        while jobs[0]._is_superseded():
            older = jobs.popleft()
            jobs[0]._superseded, older._superseded = older._superseded, []
            jobs[0]._superseded.append(older)
        jobs[0]._advance(max(1, budget))
        return self.done

    @property
    def waits(self) -> bool:
        """Whether the next record to be removed is pinned.  Don't use this after ``done`` is true."""
        return self._store.is_pinned(self._store.compactions[0].revision)

    @property
    def is_overdue(self) -> bool:
        """Whether a later compaction is already waiting, and their records take a lot of memory."""
        return len(self._store.compactions) > 1 and self._store.has_much_garbage

    def skip_hash(self) -> None:
        """Don't compute this compaction's hash.  Call this before the first step."""
        self._hasher = None

    def _is_superseded(self) -> bool:
        """Return whether the next compaction can start now, and do the work of this one too."""
        jobs = self._store.compactions
        if self._cursor is not None or self._garbage is not None or self._hasher is not None:
            return False
        return len(jobs) > 1 and not self._store.is_pinned(jobs[1].revision)

    def _advance(self, budget: int) -> None:
        if self._garbage is not None:
            self._free(budget * CHEAP)
        elif self._rest_position is not None:
            self._copy_rest(budget * CHEAP)
        else:
            self._select_kept(budget)

    def _select_kept(self, budget: int) -> None:
        """Decide which of the next records to keep."""
        store = self._store
        if self._cursor is None:
            self._cursor = Cursor(store.history, self.revision, store.sizes)
        # Only hashing takes longer for large values.
        records = self._cursor.take_any_size(budget) if self._hasher is None else self._cursor.take(budget)
        if not records:
            self._rest_position = self._cursor.base_stop
            return
        forget, revision = store.index.forget, self.revision
        keep = [forget(record, revision) for record in records]
        if self._hasher is not None:
            self._hasher.feed(records, keep)
        self._base += [record for record, kept in zip(records, keep, strict=True) if kept]
        dropped = [record for record, kept in zip(records, keep, strict=True) if not kept]
        self._lost.note_dropped(dropped)
        freed = store.account(dropped)
        store.bytes_in_use -= freed
        store.bytes_compacted -= freed
        self.removed += len(dropped)
        self.examined += len(records)

    def _copy_rest(self, budget: int) -> None:
        """Copy the next records in ``History.base`` that are newer than the compaction.

        Once all of them are copied, the new list replaces ``History.base``.
        """
        history = self._store.history
        start = self._rest_position or 0
        if start < len(history.base):
            self._base += history.base[start : start + budget]
            self._rest_position = start + budget
            return
        self._garbage = history.compacted(self.revision, self._base)
        # If the store came from a snapshot taken after this compaction, the lost changes were already gone.
        if self._lost.keys or history.lost.revision != self.revision:
            history.lost = self._lost
        self._base = []
        self._cursor = None
        if self._hasher is not None:
            remember(self._store, self._hasher.result())

    def _free(self, budget: int) -> None:
        """Free some of the dropped records."""
        garbage = self._garbage
        while garbage and budget > 0:
            part = garbage[-1]
            if not part:
                garbage.pop()
                continue
            slot = part.pop()
            budget -= 1
            if isinstance(slot, list):  # one transaction's changes, possibly a huge number
                garbage.append(slot)  # type: ignore[arg-type]
        if garbage:
            return
        for older in self._superseded:
            older.done = True
        self.done = True
        self._store.compactions.popleft()

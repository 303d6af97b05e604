"""Removes the old changes that a compaction discards, in steps.

For example, the key ``a`` has four changes, and a client compacts the store::

    revision           2      3      5        7
    change             put    put    delete   put
    compacted at 4     -      kept   kept     kept    a read at 4 needs the put at 3
    compacted at 5     -      -      kept     kept    a watch from 5 needs the delete
    compacted at 6     -      -      -        kept    the key doesn't exist at 6

``Store.compact(4)`` refuses reads before revision 4 at once, and queues a :class:`Compaction`.  That job then
goes through these phases:

1. ``QUEUED``: it waits for earlier compactions, and for readers that have pinned a revision before 4.
2. ``SELECTING``: it examines the changes up to revision 4.  It removes the put at 2 from the index, and adds
   the put at 3 to a new list.  Readers of the history still see the old list.
3. ``COPYING``: if the old list came from a snapshot, it also has the changes at 5 and 7, which are copied.
   Then the new list replaces the old one.
4. ``FREEING``: it empties the old list, which frees the put at 2.

etcd remembers a hash for each compaction, which covers the records before the removal.  This job
computes the same hash.  If the previous compaction is still running, there is no hash, as in etcd.

A queued job without a hash leaves its work to the next one, if that is already waiting.  Otherwise frequent
compactions of a large store would queue up forever, because each one examines all keys.

:mod:`rusd.store.mvcc.garbage` decides how urgent the work is.
"""

import enum
import sys
from bisect import bisect_right
from typing import TYPE_CHECKING, Final  # noqa: TID251

from rusd.base.steps import CHEAP, Steps, TimeBudget
from rusd.store.mvcc.hashing import KvHasher, remember
from rusd.store.mvcc.history import Cursor, LostChanges, Slot, by_mod_revision
from rusd.store.mvcc.index import Garbage
from rusd.store.mvcc.record import Record

if TYPE_CHECKING:
    from rusd.store.mvcc.store import Store

_RECORD_COST: Final = 4
"""The cost of examining one record.  See :mod:`rusd.base.steps`."""


class Phase(enum.Enum):
    """The phases of a compaction, as explained at the top of this module."""

    QUEUED = enum.auto()
    SELECTING = enum.auto()
    COPYING = enum.auto()
    FREEING = enum.auto()
    DONE = enum.auto()


class Compaction:
    """A job that removes compacted records.  Run it with :meth:`steps`."""

    def __init__(self, store: Store, revision: int, previous_revision: int) -> None:
        self.revision = revision
        self.previous_revision = previous_revision
        self.phase = Phase.QUEUED
        self.done = False
        """Whether the phase is ``DONE``."""
        self.removed = 0
        """The number of records removed so far."""
        self.examined = 0
        """The number of records examined so far, whether kept or removed."""
        self._store = store
        self._cursor = Cursor(store.history, revision, store.sizes)
        self._base: list[Record] = []  # the new list
        self._lost = LostChanges(revision)
        self._copy_position = 0  # in the old list
        self._garbage: list[list[Slot]] = []
        self._superseded: list[Compaction] = []  # the older jobs that are done when this one is
        self._hasher = None if store.compactions else KvHasher(previous_revision, revision)

    def steps(self, budget: TimeBudget, max_examined: int = sys.maxsize) -> Steps[None]:
        """Run the older compactions and this one, until it is :attr:`done` or :attr:`waits`.

        Also stops once :attr:`examined` has reached ``max_examined``.  Several of these generators may take
        turns at one job.
        """
        records: int = self._store.sizes.compaction_records
        while not self.done and not self.waits and self.examined < max_examined:
            self.step(min(records, max_examined - self.examined))
            # Even a step with few records can take as long as a full one, because it may hash large values.
            if not self.done and budget.spend(_RECORD_COST * records):
                yield

    def step(self, budget: int = 1000) -> bool:
        """Process about ``budget`` records, but at least one, and return whether this compaction is done.

        Compactions run in order.  If an older one is unfinished, this advances that one instead.  It does
        nothing while :attr:`waits` is true.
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
        """Whether the oldest unfinished compaction waits for a pin."""
        return not self.done and self._store.is_pinned(self._store.compactions[0].revision)

    @property
    def is_overdue(self) -> bool:
        """Whether a later compaction is already waiting, and their records take a lot of memory."""
        return len(self._store.compactions) > 1 and self._store.has_much_garbage

    def skip_hash(self) -> None:
        """Don't compute this compaction's hash.  Call this before the first step."""
        self._hasher = None

    def finish(self) -> Garbage:
        """End this job and those whose work it took over, and return the lists that it still holds."""
        for job in (*self._superseded, self):
            job.phase, job.done = Phase.DONE, True
        return [self._base, *self._garbage]

    def _is_superseded(self) -> bool:
        """Return whether the next compaction can start now, and do the work of this one too."""
        jobs = self._store.compactions
        if self.phase is not Phase.QUEUED or self._hasher is not None:
            return False
        return len(jobs) > 1 and not self._store.is_pinned(jobs[1].revision)

    def _advance(self, budget: int) -> None:
        match self.phase:
            case Phase.QUEUED | Phase.SELECTING:
                self.phase = self._select_kept(budget)
            case Phase.COPYING:
                self.phase = self._copy_newer(budget * CHEAP)
            case Phase.FREEING:
                self._free(budget * CHEAP)
            case Phase.DONE:
                raise AssertionError("a compaction was advanced after it was done")

    def _select_kept(self, budget: int) -> Phase:
        """Decide which of the next records to keep."""
        store = self._store
        # Only hashing takes longer for large values.
        records = self._cursor.take_any_size(budget) if self._hasher is None else self._cursor.take(budget)
        if not records:
            self._copy_position = bisect_right(store.history.base, self.revision, key=by_mod_revision)
            return Phase.COPYING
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
        return Phase.SELECTING

    def _copy_newer(self, budget: int) -> Phase:
        """Copy the next records in ``History.base`` that are newer than the compaction.

        Once all of them are copied, the new list replaces ``History.base``.
        """
        history, start = self._store.history, self._copy_position
        if start < len(history.base):
            self._base += history.base[start : start + budget]
            self._copy_position = start + budget
            return Phase.COPYING
        self._garbage = history.compacted(self.revision, self._base)
        # If the store came from a snapshot taken after this compaction, the lost changes were already gone.
        if self._lost.keys or history.lost.revision != self.revision:
            history.lost = self._lost
        self._base = []
        if self._hasher is not None:
            remember(self._store, self._hasher.result())
        return Phase.FREEING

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
        if not garbage:
            self._store.compactions.popleft().finish()

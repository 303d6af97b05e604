"""Encoded events of the past, shared by all watchers that ask for the same changes.

After a restart, many clients watch the same range from about the same revision on.  The first watcher reads
the history, and leaves its events here.  The others only copy them (benchmark "past-watchers").

This is a cache.  Watchers hold no reference to an excerpt, so any of them can be dropped at any time.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from rusd.base.sizes import Sizes
from rusd.store.watch.encoding import STEP_BYTES, Event
from rusd.store.watch.history import History
from rusd.store.watch.matching import in_range
from rusd.store.watch.watcher import DELETES, PUTS, Watcher

EXCERPT_BYTES: Final = 1024
"""The memory that an excerpt takes besides its keys and events."""

EVENT_BYTES: Final = 176
"""The memory that an event takes in an excerpt besides its encoded form."""

PER_INTEREST: Final = 8
"""So many parts of the history are kept for the same interest, for watchers that are far apart."""

Interest = tuple[bytes, bytes, int, bool]
"""All that decides which bytes a watcher gets for a change: range, filters and ``prev_kv``."""


class Excerpt:
    """All events of one interest from revision ``first`` to ``end`` (exclusive)."""

    __slots__ = ("_counts", "_fields", "_offsets", "_revisions", "end", "first", "held")

    def __init__(self, first: int, held: int) -> None:
        self.first = first
        self.end = first
        self.held = held  # the memory that it takes, in bytes
        self._fields: list[bytes] = []
        self._revisions: list[int] = []  # those with events
        # The number and the size of the events before each of these revisions, and after the last.
        self._counts = [0]
        self._offsets = [0]

    def copy(self, first: int, revisions: int, size: int) -> tuple[list[bytes], int, int, int]:
        """Return events from revision ``first`` on, until there are so many ``revisions`` or ``size`` bytes.

        The result has the events, their number of revisions, their size, and the revision to continue with.
        """
        start = bisect_left(self._revisions, first)
        stop = min(start + revisions, len(self._revisions))
        stop = bisect_left(self._offsets, self._offsets[start] + size, start, stop)
        return (
            self._fields[self._counts[start] : self._counts[stop]],
            stop - start,
            self._offsets[stop] - self._offsets[start],
            self._revisions[stop] if stop < len(self._revisions) else self.end,
        )

    def extend(self, watcher: Watcher, history: History, current: int, sizes: Sizes) -> int:
        """Add the revisions that can be read completely in one slice.  Return the steps that were taken.

        A revision whose events must be joined into pieces is never added.
        """
        steps: int = sizes.catch_up_steps
        piece_bytes: int = sizes.piece_bytes
        enough: int = self.held + sizes.batch_bytes
        records = history.changes_since(self.end, 0, current, steps)
        key, range_end = watcher.key, watcher.range_end
        fields: list[bytes] = []  # of the revision `end`
        taken = size = 0
        for record in records:
            revision: int = record.mod_revision
            if revision != self.end:
                if fields:
                    self._add(fields, size)
                    fields, size = [], 0
                self.end = revision
                if self.held >= enough:
                    return taken
            taken += 1
            if in_range(record.key, key, range_end) and watcher.accepts & (
                DELETES if record.tombstone else PUTS
            ):
                field = Event(record).field(history, watcher.prev_kv)
                fields.append(field)
                size += len(field)
                taken += len(field) // STEP_BYTES
            if taken >= steps or size > piece_bytes:
                return taken
        if fields:
            self._add(fields, size)
        self.end = current + 1
        return taken

    def _add(self, fields: list[bytes], size: int) -> None:
        self._fields += fields
        self._revisions.append(self.end)
        self._counts.append(len(self._fields))
        self._offsets.append(self._offsets[-1] + size)
        self.held += size + EVENT_BYTES * len(fields)


class Excerpts:
    """The excerpts of one history.  Beyond ``Sizes.excerpts_bytes``, the oldest interests are dropped."""

    def __init__(self, sizes: Sizes) -> None:
        self._sizes = sizes
        self._by_interest: dict[Interest, list[Excerpt]] = {}
        self.held = 0
        """The memory that all excerpts take, in bytes."""

    def find(self, watcher: Watcher) -> Excerpt | None:
        """Return the excerpt that reaches furthest among those that contain or end at ``watcher.next``."""
        best: Excerpt | None = None
        excerpts = self._by_interest.get(_interest(watcher))
        if excerpts is not None:
            for excerpt in excerpts:
                if excerpt.first <= watcher.next <= excerpt.end and (best is None or excerpt.end > best.end):
                    best = excerpt
        return best

    def read(self, watcher: Watcher, history: History, current: int) -> tuple[Excerpt, int]:
        """Read a slice of the history from ``watcher.next`` on.  Return its excerpt, and the steps taken."""
        sizes = self._sizes
        excerpt = self.find(watcher)
        if excerpt is None:
            excerpt = Excerpt(watcher.next, EXCERPT_BYTES + len(watcher.key) + len(watcher.range_end))
            excerpts = self._by_interest.setdefault(_interest(watcher), [])
            excerpts.append(excerpt)
            if len(excerpts) > PER_INTEREST:
                self.held -= excerpts.pop(0).held
        else:
            self.held -= excerpt.held
        steps = excerpt.extend(watcher, history, current, sizes)
        self.held += excerpt.held
        while self.held > sizes.excerpts_bytes:
            for dropped in self._by_interest.pop(next(iter(self._by_interest))):
                self.held -= dropped.held
        return excerpt, steps

    def clear(self) -> None:
        """Drop all excerpts, because the history has changed."""
        self._by_interest.clear()
        self.held = 0

    def check(self) -> None:
        """Check the invariants.  Raises :class:`AssertionError`."""
        held = sum(excerpt.held for excerpts in self._by_interest.values() for excerpt in excerpts)
        assert self.held == held <= self._sizes.excerpts_bytes, "the memory of the excerpts"


def _interest(watcher: Watcher) -> Interest:
    return watcher.key, watcher.range_end, watcher.accepts, watcher.prev_kv

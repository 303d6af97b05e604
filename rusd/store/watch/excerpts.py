"""A cache of encoded past events, shared by all watchers that ask for the same changes.

After a restart, many clients watch the same range from about the same revision.  The first watcher reads the
history and stores its events here as an *excerpt*.  The others just copy them (benchmark "past-watchers").

Watchers hold no references to excerpts, so any excerpt can be evicted at any time.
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
"""The memory overhead of an excerpt, excluding its keys and events."""

EVENT_BYTES: Final = 176
"""The memory overhead of each event in an excerpt, excluding its encoded bytes."""

PER_INTEREST: Final = 8
"""The maximum number of excerpts per cache key.  Watchers at distant revisions need separate excerpts."""

Interest = tuple[bytes, bytes, int, bool]
"""The cache key: the range, filters and ``prev_kv``, which determine the bytes that a watcher receives."""


class Excerpt:
    """The cached events for one :data:`Interest`, from revision ``first`` to ``end`` (exclusive)."""

    __slots__ = ("_counts", "_fields", "_offsets", "_revisions", "end", "first", "held")

    def __init__(self, first: int, held: int) -> None:
        self.first = first
        self.end = first
        self.held = held  # memory use in bytes
        self._fields: list[bytes] = []
        self._revisions: list[int] = []  # those with events
        # Cumulative event counts and sizes before each of these revisions, and after the last.
        self._counts = [0]
        self._offsets = [0]

    def copy(self, first: int, revisions: int, size: int) -> tuple[list[bytes], int, int, int]:
        """Return the events starting at revision ``first``.

        ``revisions`` limits the number of revisions, and copying also stops once the events total ``size``
        bytes.  The result is a tuple of the events, the number of revisions that they cover, their size, and
        the revision to continue from.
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
        """Add as many whole revisions as can be read in one slice.  Return the cost in steps.

        A revision is never added if its events exceed ``Sizes.piece_bytes``.
        """
        steps: int = sizes.catch_up_steps
        piece_bytes: int = sizes.piece_bytes
        enough: int = self.held + sizes.batch_bytes
        records = history.changes_since(self.end, 0, current, steps)
        key, range_end = watcher.key, watcher.range_end
        fields: list[bytes] = []  # the events in revision `end`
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
    """The cache of excerpts.  Its oldest entries are evicted when it exceeds ``Sizes.excerpts_bytes``."""

    def __init__(self, sizes: Sizes) -> None:
        self._sizes = sizes
        self._by_interest: dict[Interest, list[Excerpt]] = {}
        self.held = 0
        """The memory used by all excerpts, in bytes."""

    def find(self, watcher: Watcher) -> Excerpt | None:
        """Return an excerpt that contains or ends at the watcher's next revision, or None.

        If there are several, this returns the one that ends last.
        """
        best: Excerpt | None = None
        excerpts = self._by_interest.get(_interest(watcher))
        if excerpts is not None:
            for excerpt in excerpts:
                if excerpt.first <= watcher.next <= excerpt.end and (best is None or excerpt.end > best.end):
                    best = excerpt
        return best

    def read(self, watcher: Watcher, history: History, current: int) -> tuple[Excerpt, int]:
        """Read a history slice starting at ``watcher.next``.  Return its excerpt and the cost in steps."""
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

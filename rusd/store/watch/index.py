"""An index of the history, so that a thousand watchers that resume don't read it a thousand times.

The history is divided into *blocks* as watchers read it.  Once the watchers have skipped more changes of a
block than it has, the block is sorted by key.  Each further watcher then needs only a binary search.

The index takes up to 24 bytes per change, which is a small part of what the store needs for it.  So it has no
limit, and a block stays until its changes are compacted.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final

from rusd.base.sizes import Sizes
from rusd.base.steps import CHEAP
from rusd.store.watch.history import History, Record
from rusd.store.watch.matching import FROM_KEY
from rusd.store.watch.watcher import DELETES, PUTS, Watcher

_SORTED_PER_STEP: Final = 4
"""How many changes can be sorted by key for the cost of one step."""

_SHORTEST_SHARE: Final = 32
"""A block is not kept if a full one is this many times longer, because reading it again is as fast."""

Position = tuple[int, int]
"""A revision and a sub revision."""

Discard = Callable[[list[Any]], None]
"""Frees a long list without blocking the event loop."""

_position_of = attrgetter("mod_revision", "sub")


def block_changes(sizes: Sizes) -> int:
    """Return the maximum number of changes in a block, which can be sorted in one time slice."""
    return _SORTED_PER_STEP * sizes.catch_up_steps


def wanted(watcher: Watcher, changes: Sequence[Record]) -> list[Record]:
    """Return the changes that are in the watcher's range and pass its filters."""
    key, end = watcher.key, watcher.range_end
    if not end:
        found = [change for change in changes if change.key == key]
    elif end == FROM_KEY:
        found = [change for change in changes if key <= change.key]
    else:
        found = [change for change in changes if key <= change.key < end]
    if watcher.accepts == PUTS | DELETES:
        return found
    return [change for change in found if watcher.accepts & (DELETES if change.tombstone else PUTS)]


class Block:
    """Consecutive changes, which end before the position ``end``.  The block owns the list."""

    __slots__ = ("_keys", "_order", "_skipped", "changes", "end")

    def __init__(self, changes: list[Record], end: Position) -> None:
        self.changes = changes
        self.end = end
        self._keys: list[bytes] = []  # the sorted keys of the changes, or none yet
        self._order: Sequence[int] = ()  # for each of these keys, the number of its change
        self._skipped = 0

    def select(self, watcher: Watcher, first: int = 0) -> tuple[list[Record], int]:
        """Return the watcher's changes from number ``first`` on, and the cost in steps."""
        changes, steps = self.changes, 1
        if not self._keys and self._skipped > len(changes):
            keys = [change.key for change in changes]
            self._order = array("L", sorted(range(len(keys)), key=keys.__getitem__))
            self._keys = [keys[number] for number in self._order]
            steps += len(keys) // _SORTED_PER_STEP
        keys, end = self._keys, watcher.range_end or watcher.key + b"\x00"
        low = bisect_left(keys, watcher.key)
        high = len(keys) if end == FROM_KEY else bisect_left(keys, end, low)
        if not keys or 2 * (high - low) > len(changes) - first:  # reading all of them is faster
            candidates = changes[first:]
        elif low < high:
            candidates = [changes[number] for number in sorted(self._order[low:high]) if number >= first]
        else:
            return [], steps
        found = wanted(watcher, candidates)
        self._skipped += len(candidates) - len(found)
        return found, steps + len(candidates) // CHEAP

    def check(self) -> None:
        """Raise :class:`AssertionError` if the block's index of keys doesn't match its changes."""
        if self._keys:
            pairs = sorted((change.key, number) for number, change in enumerate(self.changes))
            assert pairs == list(zip(self._keys, self._order, strict=True)), "a block's keys are wrong"


def free(blocks: Sequence[Block], discard: Discard) -> None:
    """Free ``blocks`` in steps."""
    for block in blocks:
        discard(block.changes)
        discard(block._keys)


class HistoryIndex:
    """Finds past changes for all watchers of a server."""

    def __init__(self, sizes: Sizes, discard: Discard = list.clear) -> None:
        self._sizes = sizes
        self._discard = discard
        self._starts: list[Position] = []  # of each block
        self._blocks: list[Block] = []  # in order; there may be gaps between them, but no overlaps

    def find(self, watcher: Watcher, history: History, start: Position) -> tuple[list[Record], Position, int]:
        """Return the watcher's next changes from ``start`` on, which must not be in a future revision.

        Also returns the position at which to continue, and the cost in steps.  The result is empty only if
        a time slice is used up, or if that position is after the current revision.
        """
        found: list[Record] = []
        steps, current = 0, history.current_revision
        while not found and steps < self._sizes.catch_up_steps and start[0] <= current:
            number = bisect_right(self._starts, start) - 1
            if number < 0 or self._blocks[number].end <= start:
                block = self._read(history, start, number + 1)
                found, cost = block.select(watcher)
                steps += len(block.changes) // CHEAP
            else:
                block, is_whole = self._blocks[number], self._starts[number] == start
                first = 0 if is_whole else bisect_left(block.changes, start, key=_position_of)
                found, cost = block.select(watcher, first)
            start, steps = block.end, steps + cost
        return found, start, steps

    def _read(self, history: History, start: Position, number: int) -> Block:
        """Return the changes from ``start`` on that are not in the index.  They precede block ``number``."""
        limit = block_changes(self._sizes)
        end = self._starts[number] if number < len(self._starts) else (history.current_revision + 1, 0)
        changes = list(history.changes_since(*start, min(end[0], history.current_revision), limit))
        if len(changes) == limit:
            end = min(end, (changes[-1].mod_revision, changes[-1].sub + 1))
        del changes[bisect_left(changes, end, key=_position_of) :]
        block = Block(changes, end)
        if len(changes) > limit // _SHORTEST_SHARE:
            self._starts.insert(number, start)
            self._blocks.insert(number, block)
            self._merge(number + 1)
            self._merge(number)
        return block

    def _merge(self, number: int) -> None:
        """Merge a block into the previous one, if they are adjacent and short enough.

        Otherwise, watchers that start a few revisions apart would leave many short blocks to search.
        """
        if 0 < number < len(self._blocks):
            before, block = self._blocks[number - 1], self._blocks[number]
            fits = len(before.changes) + len(block.changes) <= block_changes(self._sizes)
            if fits and before.end == self._starts[number]:
                self._blocks[number - 1] = Block(before.changes + block.changes, block.end)
                del self._starts[number], self._blocks[number]

    def forget(self, revision: int) -> None:
        """Drop the blocks that have changes up to ``revision``, inclusive."""
        count = bisect_left(self._starts, (revision + 1, 0))
        free(self._blocks[:count], self._discard)
        del self._starts[:count], self._blocks[:count]

    def check(self) -> None:
        """Check the invariants.  Raises :class:`AssertionError`."""
        end = (0, 0)
        for start, block in zip(self._starts, self._blocks, strict=True):
            assert end <= start <= _position_of(block.changes[0]), "blocks overlap"
            end = block.end
            assert _position_of(block.changes[-1]) < end, "a change is outside its block"
            block.check()

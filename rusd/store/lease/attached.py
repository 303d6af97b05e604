"""The keys attached to a lease, in a set that can be modified during iteration.

A lease can have a million keys.  Listing them takes many event loop iterations, and keys may be added or
removed in between, which Python's set does not allow.  A set also copies itself when it grows, which blocks
the event loop if the set is large.  So the keys of a large lease are sharded over many small sets.
"""

from collections.abc import Iterator

from rusd.base.sizes import SIZES, Sizes


class KeySet:
    """A set of keys.  Their order differs from process to process."""

    __slots__ = ("shards",)

    def __init__(self) -> None:
        self.shards: list[set[bytes]] = [set()]

    def __len__(self) -> int:
        return sum(map(len, self.shards))

    def add(self, key: bytes, sizes: Sizes = SIZES) -> None:
        """Add ``key`` if it isn't already present."""
        shards = self.shards
        if len(shards) > 1:
            shards[hash(key) % len(shards)].add(key)
            return
        shards[0].add(key)
        if len(shards[0]) > sizes.many_leased_keys:
            self._spread(sizes.lease_shards)

    def discard(self, key: bytes) -> None:
        """Remove ``key`` if it is present."""
        shards = self.shards
        shards[hash(key) % len(shards)].discard(key)

    def parts(self) -> Iterator[list[bytes]]:
        """Yield the keys in batches.  Concurrent additions and removals may or may not be visible."""
        for shard in self.shards:
            yield list(shard)

    def check(self) -> None:
        """Raise :class:`AssertionError` unless each key is in the shard where :meth:`discard` looks."""
        for number, shard in enumerate(self.shards):
            assert all(hash(key) % len(self.shards) == number for key in shard), "a key is in the wrong shard"

    def _spread(self, count: int) -> None:
        """Split the single set of keys into ``count`` shards."""
        # Use a new list, so that any iteration over the old one still terminates.
        keys = self.shards[0]
        self.shards = [set() for _ in range(count)]
        for key in keys:
            self.shards[hash(key) % count].add(key)

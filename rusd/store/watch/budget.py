"""A limit on the memory that the watchers of all clients take together.

A watcher stays until its client cancels it, and its keys can be megabytes long.  At the limit, only the
client that holds the most is affected.  It gets no further watcher on its largest stream, and it loses this
stream when another one needs the room.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

WATCHER_BYTES: Final = 768
"""The memory that a watcher takes besides its keys (``tests/store/watch/test_memory.py``)."""

DEFAULT_LIMIT_BYTES: Final = 512 << 20


def watcher_bytes(key: bytes, range_end: bytes) -> int:
    """Return the memory that a watcher of a range takes."""
    return WATCHER_BYTES + len(key) + len(range_end)


class Share:
    """The bytes that the watchers of one stream of ``client`` hold.  ``evict`` ends the stream."""

    __slots__ = ("client", "evict", "held")

    def __init__(self, client: str, evict: Callable[[], None]) -> None:
        self.client = client
        self.evict = evict
        self.held = 0


class WatchBudget:
    """The sum of all shares, and its ``limit`` in bytes.  0 means no limit."""

    def __init__(self, limit: int = DEFAULT_LIMIT_BYTES) -> None:
        self.limit = limit
        self.total = 0
        self._shares: dict[Share, None] = {}  # those that hold something
        self._refused: Share | None = None  # the last one that was refused, until a share changes

    def report(self, share: Share, held: int) -> None:
        """Note that ``share`` holds so many bytes now.  A stream that ends must report 0."""
        if held == share.held:
            return
        self.total += held - share.held
        share.held = held
        self._refused = None
        if held:
            self._shares[share] = None
        else:
            del self._shares[share]

    def make_room(self, share: Share, more: int) -> bool:
        """Return whether ``share`` may hold ``more`` bytes.  For that, heavier shares may be evicted."""
        while 0 < self.limit < self.total + more:
            # A client that keeps asking must not make the server look at all streams each time.
            heaviest = share if share is self._refused else self._heaviest(share, more)
            if heaviest is share:
                self._refused = share
                return False
            self.report(heaviest, 0)
            heaviest.evict()
        return True

    def _heaviest(self, asking: Share, more: int) -> Share:
        """Return the largest share of the client that holds the most, if ``asking`` had ``more`` bytes."""
        weights = {share: share.held for share in self._shares}
        weights[asking] = asking.held + more
        by_client: dict[str, int] = {}
        for share, weight in weights.items():
            by_client[share.client] = by_client.get(share.client, 0) + weight
        return max(weights, key=lambda each: (by_client[each.client], weights[each], each is asking))

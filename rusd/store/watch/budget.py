"""A limit on the total memory used by all clients' watchers.

A watcher exists until its client cancels it, and its keys can be megabytes long.  At the limit, only the
client that uses the most memory is affected.  New watchers are refused on its largest stream, and that stream
is closed when another stream needs the space.
"""

from collections.abc import Callable
from typing import Final

from rusd.base.sizes import SIZES

WATCHER_BYTES: Final = 768
"""The memory overhead of a watcher, excluding its keys (``tests/store/watch/test_memory.py``)."""

DEFAULT_LIMIT_BYTES: Final = SIZES.watcher_bytes


def watcher_bytes(key: bytes, range_end: bytes) -> int:
    """Return the memory used by a watcher of this range, in bytes."""
    return WATCHER_BYTES + len(key) + len(range_end)


class Share:
    """The memory used by the watchers on one stream.

    ``client`` identifies the stream's client, and ``evict`` is a callback that closes the stream.
    """

    __slots__ = ("client", "evict", "held")

    def __init__(self, client: str, evict: Callable[[], None]) -> None:
        self.client = client
        self.evict = evict
        self.held = 0


class WatchBudget:
    """Limits the memory used by the watchers of all streams.  ``limit`` is in bytes; 0 means no limit."""

    def __init__(self, limit: int = DEFAULT_LIMIT_BYTES) -> None:
        self.limit = limit
        self.total = 0
        self._shares: dict[Share, None] = {}  # only non-empty shares
        self._refused: Share | None = None  # the last one that was refused, until a share changes

    def report(self, share: Share, held: int) -> None:
        """Record how many bytes a stream's watchers now use.  A stream must report 0 when it ends."""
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
        """Try to make room for a stream to use ``more`` additional bytes.  Return True on success.

        Until there is room, this repeatedly closes the largest stream of the client that uses the most
        memory.  If that is the requesting stream, it stays open and the result is False.
        """
        while 0 < self.limit < self.total + more:
            # A client that keeps asking must not make the server look at all streams each time.
            heaviest = share if share is self._refused else self._heaviest(share, more)
            if heaviest is share:
                self._refused = share
                return False
            self.report(heaviest, 0)
            heaviest.evict()
        return True

    def check(self) -> None:
        """Raise :class:`AssertionError` unless the total is the sum of the shares."""
        assert self.total == sum(share.held for share in self._shares), "the watchers' memory is miscounted"

    def _heaviest(self, asking: Share, more: int) -> Share:
        """Return the largest share of the client that uses the most memory.

        The requesting share, ``asking``, is counted as if it already had the additional bytes.
        """
        weights = {share: share.held for share in self._shares}
        weights[asking] = asking.held + more
        by_client: dict[str, int] = {}
        for share, weight in weights.items():
            by_client[share.client] = by_client.get(share.client, 0) + weight
        return max(weights, key=lambda each: (by_client[each.client], weights[each], each is asking))

"""New revisions that some streams have not sent yet.

For each new revision, the hub works out once which watchers get which changes.  The result is a
:class:`Publication`, which the streams share.  It is freed when the last stream has sent its part.  So if all
clients read fast enough, nothing piles up here.

Slow clients share server-wide limits instead of having a queue each.  When a limit is exceeded, the
oldest publication is dropped, and the streams that still need it read the store's history instead.

But etcd keeps 128 responses of any size for each stream, so a short pause never cancels a watch.  To match
that, a publication moves to the *reserve* instead, if it is among the next responses of a stream.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from rusd.base.sizes import SIZES
from rusd.store.watch.history import Record
from rusd.store.watch.index import Block, Discard, free
from rusd.store.watch.watcher import Watcher

if TYPE_CHECKING:
    from rusd.store.watch.stream import WatchStream

MAX_DELIVERIES: Final = SIZES.unsent_deliveries
MAX_BYTES: Final = SIZES.unsent_bytes

POINTER_BYTES: Final = 8
"""The memory that a change needs in each further list."""

_RECORD_BYTES: Final = 200
"""The memory that a change needs in addition to its key and its encoded form."""

Delivery = tuple[Watcher, Sequence[Record], int]
"""A watcher, its changes, and the revision of its previous delivery.

If there are no changes, the watcher's stream has to find them in :attr:`Publication.blocks`.
"""


def size_of(records: Sequence[Record]) -> int:
    """Return the memory that ``records`` keep in use after a compaction, in bytes."""
    return sum([_RECORD_BYTES + len(record.key) + len(record.event_field) for record in records])


class Publication:
    """One revision's changes, and the deliveries that each stream has yet to send.

    ``size`` is the memory of the changes.  They refer to no previous values and no encoded events.
    ``blocks`` has all of the revision's changes if a delivery has none, and is empty otherwise.
    """

    __slots__ = ("blocks", "count", "deliveries", "keeper", "revision", "size")

    def __init__(
        self, revision: int, size: int, hits: Sequence[Delivery], keeper: Recent, blocks: Sequence[Block] = ()
    ) -> None:
        self.revision = revision
        self.size = size
        self.keeper = keeper
        self.blocks = blocks
        self.count = len(hits)  # includes the deliveries that were sent since `keeper` was set
        self.deliveries: dict[WatchStream, list[Delivery]] = {}
        for delivery in hits:
            stream = delivery[0].stream
            of_stream = self.deliveries.get(stream)
            if of_stream is None:
                self.deliveries[stream] = [delivery]
            else:
                of_stream.append(delivery)

    def taken_by(self, stream: WatchStream) -> None:
        """Record that ``stream`` has sent its deliveries or no longer needs them."""
        taken = self.deliveries.pop(stream)
        if self.keeper.is_reserve:
            stream.reserved_responses -= len(taken)
        if not self.deliveries:
            self.keeper.remove(self)
            if self.blocks:
                free(self.blocks, self.keeper.discard)


class Recent:
    """Publications that at least one stream has yet to send, oldest first.

    The newest one is kept even if it exceeds the limits by itself.  Otherwise, streams that are fully caught
    up would have to read the history.
    """

    def __init__(
        self,
        max_deliveries: int = MAX_DELIVERIES,
        max_bytes: int = MAX_BYTES,
        discard: Discard = list.clear,
        reserve: Recent | None = None,
        *,
        is_reserve: bool = False,
    ) -> None:
        self.max_deliveries = max_deliveries
        self.max_bytes = max_bytes
        self.discard = discard
        self.is_reserve = is_reserve
        self.deliveries = 0
        self.bytes = 0
        self._reserve = reserve
        self._by_revision: dict[int, Publication] = {}

    def add(self, publication: Publication) -> None:
        """Add a new ``publication`` and notify its streams.  Drop the oldest ones if a limit is exceeded."""
        self._insert(publication)
        for stream in list(publication.deliveries):  # one that has fallen behind removes itself
            stream.published(publication)
        self._make_room()

    def _insert(self, publication: Publication) -> None:
        self._by_revision[publication.revision] = publication
        self.deliveries += publication.count
        self.bytes += publication.size

    def _make_room(self) -> None:
        while len(self._by_revision) > 1 and self._is_full():
            oldest, reserve = next(iter(self._by_revision.values())), self._reserve
            # These streams drop their deliveries.  If all of them do, the last one removes `oldest`.
            for stream in list(oldest.deliveries):
                if reserve is None or not stream.sends_soon(oldest.revision):
                    stream.fall_behind(oldest.revision)
            if reserve is not None and oldest.deliveries:
                self.remove(oldest)
                reserve._take_over(oldest)

    def _take_over(self, publication: Publication) -> None:
        """Keep ``publication`` in this reserve, where only its unsent deliveries count."""
        publication.deliveries = dict(publication.deliveries.items())  # a dict doesn't shrink by itself
        publication.keeper, publication.count = self, 0
        for stream, deliveries in publication.deliveries.items():
            stream.reserved_responses += len(deliveries)
            publication.count += len(deliveries)
        self._insert(publication)
        self._make_room()

    def _is_full(self) -> bool:
        return self.deliveries > self.max_deliveries or self.bytes > self.max_bytes

    def remove(self, publication: Publication) -> None:
        """Stop keeping ``publication``."""
        del self._by_revision[publication.revision]
        self.deliveries -= publication.count
        self.bytes -= publication.size

    def check(self) -> None:
        """Check the running totals.  Raises :class:`AssertionError` if one is wrong."""
        kept = list(self._by_revision.values())
        assert self.is_reserve or list(self._by_revision) == sorted(self._by_revision), "out of order"
        assert self.deliveries == sum(item.count for item in kept), "deliveries"
        assert self.bytes == sum(item.size for item in kept), "bytes"
        assert all(item.deliveries for item in kept), "a publication is kept that no stream needs"
        assert len(kept) <= 1 or not self._is_full(), "too much is kept"

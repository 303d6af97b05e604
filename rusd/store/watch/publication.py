"""New revisions that some streams have not sent yet.

For each new revision, the hub works out once which watchers get which changes.  The result is a
:class:`Publication`, which the streams share.  It is freed when the last stream has sent its part.  So if all
clients read fast enough, nothing piles up here.

Slow clients share server-wide limits instead of having a queue each.  When a limit is exceeded, the
oldest publication is dropped, and the streams that still need it read the store's history instead.

But etcd keeps 128 responses of any size for each stream, so a short pause never cancels a watch.  To match
that, the streams drop only their later responses, and the oldest publication moves to the :class:`Reserve`.

These are the limits with 3.5 GiB or more (:mod:`rusd.base.memory`).  The newest revision may exceed them.  A
revision is *large* if one watcher gets more than 500 of its events::

    unsent revisions                                    bytes     deliveries
    -------------------------------------------------   -------   ----------
    ordinary ones                                       16 MiB    131,072
    large ones                                          256 MiB   131,072
    ordinary ones that follow an unsent large one on    128 MiB   131,072
    any stream, until all of these are sent
    a stream's next 130 responses, in the reserve       512 MiB

Each change counts with its key, its value and 200 bytes, so 256 MiB are about a million deletions.  Its
previous value is not kept.  In the reserve, each delivery also counts 1 KiB.
"""

from collections import OrderedDict
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final  # noqa: TID251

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

_RESERVED_DELIVERY_BYTES: Final = 1024
"""The charge for a delivery in the reserve.  It also limits how many may have to be dropped in one step."""

_NO_SPANS: Final[Mapping[Watcher, slice]] = {}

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
    ``spans`` says for most such watchers which of these blocks can have their changes.
    """

    __slots__ = ("blocks", "count", "deliveries", "keeper", "revision", "size", "spans")

    def __init__(
        self,
        revision: int,
        size: int,
        hits: Sequence[Delivery],
        keeper: Recent,
        *,
        blocks: Sequence[Block] = (),
        spans: Mapping[Watcher, slice] = _NO_SPANS,
    ) -> None:
        self.revision = revision
        self.size = size
        self.keeper: Recent | Reserve = keeper
        self.blocks = blocks
        self.spans = spans
        self.count = len(hits)  # includes the deliveries that were already sent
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
        taken, keeper = len(self.deliveries.pop(stream)), self.keeper
        stream.unsent -= taken
        if isinstance(keeper, Reserve):
            keeper.release(self, stream, taken)
        elif not self.deliveries:
            keeper.remove(self)
        if self.blocks and not self.deliveries:
            free(self.blocks, keeper.discard)


class Reserve:
    """Keeps publications beyond the other limits.  If it is full, the streams with the most drop theirs."""

    def __init__(self, max_bytes: int, discard: Discard) -> None:
        self.max_bytes = max_bytes
        self.discard = discard
        self.deliveries = 0
        self._changes_bytes = 0
        self._shares: dict[WatchStream, int] = {}  # what each stream would hold if it were the only one

    def add(self, publication: Publication) -> None:
        """Take over ``publication``.  Only its unsent deliveries count here."""
        publication.keeper = self
        publication.deliveries = dict(publication.deliveries.items())  # a dict doesn't shrink by itself
        self._changes_bytes += publication.size
        for stream, deliveries in publication.deliveries.items():
            self.deliveries += len(deliveries)
            self._shares[stream] = self._shares.get(stream, 0) + _charge(publication.size, len(deliveries))
        if self._is_full():
            for stream in sorted(self._shares, key=self._shares.__getitem__, reverse=True):
                if self._is_full():
                    stream.fall_behind()

    def release(self, publication: Publication, stream: WatchStream, deliveries: int) -> None:
        """Record that ``stream`` no longer needs its ``deliveries`` in ``publication``."""
        self.deliveries -= deliveries
        self._shares[stream] -= _charge(publication.size, deliveries)
        if not self._shares[stream]:
            del self._shares[stream]
        if not publication.deliveries:
            self._changes_bytes -= publication.size

    def _is_full(self) -> bool:
        return _charge(self._changes_bytes, self.deliveries) > self.max_bytes

    def check(self, unsent: Sequence[Publication]) -> None:
        """Check the running totals against all ``unsent`` publications.  Raises :class:`AssertionError`."""
        kept = [item for item in unsent if item.keeper is self]
        shares: dict[WatchStream, int] = {}
        count = 0
        for item in kept:
            for stream, deliveries in item.deliveries.items():
                shares[stream] = shares.get(stream, 0) + _charge(item.size, len(deliveries))
                count += len(deliveries)
        assert (self._shares, self.deliveries) == (shares, count), "the reserve's deliveries"
        assert self._changes_bytes == sum(item.size for item in kept), "the reserve's bytes"
        assert not self._is_full(), "too much is reserved"


def _charge(size: int, deliveries: int) -> int:
    return size + _RESERVED_DELIVERY_BYTES * deliveries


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
        reserve: Reserve | None = None,
    ) -> None:
        self.max_deliveries = max_deliveries
        self.max_bytes = max_bytes
        self.discard = discard
        self.deliveries = 0
        self.bytes = 0
        self._reserve = reserve
        # A plain dict would search for its first item, past all those that were removed.
        self._by_revision: OrderedDict[int, Publication] = OrderedDict()

    def add(self, publication: Publication) -> None:
        """Add ``publication`` and notify its streams.  Drop the oldest ones if a limit is exceeded."""
        self._by_revision[publication.revision] = publication
        self.deliveries += publication.count
        self.bytes += publication.size
        for stream in list(publication.deliveries):  # one that has fallen behind removes itself
            stream.published(publication)
        while self._is_full():
            self._drop(next(iter(self._by_revision.values())))

    def _drop(self, oldest: Publication) -> None:
        # If all streams drop their deliveries, the last one removes `oldest`.
        for stream in list(oldest.deliveries):
            if self._reserve is None:
                stream.fall_behind(oldest.revision)
            else:
                stream.keep_only_next_responses()
        if self._reserve is not None and oldest.deliveries and self._is_full():
            self.remove(oldest)
            self._reserve.add(oldest)

    def _is_full(self) -> bool:
        is_over_limit = self.deliveries > self.max_deliveries or self.bytes > self.max_bytes
        return is_over_limit and len(self._by_revision) > 1

    def remove(self, publication: Publication) -> None:
        """Stop keeping ``publication``."""
        del self._by_revision[publication.revision]
        self.deliveries -= publication.count
        self.bytes -= publication.size

    def check(self) -> None:
        """Check the running totals.  Raises :class:`AssertionError` if one is wrong."""
        kept = list(self._by_revision.values())
        assert [item.revision for item in kept] == sorted(self._by_revision), "out of order"
        assert self.deliveries == sum(item.count for item in kept), "deliveries"
        assert self.bytes == sum(item.size for item in kept), "bytes"
        assert all(item.deliveries for item in kept), "a publication is kept that no stream needs"
        assert not self._is_full(), "too much is kept"

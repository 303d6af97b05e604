"""A cache of encoded events, shared by all watchers.  Watches are correct without it.

Many watchers often get the same change at about the same time: when it is new, or when they all resume after
a restart.  The first one encodes the event and stores it here as an *excerpt*, and the others reuse these
bytes (benchmark "fan-out").

Unsent revisions keep no encoded events.  A full cache accepts no more events, and is emptied after a while.
So if the watchers need more events than fit, most misses cost only the encoding, as without a cache.
"""

from typing import Final

from rusd.base.sizes import Sizes
from rusd.store.watch.encoding import encode_event
from rusd.store.watch.history import History, Record

EVENT_BYTES: Final = 176
"""The memory overhead of an excerpt, excluding its encoded bytes."""

_STALE_FACTOR: Final = 4
"""A full cache is emptied once the events that it has refused are this many times its size."""


class Excerpts:
    """The cache of excerpts, which is limited to ``Sizes.excerpts_bytes``, or to one larger event."""

    def __init__(self, sizes: Sizes) -> None:
        self._limit: int = sizes.excerpts_bytes
        # The keys are the records' ids, because a Record need not be hashable.
        self._plain: dict[int, bytes] = {}
        self._with_previous: dict[int, bytes] = {}
        self._records: list[Record] = []  # keeps the ids in use
        self._pieces: dict[tuple[int, int, int], bytes] = {}
        self._piece_bytes = self._refused_bytes = 0
        self.held = 0
        """The memory used by all excerpts, in bytes."""

    def of(self, prev_kv: bool) -> dict[int, bytes]:
        """Return the events with or without previous values, by the ``id()`` of their records."""
        return self._with_previous if prev_kv else self._plain

    def encode(self, record: Record, history: History, prev_kv: bool) -> bytes:
        """Encode an event that is not cached, and store it if there is room."""
        field = encode_event(record, history, prev_kv)
        size = len(field) + EVENT_BYTES
        if self.held + size > self._limit:
            self._refused_bytes += size
            if self._refused_bytes <= _STALE_FACTOR * self._limit:
                return field
            self.clear()
        (self._with_previous if prev_kv else self._plain)[id(record)] = field
        self._records.append(record)
        self.held += size
        return field

    def share(self, piece: bytes, revision: int, offset: int) -> bytes:
        """Return the equal piece of another watcher's response if there is one, or else ``piece``.

        It begins at ``offset`` in a response whose first event has ``revision``.  Without this, a thousand
        watchers of a transaction would hold a thousand copies.  The pieces have a limit of their own.
        """
        key = revision, offset, len(piece)
        known = self._pieces.get(key)
        if known is not None and known == piece:
            return known
        if self._piece_bytes + len(piece) > self._limit:
            self._pieces, self._piece_bytes = {}, 0
        self._pieces[key] = piece
        self._piece_bytes += len(piece)
        return piece

    def clear(self) -> None:
        """Drop all excerpts.  Call this after a compaction, because it removes previous values."""
        self._plain.clear()
        self._with_previous.clear()
        self._records.clear()
        self.held = self._refused_bytes = 0

    def check(self, history: History) -> None:
        """Check the sizes, and encode each event again.  Raises :class:`AssertionError`."""
        fields = [*self._plain.values(), *self._with_previous.values()]
        assert self.held == sum(map(len, fields)) + EVENT_BYTES * len(fields), "the memory of the excerpts"
        assert self.held <= self._limit or len(fields) == 1, "too many excerpts"
        records = {id(record): record for record in self._records}
        for prev_kv in (False, True):
            for number, field in self.of(prev_kv).items():
                assert field == encode_event(records[number], history, prev_kv), "an excerpt is stale"

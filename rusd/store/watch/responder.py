"""Turns a watcher's changes into responses.  All events leave through :class:`Responder`."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final  # noqa: TID251

from rusd.store.watch.encoding import (
    STEP_BYTES,
    Message,
    encode_event,
    event_responses,
    fragment_room,
    message_of,
)
from rusd.store.watch.history import Record
from rusd.store.watch.watcher import Notify, Watcher

if TYPE_CHECKING:
    from rusd.store.watch.hub import WatchHub

_DUE: Final = Notify.DUE

_CACHED_BYTES: Final = STEP_BYTES // 4
"""Adding a cached event to a response takes as long as copying this many bytes."""

_SHARED_BYTES: Final = 64 << 10
"""The clients' memory limit notices only buffers of this size that are shared."""


class EventOrderError(Exception):
    """A response would have repeated or skipped events, because of a bug.  The stream must be closed."""


class Responder:
    """Builds the responses with events for one stream, and advances its watchers.

    If a watch was created with ``fragment``, its responses are split if they reach ``max_response_bytes``.
    ``header(revision)`` returns the encoded ``header`` field.
    """

    __slots__ = ("_header", "_hub", "max_response_bytes")

    def __init__(self, hub: WatchHub, header: Callable[[int], bytes], max_response_bytes: int) -> None:
        self._hub = hub
        self._header = header
        self.max_response_bytes = max_response_bytes

    def single(self, watcher: Watcher, record: Record, follows: int, is_shared: bool) -> Message:
        """Return the response for a revision with one event.  Nearly all responses take this path.

        ``is_shared`` says whether other watchers may need the same event.
        """
        hub, revision, prev_kv = self._hub, record.mod_revision, watcher.prev_kv
        self._advance(watcher, follows, revision, revision + 1, 1)
        if is_shared:
            excerpts = hub.excerpts
            field = excerpts.of(prev_kv).get(id(record)) or excerpts.encode(record, hub.history, prev_kv)
        else:
            field = encode_event(record, hub.history, prev_kv)
        return message_of(self._header(revision) + watcher.id_field, field)

    def begin(self, watcher: Watcher, follows: int, header_revision: int) -> UnfinishedResponse:
        """Return an empty response for any number of events."""
        piece_bytes = self._hub.sizes.piece_bytes
        if watcher.fragment:
            head = self._header(header_revision) + watcher.id_field
            piece_bytes = fragment_room(head, self.max_response_bytes)
        return UnfinishedResponse(self._hub, watcher, follows, piece_bytes)

    def finish(self, response: UnfinishedResponse, end: int, header_revision: int) -> list[Message]:
        """Return the messages for ``response``, which has all unsent events before the revision ``end``."""
        watcher = response.watcher
        self._advance(watcher, response.follows, response.first or end, end, response.events)
        if not response.events:
            return []
        limit = self.max_response_bytes if watcher.fragment else 0
        return event_responses(self._header(header_revision) + watcher.id_field, response.pieces(), limit)

    def _advance(self, watcher: Watcher, follows: int, first: int, end: int, events: int) -> None:
        """Record that the events in the revisions from ``first`` to ``end`` (exclusive) are being sent.

        This is the only method that moves a watcher.  ``follows`` is the revision of the watcher's event
        before these, which must have been sent.  Raises :class:`EventOrderError`.
        """
        if not follows < watcher.next <= first <= end:
            raise EventOrderError(
                f"watch {watcher.id} is at revision {watcher.next}, but its response has the revisions from "
                f"{first} to {end - 1}, and follows revision {follows}"
            )
        watcher.next = end
        self._hub.events_sent += events
        if watcher.notify is _DUE and events:
            watcher.notify = Notify.SKIP_ONE


class UnfinishedResponse:
    """One watcher's next response, which may take many time slices to encode.

    The events are concatenated into pieces of ``piece_bytes``, never into one large byte string.  If the
    watcher asked for fragments, each piece becomes a fragment.
    """

    def __init__(self, hub: WatchHub, watcher: Watcher, follows: int, piece_bytes: int) -> None:
        self.watcher = watcher
        self.follows = follows
        self.first = self.last = 0  # the revisions of the first and the latest event
        self.revisions = self.events = self.size = 0
        self._hub = hub
        self._piece_bytes = piece_bytes
        self._pieces: list[bytes] = []
        self._fields: list[bytes] = []  # the events after the last piece
        self._piece_start = 0  # the size of the pieces
        self._changes: Sequence[Record] = ()
        self._taken = 0  # how many of these are encoded

    @property
    def waiting_revision(self) -> int:
        """The revision of the next change to encode, or 0 if :meth:`feed` must be called first."""
        return self._changes[self._taken].mod_revision if self._taken < len(self._changes) else 0

    def feed(self, changes: Sequence[Record]) -> None:
        """Provide the watcher's next changes, once the previous ones are encoded."""
        self._changes, self._taken = changes, 0

    def left_over(self) -> Sequence[Record]:
        """Return the changes that are not encoded."""
        return self._changes[self._taken :]

    def is_full(self, max_bytes: int) -> bool:
        """Return whether the response must end after its latest revision."""
        return self.size >= max_bytes or self.revisions >= self._hub.sizes.batch_revisions

    def encode(self, max_steps: int, max_bytes: int) -> int:
        """Encode changes until about ``max_steps`` are spent or the response is full.  Return the steps.

        The loop uses local variables and no calls for a cached event, because it runs for each watcher.
        """
        hub, prev_kv = self._hub, self.watcher.prev_kv
        cached, max_revisions = hub.excerpts.of(prev_kv), hub.sizes.batch_revisions
        size, last, revisions = self.size, self.last, self.revisions
        fields, piece_end = self._fields, self._piece_start + self._piece_bytes
        changes, number, work = self._changes, self._taken, STEP_BYTES * max_steps
        self.first = self.first or self.waiting_revision
        while number < len(changes) and work > 0:
            record = changes[number]
            if record.mod_revision != last:
                if size >= max_bytes or revisions >= max_revisions:  # as in is_full()
                    break
                last, revisions = record.mod_revision, revisions + 1
            field = cached.get(id(record))
            if field is None:
                field = hub.excerpts.encode(record, hub.history, prev_kv)
                work -= STEP_BYTES
            length = len(field)
            if size + length > piece_end and fields:
                self._end_piece()
                self._piece_start, piece_end = size, size + self._piece_bytes
            fields.append(field)
            size += length
            work -= length + _CACHED_BYTES
            number += 1
        self.events += number - self._taken
        self.size, self.last, self.revisions, self._taken = size, last, revisions, number
        return max_steps - work // STEP_BYTES

    def pieces(self) -> list[bytes]:
        """Return the encoded events."""
        self._end_piece()
        return self._pieces

    def _end_piece(self) -> None:
        if self._fields:
            piece = b"".join(self._fields)
            if len(self._fields) > 1 and len(piece) >= _SHARED_BYTES and self._hub.watcher_count > 1:
                piece = self._hub.excerpts.share(piece, self.first, self._piece_start)
            self._pieces.append(piece)
            self._fields.clear()

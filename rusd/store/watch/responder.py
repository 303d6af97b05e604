"""Turns a watcher's events into responses: one message, or several if it asked for fragments."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from rusd.store.watch.encoding import Event, Message, event_responses, huge_responses
from rusd.store.watch.watcher import Notify, Watcher

if TYPE_CHECKING:
    from rusd.store.watch.hub import WatchHub

_DUE: Final = Notify.DUE


class Responder:
    """Builds the responses for one watch stream.

    If a watch was created with ``fragment``, its responses are split if they reach ``max_response_bytes``.
    The ``header`` arguments are encoded ``header`` fields.
    """

    __slots__ = ("_hub", "max_response_bytes")

    def __init__(self, hub: WatchHub, max_response_bytes: int) -> None:
        self._hub = hub
        self.max_response_bytes = max_response_bytes

    def is_large(self, watcher: Watcher, events: Sequence[Event]) -> bool:
        """Return whether ``events`` would be slow to encode because their previous values are large."""
        if not watcher.prev_kv:
            return False
        previous = (self._hub.history.previous(event.record) for event in events)
        size = sum(len(record.event_field) for record in previous if record is not None)
        return size > self._hub.sizes.large_previous_bytes

    def single(self, watcher: Watcher, header: Callable[[int], bytes], event: Event) -> bytes:
        """Build the response for a single-event revision.  Nearly all responses take this path."""
        hub = self._hub
        hub.events_sent += 1
        if watcher.notify is _DUE:
            watcher.notify = Notify.SKIP_ONE
        return event.response(hub.history, header, watcher.id_field, watcher.prev_kv)

    def published(self, watcher: Watcher, header: bytes, events: Sequence[Event]) -> Sequence[bytes]:
        """Return the responses for one revision's events."""
        history = self._hub.history
        fields = [event.field(history, watcher.prev_kv) for event in events]
        return self.encoded(watcher, header, fields)

    def encoded(self, watcher: Watcher, header: bytes, fields: Sequence[bytes]) -> list[bytes]:
        """Return the responses for events that are already encoded."""
        self._count(watcher, len(fields))
        limit = self.max_response_bytes if watcher.fragment else 0
        return event_responses(header + watcher.id_field, fields, limit)

    def joined(self, watcher: Watcher, header: bytes, pieces: Sequence[bytes], count: int) -> list[Message]:
        """Return the responses for events that are already encoded and concatenated into ``pieces``.

        ``count`` is the number of events.
        """
        self._count(watcher, count)
        limit = self.max_response_bytes if watcher.fragment else 0
        return huge_responses(header + watcher.id_field, pieces, limit)

    def _count(self, watcher: Watcher, events: int) -> None:
        self._hub.events_sent += events
        if watcher.notify is _DUE:
            watcher.notify = Notify.SKIP_ONE

"""Encodes the responses for a revision that is too large for one time slice.

The changes come from the revision's publication, not from the history.  So a compaction doesn't cancel
the watchers, and doesn't wait for them.
"""

from __future__ import annotations

from collections.abc import Sequence

from rusd.base.sizes import Sizes
from rusd.store.watch.encoding import STEP_BYTES, Event, Message
from rusd.store.watch.history import History, Record
from rusd.store.watch.matching import Matcher
from rusd.store.watch.responder import Responder, UnfinishedResponse
from rusd.store.watch.watcher import DELETES, PUTS, Watcher, WatcherState


class LargeRevision:
    """Builds one response for each of ``watchers``, which are live, from the ``records`` of one revision."""

    def __init__(self, records: Sequence[Record], watchers: Sequence[Watcher], sizes: Sizes) -> None:
        self.revision = records[0].mod_revision
        self.held = 0
        """The total size of the unfinished responses, in bytes."""
        self._records = records
        self._position = 0
        self._sizes = sizes
        self._responses = {watcher: UnfinishedResponse() for watcher in reversed(watchers)}  # for popitem()
        self._matcher: Matcher[Watcher] = Matcher()
        for watcher in watchers:
            self._matcher.add(watcher.key, watcher.range_end, watcher)

    @property
    def is_sent(self) -> bool:
        """Whether all responses have been taken."""
        return not self._responses

    def collect(self, history: History, responder: Responder, room: int) -> None:
        """Encode the events that fit into one time slice.

        If the responses outgrow ``room`` bytes, some watchers are left out.  Their ``next`` stays as it is,
        so the stream starts another pass for them.
        """
        if self._position == len(self._records):
            return
        while self.held > max(room, self._sizes.held_bytes) and len(self._responses) > 1:
            watcher, response = self._responses.popitem()
            self._matcher.remove(watcher.key, watcher.range_end, watcher)
            self.held -= response.held
        steps: int = self._sizes.catch_up_steps
        for record in self._records[self._position : self._position + steps]:
            self._position += 1
            steps -= 1
            event, kind = Event(record), DELETES if record.tombstone else PUTS
            for watcher in self._matcher.find(record.key):
                if watcher.accepts & kind:
                    field = event.field(history, watcher.prev_kv)
                    self._responses[watcher].add_event(field, responder.piece_bytes(watcher))
                    self.held += len(field)
                    steps -= 1 + len(field) // STEP_BYTES
            if steps <= 0:
                return

    def take(self, responder: Responder, header: bytes, budget: int) -> list[Message]:
        """Return about ``budget`` bytes of the responses, or none if they are not complete yet."""
        messages: list[Message] = []
        while self._responses and self._position == len(self._records) and budget > 0:
            watcher, response = self._responses.popitem()
            size = response.held
            self.held -= size
            if watcher.state is WatcherState.LIVE:  # it may have been cancelled in the meantime
                response.end_revision(self._sizes.piece_bytes)
                messages += response.take(responder, watcher, header)
                watcher.next = self.revision + 1
            budget -= size
        return messages

"""Reads the history for watchers that are behind.

A watcher first copies the events that other watchers of its range have cached
(:mod:`rusd.store.watch.excerpts`).  If it needs more, it reads the history and caches the result as an
excerpt.  But each stream does this only once per revision.  Its other watchers share a single pass through
the history, called the *walk*.  So if a client reconnects with watches on a thousand different keys, the
history is read twice, not a thousand times.

The walk runs in slices, so that the server can do other work in between.  Each slice reads a limited number
of changes and returns a limited number of bytes.  It first checks whether a compaction has deleted changes
that a watcher still needs.

Events are collected per watcher, into responses of up to 1000 revisions.  etcd does not limit their size, so
a client that accepts only 4 MiB fails on a large backlog.  That client must fail with rusd too, or its tests
would be misleading.  So a response ends early only if the stream runs out of buffer space, or if etcd would
not have batched its revisions (``Watcher.buffered``).  As a large response grows, its events are concatenated
into several pieces, never into a single byte string.

All events from a revision go in the same response, unless the client asked for fragments.  A revision can
have a million changes, so a slice may end in the middle of one.

When the walk reaches the current revision, the watchers become live before any other task runs.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain, islice
from typing import Final

from rusd.base.sizes import SIZES, Sizes
from rusd.store.watch.encoding import STEP_BYTES, Event, Message, control_response, message_size
from rusd.store.watch.excerpts import Excerpts
from rusd.store.watch.history import History, Record
from rusd.store.watch.matching import Matcher
from rusd.store.watch.responder import Responder, UnfinishedResponse
from rusd.store.watch.watcher import DELETES, PUTS, Watcher, WatcherState

COPY_STEPS: Final = 4
"""The fixed cost in steps of copying cached events to a watcher, in addition to the cost per event."""

COPIED_PER_STEP: Final = 50
"""How many cached events can be copied for the cost of one step."""


class CatchUp:
    """Replays the history for a stream's lagging watchers.

    ``responder`` turns events into messages.  ``header(revision)`` returns the encoded header field.
    """

    __slots__ = (
        "_batches",
        "_copying",
        "_cursor",
        "_excerpts",
        "_grown",
        "_header",
        "_matcher",
        "_newcomers",
        "_open",
        "_read_to",
        "_responder",
        "_room",
        "_sizes",
        "_slice_steps",
        "_sub",
        "held",
        "steps",
    )

    def __init__(
        self,
        responder: Responder,
        header: Callable[[int], bytes],
        sizes: Sizes = SIZES,
        excerpts: Excerpts | None = None,
    ) -> None:
        self.steps = 0
        """The amount of work done by the last call to :meth:`step`."""
        self.held = 0
        """The total size of all unfinished responses, in bytes."""
        self._sizes = sizes
        self._slice_steps: int = sizes.catch_up_steps
        self._responder = responder
        self._header = header
        self._excerpts = Excerpts(sizes) if excerpts is None else excerpts
        self._copying: dict[
            Watcher, UnfinishedResponse
        ] = {}  # not part of the walk.  Only the first batch has events
        self._read_to = 0  # this stream makes no more excerpts of earlier revisions
        self._batches: dict[Watcher, UnfinishedResponse] = {}  # the watchers taking part in the walk
        self._matcher: Matcher[Watcher] = Matcher()
        # The next change to be read is number `_sub` of revision `_cursor`.  A watcher whose `next` is larger
        # than the cursor ignores the changes before it.
        self._cursor = 0
        self._sub = 0
        self._open: dict[Watcher, None] = {}  # watchers with events from the revision at the cursor
        self._newcomers: dict[Watcher, UnfinishedResponse] = {}  # added while a revision was half read
        self._grown = 0  # bytes that the walk has collected since the last _flush_or_join call
        self._room = 0  # the limit on `held` in the current slice

    def __len__(self) -> int:
        return len(self._copying) + len(self._batches) + len(self._newcomers)

    def add(self, watcher: Watcher) -> None:
        """Add a watcher that needs the changes from ``watcher.next`` on."""
        watcher.state = WatcherState.CATCHING_UP
        self._copying[watcher] = UnfinishedResponse()

    def _join_walk(self, watcher: Watcher, batch: UnfinishedResponse) -> None:
        if self._sub and self._batches:
            self._newcomers[watcher] = batch  # the walk can't rewind until the revision is complete
            return
        if not self._batches:
            self._cursor, self._sub = watcher.next, 0
        elif watcher.next < self._cursor:
            # Rewind the walk for the new watcher.  The others must not receive duplicates.
            for other in self._batches:
                other.next = max(other.next, self._cursor)
            self._cursor = watcher.next
        self._batches[watcher] = batch
        self._matcher.add(watcher.key, watcher.range_end, watcher)

    def remove(self, watcher: Watcher) -> None:
        """Remove ``watcher`` and drop its unfinished response."""
        for outside in (self._copying, self._newcomers):
            if watcher in outside:
                self.held -= outside.pop(watcher).held
                return
        self._matcher.remove(watcher.key, watcher.range_end, watcher)
        self.held -= self._batches.pop(watcher).held
        self._open.pop(watcher, None)
        if not self._batches:
            self._begin_revision(self._cursor)  # again, for the newcomers

    def step(
        self, history: History, current: int, compacted: int, budget: int, room: int = 0
    ) -> tuple[list[Message], list[Watcher]]:
        """Read one slice of the history.  Return the messages to send and the watchers that caught up.

        The caller must make these watchers live immediately.  ``current`` is the store's revision, and
        ``compacted`` is the oldest revision that still has all its changes.  The messages total about
        ``budget`` bytes.  Even if there are none, there may be more to read.  Large responses end early once
        the unfinished responses total ``room`` bytes (see :attr:`held`).
        """
        messages: list[Message] = []
        done: list[Watcher] = []
        self.steps = 0
        self._room = room
        if self._copying:
            done = self._copy_some(history, current, compacted, budget, messages)
            if not self._batches:
                return messages, done
            budget -= sum(map(message_size, messages))
            if self.steps >= self._slice_steps or budget <= 0:
                return messages, done
        if self._cursor < compacted:
            self._pass_compaction(history, current, messages)
        if self._batches and self._cursor <= current:
            self._read(history, current, budget, messages)
        if self._cursor > current:
            done += self._finish(current, messages)
        self.steps = max(self.steps, self._slice_steps)
        return messages, done

    # -- copying from excerpts ----------------------------------------------

    def _copy_some(
        self, history: History, current: int, compacted: int, budget: int, messages: list[Message]
    ) -> list[Watcher]:
        """Build one response per watcher from cached events, until the slice's budget is used up.

        Returns the watchers that have caught up.
        """
        done: list[Watcher] = []
        for watcher in list(islice(self._copying, self._sizes.leaving_at_once)):
            if self.steps >= self._slice_steps or budget <= 0:
                break
            self.steps += COPY_STEPS
            batch = self._copying[watcher]
            first = _first_whole_revision(watcher, history) if watcher.next < compacted else compacted
            if watcher.next < first:
                self._send(watcher, batch, current, messages)
                self._drop(watcher, first, messages)
            elif not self._fill(watcher, batch, history, current):
                del self._copying[watcher]
                self._join_walk(watcher, batch)
                self._grown += batch.size
                if self._grown >= self._sizes.held_bytes:
                    self._flush_or_join(current, messages)
                    break
            elif watcher.next > current or self._is_full(watcher, batch):
                budget -= batch.size
                self._send(watcher, batch, current, messages)
                del self._copying[watcher]
                if watcher.next > current:
                    done.append(watcher)
                else:
                    self._copying[watcher] = batch  # move to the back of the queue
        return done

    def _fill(self, watcher: Watcher, batch: UnfinishedResponse, history: History, current: int) -> bool:
        """Add cached events to ``batch`` until it is complete or the slice's budget is used up.

        Returns False if the watcher can continue only by joining the shared pass through the history.
        """
        sizes = self._sizes
        while watcher.next <= current and not self._is_full(watcher, batch):
            excerpt = self._excerpts.find(watcher)
            if excerpt is None or excerpt.end == watcher.next:
                if watcher.next < self._read_to:
                    return False
                excerpt, steps = self._excerpts.read(watcher, history, current)
                self.steps += steps
                self._read_to = excerpt.end
                if excerpt.end == watcher.next:  # this revision is too large for one slice
                    return False
            fields, revisions, size, watcher.next = excerpt.copy(
                watcher.next, sizes.batch_revisions - batch.revisions, sizes.piece_bytes
            )
            batch.add(fields, size, revisions, sizes.piece_bytes)
            self.held += size
            self.steps += len(fields) // COPIED_PER_STEP + size // STEP_BYTES
            if self.steps >= self._slice_steps:
                break
        return True

    def _is_full(self, watcher: Watcher, batch: UnfinishedResponse) -> bool:
        if batch.revisions >= self._sizes.batch_revisions:
            return True
        return bool(batch.size >= self._sizes.batch_bytes and (watcher.buffered or self.held >= self._room))

    # -- the walk -----------------------------------------------------------

    def _pass_compaction(self, history: History, current: int, messages: list[Message]) -> None:
        """Drop the watchers that need compacted changes, and resume at the compact revision."""
        compacted = history.compact_revision
        self._drop_overtaken(history, current, messages)
        if self._sub and self._cursor < compacted:  # the watchers that were reading it have been dropped
            self._end_revision(compacted, current, messages)
        self._drop_overtaken(history, current, messages)  # those that were newcomers until now
        self._cursor = max(self._cursor, compacted)

    def _drop_overtaken(self, history: History, current: int, messages: list[Message]) -> None:
        for watcher in list(self._batches):
            first = _first_whole_revision(watcher, history)
            if max(watcher.next, self._cursor) < first:
                self._flush(watcher, current, messages)
                self._drop(watcher, first, messages)

    def _drop(self, watcher: Watcher, compacted: int, messages: list[Message]) -> None:
        self.remove(watcher)
        watcher.state = WatcherState.OVERTAKEN
        # As in etcd, the header's revision is 0 and there is no reason.  Clients look at compact_revision.
        messages.append(
            control_response(self._header(0), watcher.id, canceled=True, compact_revision=compacted)
        )

    def _read(self, history: History, current: int, budget: int, messages: list[Message]) -> None:
        made = 0
        while self.steps < self._slice_steps:
            wanted = self._slice_steps - self.steps
            records = history.changes_since(self._cursor, self._sub, current, wanted)
            for record in records:
                if record.mod_revision != self._cursor:
                    before = len(messages)
                    self._end_revision(record.mod_revision, current, messages)
                    made += sum(map(message_size, messages[before:]))
                    if made >= budget or record.mod_revision != self._cursor:  # for a newcomer
                        return
                self.steps += self._collect(history, record, current, messages)
                self._sub = record.sub + 1
                if self.steps >= self._slice_steps:
                    return
            if len(records) < wanted:
                self._end_revision(current + 1, current, messages)
                return

    def _collect(self, history: History, record: Record, current: int, messages: list[Message]) -> int:
        """Add one change to the responses of all matching watchers.  Return the cost in steps."""
        steps = 1
        watchers = self._matcher.find(record.key)
        if not watchers:
            return steps
        revision = record.mod_revision
        event = Event(record)
        kind = DELETES if record.tombstone else PUTS
        for watcher in watchers:
            if watcher.next > revision or not watcher.accepts & kind:
                continue
            batch = self._batches[watcher]
            if not batch.open_events:
                if self._is_full(watcher, batch):
                    self._send(watcher, batch, current, messages)
                self._open[watcher] = None
            field = event.field(history, watcher.prev_kv)
            size = len(field)
            batch.add_event(field, self._responder.piece_bytes(watcher))
            self.held += size
            self._grown += size
            steps += 1 + size // STEP_BYTES
        return steps

    def _end_revision(self, next_revision: int, current: int, messages: list[Message]) -> None:
        """Complete the revision at the cursor, and continue with ``next_revision``."""
        for watcher in self._open:
            self._batches[watcher].end_revision(self._sizes.piece_bytes)
        self._open.clear()
        self._begin_revision(next_revision)
        if self._grown >= self._sizes.held_bytes:
            self._flush_or_join(current, messages)

    def _begin_revision(self, revision: int) -> None:
        self._cursor, self._sub = revision, 0
        newcomers, self._newcomers = self._newcomers, {}
        for watcher, batch in newcomers.items():
            self._join_walk(watcher, batch)

    def _flush_or_join(self, current: int, messages: list[Message]) -> None:
        """Send the buffered responses early, or concatenate their events, if they have grown too large.

        This keeps them within the buffer limit, and ensures that they can be sent in one slice.
        """
        self._grown = 0
        batches = [*self._batches.values(), *self._newcomers.values()]
        if (
            self.held >= self._room
            or sum([len(batch.pieces) for batch in batches]) >= self._sizes.held_pieces
        ):
            self._flush_all(current, messages)
        elif sum([batch.loose_bytes for batch in batches]) >= self._sizes.held_bytes:
            for batch in batches:
                batch.join()

    def _flush(self, watcher: Watcher, header_revision: int, messages: list[Message]) -> None:
        """Send the complete revisions that have been collected from the history for ``watcher``."""
        self._send(watcher, self._batches[watcher], header_revision, messages)

    def _send(
        self, watcher: Watcher, batch: UnfinishedResponse, header_revision: int, messages: list[Message]
    ) -> None:
        if not batch.events:
            return
        watcher.buffered = max(0, watcher.buffered - batch.revisions)
        self.held -= batch.size
        messages += batch.take(self._responder, watcher, self._header(header_revision))

    def _flush_all(self, header_revision: int, messages: list[Message]) -> None:
        for watcher, batch in chain(self._batches.items(), self._newcomers.items()):
            self._send(watcher, batch, header_revision, messages)

    def _finish(self, current: int, messages: list[Message]) -> list[Watcher]:
        """Flush all responses, then remove and return the watchers that have caught up.

        ``Sizes.leaving_at_once`` limits how many are returned per call.
        """
        self._flush_all(current, messages)
        done = list(islice(self._batches, self._sizes.leaving_at_once))
        for watcher in done:
            self.remove(watcher)
            watcher.next = max(watcher.next, self._cursor)
        return done

    def check(self) -> None:
        """Check the invariants.  Raises :class:`AssertionError`."""
        self._matcher.check()
        batches = [*self._batches.values(), *self._newcomers.values(), *self._copying.values()]
        assert self.held == sum(batch.held for batch in batches)
        assert self._sub or not (self._open or self._newcomers), "open events, but no revision is half read"
        assert self._batches or not self._newcomers
        for watcher, batch in self._batches.items():
            assert watcher.state is WatcherState.CATCHING_UP
            assert watcher in self._matcher.find(watcher.key)
            assert batch.loose_bytes == sum(map(len, batch.fields))
            assert batch.size == batch.loose_bytes + sum(map(len, batch.pieces))
            assert batch.open_bytes == sum(map(len, batch.open_fields))
            assert watcher in self._open or not (batch.open_fields or batch.open_pieces)
        for watcher in [*self._newcomers, *self._copying]:
            assert watcher.state is WatcherState.CATCHING_UP
        assert not any(batch.events for batch in islice(self._copying.values(), 1, None))


def _first_whole_revision(watcher: Watcher, history: History) -> int:
    return history.first_whole_revision_of(watcher.key, watcher.range_end)

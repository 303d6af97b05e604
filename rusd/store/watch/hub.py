"""The watch hub, which routes each new revision to the matching watchers.

The state machine calls :meth:`WatchHub.publish` as soon as a revision becomes visible, before any other task
runs.  The hub finds the matching watchers, and gives their streams a reference to the events to send
(:mod:`rusd.store.watch.publication`).  Nothing is encoded or sent here, because that would delay the write.
Watchers that don't match cost nothing.

Measured on two shared cores with Python 3.11 and 256-byte values:

* A write that matches none of 10,000 single-key watchers and 1,000 prefix watchers costs 1.6 µs here.
* Encoding and pulling a delivery costs 2.1 µs with 1,000 streams and 0.8 µs with one stream.
* An idle watcher uses 0.6 kB, or 1.2 kB with its own stream (``tests/store/watch/test_memory.py``).
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import CHEAP, Steps, TimeBudget
from rusd.store.watch.excerpts import Excerpts
from rusd.store.watch.history import History, Record
from rusd.store.watch.index import Block, Discard, HistoryIndex, block_changes, free
from rusd.store.watch.matching import Matcher
from rusd.store.watch.publication import (
    MAX_BYTES,
    MAX_DELIVERIES,
    POINTER_BYTES,
    Delivery,
    Publication,
    Recent,
    Reserve,
    size_of,
)
from rusd.store.watch.stream import WatchStream
from rusd.store.watch.watcher import DELETES, PUTS, Watcher, WatcherState

DEFAULT_MAX_RESPONSE_BYTES: Final = 1572864 + (512 << 10)
"""The size at which responses are split into fragments: etcd's default ``max-request-bytes`` plus 512 kB."""

_SENT_BYTES_PER_RECORD: Final = 2048
"""Sending this many bytes to a watcher costs as much as one record."""

_MAX_CHARGED_WATCHERS: Final = 32
"""A write is charged for at most this many watchers, which limits how much a crowd slows the writers."""


class WatchHub:
    """Tracks a server's watch streams and distributes new revisions to them.

    ``history`` is the store.  When its current or compacted revision changes, :meth:`publish` or
    :meth:`compacted` must be called before any other task runs.  ``discard`` frees a long list.

    A server takes the limits for unsent revisions from ``sizes``.  A test can pass ``max_deliveries`` or
    ``max_bytes`` instead.  These limits are strict, because the hub then uses no reserve
    (:mod:`rusd.store.watch.publication`).
    """

    def __init__(
        self,
        history: History,
        *,
        max_deliveries: int | None = None,
        max_bytes: int | None = None,
        sizes: Sizes = SIZES,
        discard: Discard = list.clear,
    ) -> None:
        self.sizes = sizes
        self.history = history
        self.current_revision = history.current_revision
        self.compact_revision = history.compact_revision
        self.streams: dict[WatchStream, None] = {}
        self.watcher_count = 0
        self.slow_watcher_count = 0
        self.events_sent = 0
        self.excerpts = Excerpts(sizes)
        self.index = HistoryIndex(sizes, discard)
        self._live: Matcher[Watcher] = Matcher()
        self._discard = discard
        self._reserve = Reserve(sizes.reserve_bytes, discard)
        reserve: Reserve | None = None
        if max_deliveries is None and max_bytes is None:
            max_deliveries, max_bytes, reserve = sizes.unsent_deliveries, sizes.unsent_bytes, self._reserve
        else:  # strict limits, for tests
            max_deliveries = MAX_DELIVERIES if max_deliveries is None else max_deliveries
            max_bytes = MAX_BYTES if max_bytes is None else max_bytes
        self._recent = Recent(max_deliveries, max_bytes, discard, reserve)
        # A large revision has its own limit, or the next small one would displace it.  The revisions behind
        # it get more room too, because they wait for the server, and not only for the client.
        self._large = Recent(max_deliveries, sizes.large_revisions_bytes, discard, reserve)
        self._behind_large = Recent(max_deliveries, sizes.large_revisions_bytes // 2, discard, reserve)
        self._unsent = (self._recent, self._large, self._behind_large, self._reserve)
        self._joined: dict[Watcher, None] | None = None  # became live while publish_steps() runs

    @property
    def stream_count(self) -> int:
        """The number of open streams."""
        return len(self.streams)

    @property
    def pending_count(self) -> int:
        """The number of deliveries still waiting to be sent, across all streams."""
        return sum([recent.deliveries for recent in self._unsent])

    def open_stream(
        self,
        wake: Callable[[], None],
        *,
        header_prefix: Callable[[int], bytes],
        max_response_bytes: int = DEFAULT_MAX_RESPONSE_BYTES,
    ) -> WatchStream:
        """Return a new stream with no watchers.

        ``wake`` is called when there is output.  It is not called again until
        :meth:`WatchStream.pull` has returned all of it.  It must not call ``pull`` itself.
        ``header_prefix(revision)`` returns the encoded ``header`` field.  It must be the same function
        for all streams, because they share responses.  If a watch was created with ``fragment``, its
        responses are split if they reach ``max_response_bytes``.
        """
        stream = WatchStream(self, wake, header_prefix, max_response_bytes)
        self.streams[stream] = None
        return stream

    def publish(self, revision: int, records: Sequence[Record]) -> int:
        """Notify the matching watchers of the new current ``revision``, whose changes are ``records``.

        Returns the cost of sending the events, in records.  If the state machine ignored that cost, it would
        apply large values faster than the server can send them to several watchers.

        Raises :class:`ValueError` if a revision was skipped.
        """
        if revision != self.current_revision + 1:
            raise ValueError(f"revision {revision} published after {self.current_revision}")
        self.current_revision = revision
        if not self.watcher_count:
            return 0
        if len(records) == 1:  # nearly always
            hits = self._hits_of_one(revision, records[0])
            return self._deliver(revision, size_of(records), hits) if hits else 0
        found: dict[Watcher, list[Record]] = {}
        matched: list[Record] = []
        for record in records:
            hits = self._hits_of_one(revision, record)
            if hits:
                matched.append(record)
            for watcher, _, _ in hits:
                found.setdefault(watcher, []).append(record)
        if not found:
            return 0
        size = size_of(matched) + POINTER_BYTES * sum(map(len, found.values()))
        hits = [(each, changes, each.last_hit) for each, changes in found.items()]
        return self._deliver(revision, size, hits)

    def is_long(self, changes: int) -> bool:
        """Return whether a revision with this number of changes should be published in steps."""
        return changes * self.watcher_count > self.sizes.long_publication and changes > 1

    def publish_steps(
        self, revision: int, records: Sequence[Record], budget: TimeBudget
    ) -> Steps[Callable[[], None]]:
        """Incremental version of :meth:`publish`, for revisions with many changes.

        The steps run before ``revision`` becomes current.  They return a callback, which must be called as
        soon as it does, before any other task runs.  A watcher that matches many of the changes gets no list
        of its own, and finds them in blocks that all watchers share (:mod:`rusd.store.watch.index`).
        """
        self._joined = {}
        found: dict[Watcher, list[Record]] = {}
        firsts: dict[Watcher, int] = {}  # the position of each watcher's first change
        lasts: dict[Watcher, int] = {}  # and of its last, if it has many
        events = size = 0
        for position, record in enumerate(records if self.watcher_count else ()):  # see also `_joined`
            watchers = self._live.find(record.key)
            budget.left -= 0.5 + len(watchers) / CHEAP
            kind, is_listed = DELETES if record.tombstone else PUTS, False
            for watcher in watchers:
                if watcher in lasts:
                    lasts[watcher] = position
                elif watcher.accepts & kind and watcher.next <= revision:
                    budget.left -= 0.5
                    found.setdefault(watcher, []).append(record)
                    firsts.setdefault(watcher, position)
                    events, is_listed = events + 1, True
                    if len(found[watcher]) > self.sizes.many_events or events > self._recent.max_deliveries:
                        lasts[watcher] = position
                        events -= len(found.pop(watcher))
            if is_listed:
                size += size_of((record,))
            if budget.left <= 0:
                yield
        # A compaction empties the store's list.  Copy it in any case, because a watcher can still join.
        blocks: list[Block] = []
        all_bytes, length = 0, block_changes(self.sizes)
        for start in range(0, len(records), length):
            changes = list(records[start : start + length])
            blocks.append(Block(changes, (revision, changes[-1].sub + 1)))
            for page in range(0, len(changes), budget.page):
                all_bytes += size_of(changes[page : page + budget.page])
                if budget.spend(min(budget.page, len(changes) - page) / CHEAP):
                    yield
        many = {each: slice(firsts[each] // length, last // length + 1) for each, last in lasts.items()}
        lists = POINTER_BYTES * events
        return partial(self._end_publication, found, size + lists, many, blocks, all_bytes + lists)

    def _end_publication(
        self,
        found: dict[Watcher, list[Record]],
        found_bytes: int,
        many: dict[Watcher, slice],
        blocks: list[Block],
        blocks_bytes: int,
    ) -> None:
        joined, self._joined = self._joined or {}, None
        self.current_revision = revision = self.current_revision + 1
        live = WatcherState.LIVE  # others were cancelled in the meantime
        hits: list[Delivery] = [
            (watcher, changes, watcher.last_hit)
            for watcher, changes in found.items()
            if watcher.state is live and watcher not in joined
        ]
        in_blocks = [each for each in many | joined if each.state is live and each.next <= revision]
        if in_blocks:
            hits += [(watcher, (), watcher.last_hit) for watcher in in_blocks]
            spans = {watcher: span for watcher, span in many.items() if watcher not in joined}
            self._large.add(
                Publication(revision, blocks_bytes, hits, self._large, blocks=blocks, spans=spans)
            )
            return
        if len(blocks) > 1:  # the store still has these changes, so one block is quick to free
            free(blocks, self._discard)
        if hits:
            self._deliver(revision, found_bytes, hits)

    def _deliver(self, revision: int, size: int, hits: list[Delivery]) -> int:
        is_delayed = self._large.deliveries or self._behind_large.deliveries
        recent = self._behind_large if is_delayed else self._recent
        recent.add(Publication(revision, size, hits, recent))
        if size < _SENT_BYTES_PER_RECORD:
            return 0
        receivers = sum([not watcher.stream.is_dropping() for watcher, _, _ in hits[:_MAX_CHARGED_WATCHERS]])
        return size // _SENT_BYTES_PER_RECORD * receivers

    def _hits_of_one(self, revision: int, record: Record) -> list[Delivery]:
        changes = (record,)
        kind = DELETES if record.tombstone else PUTS
        return [
            (watcher, changes, watcher.last_hit)
            for watcher in self._live.find(record.key)
            if watcher.accepts & kind and watcher.next <= revision
        ]

    def compacted(self, revision: int) -> None:
        """Record that the history before ``revision`` was compacted.

        Watchers that still need that history find out when they read their next slice.  Unsent publications
        hold the changes themselves, so they lose only their previous values, as in etcd.
        """
        self.compact_revision = revision
        self.index.forget(revision)
        self.excerpts.clear()

    def history_replaced(self, history: History) -> None:
        """Switch to a new store that was loaded from a snapshot.

        The snapshot contains newer revisions that were never published here.  All watchers read them from the
        new history.
        """
        last_revision = self.current_revision
        self._joined = None  # the revision that was being published is part of the snapshot
        self.history = history
        self.current_revision = history.current_revision
        self.compact_revision = history.compact_revision
        self.index.forget(last_revision)
        self.excerpts.clear()
        for stream in self.streams:
            stream.history_replaced(last_revision)

    # -- what streams call ----------------------------------------------------

    def go_live(self, watcher: Watcher) -> None:
        """Subscribe ``watcher`` to new revisions as they are published."""
        assert watcher.next > self.current_revision, "the watcher would miss past events"
        watcher.state = WatcherState.LIVE
        watcher.live_from = watcher.next
        watcher.buffered = watcher.first_lost = 0
        if self._joined is not None:
            self._joined[watcher] = None
        self._live.add(watcher.key, watcher.range_end, watcher)

    def leave_live(self, watcher: Watcher) -> None:
        """Undo :meth:`go_live`.  The caller sets the new state of ``watcher``."""
        self._live.remove(watcher.key, watcher.range_end, watcher)

    def check(self) -> None:
        """Check the invariants of the hub and its streams.  Raises :class:`AssertionError`."""
        assert self.current_revision == self.history.current_revision, "a revision was not published"
        self._live.check()
        for recent in (self._recent, self._large, self._behind_large):
            recent.check()
        self._reserve.check(list({item for stream in self.streams for item in stream.newest_publications()}))
        self.index.check()
        self.excerpts.check(self.history)
        watchers = [watcher for stream in self.streams for watcher in stream.watchers.values()]
        states = [watcher.state for watcher in watchers]
        assert len(watchers) == self.watcher_count, "watchers"
        assert states.count(WatcherState.CATCHING_UP) == self.slow_watcher_count, "slow watchers"
        assert WatcherState.CANCELLED not in states, "a cancelled watcher is still known"
        for watcher in watchers:
            live = watcher in self._live.find(watcher.key)
            assert live == (watcher.state is WatcherState.LIVE), "live and registered watchers differ"
        for stream in self.streams:
            stream.check()

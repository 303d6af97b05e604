"""The list of all changes, in revision order.

All watchers of the whole keyspace should receive the same events for each revision.  This module merges their
events.  The result contains every change, no matter which request caused it.

The exception is a *gap*: revisions that no watcher received, because another client compacted them first.
All checks get their information about gaps from this module.  A :class:`Cursor` tracks which keys are known
after a gap.
"""

import math
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator, Mapping
from functools import cached_property
from itertools import accumulate

import attrs

from ..history import Delivery, Edges, End, History, Operation, Unfinished, Watch, WatchEnd
from ..model import WHOLE, Event, KeyValue, Range, Store
from .verdict import Violation

ALL_KEYS = Range(WHOLE, WHOLE)


@attrs.define(slots=False)
class Log:
    """All changes to the store, as seen by the watchers.

    ``changes`` maps each revision to its events, and ``seen`` maps it to the time when a watcher first
    received them.  ``ended`` is the time after which no more events could arrive.  It is infinite if later
    changes are unknown, and a violation whose proof needs those changes then also gets an infinite time.
    """

    changes: dict[int, tuple[Event, ...]] = attrs.Factory(dict)
    seen: dict[int, float] = attrs.Factory(dict)
    violations: list[Violation] = attrs.Factory(list)
    ended: float = 0.0
    gaps: list[range] = attrs.Factory(list)
    """The revision ranges that were compacted before any watcher received them, in order."""
    listings: dict[int, tuple[KeyValue, ...]] = attrs.Factory(dict)
    """The results of reads of all keys, by revision."""
    base: int = 1
    keys: tuple[KeyValue, ...] = ()
    """The initial keys, at the revision ``base``.  Empty except in a window of a long history."""
    uncertain: range = range(0)
    """The span of any earlier gaps that make ``keys`` uncertain.  See :class:`Cursor`."""

    @property
    def is_complete(self) -> bool:
        return self.ended < math.inf

    @property
    def last(self) -> int:
        """The latest revision that has changes or is in a gap, or 1 for an empty store."""
        return max([self.base, *self.changes, *(gap[-1] for gap in self.gaps)])

    def hides(self, revision: int) -> bool:
        """Return whether ``revision`` is in a gap."""
        index = bisect_right(self.gaps, revision, key=lambda gap: gap.start)
        return index > 0 and revision in self.gaps[index - 1]

    def known(self, revision: int) -> float:
        """Return when the log became complete up to ``revision``.

        By that time, each change up to that revision had either been received or was known to be missing.
        """
        if revision <= self.base:
            return 0.0
        revisions, times = self._progress
        index = bisect_left(revisions, revision)
        return times[index] if index < len(times) else max([self.ended, *times[-1:]])

    @cached_property
    def _progress(self) -> tuple[list[int], list[float]]:
        revisions = sorted(self.seen)
        return revisions, list(accumulate((self.seen[revision] for revision in revisions), max))


class Cursor(Store):
    """The known state of the keys at one revision of a log.  A cursor only moves forward.

    Any key may have changed during a gap.  Until the next read of all keys, only the keys that changed after
    the gap are known, and ``uncertain`` spans from the start of the first gap to the end of the latest one.
    """

    def __init__(self, log: Log) -> None:
        super().__init__(log.keys)
        self.uncertain = log.uncertain
        self._log = log
        self._gaps = {gap.start: gap for gap in log.gaps}
        stops = {*log.changes, *log.listings, *self._gaps}
        self._stops = deque(sorted(revision for revision in stops if revision > log.base))
        self._take_listing(log.base)

    @property
    def knows_all(self) -> bool:
        return not self.uncertain

    def knows(self, key: str, end: str = "") -> bool:
        """Return whether the state of ``key``, or of the whole range from ``key`` to ``end``, is known."""
        return self.knows_all or (not end and key in self.keys and self.keys[key].mod >= self.uncertain.stop)

    def move_to(self, revision: int) -> None:
        """Apply all changes up to and including ``revision``."""
        while self._stops and self._stops[0] <= revision:
            stop = self._stops.popleft()
            if stop in self._gaps:
                self.uncertain = range(
                    self.uncertain.start if self.uncertain else stop, self._gaps[stop].stop
                )
            self.apply(self._log.changes.get(stop, ()))
            self._take_listing(stop)

    def _take_listing(self, revision: int) -> None:
        """Recover from a gap and clear ``uncertain``, if a client read all keys at ``revision``.

        The read is trusted only for changes that no watcher received.  Other keys keep their state, so that
        the replay reports the read if it got them wrong.
        """
        if not self.uncertain or revision < self.uncertain[-1] or revision not in self._log.listings:
            return
        keys = (
            self.keys.get(kv.key) if kv.mod < self.uncertain.start or kv.mod in self._log.changes else kv
            for kv in self._log.listings[revision]
        )
        self.keys = Store(filter(None, keys)).keys
        self.uncertain = range(0)


def edges_at(log: Log, revision: int) -> Edges:
    """Return the initial state for a history window that starts after ``revision``."""
    cursor = Cursor(log)
    cursor.move_to(revision)
    return Edges(revision=revision, keys=tuple(cursor.keys.values()), uncertain=cursor.uncertain)


def last_revision(history: History) -> int:
    """Return the highest revision in the history's responses, events and initial state."""
    answers = (one.answer.revision for one in history.each(Operation) if one.answer)
    events = (event.kv.mod for one in history.each(Delivery) for event in one.events)
    return max([history.edges.revision, *answers, *events])


def by_revision(events: tuple[Event, ...]) -> Iterator[tuple[int, tuple[Event, ...]]]:
    """Group consecutive events that share a revision."""
    start = 0
    for index in range(1, len(events) + 1):
        if index == len(events) or events[index].kv.mod != events[start].kv.mod:
            yield events[start].kv.mod, events[start:index]
            start = index


def build(history: History) -> Log:
    """Merge the events from all whole-keyspace watchers.  Report a violation if two of them disagree."""
    whole = {
        (watch.watcher, watch.session): watch
        for watch in history.of(Watch)
        if watch.key == watch.end == WHOLE and not watch.drop
    }
    ends = [end.at for end in history.of(End)] or [one.returned or one.invoked for one in history.operations]
    edges = history.edges
    is_cut_short = edges.ended < math.inf or history.of(Unfinished)
    log = Log(
        ended=math.inf if is_cut_short else max(ends, default=0.0),
        listings=_listings(history),
        base=edges.revision,
        keys=edges.keys,
        uncertain=edges.uncertain,
    )
    first_watches: dict[int, Watch] = {}
    for delivery in history.of(Delivery):
        watch = whole.get((delivery.watcher, delivery.session))
        if watch is None:
            continue
        for revision, events in by_revision(delivery.events):
            if edges.begun and revision <= log.base:
                continue
            bare = tuple(Event(event.kind, event.kv) for event in events)
            known = log.changes.setdefault(revision, bare)
            log.seen[revision] = min(log.seen.get(revision, delivery.at), delivery.at)
            first_watch = first_watches.setdefault(revision, watch)
            if known != bare:
                log.violations.append(
                    Violation(
                        "agreement",
                        f"revision {revision} is {_brief(known)} on member {first_watch.member},"
                        f" but {_brief(bare)} on member {watch.member}",
                        delivery.at,
                    )
                )
    log.gaps, first_missing = _gaps(history, whole)
    if is_cut_short:  # a new watcher may be ahead of the others, which would have caught up later
        log.changes = {revision: one for revision, one in log.changes.items() if revision < first_missing}
        log.seen = {revision: log.seen[revision] for revision in log.changes}
    return log


def _listings(history: History) -> dict[int, tuple[KeyValue, ...]]:
    answers = (one.answer for one in history.operations if one.request == ALL_KEYS and one.answer)
    return {one.revision: keys for one in answers for keys in one.results if isinstance(keys, tuple)}


def _gaps(history: History, streams: Mapping[tuple[str, int], Watch]) -> tuple[list[range], int]:
    """Return the ranges of revisions that all ``streams`` skipped because of a compaction.

    Also return the first revision after those that the streams covered or skipped.
    """
    reached = {
        (one.watcher, one.session): one.events[-1].kv.mod for one in history.of(Delivery) if one.events
    }
    ends = history.of(WatchEnd) if history.has_unknown_compactions else []
    compacted = {one.watcher for one in ends if one.compacted}
    resumed_at = max((one.start for one in streams.values() if one.watcher in compacted), default=0)
    gaps: list[range] = []
    first = _first_revision(history)
    for name, watch in sorted(streams.items(), key=lambda item: item[1].start):
        if watch.start > max(first, resumed_at):
            break
        if watch.start > first:
            # The stream before this one may have been compacted before its first event.
            start = gaps.pop().start if gaps and gaps[-1].stop == first else first
            gaps.append(range(start, watch.start))
        first = max(first, watch.start, reached.get(name, 0) + 1)
    return gaps, first


def _first_revision(history: History) -> int:
    """Return the first revision that may have changed a key of the history."""
    if not history.is_external or history.edges.revision > 1:
        return history.edges.revision + 1
    # A run starts its watchers, and then makes a single write.  Until then, its prefix is empty.
    write = next((one for one in history.operations if not isinstance(one.request, Range)), None)
    if write is not None and write.answer is not None:
        return write.answer.revision
    return next((watch.start for watch in history.each(Watch)), 0)


def _brief(events: tuple[Event, ...]) -> str:
    shown = [f"{event.kind} {event.kv.key}={event.kv.value!r}" for event in events[:3]]
    return ", ".join(shown) + (" …" if len(events) > 3 else "")

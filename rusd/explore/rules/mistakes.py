"""Detects classic mistakes in handling keys, when a run's calls and changes prove that they occurred.

:class:`MistakeReader` goes through the history once.  For each actor, it tracks the revision at which the
actor last saw each key, and passes the actor's records to two checkers.  In these examples, ``a`` makes the
mistake.  :class:`_WatchChecker` finds:

* ``missed-events``: a reads a key, b changes it, and then a watches it "from now".
* ``events-twice``: a resumes a watch at the revision of its last event, instead of the next one.

:class:`_WriteChecker` finds:

* ``lost-update``: a reads a key, b changes it, and then a overwrites it.
* ``applied-twice``: a's write is applied but times out, and a repeats it.
* ``late-write``: a's write of "running" times out, a writes "done", and then the first write arrives.
* ``unfenced-write``: a's lock expires with its lease, and a continues to write.

The trace points out every mistake, but a mistake alone doesn't fail a run.  Whether it did harm is decided
here for ``missed-events``, and in :mod:`.harm` for ``lost-update`` and ``applied-twice``.  ``events-twice``
and ``unfenced-write`` are warnings.  ``late-write`` is only a hint in the trace, so it has no row in
``RULES``.

In a :class:`Call` record, ``call`` is a string with the method's name that also carries the ``request``, and
``entry`` holds the outcome.  A *late write* has two records: one for the client's error, and one with
``is_late`` for the moment when etcd applies it.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

import attrs
from sortedcontainers import SortedDict

from etcdpb import rpc_pb2
from rusd.control.calls import KeyRange, inner_call, show
from rusd.control.methods import RANGE_STREAM, WATCH
from rusd.explore.fault_kinds import CallEffect, Leases, traits_of
from rusd.explore.history import Call, Change, End, Event, History, Holding, Incident, Record, Rewind, Start
from rusd.explore.rules.failure import Advice, Claim, Failure, UnconfirmedFailure
from rusd.explore.rules.races import single_write_check, value_check
from rusd.explore.rules.steady_states import SteadyState, name_of
from rusd.explore.schedules.keys import pattern, without_ids

_MAX_OPEN_GAPS = 100
"""How many earlier gaps stay open when another one opens.

Each later change is compared with all of them, which is slow for a client that keeps reopening its watch.  A
change that falls only into an older gap goes unnoticed.
"""

_UNPROVEN = {
    "unfenced-write": "writes {} after its lease has expired",
    "events-twice": "receives an event for {} twice",
}
"""The text of the warning for each rule whose harm only the user's check could prove."""

_INDEX, _REVISION = attrgetter("index"), attrgetter("revision")


@attrs.frozen
class Mistake:
    """A mistake that an actor made in handling some keys.

    ``index`` and ``at`` are its position and time in the history.  ``unseen`` lists the changes that a watch
    skipped and that the actor never read.  ``victim`` is the actor whose update was lost.  ``is_idempotent``
    means that a repeated write wrote the same values again.  ``advice`` and ``check`` are passed on to the
    :class:`Failure`.
    """

    rule: str
    actor: str
    text: str
    keys: tuple[bytes, ...]
    index: int
    at: float
    unseen: tuple[Change, ...] = ()
    victim: str = ""
    is_idempotent: bool = False
    writes_same_value: bool = False
    """Whether the actor wrote exactly the same value as the update it overwrote."""
    advice: Advice | None = None
    check: str = ""

    @property
    def location(self) -> str:
        """The first key, with ids masked so that it is the same in every run."""
        return without_ids(show(self.keys[0]))


def find_mistakes(history: History, steady_states: Mapping[str, SteadyState] = {}) -> list[Mistake]:
    """Return the mistakes found in a run, in order."""
    return MistakeReader(history, steady_states).find()


def missed_events(
    mistakes: Iterable[Mistake], steady_states: Mapping[str, SteadyState] = {}
) -> Iterator[UnconfirmedFailure]:
    """Yield an unconfirmed failure for each watch that skipped a change, unless the actor later read it."""
    for mistake in mistakes:
        if mistake.unseen:
            name, key = mistake.actor, without_ids(show(mistake.unseen[0].key))
            brief = f"misses a change to {key} between what it last saw and its watch"
            location, keys = f"{name} {mistake.location}", KeyRange(mistake.unseen[0].key)
            failure = Failure.of(mistake.rule, name, brief, location=location, advice=mistake.advice)
            if name not in steady_states:
                yield UnconfirmedFailure(failure, mistake.at)
            elif not reread_pause(steady_states[name], keys):  # else its next read makes up for the gap
                never_rereads = Claim("trust", keys)  # a run without faults must confirm this
                yield UnconfirmedFailure(attrs.evolve(failure, claims=(never_rereads,)), mistake.at)


def reread_pause(steady_state: SteadyState, keys: KeyRange) -> float:
    """Return how often a service rereads ``keys``, as an interval in seconds, or 0 if it never does."""
    reads = [each for each in steady_state.of("read") if each.keys.overlaps(keys) and not each.only_counts]
    return min((each.pause for each in reads), default=0.0)


def unproven_mistakes(mistakes: Sequence[Mistake]) -> Iterator[Failure]:
    """Yield a warning for each mistake that only the user's check could prove harmful.

    All warnings for the same rule and actor share a signature, because they have the same cause.
    """
    for rule, brief in _UNPROVEN.items():
        for mistake in (each for each in mistakes if each.rule == rule):
            yield Failure.of(rule, mistake.actor, brief.format(mistake.location), is_warning=True)


class MistakeReader:
    """Finds mistakes incrementally in a growing ``history``, reading each record only once."""

    def __init__(self, history: History, steady_states: Mapping[str, SteadyState] = {}) -> None:
        self._history = history
        self._records_read = 0
        self._log = _ChangeLog()
        self._actors = defaultdict[str, _Checkers](partial(_Checkers, history, self._log, steady_states))
        self._mistakes: list[Mistake] = []  # all except missed-events, which come from the gaps
        self._gaps: list[_Gap] = []  # one for each watch
        self._open_gaps: list[_Gap] = []  # those of watches that start at a future revision

    def find(self, since: int = 0) -> list[Mistake]:
        """Return the mistakes at or after history index ``since``, in order."""
        for index, record in enumerate(self._history.records[self._records_read :], self._records_read):
            self._read(index, record)
        self._records_read = len(self._history.records)
        mistakes = self._mistakes[bisect_left(self._mistakes, since, key=_INDEX) :]
        gaps = self._gaps[bisect_left(self._gaps, since, key=_INDEX) :]
        # Gaps are judged again each time, because the actor may have read the missed keys by now.
        mistakes += [gap.as_mistake(self._log) for gap in gaps if gap.missed]
        return sorted(mistakes, key=_INDEX)

    def _read(self, index: int, record: Record) -> None:
        actor = self._actors[record.actor]
        match record:
            case Call():
                self._read_call(index, record, actor)
            case Event():
                self._mistakes += actor.watches.read_event(index, record)
            case Holding():
                actor.watches.open = record.awaits
            case Incident():
                self._note_changes(record.changes)
                actor.writes.read_incident(record)
            case Rewind():  # etcd was restored from a backup
                self._log.clear()
                for each in self._actors.values():
                    each.knowledge.seen.rewind(record.revision)
                    each.watches.rewind(record.revision)
            case Start():  # the new process knows nothing
                self._actors.pop(record.actor).knowledge.is_in_use = False
            case End(how="failed" | "killed" | "asserted"):
                actor.knowledge.is_in_use = False

    def _read_call(self, index: int, record: Call, actor: _Checkers) -> None:
        self._mistakes += actor.writes.read_call(index, record)  # needs the log as it was before the call
        if not record.entry.applied:  # the call failed before etcd executed it
            return
        if record.call != WATCH:
            self._note_changes(record.changes)
            actor.note_reads(record)
        elif record.call.access.reads and not record.entry.response.canceled:
            self._gaps.append(gap := actor.watches.read_watch(index, record))
            if gap.start > record.revision + 1:
                self._open_gaps = [*self._open_gaps[-_MAX_OPEN_GAPS:], gap]

    def _note_changes(self, changes: Iterable[Change]) -> None:
        for change in changes:
            self._log.add(change)
            for gap in self._open_gaps:
                gap.add_if_missed(change)


def _has_seen_response(record: Call) -> bool:
    """Return whether the actor saw the response to an applied call.

    It may abandon a streamed range once it has found its key, so that counts too.
    """
    return record.entry.error is None and (record.call == RANGE_STREAM or not record.entry.gave_up)


# -- what has happened to the keys, and what an actor knows of it


class _ChangeLog:
    """The changes to all keys since the run began, or since etcd was last restored."""

    def __init__(self) -> None:
        self.changes: list[Change] = []
        self.latest: SortedDict[bytes, Change] = SortedDict()
        self.new_value_at: dict[bytes, int] = {}
        """The last revision at which each key got a different value."""

    def add(self, change: Change) -> None:
        self.changes.append(change)
        self.latest[change.key] = change
        if not change.is_same_value:
            self.new_value_at[change.key] = change.revision

    def clear(self) -> None:
        for table in (self.changes, self.latest, self.new_value_at):
            table.clear()

    def between(self, start: int, end: int) -> list[Change]:
        """Return the changes from revision ``start`` up to, but excluding, revision ``end``."""
        first = bisect_left(self.changes, start, key=_REVISION)
        return self.changes[first : bisect_left(self.changes, end, key=_REVISION)]

    def latest_in(self, keys: KeyRange) -> list[Change]:
        """Return the latest change of each key in a range, oldest first."""
        if not keys.end:
            return [self.latest[keys.key]] if keys.key in self.latest else []
        found = self.latest.irange(keys.key, None if keys.end == b"\0" else keys.end, inclusive=(True, False))
        return sorted((self.latest[key] for key in found), key=_REVISION)


class _Revisions:
    """A revision for each key: the highest that was added for any range that contains the key.

    Single keys and prefixes have their own tables, so that a lookup needn't go through all earlier reads.
    """

    def __init__(self) -> None:
        self._keys: dict[bytes, int] = {}
        self._prefixes: dict[bytes, int] = {}
        self._ranges: dict[KeyRange, int] = {}

    def add(self, keys: KeyRange, revision: int) -> None:
        if not keys.end:
            self._keys[keys.key] = max(self._keys.get(keys.key, 0), revision)
        elif keys.end != b"\0" and keys == KeyRange.of_prefix(keys.key):
            self._prefixes[keys.key] = max(self._prefixes.get(keys.key, 0), revision)
        else:
            self._ranges[keys] = max(self._ranges.get(keys, 0), revision)

    def of(self, key: bytes) -> int:
        """Return the revision for ``key``, or 0 if it has none."""
        ends = range(1, len(key) + 1) if self._prefixes else ()
        of_prefixes = (self._prefixes.get(key[:end], 0) for end in ends)
        of_ranges = (revision for keys, revision in self._ranges.items() if keys.contains(key))
        return max([self._keys.get(key, 0), *of_prefixes, *of_ranges])

    def rewind(self, revision: int) -> None:
        """Lower all later revisions to ``revision``, to which etcd has been restored."""
        tables: list[dict[Any, int]] = [self._keys, self._prefixes, self._ranges]
        for table in tables:
            table.update({name: min(known, revision) for name, known in table.items()})


@attrs.define
class _Knowledge:
    """What one incarnation of an actor knows about the keys."""

    seen: _Revisions = attrs.Factory(_Revisions)
    """The latest revision at which it read each key, or received an event for it."""
    judged: _Revisions = attrs.Factory(_Revisions)
    """The last revision before its watches began.  Changes up to there don't count against a later watch."""
    is_in_use: bool = True
    """False once the incarnation has failed or been replaced, and so can't act on outdated data any more."""


class _Checkers:
    """The two checkers for one incarnation of an actor, and the knowledge that they share."""

    def __init__(self, history: History, log: _ChangeLog, steady_states: Mapping[str, SteadyState]) -> None:
        self.knowledge = _Knowledge()
        self.watches = _WatchChecker(history, log, self.knowledge)
        self.writes = _WriteChecker(log, self.knowledge.seen, steady_states)

    def note_reads(self, record: Call) -> None:
        """Record the keys that the actor has seen in the response to an applied call."""
        call, revision = record.call, record.revision
        if not _has_seen_response(record) or (call.is_range and call.request.count_only):
            return
        if call.is_range and call.request.revision:  # it asked for the past
            revision = call.request.revision
        for keys in call.access.reads:
            self.knowledge.seen.add(keys, revision)
            self.watches.note_read(keys, revision)


# -- mistakes with watches


@attrs.define
class _Gap:
    """The changes that a ``watch`` skips, because it only starts at the revision ``start``.

    Example: the actor reads a key at revision 5, and its watch starts at 8.  It misses revisions 6 and 7.

    ``index`` is the watch's position in the history.  The gap is *open* if ``start`` is in the future, as
    after a restore, because the watch then also skips changes that have yet to happen.
    """

    index: int
    watch: Call
    start: int
    advice: Advice | None
    _knowledge: _Knowledge
    missed: list[Change] = attrs.Factory(list)

    def add_if_missed(self, change: Change) -> None:
        """Add a change that happened after the actor last saw its key, but before the watch's start."""
        call, filters = self.watch.call, rpc_pb2.WatchCreateRequest
        if change.actor == self.watch.actor or not call.access.reads[0].contains(change.key):
            return
        unwanted = filters.NODELETE if change.is_deletion else filters.NOPUT
        if unwanted in call.request.create_request.filters:
            return
        known = max(self._knowledge.seen.of(change.key), self._knowledge.judged.of(change.key))
        # An actor that has neither read nor watched the key (0) has no outdated copy of it.
        if 0 < known < change.revision < self.start:
            self.missed.append(change)

    def as_mistake(self, log: _ChangeLog) -> Mistake:
        """Return the mistake for a gap that has changes."""
        name, first = self.watch.actor, self.missed[0]
        verb = "deletion" if first.is_deletion else "put"
        more = f" and {len(self.missed) - 1} more" if len(self.missed) > 1 else ""
        text = (
            f"{name} misses the {verb} of {show(first.key)} at revision {first.revision}{more}, "
            "between what it last saw and this watch"
        )
        unseen = tuple(change for change in self.missed if self._is_still_unseen(change, log))
        keys, at = (self.watch.call.access.reads[0].key,), self.watch.at
        return Mistake("missed-events", name, text, keys, self.index, at, unseen, advice=self.advice)

    def _is_still_unseen(self, change: Change, log: _ChangeLog) -> bool:
        """Return whether the actor runs on without having read or overwritten the key of a missed change."""
        has_overwritten = log.latest.get(change.key, change).actor == self.watch.actor
        has_read = self._knowledge.seen.of(change.key) >= change.revision
        return self._knowledge.is_in_use and not has_overwritten and not has_read


@attrs.define
class _WatchChecker:
    """Finds the events that one incarnation of an actor misses, or receives twice."""

    _history: History
    _log: _ChangeLog
    _knowledge: _Knowledge

    # For missed-events:
    _last_start: dict[KeyRange, int] = attrs.Factory(dict)
    """For each watched range, the revision at which its latest watch started."""

    # For events-twice:
    open: Sequence[KeyRange] = ()
    """The range of each watch that is open."""
    _positions: dict[KeyRange, dict[int, int]] = attrs.Factory(dict)
    """For each range, the latest event's revision for each watch that was not resumed, by ``id(call)``."""
    _resumed_after: dict[int, int] = attrs.Factory(dict)
    """For each watch without an event so far, by ``id(call)``: the position of the watch that it resumes."""

    # Only for the advice:
    _compacted: set[KeyRange] = attrs.Factory(set)
    """The ranges whose watch was ended by a compaction, and that the actor has not read again."""
    _last_read: int = 0
    """The revision of the actor's latest read."""

    def note_read(self, keys: KeyRange, revision: int) -> None:
        self._positions.pop(keys, None)  # it starts over, so it expects old events
        self._last_read = revision
        self._compacted = {each for each in self._compacted if not each.overlaps(keys)}

    def rewind(self, revision: int) -> None:
        self._knowledge.judged.rewind(revision)
        self._last_start.clear()
        self._positions.clear()

    def read_event(self, index: int, record: Event) -> Iterator[Mistake]:
        """Record a watch response, and yield a mistake if the previous watch already delivered its event."""
        call = record.entry.call
        if call is None:
            return
        if record.entry.response.compact_revision:
            self._compacted.update(call.access.reads)
        if not (events := record.entry.response.events):
            return
        for event in events:
            self._knowledge.seen.add(KeyRange(event.kv.key), event.kv.mod_revision)
        for watched in call.access.reads:
            self._positions.setdefault(watched, {})[id(call)] = events[-1].kv.mod_revision
        if (first := events[0].kv).mod_revision <= self._resumed_after.pop(id(call), 0):
            text = f"{record.actor} already received the event for revision {first.mod_revision}"
            yield Mistake("events-twice", record.actor, text, (first.key,), index, record.at)

    def read_watch(self, index: int, watch: Call) -> _Gap:
        """Record a new watch, and return its gap, which is empty if the actor made no mistake."""
        (watched,), next_revision = watch.call.access.reads, watch.revision + 1
        start = watch.call.request.create_request.start_revision or next_revision  # 0 means "from now"
        gap = _Gap(index, watch, start, self._advice_for(watch), self._knowledge)
        if watched in self._last_start:  # it resumes an earlier watch, so every change since then counts
            candidates = self._log.between(self._last_start[watched], start)
        else:
            candidates = self._log.latest_in(watched)
        for change in candidates:
            gap.add_if_missed(change)
        positions = self._positions.setdefault(watched, {})
        position = _take_position(positions, start) if len(positions) > self.open.count(watched) else 0
        self._resumed_after[id(watch.call)] = positions[id(watch.call)] = position
        # The next watch is judged from here on.  A start in the future doesn't cover the changes until then.
        self._last_start[watched] = min(start, next_revision)
        self._knowledge.judged.add(watched, self._last_start[watched] - 1)
        return gap

    def _advice_for(self, watch: Call) -> Advice | None:
        """Return specific advice in case a watch skips changes, or None if the usual advice applies.

        The usual advice is to start the watch right after the last read or event.  If a first watch does
        that, it can only skip a change that came between two reads, as with the pages of a list.
        """
        (watched,), start = watch.call.access.reads, watch.call.request.create_request.start_revision
        if watched in self._compacted:
            return Advice.COMPACTED
        if start > watch.revision + 1 and any(self._history.of(Rewind)):
            return Advice.RESTORED
        follows_last_read = 0 < start <= self._last_read + 1
        return Advice.PAGES if follows_last_read and watched not in self._last_start else None


def _take_position(positions: dict[int, int], start: int) -> int:
    """Remove and return the position of the watch that a new one resumes from revision ``start``.

    A program may have several watches of one range, and nothing shows which of them it resumes.  So this
    picks the closest one for which ``start`` is right, or else the one that is furthest behind.
    """
    ordered = sorted(positions, key=positions.__getitem__)
    before = [each for each in ordered if positions[each] < start]
    return positions.pop(before[-1] if before else ordered[0])


# -- mistakes with writes


class _EarlierWrite(NamedTuple):
    record: Call
    position: int  # its index in the history


@attrs.define
class _WriteChecker:
    """Finds the mistakes in the writes of one incarnation of an actor."""

    _log: _ChangeLog
    _seen: _Revisions
    _steady_states: Mapping[str, SteadyState]
    _failed_at: dict[int, int] = attrs.Factory(dict)
    """For each late write, by ``id(call)``: the history index at which the actor got its error."""
    _lost_keys: set[bytes] = attrs.Factory(set)
    """The keys of the actor's expired leases, until it is granted a new lease."""
    _absent: set[bytes] = attrs.Factory(set)
    """The keys that were missing when the actor last read them."""
    _last_write: dict[frozenset[bytes], _EarlierWrite] = attrs.Factory(dict)
    """The actor's latest write to each set of keys, by their patterns, such as ``jobs/*`` for a random id."""

    def read_incident(self, record: Incident) -> None:
        if traits_of(record.fault).leases is Leases.EXPIRED:
            self._lost_keys |= _keys(record)

    def read_call(self, index: int, record: Call) -> Iterator[Mistake]:
        """Record any call by the actor, and yield the mistakes if it is a write."""
        call, entry = record.call, record.entry
        if traits_of(record.fault).call_effect is CallEffect.LATE:
            self._failed_at[id(call)] = index
        if not entry.applied:
            return
        if record.changes and record.is_kv_call:
            yield from self._read_write(index, record)
        if call == "Lease/LeaseGrant":
            self._lost_keys.clear()
        if call.is_range and _has_seen_response(record):
            # ``cut_bytes`` means that the response was too large to keep.
            if entry.cut_bytes or entry.found.count or entry.found.kvs:
                self._absent.discard(call.request.key)
            else:
                self._absent.add(call.request.key)

    def _read_write(self, index: int, record: Call) -> Iterator[Mistake]:
        """Record a write that has changed keys, and yield its mistakes."""
        name, keys = record.actor, tuple(change.key for change in record.changes)
        mistake = partial(Mistake, actor=name, keys=keys, index=index, at=record.at)
        patterns = frozenset(map(pattern, keys))
        last, self._last_write[patterns] = self._last_write.get(patterns), _EarlierWrite(record, index)
        if self._is_unfenced(record):
            yield mistake("unfenced-write", text=f"{name} writes after its lease has expired")
        if last is not None and self._overwrites_newer(record, last):
            text = f"{name} was told that this write failed, but it overwrites a later one"
            yield mistake("late-write", text=text)
        elif last is not None and self._repeats_applied(record, last.record):
            text = f"{name} repeats a write that was applied"
            is_idempotent = _keys(last.record) == _keys(record) and _values(last.record) == _values(record)
            yield mistake("applied-twice", text=text, is_idempotent=is_idempotent)
        elif lost := self._lost_update(record):
            text = f"{name} overwrites {lost.actor}'s update of {show(lost.key)}, which it has not read"
            is_same = any(each.key == lost.key and each.is_same_value for each in record.changes)
            found = mistake("lost-update", text=text, keys=(lost.key,), victim=lost.actor)
            yield attrs.evolve(found, writes_same_value=is_same, check=self._check_for(lost.key, record))

    def _is_unfenced(self, record: Call) -> bool:
        """Return whether the actor writes after its lease expired, without checking that it has its keys.

        A safe write is a transaction that compares one of that lease's keys, which is known as fencing.
        """
        if not self._lost_keys or any(_compares(record, key) for key in self._lost_keys):
            return False
        # Cleaning up is fine.  But if a lost key has a lease again, it now belongs to another client.
        takes_from_other = any(change.lease and change.key in self._lost_keys for change in record.changes)
        return takes_from_other or not all(change.is_deletion for change in record.changes)

    def _overwrites_newer(self, record: Call, last: _EarlierWrite) -> bool:
        """Return whether a late write lands on top of a newer write that the actor sent after the error."""
        if not record.is_late or id(record.call) not in self._failed_at:
            return False
        return last.position > self._failed_at[id(record.call)] and _keys(last.record) == _keys(record)

    def _repeats_applied(self, record: Call, last: Call) -> bool:
        """Return whether ``record`` is a retry of ``last``, a write that was applied but reported as failed.

        A retry may have another value.  Example: the actor reads a counter again, and adds one again.  But
        without such a read, another value is just the next step, such as "failed" after "starting".
        """
        was_applied = last.is_late or traits_of(last.fault).call_effect is CallEffect.APPLIED
        if record.is_late or not was_applied or _shape(last) != _shape(record):
            return False
        # If ``last`` wrote a leased key that is gone by now, such as a lock, the actor must write it again.
        leased = (change for change in last.changes if change.lease)
        has_lost_lock = any(self._log.latest.get(each.key, each).is_deletion for each in leased)
        if has_lost_lock or self._is_next_heartbeat(record, last):
            return False
        if _keys(last) != _keys(record):
            return _is_copy_with_new_id(record, last)
        has_reread = any(self._seen.of(key) >= last.revision for key in _keys(record))
        return has_reread or last.call.request == record.call.request

    def _is_next_heartbeat(self, record: Call, last: Call) -> bool:
        """Return whether a write is the next of a service's periodic writes to the same keys.

        Example: a service writes a heartbeat every 2 s.  The same write after 0.1 s is a retry.  After a
        quarter of the usual pause, it counts as the next heartbeat.
        """
        steady_state = self._steady_states.get(record.actor, SteadyState())
        periodic = {each.name: each for each in steady_state.of("write")}
        usual = [periodic.get(name_of("write", KeyRange(change.key))) for change in record.changes]
        # A heartbeat may come early, but a retry after a short backoff comes earlier still.
        return all(each and not each.has_new_keys and record.at - last.at >= each.pause / 4 for each in usual)

    def _lost_update(self, record: Call) -> Change | None:
        """Return another actor's change that this write overwrites, if it came after the writer's read."""
        for change in record.changes:
            key, known = change.key, self._seen.of(change.key)
            other = self._log.latest.get(key)
            if other is None or other.actor in (record.actor, "") or not 0 < known < other.revision:
                continue
            have_all_kept_value = change.is_same_value and self._log.new_value_at.get(key, 0) <= known
            if not have_all_kept_value and not _compares(record, key):
                return other
        return None

    def _check_for(self, key: bytes, record: Call) -> str:
        """Return a check command that would show whether a lost update did harm.

        If the actor saw the key as absent, it was probably claiming it, so the key must be written only once.
        Otherwise, or if it wrote a number and so may have started a counter, the final value matters.
        """
        is_claim = key in self._absent and not any(value.isdigit() for value in _values(record))
        return single_write_check(key) if is_claim else value_check(key)


def _is_copy_with_new_id(record: Call, last: Call) -> bool:
    """Return whether a write stores the values of ``last`` under new ids, like a job that is queued twice."""
    have_ids = all(without_ids(show(key)) != show(key) for key in _keys(record))
    is_leased = any(change.lease for change in record.changes)
    return have_ids and not is_leased and _values(last) == _values(record)


def _keys(record: Call | Incident) -> set[bytes]:
    return {change.key for change in record.changes}


def _values(record: Call) -> list[bytes]:
    return [request.value for name, request in _operations(record) if name == "KV/Put"]


def _compares(record: Call, key: bytes) -> bool:
    """Return whether a call is a transaction that depends on ``key``."""
    comparisons = getattr(record.call.request, "compare", ())
    return any(KeyRange(each.key, each.range_end).contains(key) for each in comparisons)


def _operations(record: Call) -> list[tuple[str, Any]]:
    """Return the ``(method, request)`` pairs that a call executed."""
    if record.call != "KV/Txn":
        return [(record.call, record.call.request)]
    txn = record.call.request
    return list(map(inner_call, txn.success if record.entry.response.succeeded else txn.failure))


def _shape(record: Call) -> Hashable:
    """Return a value that is equal for a call and its retry, which may have other values and revisions."""
    comparisons = getattr(record.call.request, "compare", ())
    compared = tuple((each.target, each.result, pattern(each.key)) for each in comparisons)
    executed = tuple((name, pattern(getattr(request, "key", b""))) for name, request in _operations(record))
    took_else_branch = record.call == "KV/Txn" and not record.entry.response.succeeded
    return str(record.call), compared, took_else_branch, executed

"""Detects classic mistakes in handling keys, when a run's calls and changes prove that they occurred.

A single pass over the history finds all of them, and the trace points them out.  Whether they did harm is
decided here for ``missed-events``, and in :mod:`.harm` for ``applied-twice`` and ``lost-update``.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import attrs
from sortedcontainers import SortedDict

from etcdpb import rpc_pb2
from rusd.control.calls import KeyRange, inner_call, show
from rusd.control.methods import RANGE_STREAM, WATCH
from rusd.explore.fault_kinds import CallEffect, Leases, traits_of
from rusd.explore.history import Call, Change, End, Event, History, Incident, Rewind, Start
from rusd.explore.rules.failure import Advice, Claim, Failure, UnconfirmedFailure
from rusd.explore.rules.races import single_write_check, value_check
from rusd.explore.rules.steady_states import SteadyState, name_of
from rusd.explore.schedules.keys import pattern, without_ids

_MAX_AHEAD = 100

_UNPROVEN = {
    "unfenced-write": "writes {} after its lease has expired",
    "events-twice": "receives an event for {} twice",
}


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
                yield UnconfirmedFailure(attrs.evolve(failure, claims=(Claim("trust", keys),)), mistake.at)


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


class _Knowledge:
    """The latest revision at which an actor has seen each key."""

    def __init__(self) -> None:
        self._keys: dict[bytes, int] = {}
        self._prefixes: dict[bytes, int] = {}
        self._ranges: dict[KeyRange, int] = {}

    def add(self, keys: KeyRange, revision: int) -> None:
        table: dict[Any, int]
        if not keys.end:
            table, name = self._keys, keys.key
        elif keys.end != b"\0" and keys == KeyRange.of_prefix(keys.key):
            table, name = self._prefixes, keys.key
        else:
            self._ranges[keys] = max(self._ranges.get(keys, 0), revision)
            return
        table[name] = max(table.get(name, 0), revision)

    def of(self, key: bytes) -> int:
        """Return the latest revision at which the actor saw ``key``, or 0 if it never asked for it."""
        ends = range(1, len(key) + 1) if self._prefixes else ()
        return max(
            self._keys.get(key, 0),
            *(self._prefixes.get(key[:end], 0) for end in ends),
            *(revision for keys, revision in self._ranges.items() if keys.contains(key)),
            0,
        )

    def rewind(self, revision: int) -> None:
        tables: list[dict[Any, int]] = [self._keys, self._prefixes, self._ranges]
        for table in tables:
            table.update({name: min(known, revision) for name, known in table.items()})


class _Write(NamedTuple):
    record: Call
    position: int  # its index in the history


@attrs.define
class _Actor:
    """What one incarnation of an actor has read and written so far."""

    known: _Knowledge = attrs.Factory(_Knowledge)
    followed: _Knowledge = attrs.Factory(_Knowledge)  # up to the starts of its watches
    starts: dict[KeyRange, int] = attrs.Factory(dict)  # the start revision of its last watch per range
    events: dict[KeyRange, int] = attrs.Factory(dict)  # the revision of its last event for each watched range
    resumed: dict[int, int] = attrs.Factory(dict)  # that revision when each watch began, by its call's id
    writes: dict[Hashable, _Write] = attrs.Factory(dict)  # its last write per set of key patterns
    failed_at: dict[int, int] = attrs.Factory(dict)  # the history index where each late call failed, by id
    lost_keys: set[bytes] = attrs.Factory(set)  # keys of its expired leases, until its next grant
    compacted: set[KeyRange] = attrs.Factory(set)  # watches ended by compaction and not yet reread
    absent: set[bytes] = attrs.Factory(set)  # the keys that were missing when it last read them
    last_read: int = 0  # the revision
    has_given_up: bool = False

    def note_read(self, record: Call) -> None:
        """Record what the actor learned from a response."""
        call, revision = record.call, record.revision
        if call.is_range:
            found = record.entry.found
            if record.entry.cut_bytes or found.count or found.kvs:
                self.absent.discard(call.request.key)
            else:
                self.absent.add(call.request.key)
            if call.request.count_only:
                return
            revision = call.request.revision or revision
        for keys in call.access.reads:
            self.events.pop(keys, None)  # it starts over, so it expects old events
            self.last_read = revision
            self.known.add(keys, revision)
            self.compacted = {each for each in self.compacted if not each.overlaps(keys)}


@attrs.define
class _Gap:
    """The changes that a watch skipped, because it started at the later revision ``start``."""

    incarnation: _Actor
    index: int
    record: Call
    start: int
    changes: list[Change]
    advice: Advice | None


class MistakeReader:
    """Finds mistakes incrementally in a growing ``history``, reading each record only once."""

    def __init__(self, history: History, steady_states: Mapping[str, SteadyState] = {}) -> None:
        self._steady_states = steady_states
        self._history = history
        self._read = 0  # the number of records processed
        self._actors: defaultdict[str, _Actor] = defaultdict(_Actor)
        self._mistakes: list[Mistake] = []
        self._changes: list[Change] = []
        self._last: SortedDict[bytes, Change] = SortedDict()
        self._altered_at: dict[bytes, int] = {}  # the last revision at which each key's value changed
        self._gaps: list[_Gap] = []
        self._ahead: list[_Gap] = []  # watches that start at a future revision, after a restore

    def find(self, since: int = 0) -> list[Mistake]:
        """Return the mistakes at or after history index ``since``, in order."""
        for index, record in enumerate(self._history.records[self._read :], self._read):
            match record:
                case Call():
                    self._read_call(index, record)
                case Event():
                    self._read_event(index, record)
                case Incident():
                    self._read_incident(record)
                case Rewind():
                    self._rewind(record.revision)
                case Start():
                    self._actors[record.actor] = _Actor()
                case End(how="failed" | "killed" | "asserted"):
                    self._actors[record.actor].has_given_up = True
        self._read = len(self._history.records)
        gaps = self._gaps[bisect_left(self._gaps, since, key=_index) :]
        writes = self._mistakes[bisect_left(self._mistakes, since, key=_index) :]
        return sorted([*writes, *(self._missed(gap) for gap in gaps if gap.changes)], key=_index)

    def _read_call(self, index: int, record: Call) -> None:
        incarnation, call = self._actors[record.actor], record.call
        if traits_of(record.fault).call_effect is CallEffect.LATE:
            incarnation.failed_at[id(call)] = index
        if not record.entry.applied:
            return
        if call == WATCH:
            if call.access.reads and not record.entry.response.canceled:
                self._read_watch(index, record, incarnation)
            return
        if record.changes and record.is_kv_call:
            self._read_write(index, record, incarnation)
        self._note(record.changes)
        if call == "Lease/LeaseGrant":
            incarnation.lost_keys.clear()
        if _has_read(record):
            incarnation.note_read(record)

    def _read_event(self, index: int, record: Event) -> None:
        incarnation, call = self._actors[record.actor], record.entry.call
        if call is not None and record.entry.response.compact_revision:
            incarnation.compacted.update(call.access.reads)
        if call is None or not (events := record.entry.response.events):
            return
        for event in events:
            incarnation.known.add(KeyRange(event.kv.key), event.kv.mod_revision)
        if (first := events[0].kv).mod_revision <= incarnation.resumed.pop(id(call), 0):
            text = f"{record.actor} already received the event for revision {first.mod_revision}"
            self._mistakes.append(Mistake("events-twice", record.actor, text, (first.key,), index, record.at))
        for watched in call.access.reads:
            incarnation.events[watched] = events[-1].kv.mod_revision

    def _read_incident(self, record: Incident) -> None:
        self._note(record.changes)
        if traits_of(record.fault).leases is Leases.EXPIRED:
            self._actors[record.actor].lost_keys |= {change.key for change in record.changes}

    def _rewind(self, revision: int) -> None:
        self._last.clear()
        self._altered_at.clear()
        self._changes.clear()
        for incarnation in self._actors.values():
            incarnation.known.rewind(revision)
            incarnation.followed.rewind(revision)
            incarnation.starts.clear()
            incarnation.events.clear()

    def _missed(self, gap: _Gap) -> Mistake:
        name, first = gap.record.actor, gap.changes[0]
        verb = "deletion" if first.is_deletion else "put"
        more = f" and {len(gap.changes) - 1} more" if gap.changes[1:] else ""
        text = (
            f"{name} misses the {verb} of {show(first.key)} at revision {first.revision}{more}, "
            "between what it last saw and this watch"
        )
        is_over = gap.incarnation.has_given_up or gap.incarnation is not self._actors[name]
        unseen = tuple(
            change
            for change in gap.changes
            if not is_over and gap.incarnation.known.of(change.key) < change.revision
            if self._last.get(change.key, change).actor != name
        )
        watched = (gap.record.call.access.reads[0].key,)
        return Mistake(
            "missed-events", name, text, watched, gap.index, gap.record.at, unseen, advice=gap.advice
        )

    def _note(self, changes: Iterable[Change]) -> None:
        for change in changes:
            self._changes.append(change)
            self._last[change.key] = change
            if not change.is_same_value:
                self._altered_at[change.key] = change.revision
            for gap in self._ahead:
                gap.changes += [change] if self._is_missed(gap, change) else []

    def _read_watch(self, index: int, record: Call, incarnation: _Actor) -> None:
        (watched,) = record.call.access.reads
        start = record.call.request.create_request.start_revision or record.revision + 1
        gap = _Gap(incarnation, index, record, start, [], self._advice_for_gap(record, incarnation))
        incarnation.resumed[id(record.call)] = incarnation.events.get(watched, 0)
        gap.changes = [each for each in self._changes_before(watched, gap) if self._is_missed(gap, each)]
        self._gaps.append(gap)
        if start > record.revision + 1:
            self._ahead = [*self._ahead[-_MAX_AHEAD:], gap]
        incarnation.starts[watched] = start = min(start, record.revision + 1)
        incarnation.followed.add(watched, start - 1)

    def _changes_before(self, watched: KeyRange, gap: _Gap) -> list[Change]:
        """Return the changes that a new watch may have skipped.

        If the actor watched these keys before, return the changes between the starts of the two watches.
        Otherwise return each key's latest change.
        """
        if watched in gap.incarnation.starts:
            first = bisect_left(self._changes, gap.incarnation.starts[watched], key=_revision)
            return self._changes[first : bisect_left(self._changes, gap.start, key=_revision)]
        if not watched.end:
            return [self._last[watched.key]] if watched.key in self._last else []
        keys = self._last.irange(watched.key, None if watched.end == b"\0" else watched.end)
        return sorted((self._last[key] for key in keys), key=_revision)

    def _advice_for_gap(self, watch: Call, incarnation: _Actor) -> Advice | None:
        """Return specific advice for a watch that skipped changes, or None if the usual advice applies.

        The usual advice is to start the watch right after the last read or event.
        """
        (watched,), start = watch.call.access.reads, watch.call.request.create_request.start_revision
        if watched in incarnation.compacted:
            return Advice.COMPACTED
        if start > watch.revision + 1 and any(self._history.of(Rewind)):
            return Advice.RESTORED
        return (
            Advice.PAGES
            if 0 < start <= incarnation.last_read + 1 and watched not in incarnation.starts
            else None
        )

    def _is_missed(self, gap: _Gap, change: Change) -> bool:
        """Return whether a change happened after the actor last saw its key, but before the watch's start."""
        watch, filters = gap.record, rpc_pb2.WatchCreateRequest
        if change.actor == watch.actor or not watch.call.access.reads[0].contains(change.key):
            return False
        unwanted = filters.NODELETE if change.is_deletion else filters.NOPUT
        if unwanted in watch.call.request.create_request.filters:
            return False
        known = max(gap.incarnation.known.of(change.key), gap.incarnation.followed.of(change.key))
        return 0 < known < change.revision < gap.start

    def _read_write(self, index: int, record: Call, incarnation: _Actor) -> None:
        name, keys = record.actor, tuple(change.key for change in record.changes)

        def note(rule: str, text: str, keys: tuple[bytes, ...] = keys, **more: Any) -> None:
            self._mistakes.append(Mistake(rule, name, text, keys, index, record.at, **more))

        if _is_unfenced(record, incarnation):
            note("unfenced-write", f"{name} writes after its lease has expired")
        target = frozenset(map(pattern, keys))
        last = incarnation.writes.get(target)
        incarnation.writes[target] = _Write(record, index)
        if last is not None and _overtakes(record, last, incarnation):
            note("late-write", f"{name} was told that this write failed, but it overwrites a later one")
        elif last is not None and self._is_retry_of_applied(last.record, record, incarnation):
            is_idempotent = _have_same_keys(last.record, record) and _values(last.record) == _values(record)
            note("applied-twice", f"{name} repeats a write that was applied", is_idempotent=is_idempotent)
        elif lost := self._lost_update(record, incarnation):
            text = f"{name} overwrites {lost.actor}'s update of {show(lost.key)}, which it has not read"
            is_same = any(each.key == lost.key and each.is_same_value for each in record.changes)
            check = _check_for(lost.key, record, incarnation)
            note("lost-update", text, (lost.key,), victim=lost.actor, writes_same_value=is_same, check=check)

    def _lost_update(self, record: Call, incarnation: _Actor) -> Change | None:
        """Return another actor's change that this write overwrites, if it came after the writer's read."""
        for change in record.changes:
            key, known = change.key, incarnation.known.of(change.key)
            other = self._last.get(key)
            if other is None or other.actor in (record.actor, "") or not 0 < known < other.revision:
                continue
            have_all_kept_value = change.is_same_value and self._altered_at.get(key, 0) <= known
            if not have_all_kept_value and not _compares(record, key):
                return other
        return None

    def _is_retry_of_applied(self, last: Call, record: Call, incarnation: _Actor) -> bool:
        return (
            not record.is_late
            and _is_repetition(last, record, incarnation)
            and not self._is_new_work(last, record)
        )

    def _is_new_work(self, last: Call, record: Call) -> bool:
        """Return whether a write is new work, and not a retry of the earlier write ``last``.

        That is the case if it acquires a lock again, or if it is one of the service's periodic writes.
        """
        if any(each.lease and self._last.get(each.key, each).is_deletion for each in last.changes):
            return True
        writes = {
            each.name: each for each in self._steady_states.get(record.actor, SteadyState()).of("write")
        }
        usual = [writes.get(name_of("write", KeyRange(change.key))) for change in record.changes]
        return all(each and not each.has_new_keys and record.at - last.at >= each.pause / 4 for each in usual)


def _index(found: Mistake | _Gap) -> int:
    return found.index


def _revision(change: Change) -> int:
    return change.revision


def _compares(record: Call, key: bytes) -> bool:
    """Return whether a call is a transaction that depends on ``key``."""
    comparisons = getattr(record.call.request, "compare", ())
    return any(KeyRange(each.key, each.range_end).contains(key) for each in comparisons)


def _is_unfenced(record: Call, incarnation: _Actor) -> bool:
    """Return whether an actor writes after its lease expired, without checking that it still holds its keys.

    A safe write is a transaction that compares one of that lease's keys, which is known as fencing.
    """
    if not incarnation.lost_keys or any(_compares(record, key) for key in incarnation.lost_keys):
        return False
    # Cleaning up is fine.  But if a lost key has a lease again, it now belongs to another client.
    takes_from_other = any(change.lease and change.key in incarnation.lost_keys for change in record.changes)
    return takes_from_other or not all(change.is_deletion for change in record.changes)


def _overtakes(record: Call, last: _Write, incarnation: _Actor) -> bool:
    """Return whether a late write lands on top of a newer write that the actor sent after the error."""
    if not record.is_late or id(record.call) not in incarnation.failed_at:
        return False
    return last.position > incarnation.failed_at[id(record.call)] and _have_same_keys(last.record, record)


def _have_same_keys(one: Call, other: Call) -> bool:
    return {change.key for change in one.changes} == {change.key for change in other.changes}


def _check_for(key: bytes, record: Call, incarnation: _Actor) -> str:
    """Return a check command that would show whether a lost update did harm.

    If the actor was claiming a key that it saw as absent, the command checks that the key was written only
    once.  Otherwise it checks the key's final value.
    """
    is_claim = key in incarnation.absent and not any(value.isdigit() for value in _values(record))
    return single_write_check(key) if is_claim else value_check(key)


def _is_repetition(last: Call, record: Call, incarnation: _Actor) -> bool:
    """Return whether ``record`` repeats ``last``, a write that was applied but reported as failed."""
    was_applied = last.is_late or traits_of(last.fault).call_effect is CallEffect.APPLIED
    if not was_applied or _shape(last) != _shape(record):
        return False
    keys = {change.key for change in record.changes}
    if not _have_same_keys(last, record):  # such as a job that is queued again with a new id
        is_leased = any(change.lease for change in record.changes)
        return (
            not is_leased
            and _values(last) == _values(record)
            and all(without_ids(show(key)) != show(key) for key in keys)
        )
    has_reread = any(incarnation.known.of(key) >= last.revision for key in keys)
    return has_reread or bool(last.call.request == record.call.request)


def _has_read(record: Call) -> bool:
    """Return whether the actor saw a response.

    It may abandon a streamed range once it has the key it wants.
    """
    is_streamed = record.call == RANGE_STREAM and record.entry.applied and record.entry.error is None
    return record.is_answered or is_streamed


def _operations(record: Call) -> list[tuple[str, Any]]:
    """Return the ``(method, request)`` pairs that a call executed."""
    if record.call != "KV/Txn":
        return [(record.call, record.call.request)]
    txn = record.call.request
    return list(map(inner_call, txn.success if record.entry.response.succeeded else txn.failure))


def _shape(record: Call) -> Hashable:
    """Return a call's structure, without the values and revisions that may differ in a retry."""
    compared = [
        (each.target, each.result, pattern(each.key)) for each in getattr(record.call.request, "compare", ())
    ]
    done = [(name, pattern(getattr(request, "key", b""))) for name, request in _operations(record)]
    return str(record.call), record.call != "KV/Txn" or record.entry.response.succeeded, *compared, *done


def _values(record: Call) -> list[bytes]:
    return [request.value for name, request in _operations(record) if name == "KV/Put"]

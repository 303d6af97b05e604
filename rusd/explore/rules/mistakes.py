"""The classic mistakes with keys, where the calls and changes of a run prove them.

A story points them out.  Whether they have done harm is decided here for ``missed-events``, and in
:mod:`.harm` for ``applied-twice`` and ``lost-update``.  One pass over the history finds them all.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import attrs
from sortedcontainers import SortedDict

from etcdpb import rpc_pb2
from rusd.control.calls import KeyRange, inner_call, show
from rusd.control.methods import RANGE_STREAM, WATCH
from rusd.explore.fault_kinds import Answer, Leases, traits_of
from rusd.explore.history import Call, Change, End, Event, History, Incident, Rewind, Start
from rusd.explore.rules.failure import Advice, Claim, Failure, Suspicion
from rusd.explore.rules.races import check_of_one_write, check_of_value
from rusd.explore.rules.routines import Routine, name_of
from rusd.explore.schedules.keys import pattern, without_ids

_MOST_AHEAD = 100

_UNPROVEN = {
    "unfenced-write": "writes {} after its lease has ended",
    "events-twice": "gets an event of {} twice",
}


@attrs.frozen
class Mistake:
    """A mistake of ``actor`` with ``keys``, in the record with this ``index`` and time.

    ``unseen`` are the changes that fell into the gap before a watch, and that the actor has never read.
    ``victim`` is the actor whose update is lost.  An idempotent repetition writes the same values again.
    ``advice`` and ``check`` are those of its :class:`Failure`.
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
    advice: Advice | None = None
    check: str = ""

    @property
    def place(self) -> str:
        """The keys, as they are in every run."""
        return without_ids(show(self.keys[0]))


def find_mistakes(history: History, routines: Mapping[str, Routine] = {}) -> list[Mistake]:
    """Return the mistakes of a run, in order."""
    return MistakeReader(history, routines).find()


def missed_events(mistakes: Iterable[Mistake], routines: Mapping[str, Routine] = {}) -> Iterator[Suspicion]:
    """Yield a suspicion for each watch with a gap, if the actor has not read the changed key since."""
    for mistake in mistakes:
        if mistake.unseen:
            name, key = mistake.actor, without_ids(show(mistake.unseen[0].key))
            brief = f"never learns of a change of {key} between its read and its watch"
            place, keys = f"{name} {mistake.place}", KeyRange(mistake.unseen[0].key)
            failure = Failure.of(mistake.rule, name, brief, place=place, advice=mistake.advice)
            if name not in routines:
                yield Suspicion(failure, mistake.at)
            elif not reread_pause(routines[name], keys):  # else its next read makes up for the gap
                yield Suspicion(attrs.evolve(failure, claims=(Claim("trust", keys),)), mistake.at)


def reread_pause(routine: Routine, keys: KeyRange) -> float:
    """Return after how many seconds a service reads ``keys`` again by the clock, or 0 if it never does."""
    reads = [each for each in routine.of("read") if each.keys.overlaps(keys) and not each.only_counts]
    return min((each.pause for each in reads), default=0.0)


def unproven_mistakes(mistakes: Sequence[Mistake]) -> Iterator[Failure]:
    """Yield a warning for each mistake whose harm only a check can tell.

    All warnings of one rule and one actor have the same signature, because they have one cause.
    """
    for rule, brief in _UNPROVEN.items():
        for mistake in (each for each in mistakes if each.rule == rule):
            yield Failure.of(rule, mistake.actor, brief.format(mistake.place), is_warning=True)


class _Knowledge:
    """The revision up to which an actor knows each key."""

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
        """Return the revision, or 0 if the actor has never asked for the key."""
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


@attrs.define
class _Actor:
    """The actions of one life of an actor so far."""

    known: _Knowledge = attrs.Factory(_Knowledge)
    followed: _Knowledge = attrs.Factory(_Knowledge)  # up to the starts of its watches
    starts: dict[KeyRange, int] = attrs.Factory(dict)  # of its last watch of each range
    events: dict[KeyRange, int] = attrs.Factory(dict)  # the revision of its last event for each watched range
    resumed: dict[int, int] = attrs.Factory(dict)  # that revision when each watch began, by its call's id
    writes: dict[Hashable, tuple[Call, int]] = attrs.Factory(dict)  # the last one of each kind of keys
    failed_at: dict[int, int] = attrs.Factory(dict)  # the index for each call that is late, by its id
    lost_keys: set[bytes] = attrs.Factory(set)  # with leases that have expired, until it has a new one
    compacted: set[KeyRange] = attrs.Factory(set)  # its watches that have ended so, until it reads their keys
    absent: set[bytes] = attrs.Factory(set)  # the keys that its last read of them has not found
    last_read: int = 0  # the revision
    has_given_up: bool = False


@attrs.define
class _Gap:
    """The changes that a watch has not reported, because it starts at the later revision ``start``."""

    life: _Actor
    index: int
    record: Call
    start: int
    changes: list[Change]
    advice: Advice | None


class MistakeReader:
    """Follows ``history`` while it grows, and reads each record once."""

    def __init__(self, history: History, routines: Mapping[str, Routine] = {}) -> None:
        self._routines = routines
        self._history = history
        self._read = 0  # so many records
        self._actors: defaultdict[str, _Actor] = defaultdict(_Actor)
        self._mistakes: list[Mistake] = []
        self._changes: list[Change] = []
        self._last: SortedDict[bytes, Change] = SortedDict()
        self._altered_at: dict[bytes, int] = {}  # the last revision at which a key has got another value
        self._gaps: list[_Gap] = []
        self._ahead: list[_Gap] = []  # watches from a revision that has not come yet, after a restore

    def find(self, since: int = 0) -> list[Mistake]:
        """Return the mistakes in the records from the index ``since`` on, in order."""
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
        life, call = self._actors[record.actor], record.call
        if traits_of(record.fault).answer is Answer.LATE:
            life.failed_at[id(call)] = index
        if not record.entry.applied:
            return
        if call == WATCH:
            if call.access.reads and not record.entry.response.canceled:
                self._read_watch(index, record, life)
            return
        if record.changes and call.startswith("KV/"):
            self._read_write(index, record, life)
        self._note(record.changes)
        if call == "Lease/LeaseGrant":
            life.lost_keys.clear()
        if _has_read(record) and call.is_range:
            is_found = record.entry.cut_bytes or record.entry.found.count or record.entry.found.kvs
            (life.absent.discard if is_found else life.absent.add)(call.request.key)
        if _has_read(record) and not (call.is_range and call.request.count_only):
            for keys in call.access.reads:
                life.events.pop(keys, None)  # it starts over, so it expects old events
                life.last_read = (call.is_range and call.request.revision) or record.revision
                life.known.add(keys, life.last_read)
                life.compacted = {each for each in life.compacted if not each.overlaps(keys)}

    def _read_event(self, index: int, record: Event) -> None:
        life, call = self._actors[record.actor], record.entry.call
        if call is not None and record.entry.response.compact_revision:
            life.compacted.update(call.access.reads)
        if call is None or not (events := record.entry.response.events):
            return
        for event in events:
            life.known.add(KeyRange(event.kv.key), event.kv.mod_revision)
        if (first := events[0].kv).mod_revision <= life.resumed.pop(id(call), 0):
            text = f"{record.actor} has got the event of revision {first.mod_revision} before"
            self._mistakes.append(Mistake("events-twice", record.actor, text, (first.key,), index, record.at))
        for watched in call.access.reads:
            life.events[watched] = events[-1].kv.mod_revision

    def _read_incident(self, record: Incident) -> None:
        self._note(record.changes)
        if traits_of(record.fault).leases is Leases.EXPIRED:
            self._actors[record.actor].lost_keys |= {change.key for change in record.changes}

    def _rewind(self, revision: int) -> None:
        self._last.clear()
        self._altered_at.clear()
        self._changes.clear()
        for life in self._actors.values():
            life.known.rewind(revision)
            life.followed.rewind(revision)
            life.starts.clear()
            life.events.clear()

    def _missed(self, gap: _Gap) -> Mistake:
        name, first = gap.record.actor, gap.changes[0]
        verb = "deletion" if first.is_deletion else "put"
        more = f" and {len(gap.changes) - 1} more" if gap.changes[1:] else ""
        text = (
            f"{name} misses the {verb} of {show(first.key)} at revision {first.revision}{more}, "
            "between what it has read and this watch"
        )
        is_over = gap.life.has_given_up or gap.life is not self._actors[name]
        unseen = tuple(
            change
            for change in gap.changes
            if not is_over and gap.life.known.of(change.key) < change.revision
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

    def _read_watch(self, index: int, record: Call, life: _Actor) -> None:
        (watched,) = record.call.access.reads
        start = record.call.request.create_request.start_revision or record.revision + 1
        gap = _Gap(life, index, record, start, [], self._advice_for_gap(record, life))
        life.resumed[id(record.call)] = life.events.get(watched, 0)
        if watched in life.starts:
            first = bisect_left(self._changes, life.starts[watched], key=_revision)
            candidates = self._changes[first : bisect_left(self._changes, start, key=_revision)]
        elif watched.end:
            keys = self._last.irange(watched.key, None if watched.end == b"\0" else watched.end)
            candidates = sorted((self._last[key] for key in keys), key=_revision)
        else:
            candidates = [self._last[watched.key]] if watched.key in self._last else []
        gap.changes = [change for change in candidates if self._is_missed(gap, change)]
        self._gaps.append(gap)
        if start > record.revision + 1:
            self._ahead = [*self._ahead[-_MOST_AHEAD:], gap]
        life.starts[watched] = start = min(start, record.revision + 1)
        life.followed.add(watched, start - 1)

    def _advice_for_gap(self, watch: Call, life: _Actor) -> Advice | None:
        """Return the repair if it is not enough to start the watch after the last read or event."""
        (watched,), start = watch.call.access.reads, watch.call.request.create_request.start_revision
        if watched in life.compacted:
            return Advice.COMPACTED
        if start > watch.revision + 1 and any(each.kind.restores for each in self._history.faults):
            return Advice.RESTORED
        return Advice.PAGES if 0 < start <= life.last_read + 1 and watched not in life.starts else None

    def _is_missed(self, gap: _Gap, change: Change) -> bool:
        request = gap.record.call.request.create_request
        filters, life = rpc_pb2.WatchCreateRequest, gap.life
        return (
            change.actor != gap.record.actor
            and gap.record.call.access.reads[0].contains(change.key)
            and (filters.NODELETE if change.is_deletion else filters.NOPUT) not in request.filters
            and 0 < max(life.known.of(change.key), life.followed.of(change.key)) < change.revision < gap.start
        )

    def _read_write(self, index: int, record: Call, life: _Actor) -> None:
        name, keys = record.actor, tuple(change.key for change in record.changes)
        compared = [
            KeyRange(each.key, each.range_end) for each in getattr(record.call.request, "compare", ())
        ]

        def note(rule: str, text: str, keys: tuple[bytes, ...] = keys, **more: Any) -> None:
            self._mistakes.append(Mistake(rule, name, text, keys, index, record.at, **more))

        is_fenced = any(each.contains(key) for each in compared for key in life.lost_keys)
        # If a key that it has lost has a lease again, that is another client's.
        is_cleanup = all(
            change.is_deletion and not (change.lease and change.key in life.lost_keys)
            for change in record.changes
        )
        if life.lost_keys and not is_fenced and not is_cleanup:
            note("unfenced-write", f"{name} writes after its lease has ended")
        target = frozenset(map(pattern, keys))
        last, last_index = life.writes.get(target, (None, -1))
        life.writes[target] = record, index
        is_same_target = last is not None and {change.key for change in last.changes} == set(keys)
        if record.is_late:
            if is_same_target and last_index > life.failed_at.get(id(record.call), index):
                note("late-write", f"this write had failed for {name}, and replaces a later one")
                return
        elif last is not None and _is_repetition(last, record, life) and not self._is_new_work(last, record):
            is_idempotent = is_same_target and _values(last) == _values(record)
            note("applied-twice", f"{name} repeats a write that was applied", is_idempotent=is_idempotent)
            return
        for change in record.changes:
            key, other = change.key, self._last.get(change.key)
            if change.is_same_value and self._altered_at.get(key, 0) <= life.known.of(key):
                continue  # all have written the value that it has read
            is_unread = other and other.actor not in (name, "") and 0 < life.known.of(key) < other.revision
            if other and is_unread and not any(each.contains(key) for each in compared):
                text = f"{name} overwrites {other.actor}'s update of {show(key)}, which it has not read"
                is_claim = key in life.absent and not any(value.isdigit() for value in _values(record))
                check = check_of_one_write(key) if is_claim else check_of_value(key)
                note("lost-update", text, (key,), victim=other.actor, check=check)
                return

    def _is_new_work(self, last: Call, record: Call) -> bool:
        """Return whether a write takes a lock again or comes by the clock, and so is no retry of ``last``."""
        if any(each.lease and self._last.get(each.key, each).is_deletion for each in last.changes):
            return True
        writes = {each.name: each for each in self._routines.get(record.actor, Routine()).of("write")}
        usual = [writes.get(name_of("write", KeyRange(change.key))) for change in record.changes]
        return all(each and not each.has_new_keys and record.at - last.at >= each.pause / 4 for each in usual)


def _index(found: Mistake | _Gap) -> int:
    return found.index


def _revision(change: Change) -> int:
    return change.revision


def _is_repetition(last: Call, record: Call, life: _Actor) -> bool:
    """Return whether ``record`` does again what ``last`` has done, although that was reported as failed."""
    was_applied = last.is_late or traits_of(last.fault).answer is Answer.APPLIED
    if not was_applied or _shape(last) != _shape(record):
        return False
    keys = {change.key for change in record.changes}
    if keys != {change.key for change in last.changes}:  # such as a job that is queued again with a new id
        is_leased = any(change.lease for change in record.changes)
        return (
            not is_leased
            and _values(last) == _values(record)
            and all(without_ids(show(key)) != show(key) for key in keys)
        )
    has_reread = any(life.known.of(key) >= last.revision for key in keys)
    return has_reread or bool(last.call.request == record.call.request)


def _has_read(record: Call) -> bool:
    """Return whether an actor has seen an answer.  It may leave a streamed range once it has its key."""
    is_streamed = record.call == RANGE_STREAM and record.entry.applied and record.entry.error is None
    return record.is_answered or is_streamed


def _operations(record: Call) -> list[tuple[str, Any]]:
    """Return the methods and requests that a call has carried out."""
    if record.call != "KV/Txn":
        return [(record.call, record.call.request)]
    txn = record.call.request
    return list(map(inner_call, txn.success if record.entry.response.succeeded else txn.failure))


def _shape(record: Call) -> Hashable:
    """Return what a call does, without the values and revisions that a repetition may have read anew."""
    compared = [
        (each.target, each.result, pattern(each.key)) for each in getattr(record.call.request, "compare", ())
    ]
    done = [(name, pattern(getattr(request, "key", b""))) for name, request in _operations(record)]
    return str(record.call), record.call != "KV/Txn" or record.entry.response.succeeded, *compared, *done


def _values(record: Call) -> list[bytes]:
    return [request.value for name, request in _operations(record) if name == "KV/Put"]

"""Check watchers: compare what each one has received with the list of all changes.

etcd makes these promises about events:

* They arrive in revision order, and only once.
* All events from one revision arrive in the same response.
* No event is missing.
* A new watch can continue where the last one ended.
* After a progress notification, no older event arrives.

A watcher uses several streams in succession.  Together they must deliver exactly the changes that the watcher
asked for.  Only a compaction may cause a gap, and the server must report it when it ends the stream.
"""

import sys
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable

import attrs

from ..history import Call, Delivery, End, History, Run, Traffic, Watch, WatchEnd
from ..model import DELETE, WHOLE, Compact, Event, KeyValue, in_range
from ..words import describe_results
from .log import Cursor, Log
from .verdict import Violation

_UNKNOWN = KeyValue("")
"""A placeholder for the previous state of a key that may have changed during a gap."""


def has_application_never_compacted(history: History) -> bool:
    """Return whether it is certain that the user's application never compacted the history.

    This requires a completed run in which all of the application's calls were recorded, and auto-compaction
    was off.  Any compactions then came from this tool.
    """
    if not history.has_application or any(run.has_auto_compaction for run in history.of(Run)):
        return False
    if not history.of(End) or any(one.hidden for one in history.each(Traffic)):
        return False  # some calls may have no record
    return not any("compact" in one.method.lower() for one in history.each(Call))


def check(history: History, log: Log, *, only_tool_compacts: bool = False) -> list[Violation]:
    """Check all watchers in ``history``."""
    complete = _with_previous(log)
    compacted = sorted(
        (one.invoked, one.request.revision) for one in history.operations if isinstance(one.request, Compact)
    )
    if history.has_unknown_compactions and not only_tool_compacts:
        compacted = [(0.0, sys.maxsize)]
    chains: defaultdict[str, list[Watch | Delivery | WatchEnd]] = defaultdict(list)
    for record in history.records:
        if isinstance(record, Delivery) and record.events and (history.edges.begun or log.gaps):
            if events := tuple(event for event in record.events if _can_be_judged(event, log)):
                chains[record.watcher].append(attrs.evolve(record, events=events))
        elif isinstance(record, Watch | Delivery | WatchEnd):
            chains[record.watcher].append(record)
    ends, name_of = history.of(End), history.member_names()
    violations: list[Violation] = []
    for name, records in sorted(chains.items()):
        chain = _Chain(complete, compacted, log.known, name_of)
        for record in records:
            chain.take(record)
        if ends and name in ends[-1].watchers:
            chain.finish(ends[-1])
        violations += chain.violations
    return violations


def _can_be_judged(event: Event, log: Log) -> bool:
    """Return False if ``event`` precedes the window or is in a gap.  Range watchers can get such events."""
    return event.kv.mod > log.base and not log.hides(event.kv.mod)


def _with_previous(log: Log) -> list[Event]:
    """Return all events of the log in order, each with the previous state of its key, or ``_UNKNOWN``."""
    cursor = Cursor(log)
    events: list[Event] = []
    for revision in sorted(log.changes):
        cursor.move_to(revision - 1)
        changed: dict[str, KeyValue | None] = {}  # a transaction can change a key twice
        for event in log.changes[revision]:
            key = event.kv.key
            previous = cursor.keys.get(key) if cursor.knows(key) else _UNKNOWN
            events.append(attrs.evolve(event, previous=changed.get(key, previous)))
            changed[key] = None if event.kind == DELETE else event.kv
    return events


class _Chain:
    """Checks one watcher's successive streams, by tracking its position in the expected events."""

    def __init__(
        self,
        log: list[Event],
        compacted: list[tuple[float, int]],
        known: Callable[[int], float],
        name_of: Callable[[int], str],
    ) -> None:
        self._name_of = name_of
        self._known = known
        self.violations: list[Violation] = []
        self._log = log
        self._compacted = compacted
        self._expected: list[Event] = []
        self._position = 0
        self._watch: Watch | None = None

    def take(self, record: Watch | Delivery | WatchEnd) -> None:
        """Process the watcher's next record."""
        match record:
            case Watch():
                self._begin(record)
            case Delivery() if record.events:
                self._deliver(record)
            case Delivery():
                self._progress(record)
            case WatchEnd() if record.compacted > (asked := self._compacted_by(record.at)):
                self._add(
                    f"was cancelled because of a compaction at {record.compacted}, but the latest requested"
                    f" compaction is at {asked}",
                    record.at,
                )

    def finish(self, end: End) -> None:
        """Check that the watcher has received all events up to the end of the run."""
        missing = self._next()
        if missing is not None and missing.kv.mod <= end.revision:
            self._add(f"never received {_show(missing)}, nor anything after it", end.at)

    def _begin(self, watch: Watch) -> None:
        if self._watch is None:
            self._expected = [
                event
                for event in self._log
                if in_range(event.kv.key, watch.key, watch.end) and event.kind not in watch.drop
            ]
        self._watch = watch
        self._position = bisect_left(self._expected, watch.start, key=lambda event: event.kv.mod)

    def _deliver(self, delivery: Delivery) -> None:
        for event in delivery.events:
            self._one(event, delivery)
        last, following = delivery.events[-1], self._next()
        if following is not None and following.kv.mod == last.kv.mod:
            text = f"received only part of revision {last.kv.mod}: {_show(following)} is missing"
            self._add(text, delivery.at, following)
        if delivery.revision < last.kv.mod:
            self._add(
                f"received {_show(last)} in a response with the older revision {delivery.revision}",
                delivery.at,
            )

    def _one(self, event: Event, delivery: Delivery) -> None:
        expected = self._next()
        if expected is not None and _same(event, expected):
            self._position += 1
            self._check_previous(event, expected, delivery.at)
            return
        position = self._position_of(event)
        if position is None:
            right = self._at(event.kv.mod, event.kv.key)
            instead = f", but the change was {_show(right)}" if right else ", which it did not ask for"
            self._add(f"received {_show(event)}{instead}", delivery.at, event)
            if right is not None and right is expected:
                self._position += 1
        elif position < self._position:
            self._add(f"received {_show(event)} twice or too late", delivery.at)
        else:
            assert expected is not None
            self._add(
                f"received {_show(event)} before {_show(expected)}"
                + (
                    f" and {position - self._position - 1} other events"
                    if position - self._position > 1
                    else ""
                ),
                delivery.at,
                expected,
            )
            self._position = position + 1

    def _check_previous(self, event: Event, expected: Event, at: float) -> None:
        assert self._watch is not None
        if not self._watch.previous or expected.previous in (event.previous, _UNKNOWN):
            return
        if event.previous is None and event.kv.mod - 1 < self._compacted_by(at):
            return  # the previous state may have been compacted
        self._add(
            f"received {_show(event)} with the previous state {_state(event.previous)}, but it was"
            f" {_state(expected.previous)}",
            at,
            expected,
        )

    def _compacted_by(self, at: float) -> int:
        """Return the highest compaction revision that a client requested before the time ``at``."""
        return max((revision for invoked, revision in self._compacted if invoked <= at), default=0)

    def _progress(self, delivery: Delivery) -> None:
        missing = self._next()
        if missing is not None and missing.kv.mod <= delivery.revision:
            self._add(
                f"received a progress notification for revision {delivery.revision}, but not the event"
                f" {_show(missing)}",
                delivery.at,
                missing,
            )

    def _next(self) -> Event | None:
        return self._expected[self._position] if self._position < len(self._expected) else None

    def _position_of(self, event: Event) -> int | None:
        """Return the position of ``event`` among the expected events, or None."""
        position = bisect_left(self._expected, event.kv.mod, key=lambda one: one.kv.mod)
        while position < len(self._expected) and self._expected[position].kv.mod == event.kv.mod:
            if _same(self._expected[position], event):
                return position
            position += 1
        return None

    def _at(self, revision: int, key: str) -> Event | None:
        """Return the expected event for ``key`` at ``revision``, or None."""
        position = bisect_left(self._expected, revision, key=lambda one: one.kv.mod)
        for event in self._expected[position:]:
            if event.kv.mod != revision:
                return None
            if event.kv.key == key:
                return event
        return None

    def _add(self, text: str, at: float, compared: Event | None = None) -> None:
        """Record a violation at the time ``at``.

        If it rests on a comparison with the event ``compared``, its time is no earlier than when the log was
        complete up to that event.
        """
        if compared is not None:
            at = max(at, self._known(compared.kv.mod))
        self.violations.append(Violation("watch", f"{_describe(self._watch, self._name_of)} {text}", at))


def _describe(watch: Watch | None, name_of: Callable[[int], str]) -> str:
    """Describe a watcher by its keys, member and start revision, as its name means nothing to the user."""
    if watch is None:
        return "one of the tool's watchers"
    keys = "all keys" if watch.key == WHOLE else f"the keys from {watch.key}" if watch.end else watch.key
    return f"the tool's watcher of {keys} (at {name_of(watch.member)}, from revision {watch.start})"


def _state(kv: KeyValue | None) -> str:
    if kv is None:
        return "no such key"
    lease = f" with the lease {kv.lease:x}" if kv.lease else ""
    return f"{describe_results([(kv,)])} in version {kv.version} since revision {kv.create}{lease}"


def _same(one: Event, other: Event) -> bool:
    return one.kind == other.kind and one.kv == other.kv


def _show(event: Event) -> str:
    value = "" if event.kind == DELETE else f"={event.kv.value!r}"
    return f"{event.kind} {event.kv.key}{value} at {event.kv.mod}"

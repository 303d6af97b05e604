"""Check linearizability by executing all requests on a model, in revision order.

Each etcd response contains the revision of the state that it is based on, so the order of the requests is
known.  A write that was answered with revision 7 created revision 7, and a read that was answered with
revision 7 saw the state after that write.  Three things remain to be checked:

* **Content.**  Each response, and each change in the log, must match the model.
* **Cause.**  Each change must come from exactly one request, or from a lease that ended.  A request with an
  unknown outcome may have caused one change or none.  :mod:`chaos.checkers.matching` assigns these requests
  to changes.
* **Time.**  If one request was answered before another was sent, it must not come after it in the order.

After a gap in the log, the model executes only the requests whose keys it knows.
:mod:`chaos.checkers.ledger` checks the other reads.

:mod:`chaos.checkers.linearize` has another check, which does not rely on revisions.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable

import attrs

from ..history import FORBIDDEN, OK, UNKNOWN, History, Operation
from ..model import (
    DELETE,
    PUT,
    Answer,
    Delete,
    Event,
    KeyRequest,
    Lock,
    Put,
    Range,
    Result,
    Revoke,
    Unlock,
    as_txn,
    deletes,
    puts,
)
from ..words import describe_results
from .log import Cursor, Log
from .matching import match
from .verdict import Violation, settled


@attrs.define
class Replayed:
    """The result of :func:`replay`.

    ``lease_ends`` maps a lease to the revision at which it ended, if nothing else can explain that revision.
    ``explained`` maps the other revisions to the requests that created them, where known.
    """

    violations: list[Violation] = attrs.Factory(list)
    lease_ends: dict[int, int] = attrs.Factory(dict)
    explained: dict[int, Operation] = attrs.Factory(dict)


def replay(history: History, log: Log) -> Replayed:
    """Compare all key-value requests in ``history`` with ``log``."""
    return _Replay(history, log).run()


@attrs.frozen
class _Ended:
    """The end of a lease, as a possible cause of a change."""

    lease: int


@attrs.frozen
class _Part:
    """One change made by a call to the Lock service, which can both create and delete a key."""

    operation: Operation
    kind: str
    is_rewrite: bool = False
    """Whether the call rewrites a key that another call with the same lease created.

    rusd does this to keep the key from being deleted.
    """


_Cause = Operation | _Ended | _Part


class _Replay:
    """The state of one replay: the model's store, and the possible causes of each unexplained revision."""

    def __init__(self, history: History, log: Log) -> None:
        self._log = log
        self._has_other_keys = history.is_external
        self._found = Replayed()
        self._store = Cursor(log)
        # A read after a gap may come later than the last event that the run has waited for.
        self._last_judged = log.last if history.has_unknown_compactions else math.inf
        operations = [one for one in history.operations if isinstance(one.request, KeyRequest)]
        self._answered = [one for one in operations if one.outcome == OK and one.answer is not None]
        self._unknown = [
            one for one in operations if one.outcome == UNKNOWN and one.note != FORBIDDEN and _may_write(one)
        ]
        self._floors = _Floors(self._answered, log)
        self._by_put: defaultdict[tuple[str, str], list[Operation]] = defaultdict(list)
        for one in self._unknown:
            for put in puts(_key_request(one)):
                self._by_put[put.key, put.value].append(one)
        self._deleting = [one for one in self._unknown if deletes(_key_request(one))]
        self._lockers = _lockers(history)
        self._operations = history.operations
        self._causes: dict[int, list[_Cause]] = {}
        self._writers: dict[int, Operation] = {}

    def run(self) -> Replayed:
        at: defaultdict[int, list[Operation]] = defaultdict(list)
        for one in self._answered:
            at[_answer(one).revision].append(one)
        base = self._log.base
        # In a window, the write that created the initial state can't be replayed.
        self._check_reads(base, [one for one in at.pop(base, []) if base == 1 or not _changed(one)])
        known = sorted(revision for revision in {*self._log.changes, *at} if revision > base)
        for revision in known if self._has_other_keys else range(base + 1, max(known, default=base) + 1):
            if not self._step(revision, at.get(revision, [])):
                break
        self._explain()
        self._check_times()
        return self._found

    # -- what ------------------------------------------------------------------------

    def _step(self, revision: int, here: list[Operation]) -> bool:
        """Execute one revision, and check all responses that are based on it.

        Returns False if the check cannot continue.
        """
        writers = [one for one in here if _changed(one)]
        events = self._log.changes.get(revision)
        self._store.move_to(revision - 1)
        if writers:
            self._writers[revision] = writers[0]
        if events is not None:
            self._check_change(revision, events, writers)
        elif not self._log.hides(revision):
            if writers:
                self._make_up_for(revision, writers[0])
            elif revision > self._last_judged:
                return True
            elif not self._has_other_keys:
                text = f"revision {revision} is missing: no watcher or request saw it, so the replay stops"
                self._add("completeness", text, at=settled(self._operations, self._log.known(revision)))
                return False
        for other in writers[1:]:
            self._add(
                "linearizability",
                f"{_name(writers[0])} and {_name(other)} both created revision {revision}",
                [writers[0], other],
            )
        self._store.move_to(revision)
        self._check_reads(revision, [one for one in here if one not in writers])
        return True

    def _check_change(self, revision: int, events: tuple[Event, ...], writers: list[Operation]) -> None:
        """Check the cause of ``events``.  If the keys are not known, any lease may explain a deletion."""
        if writers:
            self._check_writer(revision, events, writers[0])
        elif self._store.knows_all or any(event.kind == PUT for event in events):
            self._causes[revision] = self._possible_causes(revision, events)

    def _make_up_for(self, revision: int, writer: Operation) -> None:
        """Report that ``writer``'s events are missing, and continue with those the model predicts."""
        text = f"{_name(writer)} created revision {revision}, but no watcher received it"
        self._add("completeness", text, [writer], self._log.known(revision))
        if self._can_execute(writer):
            step = self._store.run(as_txn(_key_request(writer)), revision)
            self._found.explained[revision] = writer
            self._check_answer(writer, step.succeeded, step.results)

    def _can_execute(self, one: Operation) -> bool:
        """Return whether the model knows the state of every key that the operation uses."""
        if self._store.knows_all:
            return True
        txn = as_txn(_key_request(one))
        ranges = [(act.key, "" if isinstance(act, Put) else act.end) for act in txn.success + txn.failure]
        ranges += [(compare.key, "") for compare in txn.compares]
        return all(self._store.knows(key, end) for key, end in ranges)

    def _check_writer(self, revision: int, events: tuple[Event, ...], writer: Operation) -> None:
        self._found.explained[revision] = writer
        if not self._can_execute(writer):
            return
        step = self._store.run(as_txn(_key_request(writer)), revision)
        self._store.undo(step.events)
        if _bare(step.events) != events:
            wanted, real = _show(step.events), _show(events)
            differ = "have a different version, revision or lease" if real == wanted else f"are {real}"
            self._add(
                "linearizability",
                f"{_name(writer)} should have made the changes {wanted} at revision {revision}, but the"
                f" actual changes {differ}",
                [writer],
                self._log.known(revision),
            )
        self._check_answer(writer, step.succeeded, step.results)

    def _check_reads(self, revision: int, readers: Iterable[Operation]) -> None:
        for one in readers:
            if self._log.gaps:
                self._check_origins(one)
            if not self._can_execute(one):
                continue
            step = self._store.run(as_txn(_key_request(one)), revision)
            self._store.undo(step.events)
            if step.events:
                self._add(
                    "linearizability",
                    f"{_name(one)} changed nothing at revision {revision}, but should have made the changes"
                    f" {_show(step.events)}",
                    [one],
                    self._log.known(revision),
                )
            self._check_answer(one, step.succeeded, step.results)

    def _check_answer(self, one: Operation, succeeded: bool, results: tuple[Result, ...]) -> None:
        answer = _answer(one)
        if answer.succeeded != succeeded:
            self._add(
                "linearizability",
                f"{_name(one)} {'succeeded' if answer.succeeded else 'did not succeed'} at revision"
                f" {answer.revision}, where its conditions {'held' if succeeded else 'did not hold'}",
                [one],
                self._log.known(answer.revision),
            )
        elif answer.results != results:
            self._add(
                "linearizability",
                f"{_name(one)} returned {describe_results(answer.results)} at revision {answer.revision},"
                f" but the correct result is {describe_results(results)}",
                [one],
                self._log.known(answer.revision),
            )

    # -- who -----------------------------------------------------------------------------

    def _check_origins(self, read: Operation) -> None:
        """Check that each value in ``read`` that dates from a gap was written by some request."""
        found = (kv for result in _answer(read).results if isinstance(result, tuple) for kv in result)
        for kv in (kv for kv in found if self._log.hides(kv.mod) and (PUT, kv.key) not in self._lockers):
            writer = self._writers.get(kv.mod)
            suspects = self._by_put[kv.key, kv.value] if writer is None else [writer]
            if not any(_may_cause(one, Event(PUT, kv)) for one in suspects):
                text = (
                    f"{_name(read)} found {describe_results([(kv,)])}, which no request wrote at that"
                    " revision"
                )
                self._add("linearizability", text, [read], settled(self._operations, read.returned or 0.0))

    def _possible_causes(self, revision: int, events: tuple[Event, ...]) -> list[_Cause]:
        """Return everything that could have caused ``events``, given the model's current state."""
        causes: list[_Cause] = []
        put = next((event for event in events if event.kind == PUT), None)
        suspects = self._deleting if put is None else self._by_put[put.kv.key, put.kv.value]
        for one in suspects:
            if self._floors.of(one) >= 2 * revision:
                continue
            if not self._can_execute(one):
                causes.append(one)
                continue
            step = self._store.run(as_txn(_key_request(one)), revision)
            self._store.undo(step.events)
            if _bare(step.events) == events:
                causes.append(one)
        if len(events) == 1:
            lockers = self._lockers.get((events[0].kind, events[0].kv.key), [])
            causes += [
                _Part(one, events[0].kind, len(lockers) > 1 and events[0].kv.version > 1)
                for one in lockers
                if self._floors.of(one) < 2 * revision
            ]
        if put is None and (lease := self._ended_lease(events)):
            causes.append(_Ended(lease))
        return causes

    def _ended_lease(self, events: tuple[Event, ...]) -> int:
        """Return the lease whose keys are exactly those that ``events`` delete, or 0."""
        first = self._store.keys.get(events[0].kv.key)
        if first is None or not first.lease:
            return 0
        gone = [event.kv.key for event in events if event.kind == DELETE]
        return first.lease if gone == self._store.attached(first.lease) else 0

    def _explain(self) -> None:
        found = match(self._causes)
        for revision, cause in sorted(found.items()):
            if isinstance(cause, _Ended):
                if len(self._causes[revision]) == 1:
                    self._found.lease_ends[cause.lease] = revision
            elif isinstance(cause, Operation):
                self._found.explained[revision] = cause
        for revision in sorted(self._causes.keys() - found.keys()):
            self._add(
                "linearizability",
                f"no request explains revision {revision} ({_show(self._log.changes[revision])}),"
                " or one request was executed twice",
                at=self._unexplained_since(revision),
            )

    def _unexplained_since(self, revision: int) -> float:
        """Return the time when it became certain that no cause is left to explain ``revision``.

        All revisions that compete for the same causes must be known, and all requests that might have
        made the change must have returned.
        """
        causes, rivals = set(self._causes[revision]), {revision}
        while causes and (
            more := {other for other, its in self._causes.items() if not causes.isdisjoint(its)} - rivals
        ):
            rivals |= more
            causes.update(cause for other in more for cause in self._causes[other])
        at, event = self._log.known(max(rivals)), self._log.changes[revision][0]
        under_way = (one for one in self._operations if one.invoked <= at < (one.returned or 0.0))
        return settled((one for one in under_way if _may_cause(one, event)), at)

    # -- when -----------------------------------------------------------------------------

    def _check_times(self) -> None:
        for one in self._answered:
            if isinstance(one.request, Range) and one.request.serializable:
                continue  # a serializable read may return any old state
            position = _position(one)
            floor = self._floors.of(one)
            if floor > position or (floor == position and _changed(one)):
                witness = self._floors.witness(one)
                # If a watcher saw the revision first, cite the request that created it.
                other = witness or self._found.explained.get(floor // 2)
                text = (
                    f"the response to {_name(one)} is from revision {_answer(one).revision}, but"
                    f" {'a watcher' if witness is None else _name(witness)} had seen revision {floor // 2}"
                    " before it was sent"
                )
                if other is None or other is one:
                    self._add("linearizability", text, [one])
                else:
                    origin = "" if witness else f"; that revision is from operation {other.id}"
                    self._add("linearizability", text + origin, [one, other])

    def _add(self, rule: str, text: str, operations: Iterable[Operation] = (), at: float = 0.0) -> None:
        """Record a violation.

        Its time is ``at`` or the time of the last response to ``operations``, whichever is later.
        """
        involved = tuple(operations)
        at = max([at, *(one.returned or one.invoked for one in involved)])
        self._found.violations.append(Violation(rule, text, at, tuple(one.id for one in involved)))


class _Floors:
    """For each request, the latest state that any client had seen before the request was sent.

    States are numbers: ``2 * r`` is the change that creates revision r, and ``2 * r + 1``
    the state after it.  Watchers count as clients.
    """

    def __init__(self, answered: list[Operation], log: Log) -> None:
        seen: list[tuple[float, int, Operation | None]] = [
            (one.returned, _position(one), one) for one in answered if one.returned is not None
        ]
        seen += [(at, 2 * revision, None) for revision, at in log.seen.items()]
        seen.sort(key=lambda entry: entry[0])
        self._times: list[float] = []
        self._best: list[tuple[int, Operation | None]] = []
        best = 0
        for at, position, witness in seen:
            if position > best:
                best = position
                self._times.append(at)
                self._best.append((position, witness))

    def of(self, one: Operation) -> int:
        return self._entry(one)[0]

    def witness(self, one: Operation) -> Operation | None:
        """Return the request that first saw the latest state known when ``one`` was sent.

        Returns None if a watcher saw it first.
        """
        return self._entry(one)[1]

    def _entry(self, one: Operation) -> tuple[int, Operation | None]:
        index = bisect_left(self._times, one.invoked)
        return self._best[index - 1] if index else (0, None)


def _lockers(history: History) -> dict[tuple[str, str], list[Operation]]:
    """Return the calls to the Lock service, grouped by the changes they can cause.

    A lock's key is its name followed by the lease id in hexadecimal.  A Lock call that gives up deletes its
    key.
    """
    found: defaultdict[tuple[str, str], list[Operation]] = defaultdict(list)
    for one in history.operations:
        match one.request:
            case Lock(name, lease):
                key = f"{name}/{lease:x}"
                found[PUT, key].append(one)
                if one.outcome != OK:
                    found[DELETE, key].append(one)
            case Unlock(key):
                found[DELETE, key].append(one)
    return found


def _key_request(one: Operation) -> KeyRequest:
    assert isinstance(one.request, KeyRequest)
    return one.request


def _answer(one: Operation) -> Answer:
    assert one.answer is not None
    return one.answer


def _may_write(one: Operation) -> bool:
    txn = as_txn(_key_request(one))
    return any(not isinstance(action, Range) for action in txn.success + txn.failure)


def _may_cause(one: Operation, event: Event) -> bool:
    if not isinstance(one.request, KeyRequest):
        return isinstance(one.request, Lock | Unlock | Revoke) and (event.kind != PUT or not event.kv.value)
    if event.kind == PUT:
        return any((put.key, put.value) == (event.kv.key, event.kv.value) for put in puts(one.request))
    return bool(deletes(one.request))


def _changed(one: Operation) -> bool:
    """Return whether the operation created the revision in its response, rather than just reading it."""
    answer = _answer(one)
    txn = as_txn(_key_request(one))
    actions = txn.success if answer.succeeded else txn.failure
    return any(
        isinstance(action, Put) or (isinstance(action, Delete) and bool(result))
        for action, result in zip(actions, answer.results, strict=False)
    )


def _position(one: Operation) -> int:
    return 2 * _answer(one).revision + (not _changed(one))


def _bare(events: tuple[Event, ...]) -> tuple[Event, ...]:
    return tuple(Event(event.kind, event.kv) for event in events)


def _show(events: tuple[Event, ...]) -> str:
    return ", ".join(f"{event.kind} {event.kv.key}={event.kv.value!r}" for event in events) or "nothing"


def _name(one: Operation) -> str:
    return f"operation {one.id} ({type(one.request).__name__} by client {one.process})"

"""Check linearizability by executing all requests on a model, in revision order.

Each etcd response contains the revision of the state that it is based on, so the order of the requests is
known.  A write that was answered with revision 7 created revision 7, and a read that was answered with
revision 7 saw the state after that write.  Three things remain to be checked:

* **Content.**  Each response, and each change in the log, must match the model.
* **Cause.**  Each change must come from exactly one request, or from a lease that ended.  A request with an
  unknown outcome may have caused one change or none.  :mod:`chaos.checkers.matching` assigns these requests
  to changes.
* **Time.**  If one request was answered before another was sent, it must not come after it in the order.

The log of changes comes from the watchers, and is not always complete:

* Compactions can leave *gaps* in it: revisions that no watcher received, for which ``log.hides`` is true.
  Any key may have changed there, so the model no longer *knows* a key until it sees the key again.  It
  executes only the requests whose keys it knows.  :mod:`chaos.checkers.ledger` checks the other reads.
* On the user's cluster, it lacks the revisions in which other clients wrote their own keys.
* In a window of a long history, it starts after the revision ``log.base``.

Each violation has the time at which it became provable.  That is often ``log.known(revision)``, the time when
the log became complete up to a revision.  ``settled(operations, at)`` postpones a time until the requests
that were in flight then have returned.

:mod:`chaos.checkers.linearize` has another check, which does not rely on revisions.
"""

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

import attrs

from ..history import FORBIDDEN, OK, UNKNOWN, History, Operation
from ..model import (
    DELETE,
    PUT,
    Answer,
    Event,
    KeyRequest,
    Lock,
    Put,
    Range,
    Revoke,
    Step,
    Unlock,
    as_txn,
    deletes,
    puts,
)
from ..words import describe_results
from .ledger import known_changes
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
class _LeaseEnd:
    """The end of a lease, as a possible cause of a change."""

    lease: int


@attrs.frozen
class _LockStep:
    """One step of a call to the Lock service, as a possible cause of a change.

    A call can make up to three changes.  It creates its key.  If another call with the same lease has created
    the key, rusd writes it again, to keep it from being deleted.  And a call that gives up deletes the key.
    The matching uses each cause only once, so ``kind`` (PUT or DELETE) and ``is_rewrite`` tell these apart.
    """

    operation: Operation
    kind: str
    is_rewrite: bool


_Cause = Operation | _LeaseEnd | _LockStep


@attrs.frozen
class _SeenRevision:
    """A revision that a client saw at the time ``at``, in the response to ``operation`` or in a watch."""

    at: float
    revision: int
    operation: Operation | None = None
    is_read: bool = False


class _HighWaterMark:
    """The highest revision that any client had seen, at each time.  Watchers count as clients."""

    def __init__(self, answered: list[Operation], log: Log) -> None:
        seen = [
            _SeenRevision(one.returned, _answer(one).revision, one, is_read=not _is_write(one))
            for one in answered
            if one.returned is not None
        ]
        seen += [_SeenRevision(at, revision) for revision, at in log.seen.items()]  # by a watcher
        self._marks = [_SeenRevision(-math.inf, revision=0)]
        for new in sorted(seen, key=lambda one: one.at):
            mark = self._marks[-1]
            # A read comes after the write that created its revision.
            if (new.revision, new.is_read) > (mark.revision, mark.is_read):
                self._marks.append(new)

    def before(self, one: Operation) -> _SeenRevision:
        """Return the highest revision that had been seen before the request ``one`` was sent."""
        return self._marks[bisect_left(self._marks, one.invoked, key=lambda mark: mark.at) - 1]


class _Replay:
    """The state of one replay: the model, and the possible causes of each unexplained revision."""

    def __init__(self, history: History, log: Log) -> None:
        self._log = log
        self._operations = history.operations
        self._has_other_clients = history.is_external
        # A watcher that was compacted reads all keys.  That read may see a revision after the log's end.
        self._last_expected_revision = log.last if history.has_unknown_compactions else math.inf
        on_keys = [one for one in self._operations if isinstance(one.request, KeyRequest)]
        self._answered = [one for one in on_keys if one.outcome == OK and one.answer is not None]
        self._high_water_mark = _HighWaterMark(self._answered, log)

        # The requests that can explain a change for which no client has a response.  A request without
        # permission (FORBIDDEN) must never take effect, so it explains nothing.
        unanswered = [one for one in on_keys if one.outcome == UNKNOWN and one.note != FORBIDDEN]
        self._unanswered_deletes = [one for one in unanswered if deletes(one.key_request)]
        self._unanswered_puts: defaultdict[tuple[str, str], list[Operation]] = defaultdict(list)
        for one in unanswered:
            for put in puts(one.key_request):
                self._unanswered_puts[put.key, put.value].append(one)
        self._lock_calls = _lock_calls(history)

        # The replay fills these in.  Both dicts are indexed by revision.
        self._model = Cursor(log)  # the keys at one revision; `move_to` applies the log's changes
        self._writers: dict[int, Operation] = {}
        self._causes: dict[int, list[_Cause]] = {}
        self._result = Replayed()

    def run(self) -> Replayed:
        self._check_content()
        self._check_causes()
        self._check_times()
        return self._result

    # -- content ----------------------------------------------------------------------------------

    def _check_content(self) -> None:
        """Replay the revisions in order.  Collect the possible causes of those without a known writer."""
        by_revision: defaultdict[int, list[Operation]] = defaultdict(list)
        for one in self._answered:
            by_revision[_answer(one).revision].append(one)
        base = self._log.base
        is_window = base != 1  # an empty store has the revision 1
        # A window starts with the result of the write at `base`, so that write can't be replayed.
        self._check_reads(base, [one for one in by_revision[base] if not (is_window and _is_write(one))])

        for revision in self._revisions_to_replay(by_revision):
            operations = by_revision.get(revision, [])
            writers = [one for one in operations if _is_write(one)]
            events = self._log.changes.get(revision)
            if not writers and revision > self._last_expected_revision:
                continue  # the model can't know this state, so the ledger checks its reads
            may_have_gone_unseen = self._log.hides(revision) or self._has_other_clients
            if not writers and events is None and not may_have_gone_unseen:
                text = f"revision {revision} is missing: no watcher or request saw it, so the replay stops"
                self._add(text, at=settled(self._operations, self._log.known(revision)), rule="completeness")
                return

            self._model.move_to(revision - 1)  # a write starts from the state before its revision
            if writers:
                self._check_writers(revision, writers)
            elif events:
                self._collect_causes(revision, events)
            self._model.move_to(revision)  # a read sees the state after it
            self._check_reads(revision, [one for one in operations if one not in writers])

    def _revisions_to_replay(self, in_responses: Collection[int]) -> Sequence[int]:
        """Return all revisions after the initial state, except those that may belong to other clients."""
        base = self._log.base
        seen = sorted(revision for revision in {*self._log.changes, *in_responses} if revision > base)
        return seen if self._has_other_clients else range(base + 1, max(seen, default=base) + 1)

    def _check_writers(self, revision: int, writers: list[Operation]) -> None:
        """Check the requests that claim to have created ``revision``.  There must be only one."""
        writer, *others = writers
        self._writers[revision] = writer
        if revision in self._log.changes:
            self._check_write(revision, writer, self._log.changes[revision])
        elif not self._log.hides(revision):
            self._check_undelivered_write(revision, writer)
        for other in others:
            self._add(f"{_name(writer)} and {_name(other)} both created revision {revision}", [writer, other])

    def _check_write(self, revision: int, writer: Operation, events: tuple[Event, ...]) -> None:
        self._result.explained[revision] = writer
        if not self._can_execute(writer):
            return
        step = self._dry_run(writer, revision)
        if _without_previous(step.events) != events:
            wanted, real = _show(step.events), _show(events)
            differ = "have a different version, revision or lease" if real == wanted else f"are {real}"
            text = (
                f"{_name(writer)} should have made the changes {wanted} at revision {revision}, but the"
                f" actual changes {differ}"
            )
            self._add(text, [writer], at=self._log.known(revision))
        self._check_response(writer, step)

    def _check_undelivered_write(self, revision: int, writer: Operation) -> None:
        """Report that ``writer``'s events are missing, and continue with those the model predicts.

        This is the only request that changes the model, because the log can't supply its changes.
        """
        text = f"{_name(writer)} created revision {revision}, but no watcher received it"
        self._add(text, [writer], at=self._log.known(revision), rule="completeness")
        if self._can_execute(writer):
            self._result.explained[revision] = writer
            self._check_response(writer, self._model.run(as_txn(writer.key_request), revision))

    def _check_reads(self, revision: int, readers: Iterable[Operation]) -> None:
        """Check the requests that changed nothing, according to their responses."""
        for one in readers:
            self._check_values_from_gaps(one)
            if not self._can_execute(one):
                continue
            step = self._dry_run(one, revision)
            if step.events:
                text = (
                    f"{_name(one)} changed nothing at revision {revision}, but should have made the changes"
                    f" {_show(step.events)}"
                )
                self._add(text, [one], at=self._log.known(revision))
            self._check_response(one, step)

    def _check_values_from_gaps(self, read: Operation) -> None:
        """Check that each value in ``read`` that dates from a gap was written by some request.

        The keys of locks are exempt, because the server writes them itself.
        """
        found = (kv for result in _answer(read).results if isinstance(result, tuple) for kv in result)
        for kv in found:
            if not self._log.hides(kv.mod) or (PUT, kv.key) in self._lock_calls:
                continue
            writer = self._writers.get(kv.mod)
            candidates = self._unanswered_puts[kv.key, kv.value] if writer is None else [writer]
            if not any(_may_cause(one, Event(PUT, kv)) for one in candidates):
                shown = describe_results([(kv,)])
                text = f"{_name(read)} found {shown}, which no request wrote at that revision"
                self._add(text, [read], at=settled(self._operations, read.returned or 0.0))

    def _check_response(self, one: Operation, expected: Step) -> None:
        answer = _answer(one)
        if answer.succeeded != expected.succeeded:
            text = (
                f"{_name(one)} {'succeeded' if answer.succeeded else 'did not succeed'} at revision"
                f" {answer.revision}, where its conditions {'held' if expected.succeeded else 'did not hold'}"
            )
            self._add(text, [one], at=self._log.known(answer.revision))
        elif answer.results != expected.results:
            text = (
                f"{_name(one)} returned {describe_results(answer.results)} at revision {answer.revision},"
                f" but the correct result is {describe_results(expected.results)}"
            )
            self._add(text, [one], at=self._log.known(answer.revision))

    def _can_execute(self, one: Operation) -> bool:
        """Return whether the model knows the state of every key that the operation uses."""
        if self._model.knows_all:
            return True
        txn = as_txn(one.key_request)
        ranges = [(act.key, "" if isinstance(act, Put) else act.end) for act in txn.success + txn.failure]
        ranges += [(compare.key, "") for compare in txn.compares]
        return all(self._model.knows(key, end) for key, end in ranges)

    def _dry_run(self, one: Operation, revision: int) -> Step:
        """Return what the request would do at ``revision``, and leave the model as it was."""
        step = self._model.run(as_txn(one.key_request), revision)
        self._model.undo(step.events)
        return step

    # -- cause ------------------------------------------------------------------------------------

    def _collect_causes(self, revision: int, events: tuple[Event, ...]) -> None:
        """Note everything that could have caused ``events``, given the model's current state."""
        put = next((event.kv for event in events if event.kind == PUT), None)
        if put is None and not self._model.knows_all:
            return  # the deleted keys may have been attached to any lease during a gap, which may have ended
        candidates = self._unanswered_deletes if put is None else self._unanswered_puts[put.key, put.value]
        sent = self._sent_before(revision, candidates)
        causes: list[_Cause] = [one for one in sent if self._would_cause(one, revision, events)]
        if len(events) == 1:
            (event,) = events
            calls = self._lock_calls.get((event.kind, event.kv.key), [])
            # A call that has its key to itself must not write it twice.
            is_rewrite = len(calls) > 1 and event.kv.version > 1
            causes += [_LockStep(one, event.kind, is_rewrite) for one in self._sent_before(revision, calls)]
        if put is None and (lease := self._ended_lease(events)):
            causes.append(_LeaseEnd(lease))
        self._causes[revision] = causes

    def _sent_before(self, revision: int, operations: list[Operation]) -> list[Operation]:
        """Return the ``operations`` that were sent before any client had seen ``revision``."""
        return [one for one in operations if self._high_water_mark.before(one).revision < revision]

    def _would_cause(self, one: Operation, revision: int, events: tuple[Event, ...]) -> bool:
        """Return whether ``one`` would cause exactly ``events``.  Assume so if the model can't tell."""
        return not self._can_execute(one) or _without_previous(self._dry_run(one, revision).events) == events

    def _ended_lease(self, events: tuple[Event, ...]) -> int:
        """Return the lease whose keys are exactly those that ``events`` delete, or 0."""
        first = self._model.keys.get(events[0].kv.key)
        if first is None or not first.lease:
            return 0
        gone = [event.kv.key for event in events if event.kind == DELETE]
        return first.lease if gone == self._model.attached(first.lease) else 0

    def _check_causes(self) -> None:
        """Give each revision without a known writer a cause of its own, and report those that get none."""
        matched = match(self._causes)
        for revision, cause in sorted(matched.items()):
            if isinstance(cause, Operation):
                self._result.explained[revision] = cause
            elif isinstance(cause, _LeaseEnd) and len(self._causes[revision]) == 1:
                self._result.lease_ends[cause.lease] = revision
        for revision in sorted(self._causes.keys() - matched.keys()):
            changes = _show(self._log.changes[revision])
            text = f"no request explains revision {revision} ({changes}), or one request was executed twice"
            self._add(text, at=self._unexplained_since(revision))

    def _unexplained_since(self, revision: int) -> float:
        """Return the time when it became certain that no cause is left to explain ``revision``.

        All revisions that compete for the same causes must be known, and all requests that might have
        made the change must have returned.
        """
        at, event = self._log.known(max(self._rivals(revision))), self._log.changes[revision][0]
        in_flight = (one for one in self._operations if one.invoked <= at < (one.returned or 0.0))
        return settled((one for one in in_flight if _may_cause(one, event)), at)

    def _rivals(self, revision: int) -> set[int]:
        """Return ``revision`` and all revisions that share a possible cause with it, also indirectly."""
        rivals, causes = {revision}, set(self._causes[revision])
        while causes:
            new = {other for other, its in self._causes.items() if not causes.isdisjoint(its)} - rivals
            rivals |= new
            causes = {cause for other in new for cause in self._causes[other]}
        return rivals

    # -- time -------------------------------------------------------------------------------------

    def _check_times(self) -> None:
        """Check that no response is older than what the clients knew when its request was sent.

        For example, once any client has seen revision 7, a new read must return revision 7 or later, and a
        new write must create revision 8 or later.
        """
        for one in self._answered:
            if isinstance(one.request, Range) and one.request.serializable:
                continue  # a serializable read may return any old state
            revision, seen = _answer(one).revision, self._high_water_mark.before(one)
            if revision < seen.revision or (revision == seen.revision and _is_write(one)):
                self._report_stale(one, seen)

    def _report_stale(self, one: Operation, seen: _SeenRevision) -> None:
        witness = _name(seen.operation) if seen.operation else "a watcher"
        text = (
            f"the response to {_name(one)} is from revision {_answer(one).revision}, but {witness} had seen"
            f" revision {seen.revision} before it was sent"
        )
        # If a watcher saw the revision first, cite the request that created it.
        other = seen.operation or self._result.explained.get(seen.revision)
        if other is None or other is one:
            self._add(text, [one])
        elif seen.operation:
            self._add(text, [one, other])
        else:
            self._add(f"{text}; that revision is from operation {other.id}", [one, other])

    def _add(
        self, text: str, operations: Sequence[Operation] = (), at: float = 0.0, rule: str = "linearizability"
    ) -> None:
        """Record a violation.

        Its time is ``at`` or the time of the last response to ``operations``, whichever is later.
        """
        at = max([at, *(one.returned or one.invoked for one in operations)])
        self._result.violations.append(Violation(rule, text, at, tuple(one.id for one in operations)))


def _lock_calls(history: History) -> dict[tuple[str, str], list[Operation]]:
    """Return the calls to the Lock service, by the kind and the key of each event that they can cause.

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


def _answer(one: Operation) -> Answer:
    assert one.answer is not None
    return one.answer


def _may_cause(one: Operation, event: Event) -> bool:
    """Return whether the request ``one`` could cause ``event``, judging by the request alone."""
    if not isinstance(one.request, KeyRequest):  # these calls delete keys, or put a lock's empty key
        return isinstance(one.request, Lock | Unlock | Revoke) and (event.kind != PUT or not event.kv.value)
    if event.kind == PUT:
        return any((put.key, put.value) == (event.kv.key, event.kv.value) for put in puts(one.request))
    return bool(deletes(one.request))


def _is_write(one: Operation) -> bool:
    """Return whether the operation created the revision in its response, rather than just reading it."""
    return any(known_changes(one))


def _without_previous(events: tuple[Event, ...]) -> tuple[Event, ...]:
    """Return the model's ``events`` in the form that the log has: without each key's previous state."""
    return tuple(Event(event.kind, event.kv) for event in events)


def _show(events: tuple[Event, ...]) -> str:
    return ", ".join(f"{event.kind} {event.kv.key}={event.kv.value!r}" for event in events) or "nothing"


def _name(one: Operation) -> str:
    return f"operation {one.id} ({type(one.request).__name__} by client {one.process})"

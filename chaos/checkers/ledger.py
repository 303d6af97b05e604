"""Find lost writes by comparing each key with its last known state.

This does not need a complete log, so it also works across a gap.  A key has lost a write if it is found

* with an older change than one that was acknowledged or delivered,
* with a version that is too low for the number of puts, as after a write to a restored key, or
* missing or recreated, although no request or lease could have deleted it.

On the user's cluster, another client can also destroy a write.  There, it also counts as a loss if a watcher
sees such a deletion, or if the key is overwritten with a value that no request sent.

A loss within a gap goes undetected if the key is written again before it is read, and the number of
unanswered puts that took effect equals the number of lost puts.  A missing key is not reported if it had a
lease, even one that is still alive, or if an earlier unanswered request could delete it or attach it to a
lease.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

import attrs

from ..history import UNKNOWN, History, Operation
from ..model import (
    PUT,
    Delete,
    KeyRequest,
    KeyValue,
    Put,
    Range,
    Request,
    as_txn,
    in_range,
    puts,
    shortened,
)
from ..words import describe_results
from .log import ALL_KEYS, Cursor, Log


@attrs.frozen
class Loss:
    """A change that the cluster confirmed and later lost.

    ``since`` is when the change was confirmed.  ``at`` is when it was found to be missing, and ``revision``
    is the revision that it was missing from.
    """

    text: str
    since: float
    at: float
    revision: int
    operations: tuple[int, ...]


@attrs.frozen
class _Source:
    """A response or watch event for ``revision`` that arrived at the time ``at``.

    ``operation`` is the request's id, or 0 if unknown.
    """

    revision: int
    at: float
    operation: int = 0


@attrs.frozen
class _Entry:
    """The known state of a key at the revision ``mod``.  ``value`` is None if the key did not exist.

    Responses to writes include neither the version nor the create revision, so only bounds are known: the key
    was created between the revisions ``earliest`` and ``latest``, and its version is at least ``version``.
    ``latest`` and ``version`` hold only if there was no unobserved deletion.  ``basis`` is the read or event
    from which the puts were counted.  ``has_had_lease`` is whether the key had a lease at that point or after
    any of those puts.
    """

    source: _Source
    basis: _Source
    mod: int
    value: str | None = None
    earliest: int = 0
    latest: int = 0
    version: int = 0
    has_had_lease: bool = False

    @classmethod
    def of(cls, found: KeyValue | None, source: _Source) -> _Entry:
        if found is None:
            return cls(source, source, source.revision, earliest=source.revision)
        create, is_leased = found.create, bool(found.lease)
        return cls(source, source, found.mod, found.value, create, create, found.version, is_leased)

    def after_put(self, put: Put, source: _Source) -> _Entry:
        return attrs.evolve(
            self,
            source=source,
            mod=source.revision,
            value=put.value,
            latest=source.revision if self.value is None else self.latest,
            version=self.version + 1,
            has_had_lease=self.has_had_lease or bool(put.lease),
        )


def find_losses(history: History, log: Log) -> list[Loss]:
    """Return one loss for each time that keys reverted to an older state."""
    return _Ledger(history, log).run() if applies_to(history) else []


def applies_to(history: History) -> bool:
    """Return whether the key-by-key search for lost writes should run on ``history``.

    It is unnecessary if only the tool compacts, because the log then has no gaps and the replay is more
    precise.  It does not work with a user's application, which may delete any key.
    """
    return history.has_unknown_compactions and not history.has_application


def latest_writes(operations: Iterable[Operation]) -> list[Operation]:
    """Return the latest acknowledged writes to each key, which are enough to detect a later loss."""
    latest: dict[tuple[str, Put | Delete], Operation] = {}
    answered = sorted((one for one in operations if one.answer), key=_revision_of)
    for one in answered:
        for action in _changes(one):
            kind = "deletion" if _possible_deletions(action) else "put"
            latest[kind, action if isinstance(action, Delete) else Put(action.key, "")] = one
    return list({one.id: one for one in latest.values()}.values())


def unanswered_deletions(operations: Iterable[Operation]) -> list[Operation]:
    """Return the unanswered requests that could delete keys, keeping only one for each key or range."""
    unknown = (one for one in operations if one.outcome == UNKNOWN)
    return list({deletion: one for one in unknown for deletion in _possible_deletions(one.request)}.values())


def possible_puts(requests: Iterable[Request]) -> set[tuple[str, str]]:
    """Return the keys and values that ``requests`` can write."""
    writes = (one for one in requests if isinstance(one, KeyRequest))
    return {(put.key, shortened(put.value)) for one in writes for put in puts(one)}


def _possible_deletions(request: Request) -> list[Delete]:
    """Return the deletions that ``request`` can cause, either directly or by attaching a key to a lease."""
    if not isinstance(request, KeyRequest):
        return []
    txn = as_txn(request)
    actions = txn.success + txn.failure
    leased = [Delete(one.key) for one in actions if isinstance(one, Put) and one.lease]
    return leased + [one for one in actions if isinstance(one, Delete)]


class _Deletions:
    """The requests that could have deleted a key without a watcher seeing it."""

    def __init__(self, history: History) -> None:
        self._revisions: defaultdict[Delete, list[int]] = defaultdict(list)
        for one in history.operations:
            for action in _changes(one):
                if isinstance(action, Delete):
                    self._revisions[action].append(_revision_of(one))
        unknown = (one.request for one in history.operations if one.outcome == UNKNOWN)
        requests = (*unknown, *history.under_way.values())
        self._unanswered = {deletion for one in requests for deletion in _possible_deletions(one)}

    def are_possible(self, key: str, after: int, until: int) -> bool:
        """Return whether ``key`` could have been deleted between two revisions, inclusive."""
        if any(in_range(key, one.key, one.end) for one in self._unanswered):
            return True
        return any(
            after <= revision <= until
            for one, revisions in self._revisions.items()
            if in_range(key, one.key, one.end)
            for revision in revisions
        )


class _Ledger:
    """Tracks each key's last known state in revision order, and records the losses that it finds."""

    def __init__(self, history: History, log: Log) -> None:
        self._history = history
        self._log = log
        self._deletions = _Deletions(history)
        self._is_external = history.is_external
        self._puts = possible_puts(
            [*(one.request for one in history.operations), *history.under_way.values()]
        )
        self._entries: dict[str, _Entry] = {}
        self._losses: list[Loss] = []

    def run(self) -> list[Loss]:
        log = self._log
        writes = {_revision_of(one): one for one in self._history.operations if any(_changes(one))}
        reads: defaultdict[int, list[Operation]] = defaultdict(list)
        for one in self._reads():
            reads[_revision_of(one)].append(one)
        earlier: defaultdict[int, list[KeyValue]] = defaultdict(list)
        for kv in log.keys:
            earlier[kv.mod].append(kv)
        for revision in sorted({*writes, *log.changes, *earlier, *reads}):
            write = writes.get(revision)
            if revision in log.changes:
                source = _Source(revision, log.seen[revision], write.id if write else 0)
                for event in log.changes[revision]:
                    self._see(event.kv.key, event.kv if event.kind == PUT else None, source, is_read=False)
            elif write is not None:
                self._take_write(write)
            for kv in earlier[revision]:
                self._entries[kv.key] = _Entry.of(kv, _source_of(write) if write else _Source(revision, 0.0))
            for read in reads[revision]:
                self._take_read(read)
        return self._losses

    def _reads(self) -> Iterator[Operation]:
        """Yield the reads of the whole keyspace, and any other reads that the replay can't check."""
        cursor, last = Cursor(self._log), self._log.last
        reads = (one for one in self._history.operations if one.answer and isinstance(one.request, Range))
        for one in sorted(reads, key=_revision_of):
            assert isinstance(one.request, Range)
            cursor.move_to(_revision_of(one))
            is_known = _revision_of(one) <= last and cursor.knows(one.request.key, one.request.end)
            if one.request == ALL_KEYS or not is_known:
                yield one

    def _take_write(self, write: Operation) -> None:
        source = _source_of(write)
        for action in _changes(write):
            if isinstance(action, Put):
                before = self._entries.get(action.key, _Entry(source, source, 0))
                self._entries[action.key] = before.after_put(action, source)
            else:
                for key in self._keys_in(action):
                    self._entries[key] = _Entry.of(None, source)

    def _take_read(self, read: Operation) -> None:
        assert read.answer is not None
        assert isinstance(read.request, Range)
        found = {kv.key: kv for keys in read.answer.results if isinstance(keys, tuple) for kv in keys}
        for key in sorted({*found, *self._keys_in(read.request)}):
            self._see(key, found.get(key), _source_of(read), is_read=True)

    def _keys_in(self, action: Range | Delete) -> list[str]:
        if not action.end:
            return [action.key]
        return [key for key in self._entries if in_range(key, action.key, action.end)]

    def _see(self, key: str, found: KeyValue | None, source: _Source, *, is_read: bool) -> None:
        """Check an observed state of ``key`` against its ledger entry, and then update the entry."""
        entry = self._entries.get(key)
        is_deletion = found is None and not is_read
        is_recent = source.revision > self._log.base  # most older requests are forgotten
        is_judged = is_recent and (self._is_external or not is_deletion)
        if entry is not None and is_judged and self._has_lost(key, entry, found, source.revision):
            self._add(key, entry, found, source, is_read=is_read)
        elif is_read and entry is not None and entry.value is None and found is None:
            return  # keep the deletion's entry, so that a later loss can cite it
        self._entries[key] = _Entry.of(found, source)

    def _has_lost(self, key: str, entry: _Entry, found: KeyValue | None, revision: int) -> bool:
        if found is not None and (found.mod < entry.mod or found.create < entry.earliest):
            return True
        if entry.value is None:
            return False
        if found is not None and found.mod > entry.mod and self._is_foreign(found):
            return True
        if found is None or found.create > entry.latest:
            return not (entry.has_had_lease or self._deletions.are_possible(key, entry.latest, revision))
        return found.version < entry.version + (found.mod > entry.mod)

    def _is_foreign(self, found: KeyValue) -> bool:
        """Return whether this is the user's cluster and the value came from none of this run's requests."""
        is_lock = found.lease and not found.value  # the server writes these keys itself
        if not self._is_external or is_lock or found.mod <= self._log.base:
            return False
        put = found.key, found.value
        return put not in self._puts and put not in self._history.forgotten.unanswered_puts

    def _add(
        self, key: str, entry: _Entry, found: KeyValue | None, source: _Source, *, is_read: bool
    ) -> None:
        if self._losses and entry.basis.revision < self._losses[-1].revision:
            return  # the previous loss explains this, as the key has not been seen since
        is_foreign = self._is_foreign(found) if found else not is_read
        if found is None or found.mod < entry.mod or is_foreign:
            shown = f" (see operation {entry.source.operation})" if entry.source.operation else ""
            what = f"was {'gone' if entry.value is None else 'written'} at revision {entry.mod}{shown}, but"
            state, since = describe_results([(found,) if found else ()]), entry.source
        else:
            what = f"is missing some of its changes up to revision {entry.mod}, because"
            state, since = f"version {found.version}, created at revision {found.create}", entry.basis
        cause = "a key was changed, but not by this run" if is_foreign else "the cluster rolled back"
        witness = f"operation {source.operation}" if is_read else "a watcher"
        text = f"{cause}: {key} {what} at revision {source.revision} {witness} found {state}"
        operations = tuple(dict.fromkeys(filter(None, (since.operation, source.operation))))
        at = max(source.at, entry.source.at)
        self._losses.append(Loss(text, min(since.at, source.at), at, source.revision, operations))


def _changes(one: Operation) -> Iterator[Put | Delete]:
    """Yield the puts and deletes in the operation ``one`` that are known to have changed keys."""
    if one.answer is not None and isinstance(one.request, KeyRequest):
        txn = as_txn(one.request)
        actions = txn.success if one.answer.succeeded else txn.failure
        for action, result in zip(actions, one.answer.results, strict=False):
            if isinstance(action, Put) or (isinstance(action, Delete) and result):
                yield action


def _revision_of(one: Operation) -> int:
    assert one.answer is not None
    return one.answer.revision


def _source_of(one: Operation) -> _Source:
    return _Source(_revision_of(one), one.returned or one.invoked, one.id)

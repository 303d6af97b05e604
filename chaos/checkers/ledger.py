"""Find lost writes by comparing each key with its last known state.

For example, a put of ``a`` is acknowledged with revision 20.  The cluster is then restored from an older
backup with ``--bump-revision``, so that no revision is reused.  A read at revision 1000 finds that ``a`` last
changed at revision 12, which proves that the put was lost.

This does not need a complete log, so it also works across a gap, which is a range of revisions that no
watcher received.  A key has lost a write if it is found

* with an older change than one that was acknowledged or delivered,
* with a version that is too low for the number of puts, as after a write to a restored key, or
* missing or recreated, although no request or lease could have deleted it.

On the user's cluster, another client can also destroy a write.  There, it also counts as a loss if a watcher
sees such a deletion, or if the key is overwritten with a value that no request sent.

A loss within a gap goes undetected if the key is written again before it is read, and the number of
unanswered puts that took effect equals the number of lost puts.  A missing key is not reported if it had a
lease, even one that is still alive, or if an earlier unanswered request could delete it or attach it to a
lease.

The *log* has the events that the watchers received (``log.changes``) and their arrival times (``log.seen``),
by revision.  If the history is only the later part of a long run, the log starts with the keys ``log.keys``
at the revision ``log.base``.  The functions at the end of this module choose the few earlier requests that
the check still needs then.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator

import attrs

from ..history import UNKNOWN, History, Operation
from ..model import PUT, Delete, KeyRequest, KeyValue, Put, Range, Request, as_txn, in_range, puts, shortened
from ..words import describe_results
from .log import ALL_KEYS, Cursor, Log


@attrs.frozen
class KeyLoss:
    """A change to a key that the cluster confirmed and later lost.

    ``since`` is when the change was confirmed.  ``at`` is when it was found to be missing, and ``revision``
    is the revision that it was missing from.  ``operations`` are the ids of the requests that show this.
    """

    text: str
    since: float
    at: float
    revision: int
    operations: tuple[int, ...]


@attrs.frozen
class _Evidence:
    """A response or watch event for ``revision`` that arrived at the time ``at``."""

    revision: int
    at: float
    operation: int = 0
    """The request's id, or 0 if unknown."""
    is_event: bool = False

    @classmethod
    def from_response(cls, one: Operation) -> _Evidence:
        return cls(_revision_of(one), one.returned or one.invoked, one.id)


@attrs.frozen(kw_only=True)
class _KeyState:
    """What is known about a key after its change at the revision ``mod``.

    A read or an event shows the whole state, but the response to a put has only its revision.  For example, a
    read finds version 3, created at revision 5.  Two puts follow, the second at revision 20.  Then the read
    is the ``baseline``, ``mod`` is 20, ``exists_since`` is 5, and ``min_version`` is 5.

    The defaults describe a key of which nothing is known.
    """

    baseline: _Evidence
    """The last evidence that showed the whole state.  The puts are counted from there."""
    latest: _Evidence
    """The response to the last put since the baseline, or else the baseline itself."""
    mod: int = 0
    exists: bool = False
    min_create: int = 0
    """The lowest create revision that the key can have from now on."""
    exists_since: int = 0
    """A revision since which the key has existed, unless it was deleted unobserved."""
    min_version: int = 0
    """The lowest version that the key can have, unless it was deleted unobserved."""
    has_had_lease: bool = False
    """Whether the key had a lease at the baseline, or after any put since then."""

    @classmethod
    def seen(cls, found: KeyValue | None, evidence: _Evidence) -> _KeyState:
        """Return the state that ``evidence`` shows.  ``found`` is None if the key does not exist."""
        if found is None:
            revision = evidence.revision
            return cls(baseline=evidence, latest=evidence, mod=revision, min_create=revision)
        return cls(
            baseline=evidence,
            latest=evidence,
            mod=found.mod,
            exists=True,
            min_create=found.create,
            exists_since=found.create,
            min_version=found.version,
            has_had_lease=bool(found.lease),
        )

    def after_put(self, put: Put, response: _Evidence) -> _KeyState:
        return attrs.evolve(
            self,
            latest=response,
            mod=response.revision,
            exists=True,
            exists_since=self.exists_since if self.exists else response.revision,
            min_version=self.min_version + 1,
            has_had_lease=self.has_had_lease or bool(put.lease),
        )

    def describe_latest(self) -> str:
        source = f" (see operation {self.latest.operation})" if self.latest.operation else ""
        return f"was {'written' if self.exists else 'gone'} at revision {self.mod}{source}"


def find_losses(history: History, log: Log) -> list[KeyLoss]:
    """Return one loss for each time that keys reverted to an older state."""
    return _Ledger(history, log).run() if applies_to(history) else []


def applies_to(history: History) -> bool:
    """Return whether the key-by-key search for lost writes should run on ``history``.

    It is unnecessary if only the tool compacts, because the log then has no gaps and the replay is more
    precise.  It does not work with a user's application, which may delete any key.
    """
    return history.has_unknown_compactions and not history.has_application


def known_changes(one: Operation) -> Iterator[Put | Delete]:
    """Yield the puts and deletes in the operation ``one`` that are known to have changed keys."""
    if one.answer is not None and isinstance(one.request, KeyRequest):
        txn = as_txn(one.request)
        actions = txn.success if one.answer.succeeded else txn.failure
        for action, result in zip(actions, one.answer.results, strict=False):
            if isinstance(action, Put) or (isinstance(action, Delete) and result):
                yield action


def possible_puts(requests: Iterable[Request]) -> set[tuple[str, str]]:
    """Return the keys and values that ``requests`` can write, with long values shortened as in responses."""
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
    """The requests that could have deleted a key without a watcher seeing it.

    An acknowledged deletion has a known revision.  An unanswered one may take effect at any revision.
    """

    def __init__(self, history: History) -> None:
        self._revisions: defaultdict[Delete, list[int]] = defaultdict(list)
        for one in history.operations:
            for action in known_changes(one):
                if isinstance(action, Delete):
                    self._revisions[action].append(_revision_of(one))
        unknown = (one.request for one in history.operations if one.outcome == UNKNOWN)
        requests = (*unknown, *history.under_way.values())  # the latter are in flight, and have no record yet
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
        requests = [*(one.request for one in history.operations), *history.under_way.values()]
        # Everything that this run may have written, also by requests that it has dropped from memory.
        self._own_puts = possible_puts(requests) | history.forgotten.unanswered_puts
        self._states: dict[str, _KeyState] = {}
        self._losses: list[KeyLoss] = []

    def run(self) -> list[KeyLoss]:
        log = self._log
        writes = {_revision_of(one): one for one in self._history.operations if any(known_changes(one))}
        reads: defaultdict[int, list[Operation]] = defaultdict(list)
        for one in self._reads_to_check():
            reads[_revision_of(one)].append(one)
        initial_keys: defaultdict[int, list[KeyValue]] = defaultdict(list)  # of a window in a long history
        for kv in log.keys:
            initial_keys[kv.mod].append(kv)

        for revision in sorted({*writes, *log.changes, *initial_keys, *reads}):
            write = writes.get(revision)
            if revision in log.changes:  # events show more than the response to the write
                self._take_events(revision, write)
            elif write is not None:
                self._take_write(write)
            for kv in initial_keys[revision]:
                evidence = _Evidence.from_response(write) if write else _Evidence(revision, at=0.0)
                self._states[kv.key] = _KeyState.seen(kv, evidence)
            for read in reads[revision]:
                self._take_read(read)
        return self._losses

    def _reads_to_check(self) -> Iterator[Operation]:
        """Yield the reads of the whole keyspace, and any other reads that the replay can't check.

        The replay can't check a read after the log's end, or of a key that may have changed during a gap.
        """
        cursor, last = Cursor(self._log), self._log.last  # the cursor follows the log as the replay does
        reads = (one for one in self._history.operations if one.answer and isinstance(one.request, Range))
        for one in sorted(reads, key=_revision_of):
            assert isinstance(one.request, Range)
            cursor.move_to(_revision_of(one))
            can_replay = _revision_of(one) <= last and cursor.knows(one.request.key, one.request.end)
            if one.request == ALL_KEYS or not can_replay:
                yield one

    def _take_events(self, revision: int, write: Operation | None) -> None:
        evidence = _Evidence(revision, self._log.seen[revision], write.id if write else 0, is_event=True)
        for event in self._log.changes[revision]:
            found = event.kv if event.kind == PUT else None
            # On the tool's own cluster, the replay checks the deletions that a watcher sees.
            if found is not None or self._is_external:
                self._check(event.kv.key, found, evidence)
            self._states[event.kv.key] = _KeyState.seen(found, evidence)

    def _take_write(self, write: Operation) -> None:
        response = _Evidence.from_response(write)
        for action in known_changes(write):
            if isinstance(action, Put):
                before = self._states.get(action.key) or _KeyState(baseline=response, latest=response)
                self._states[action.key] = before.after_put(action, response)
            else:
                for key in self._keys_in(action):
                    self._states[key] = _KeyState.seen(None, response)

    def _take_read(self, read: Operation) -> None:
        assert read.answer is not None
        assert isinstance(read.request, Range)
        response = _Evidence.from_response(read)
        found = {kv.key: kv for keys in read.answer.results if isinstance(keys, tuple) for kv in keys}
        for key in sorted({*found, *self._keys_in(read.request)}):
            self._check(key, found.get(key), response)
            is_still_deleted = key not in found and key in self._states and not self._states[key].exists
            if not is_still_deleted:  # otherwise keep the deletion, so that a later loss can cite it
                self._states[key] = _KeyState.seen(found.get(key), response)

    def _keys_in(self, action: Range | Delete) -> list[str]:
        if not action.end:
            return [action.key]
        return [key for key in self._states if in_range(key, action.key, action.end)]

    def _check(self, key: str, found: KeyValue | None, evidence: _Evidence) -> None:
        """Record a loss if ``found`` contradicts the known state of ``key``.  None means that it is gone."""
        known = self._states.get(key)
        if known is None or evidence.revision <= self._log.base:  # most older requests are forgotten
            return
        if self._losses and known.baseline.revision < self._losses[-1].revision:
            return  # the key has not been seen since the previous loss, which would explain any difference
        if self._has_lost_write(key, known, found, evidence.revision):
            self._losses.append(self._describe_loss(key, known, found, evidence))

    def _has_lost_write(self, key: str, known: _KeyState, found: KeyValue | None, revision: int) -> bool:
        """Return whether only a lost write explains how ``known`` became ``found`` by ``revision``."""
        if found is None:
            return known.exists and not self._may_have_been_deleted(key, known, revision)
        if found.mod < known.mod:  # put at revision 20, but the last change is now at 12
            return True
        if found.create < known.min_create:  # deleted at revision 20, but it has now existed since 12
            return True
        if not known.exists:  # it has been created since, so there was no write to lose
            return False
        has_changed = found.mod > known.mod
        if has_changed and self._is_from_another_client(found):
            return True
        if found.create > known.exists_since:  # recreated, so it must have been deleted
            return not self._may_have_been_deleted(key, known, revision)
        # Each put raises the version.  After two puts and one more change, for example, it is at least 3.
        min_version = known.min_version + 1 if has_changed else known.min_version
        return found.version < min_version

    def _may_have_been_deleted(self, key: str, known: _KeyState, until: int) -> bool:
        """Return whether a lease or one of this run's requests could have deleted ``key``.

        A deletion before the latest put counts too, because that put would then have recreated the key.
        """
        return known.has_had_lease or self._deletions.are_possible(key, known.exists_since, until)

    def _is_from_another_client(self, found: KeyValue) -> bool:
        """Return whether this is the user's cluster and the value came from none of this run's requests."""
        is_lock = found.lease and not found.value  # the server writes these keys itself
        if not self._is_external or is_lock or found.mod <= self._log.base:
            return False
        return (found.key, found.value) not in self._own_puts

    def _describe_loss(self, key: str, known: _KeyState, found: KeyValue | None, proof: _Evidence) -> KeyLoss:
        """Return the loss that ``proof`` shows.

        Example: "the cluster rolled back: a was written at revision 20 (see operation 7), but at revision
        1000 operation 9 found …".
        """
        # A rollback sends no events, so a deletion that a watcher saw must come from another client.
        is_other_client = proof.is_event if found is None else self._is_from_another_client(found)
        cause = "a key was changed, but not by this run" if is_other_client else "the cluster rolled back"
        witness = "a watcher" if proof.is_event else f"operation {proof.operation}"
        if found is None or found.mod < known.mod or is_other_client:  # the latest change is lost
            confirmed = known.latest
            claim = f"{known.describe_latest()}, but"
            state = describe_results([(found,) if found else ()])
        else:  # any change since the baseline may be the lost one
            confirmed = known.baseline
            claim = f"is missing some of its changes up to revision {known.mod}, because"
            state = f"version {found.version}, created at revision {found.create}"
        # Responses can arrive out of revision order, so either piece of evidence may have come first.
        return KeyLoss(
            text=f"{cause}: {key} {claim} at revision {proof.revision} {witness} found {state}",
            since=min(confirmed.at, proof.at),
            at=max(known.latest.at, proof.at),  # the proof counts all puts, so it needs the last response
            revision=proof.revision,
            operations=tuple(dict.fromkeys(one.operation for one in (confirmed, proof) if one.operation)),
        )


def _revision_of(one: Operation) -> int:
    assert one.answer is not None
    return one.answer.revision


# -- the old requests that the check needs in a long run -----------------------------------------


def latest_writes(operations: Iterable[Operation]) -> list[Operation]:
    """Return the latest acknowledged writes to each key, which are enough to detect a later loss.

    These are the key's latest put with a lease, its latest put without one, and its latest deletion.
    """
    latest: dict[Hashable, Operation] = {}  # by the kind of write
    for one in sorted((one for one in operations if one.answer), key=_revision_of):
        for action in known_changes(one):
            kind = action if isinstance(action, Delete) else (action.key, bool(action.lease))
            latest[kind] = one
    return list({one.id: one for one in latest.values()}.values())  # list a transaction only once


def unanswered_deletions(operations: Iterable[Operation]) -> list[Operation]:
    """Return the unanswered requests that could delete keys, keeping only the last for each key or range."""
    unanswered = (one for one in operations if one.outcome == UNKNOWN)
    last = {deletion: one for one in unanswered for deletion in _possible_deletions(one.request)}
    return list(last.values())

"""Applying committed entries to the state machine, in the order of the log (sans-IO).

:class:`~rusd.member.replica.core.Core` hands the entries over.  The result of an entry goes to the caller
that proposed it, if that caller is waiting on this member.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import BYTES_PER_RECORD, Steps, TimeBudget, is_steps
from rusd.member.replica import configuration_changes
from rusd.member.replica.errors import RequestTimeoutError, SupersededError
from rusd.member.replica.future import Callback
from rusd.member.replica.machine import Machine
from rusd.raft import Configuration, Entry, EntryType, Node, Snapshot, decode_configuration
from rusd.store.auth.tokens import Identity
from rusd.store.state import STATE_ERRORS, RequestKind, proposal, replacement
from rusd.store.state.proposal import AnyRequest

ENTRY_COST: Final = 4
"""The cost of a small entry, including its response, in :meth:`Applier.apply` budget units.

One unit is roughly the time it takes to change one key.
"""

_CONFIGURATION: Final = EntryType.CONFIGURATION  # an enum member is slower than a global name
_ANSWERED_TOGETHER: Final = frozenset({RequestKind.PUT, RequestKind.DELETE_RANGE, RequestKind.TXN})
"""Request kinds whose responses depend only on their results, so later entries can be applied first.

Running the same step for many entries in a row makes better use of the processor's caches.  That gives 64
clients 6 % more writes (benchmark "put").
"""
ENTRY_ERRORS = (*STATE_ERRORS, SupersededError)


class PendingProposal:
    """A proposal made on this member that has no result yet.

    ``kind`` is None for a configuration change, or if the request must be decoded from the entry.  ``since``
    is the monotonic time of the proposal, in seconds.  ``term`` is explained in :meth:`Core.propose`.
    """

    __slots__ = ("callback", "identity", "kind", "request", "since", "term")

    def __init__(
        self,
        kind: RequestKind | None,
        request: AnyRequest,
        callback: Callback,
        since: float,
        identity: Identity | None = None,
        *,
        term: int = 0,
    ) -> None:
        self.kind = kind
        self.request = request
        self.callback = callback
        self.since = since
        self.identity = identity
        self.term = term


def apply_entry(
    machine: Machine, entry: Entry, budget: TimeBudget, pending: PendingProposal | None = None
) -> object:
    """Apply a committed entry, and return its result, or a generator of the remaining steps.

    Running members and replays of the log both call this, because their states would diverge otherwise.  If
    ``pending`` is the entry's proposal, the entry needs no decoding.  This function or the generator raises
    one of :data:`ENTRY_ERRORS` if the entry has no effect.
    """
    if entry.type == _CONFIGURATION:
        return machine.apply_configuration(decode_configuration(entry.data)[1])
    if not entry.data:  # every leader begins its term with a blank entry
        return None
    if pending is not None and pending.kind is not None:
        kind, request, identity, term = pending.kind, pending.request, pending.identity, pending.term
    else:
        decoded = proposal.decode(entry.data, lazily=True)
        kind, request, identity, term = decoded.kind, decoded.request, decoded.identity, decoded.term
    if term and term != entry.term:
        raise SupersededError  # see ``term`` in Core.propose()
    return machine.apply(kind, request, budget, identity)


def begins_pair(entry: Entry) -> bool:
    """Return whether the state after ``entry`` must stay hidden (:mod:`rusd.store.state.replacement`)."""
    return entry.type != _CONFIGURATION and replacement.is_first_half(entry.data)


class LongEntry:
    """An entry that makes so many changes that it has to be applied over several time slices.

    ``pending`` is the waiting caller's proposal, or None.  ``late_callback`` receives the result even if that
    caller has timed out.
    """

    __slots__ = ("entry", "late_callback", "pending", "steps")

    def __init__(
        self,
        entry: Entry,
        steps: Steps[object],
        pending: PendingProposal | None,
        late_callback: Callback | None = None,
    ) -> None:
        self.late_callback = late_callback
        self.entry = entry
        self.steps = steps
        self.pending = pending

    def fail(self, error: Exception) -> None:
        """Fail the waiting caller with ``error``.  The rest of the entry is still applied."""
        pending, self.pending = self.pending, None
        if pending is not None:
            pending.callback(None, error)


class Applier:
    """Applies the committed entries of ``node`` to ``machine``.

    ``pending`` holds the waiting proposals, by number.  The core adds them, and the applier removes each one
    when it applies its entry.  ``member`` and ``boot`` identify the entries that this process proposed.
    """

    def __init__(
        self,
        node: Node,
        machine: Machine,
        pending: dict[int, PendingProposal],
        *,
        member: int,
        boot: int,
        sizes: Sizes = SIZES,
    ) -> None:
        self._node = node
        self._machine = machine
        self._pending = pending
        self._member = member
        self._boot = boot
        self._budget = TimeBudget(sizes=sizes)
        self._results: list[tuple[int, Callback, object, Exception | None]] = []  # empty outside apply()
        self.late_callbacks: dict[int, Callback] = {}
        """Callbacks added by :meth:`~rusd.member.replica.core.Core.also_call`, keyed by proposal number."""
        self.answering_index = 0
        """The index of the entry whose callback :meth:`_answer` is calling, or 0."""
        self.applied_index = node.applied_index
        self.applied_term = node.log.term(node.applied_index) or 0
        self.committed: deque[Entry] = deque()
        """The committed entries that are ready to be applied."""
        self._first_half: Entry | None = None  # the last committed entry, while it waits for the next one
        self.long_entry: LongEntry | None = None
        """The entry that is partly applied, or None."""
        self.waiting_tasks = 0
        """How many tasks wait for the state between two entries.  No entry or pair begins until they run."""
        self.installing: Snapshot | None = None
        """The snapshot from the leader that is being installed, or None.

        Meanwhile, the state machine still has the old state, and nothing may be applied.  If a newer snapshot
        arrives, the newer snapshot is installed instead.
        """
        # The configuration after the last applied entry.
        self._is_member = member in node.configuration_at(node.applied_index).members
        self.applied_configurations = 0
        self.is_removed = False

    @property
    def caller_in_steps(self) -> PendingProposal | None:
        """The proposal waiting for the result of :attr:`long_entry`, or None."""
        return None if self.long_entry is None else self.long_entry.pending

    def fail_caller_in_steps(self, error: Exception) -> None:
        """Fail :attr:`caller_in_steps` with ``error``, if there is such a caller."""
        if self.long_entry is not None:
            self.long_entry.fail(error)

    def add(self, entries: Sequence[Entry]) -> None:
        """Queue one or more newly committed entries.

        Replacing a role's permission takes a pair of entries (:mod:`rusd.store.state.replacement`).  The
        first is held back until the second is committed, because reads and snapshots must not see the state
        between them.
        """
        committed = self.committed
        if self._first_half is not None:
            committed.append(self._first_half)
            self._first_half = None
        committed.extend(entries)
        if begins_pair(entries[-1]):
            self._first_half = committed.pop()

    def installed(self) -> None:
        """Resume applying entries, now that the state machine has loaded the snapshot :attr:`installing`."""
        snapshot, self.installing = self.installing, None
        assert snapshot is not None, "installed() was called, but no snapshot is being installed"
        assert snapshot.index > self.applied_index, "a snapshot never rolls the state back"
        while self.committed and self.committed[0].index <= snapshot.index:
            self.committed.popleft()
        if self._first_half is not None and self._first_half.index <= snapshot.index:
            self._first_half = None
        long_entry, self.long_entry = self.long_entry, None
        if long_entry is not None:
            # The snapshot includes this entry's changes, but not the caller's result.
            long_entry.steps.close()
            long_entry.fail(RequestTimeoutError())
        self.applied_index, self.applied_term = snapshot.index, snapshot.term
        self._note_configuration(snapshot.configuration)
        self._node.applied(snapshot.index)

    def apply(self, budget: int) -> bool:
        """Apply committed entries in log order, and pass the results to their callbacks.

        Stops when ``budget`` runs out, and returns whether any entries remain.  One unit of budget is roughly
        the time it takes to change one key (:mod:`rusd.base.steps`).  A small entry costs :data:`ENTRY_COST`.
        A large entry costs more, and may take several calls.

        If the state machine rejects a request with one of :data:`~rusd.store.state.STATE_ERRORS`, the
        callback receives the error and the entry counts as applied.  Any other exception is a bug, and
        propagates.  The server must then stop, because its state may have diverged from the other members.
        """
        time_budget, committed, before = self._budget, self.committed, self.applied_index
        time_budget.left = float(budget)
        long_entry = self.long_entry
        if long_entry is not None:
            self._continue(long_entry)
        if long_entry is not None and self.long_entry is None and begins_pair(long_entry.entry):
            time_budget.left = 1.0  # enough for the second half, which must follow in this time slice
        elif self.waiting_tasks:
            time_budget.left = 0.0
        try:
            while committed and time_budget.left > 0:
                time_budget.left -= ENTRY_COST
                self._apply(committed.popleft())
        finally:
            self._answer()
        if self.applied_index != before:
            self._node.applied(self.applied_index)
        return bool(committed) or self.long_entry is not None

    def _apply(self, entry: Entry) -> None:
        assert entry.index == self.applied_index + 1, "each entry is applied once, in the order of the log"
        assert entry.term >= self.applied_term, "terms never decrease along the log"
        if entry.type == _CONFIGURATION:
            self._answer()  # so that callbacks run in log order
            self._apply_configuration(entry)
            return
        pending = None
        late_callback: Callback | None = None
        if entry.data and (self._pending or self.late_callbacks):
            _, member, boot, number, _ = proposal.read_head(entry.data)
            if member == self._member and boot == self._boot:  # this process made the proposal
                pending = self._pending.pop(number, None)
                if self.late_callbacks:
                    late_callback = self.late_callbacks.pop(number, None)
        result: object = None
        failure: Exception | None = None
        try:
            result = apply_entry(self._machine, entry, self._budget, pending)
        except ENTRY_ERRORS as error:
            # The traceback would create a reference cycle, which may never be freed
            # (rusd.base.collector).
            failure = error.with_traceback(None)
        if is_steps(result):
            self.long_entry = LongEntry(entry, result, pending, late_callback)
            self._budget.left = 0.0  # the next entry has to wait until this entry is complete
            return
        self.applied_index, self.applied_term = entry.index, entry.term
        # If bytes were free, one time slice could publish far more than any watcher can be sent in between.
        self._budget.left -= len(entry.data) // BYTES_PER_RECORD
        if late_callback is not None:
            late_callback(result, failure)
        if pending is not None:
            self._results.append((entry.index, pending.callback, result, failure))
            if pending.kind not in _ANSWERED_TOGETHER:
                self._answer()
        elif self._budget.left <= 0 and begins_pair(entry):
            self._budget.left = 1.0  # so that the second half is applied in this time slice

    def _answer(self) -> None:
        """Deliver the collected results to their callers, in log order."""
        results, self._results = self._results, []
        for index, callback, result, failure in results:
            self.answering_index = index
            callback(result, failure)
        self.answering_index = 0

    def _continue(self, long_entry: LongEntry) -> None:
        """Continue to apply a long entry until the time budget is used up."""
        result: object = None
        failure: Exception | None = None
        try:
            next(long_entry.steps)
        except StopIteration as stop:
            result = stop.value
        except ENTRY_ERRORS as error:
            failure = error.with_traceback(None)
        else:
            self._budget.left = 0.0
            return
        self.long_entry = None
        entry = long_entry.entry
        self.applied_index, self.applied_term = entry.index, entry.term
        if entry.type == _CONFIGURATION:
            self._note_configuration(decode_configuration(entry.data)[0])
        if long_entry.late_callback is not None:
            long_entry.late_callback(result, failure)
        if long_entry.pending is not None:
            long_entry.pending.callback(result, failure)

    def _apply_configuration(self, entry: Entry) -> None:
        configuration, change = decode_configuration(entry.data)
        result = apply_entry(self._machine, entry, self._budget)
        number = configuration_changes.request_number(change, self._member, self._boot)
        pending = self._pending.pop(number, None)
        if is_steps(result):  # it sleeps at a crash point
            self.long_entry = LongEntry(entry, result, pending)
            self._budget.left = 0.0
            return
        self.applied_index, self.applied_term = entry.index, entry.term
        self._note_configuration(configuration)
        if pending is not None:
            pending.callback(result, None)

    def _note_configuration(self, configuration: Configuration) -> None:
        """Called when a new configuration has been applied.

        If this member is not in the configuration, it has either been removed or not been added yet.  It has
        been removed if an earlier configuration contained it.
        """
        self.applied_configurations += 1
        is_member = self._member in configuration.members
        self.is_removed = self.is_removed or (self._is_member and not is_member)
        self._is_member = is_member

    def check(self) -> None:
        """Raise :class:`AssertionError` unless the applied and the waiting entries match the log."""
        if self.installing is not None:
            return
        node = self._node
        if self.applied_index >= node.log.base_index:  # or Raft has just accepted a snapshot
            assert node.log.term(self.applied_index) == self.applied_term, "applied_term is wrong"
            is_member = self._member in node.configuration_at(self.applied_index).members
            assert self._is_member == is_member, "the applied configuration is wrong"
        next_index = self.applied_index + 1
        if self.long_entry is not None:
            assert self.long_entry.entry.index == next_index, "a long entry was applied out of order"
            next_index += 1
        expected = [next_index + offset for offset in range(len(self.committed))]
        assert [entry.index for entry in self.committed] == expected, "committed entries are missing"

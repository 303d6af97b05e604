"""Check that no acknowledged write is lost.

A read that misses a write may just be stale.  But if a later *write* does not get a higher revision, and the
changes of one of the two writes appear in no revision, then the cluster lost one of them.

A restore can also skip the lost revisions, as with ``--bump-revision``.  In that case only the keys reveal
the loss: see :mod:`chaos.checkers.ledger`.
"""

import math
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Set
from heapq import merge
from itertools import accumulate, pairwise

import attrs

from rusd.base.words import counted

from ..history import OK, History, Operation, Run
from ..model import PUT, Answer, KeyRequest, Put, Range, as_txn
from . import ledger
from .log import Log
from .verdict import Violation

RULE = "durability"
_RULES_ABOUT_KEYS = frozenset(
    {"agreement", "completeness", "hash", "lease", "linearizability", "lock", "past", "totals", "watch"}
)
_FIRST_CHANGE = 2
"""The revision that the first write to an empty store creates."""


@attrs.frozen
class _Write:
    """An acknowledged request that put at least one key."""

    id: int
    invoked: float
    returned: float
    revision: int
    puts: frozenset[tuple[str, str]]


@attrs.define
class _Loss:
    """A rollback: the write ``later`` reused the revision of the write ``lost`` or of an earlier one.

    ``gone`` is the number of lost writes.  ``highest`` is the highest revision before the rollback, and
    ``reached`` is the highest revision that has been reused.
    """

    lost: _Write
    later: _Write
    gone: int
    reached: int
    highest: int

    def is_continued_by(self, write: _Write) -> bool:
        """Return whether this rollback also explains the low revision of ``write``.

        This happens, for example, when a member keeps accepting writes on its own.
        """
        return self.reached < write.revision <= self.highest


@attrs.frozen
class _Finding:
    """A loss of data, detected from either revisions or keys.

    The loss happened after the time ``since``.  Because of it, the model is wrong about the keys in
    ``spoiled``.  It is also wrong about all other keys until the cluster reaches the revision ``highest``
    again.
    """

    violation: Violation
    since: float
    spoiled: Set[str] = frozenset()
    highest: float = math.inf

    def explains(self, violation: Violation, operation: Operation | None) -> bool:
        """Return whether this loss can explain ``violation``.  ``operation`` is the request involved."""
        if violation.rule not in _RULES_ABOUT_KEYS:
            return False
        if violation.at is not None and violation.at < self.since:
            return False  # it was proven before the loss
        # Once the cluster reaches its old revision again, the model is right about the unaffected keys.
        match operation:
            case Operation(request=Range(key=key, end="") | Put(key=key), answer=Answer(revision=revision)):
                return key in self.spoiled or revision < self.highest
        return True

    def with_consequences(self, count: int) -> Violation:
        more = f"; this can explain {counted(count, 'other error')}" if count else ""
        return attrs.evolve(self.violation, text=self.violation.text + more)


def check(history: History, log: Log) -> list[Violation]:
    """Return a violation for each time that the cluster lost acknowledged writes."""
    return [one.violation for one in _findings(history, log, _losses(history, log))]


def fold(history: History, log: Log, violations: list[Violation]) -> list[Violation]:
    """Return one violation for each loss, plus the ``violations`` that no loss explains.

    After a loss, the model contains changes that the cluster does not, so most later responses look wrong.
    """
    # If the log is not complete, its missing events could still refute a loss.
    losses = [loss for loss in _losses(history, log) if log.known(loss.later.revision) < math.inf]
    if not (findings := _findings(history, log, losses)):
        return violations
    operations = {one.id: one for one in history.operations}
    explained: Counter[int] = Counter()
    others = []
    for violation in violations:
        operation = operations.get(violation.operations[0]) if violation.operations else None
        if causes := [index for index, one in enumerate(findings) if one.explains(violation, operation)]:
            explained[causes[-1]] += 1
        else:
            others.append(violation)
    return [*(one.with_consequences(explained[index]) for index, one in enumerate(findings)), *others]


def _findings(history: History, log: Log, losses: list[_Loss]) -> list[_Finding]:
    """Return a finding for each loss of data.

    The losses that were detected only by comparing keys come first.  They are followed by ``losses``, which
    were detected from reused revisions.
    """
    # The ledger orders changes by revision, so it is useless once revisions are ambiguous.
    ambiguous_from = min((loss.lost.returned for loss in losses), default=math.inf)
    return [
        *(
            _Finding(Violation(RULE, one.text, one.at, one.operations), one.since)
            for one in ledger.find_losses(history, log)
            if one.at < ambiguous_from
        ),
        *(
            _Finding(_violation(one, log), one.lost.returned, _spoiled_keys(one, history, log), one.highest)
            for one in losses
        ),
    ]


def _spoiled_keys(loss: _Loss, history: History, log: Log) -> set[str]:
    """Return the keys that changed in a lost or reused revision.

    A restore with a small revision bump skips the first lost revisions, so the loss may start at any earlier
    revision.
    """
    is_bump_possible = any(run.endpoints for run in history.of(Run))
    revisions = range(_FIRST_CHANGE if is_bump_possible else loss.later.revision, loss.highest + 1)
    keys = {event.kv.key for number, events in log.changes.items() if number in revisions for event in events}
    return keys | {key for one in _writes(history) if one.revision in revisions for key, _ in one.puts}


def _losses(history: History, log: Log) -> list[_Loss]:
    writes = _writes(history)
    returns = [one.returned for one in writes]
    newest = list(accumulate(writes, _newer))
    logged = {
        (one.kv.key, one.kv.value) for events in log.changes.values() for one in events if one.kind == PUT
    }
    losses: list[_Loss] = []
    for later in writes:
        if not (before := bisect_left(returns, later.invoked)):
            continue
        lost = newest[before - 1]
        if later.revision > lost.revision or lost.puts | later.puts <= logged:
            continue
        if losses and (losses[-1].highest == lost.revision or losses[-1].is_continued_by(later)):
            losses[-1].reached = max(losses[-1].reached, later.revision)
            losses[-1].highest = lost.revision
        else:
            gone = sum(one.revision >= later.revision for one in writes[:before])
            losses.append(_Loss(lost, later, gone, later.revision, lost.revision))
    return losses


def _violation(loss: _Loss, log: Log) -> Violation:
    lost, later = loss.lost, loss.later
    text = (
        f"the cluster rolled back by at least {counted(lost.revision - later.revision + 1, 'revision')}:"
        f" operation {lost.id} was acknowledged with revision {lost.revision}, but operation {later.id} was"
        f" sent after that, and created revision {later.revision} again"
    )
    headline = ""
    if later.revision == _FIRST_CHANGE and loss.gone > 1:
        headline = "All acknowledged writes were lost"
        text += f"; {headline.lower()}"
    at = max(later.returned, log.known(later.revision))
    return Violation(RULE, text, at, (lost.id, later.id), headline)


def longest_pause(history: History, begun: float, ended: float) -> float:
    """Return the longest time without an acknowledged write between ``begun`` and ``ended``, in seconds."""
    recent = History([one for one in history.operations if begun < (one.returned or begun) < ended])
    old = history.forgotten.writes
    times = merge([begun], old[bisect_right(old, begun) : bisect_left(old, ended)], answered(recent), [ended])
    return max(later - earlier for earlier, later in pairwise(times))


def answered(history: History) -> list[float]:
    """Return the times at which writes were acknowledged, in order."""
    return [one.returned for one in _writes(history)]


def _newer(one: _Write, other: _Write) -> _Write:
    return other if other.revision > one.revision else one


def _writes(history: History) -> list[_Write]:
    """Return the acknowledged writes, in the order they were acknowledged."""
    writes = []
    for one in history.operations:
        if isinstance(one.request, KeyRequest) and one.outcome == OK and one.answer and one.returned:
            txn = as_txn(one.request)
            actions = txn.success if one.answer.succeeded else txn.failure
            if puts := frozenset((put.key, put.value) for put in actions if isinstance(put, Put)):
                writes.append(_Write(one.id, one.invoked, one.returned, one.answer.revision, puts))
    return sorted(writes, key=lambda one: one.returned)

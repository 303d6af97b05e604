"""Check that no acknowledged write is lost.

A read that misses a write may only be stale.  But if a later *write* gets a revision that is not higher, and
the changes of one of the two are in no revision, the cluster has gone on without one of them.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate, pairwise

import attrs

from ..history import OK, History
from ..model import PUT, KeyRequest, Put, as_txn
from ..words import counted
from .log import Log
from .verdict import Violation

RULE = "durability"


@attrs.frozen
class _Write:
    """An acknowledged request that has set keys to values."""

    id: int
    invoked: float
    returned: float
    revision: int
    puts: frozenset[tuple[str, str]]


def check(history: History, log: Log) -> list[Violation]:
    """Return a violation for each write behind which the cluster has gone back."""
    writes = _writes(history)
    returns = [one.returned for one in writes]
    newest = list(accumulate(writes, _newer))
    logged = {
        (one.kv.key, one.kv.value) for events in log.changes.values() for one in events if one.kind == PUT
    }
    found: dict[int, Violation] = {}
    for later in writes:
        if not (before := bisect_left(returns, later.invoked)):
            continue
        lost = newest[before - 1]
        if later.revision <= lost.revision and lost.id not in found and not lost.puts | later.puts <= logged:
            back = counted(lost.revision - later.revision + 1, "revision")
            text = (
                f"the cluster went back by at least {back}:"
                f" operation {lost.id} was acknowledged with revision {lost.revision}, but operation"
                f" {later.id} was sent after that, and created revision {later.revision} again"
            )
            at = max(later.returned, log.known(later.revision))
            found[lost.id] = Violation(RULE, text, at, (lost.id, later.id))
    return list(found.values())


def longest_pause(history: History, begun: float, ended: float) -> float:
    """Return the longest time in this period in which no write was acknowledged, in seconds."""
    recent = History([one for one in history.operations if begun < (one.returned or begun) < ended])
    times = [begun, *(one.returned for one in _writes(recent)), ended]
    return max(later - earlier for earlier, later in pairwise(times))


def _newer(one: _Write, other: _Write) -> _Write:
    return other if other.revision > one.revision else one


def _writes(history: History) -> list[_Write]:
    """Return the acknowledged writes, in the order of their answers."""
    writes = []
    for one in history.operations:
        if isinstance(one.request, KeyRequest) and one.outcome == OK and one.answer and one.returned:
            txn = as_txn(one.request)
            actions = txn.success if one.answer.succeeded else txn.failure
            if puts := frozenset((put.key, put.value) for put in actions if isinstance(put, Put)):
                writes.append(_Write(one.id, one.invoked, one.returned, one.answer.revision, puts))
    return sorted(writes, key=lambda one: one.returned)

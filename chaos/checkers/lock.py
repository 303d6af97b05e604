"""Check that a client really holds each lock it is granted, and that only the holder can write.

A lock belongs to the owner of the oldest key under its name.  The workload's writes are conditional on the
client's key existing.  :mod:`chaos.checkers.replay` checks the condition itself.  This module checks whether
the key was really the holder's.
"""

import math
import sys
from collections.abc import Mapping

import attrs
from sortedcontainers import SortedDict

from ..history import OK, History, Operation
from ..model import PUT, Lock, prefix_end
from .log import Cursor, Log
from .verdict import Violation

GUARD = "guard:"


def check(history: History, log: Log, explained: Mapping[int, Operation]) -> list[Violation]:
    """Check all locks.  ``explained`` maps revisions to the requests that created them."""
    names = {one.request.name for one in history.operations if isinstance(one.request, Lock)}
    violations: list[Violation] = []
    for name in sorted(names):
        holders = _holders(name, log)
        violations += _check_writes(name, holders.by_revision, log, explained)
        violations += _check_grants(name, holders, history, log, explained)
    return violations


@attrs.define
class _Holders:
    """The keys that have held one lock."""

    by_revision: SortedDict[int, str | None] = attrs.Factory(SortedDict)
    """The holder from each revision on.  It is "" if the lock is free, and None if a gap hides it."""
    since: dict[str, int] = attrs.Factory(dict)
    """For each holder, a lower bound on the revision at which it acquired the lock."""
    uncertain: list[range] = attrs.Factory(list)
    """The revision ranges in which the holder is unknown.

    Each runs from a gap to the next read of all keys, or past the end of the log if there is no such read.
    """


def _holders(name: str, log: Log) -> _Holders:
    holders, cursor, prefix = _Holders(), Cursor(log), f"{name}/"
    changed = (
        revision
        for revision, events in log.changes.items()
        if any(event.kv.key.startswith(prefix) for event in events)
    )
    before: str | None = ""
    for revision in sorted({0, *changed, *log.listings, *(gap.start for gap in log.gaps)}):
        cursor.move_to(revision)
        if not cursor.knows_all:
            if before is not None:
                holders.uncertain.append(range(revision, sys.maxsize))
            holders.by_revision[revision] = before = None
            continue
        if before is None:
            holders.uncertain[-1] = range(holders.uncertain[-1].start, revision)
        keys = cursor.select(prefix, prefix_end(prefix))
        oldest = min(keys, key=lambda kv: kv.create, default=None)
        if oldest is not None and oldest.key != before:
            holders.since[oldest.key] = oldest.create if before is None else revision
        holders.by_revision[revision] = before = "" if oldest is None else oldest.key
    return holders


def _check_writes(
    name: str, holders: SortedDict[int, str | None], log: Log, explained: Mapping[int, Operation]
) -> list[Violation]:
    violations = []
    for revision, one in sorted(explained.items()):
        key = one.note.removeprefix(GUARD)
        if key == one.note or not key.startswith(f"{name}/"):
            continue
        holder = holders.peekitem(holders.bisect_left(revision) - 1)[1]
        if holder not in (key, None):
            violations.append(
                Violation(
                    "lock",
                    f"operation {one.id} wrote revision {revision} with the key {key}, but the lock was held"
                    f" by {holder or 'no client'}",
                    max(one.returned or one.invoked, log.known(revision)),
                    (one.id,),
                )
            )
    return violations


def _check_grants(
    name: str, holders: _Holders, history: History, log: Log, explained: Mapping[int, Operation]
) -> list[Violation]:
    """Check that clients really held the lock when they were told so."""
    begins = _begins(explained)
    uncertain_times = [(_not_before(one.start, begins), log.known(one.stop)) for one in holders.uncertain]
    violations = []
    for one in history.operations:
        if not isinstance(one.request, Lock) or one.request.name != name or one.outcome != OK:
            continue
        assert one.answer is not None
        assert one.returned is not None
        if any(first <= one.returned and one.invoked <= last for first, last in uncertain_times):
            continue  # the key may have held the lock during a gap
        begun = holders.since.get(one.answer.key)
        if begun is None:
            text = f"operation {one.id} got the lock with the key {one.answer.key}, which never held it"
            at = log.known(_deletion(one.answer.key, log))
        elif _not_before(begun, begins) > one.returned:
            text = (
                f"operation {one.id} got the lock with the key {one.answer.key} too early: the key held it"
                f" only from revision {begun}"
            )
            causes = (cause for revision, cause in explained.items() if revision <= begun)
            at = max([log.known(begun), *(cause.returned or cause.invoked for cause in causes)])
        else:
            continue
        violations.append(Violation("lock", text, max(one.returned, at), (one.id,)))
    return violations


def _deletion(key: str, log: Log) -> int:
    """Return the last revision that deleted ``key``, or a revision past the end of the log."""
    deletions = (
        revision
        for revision, events in log.changes.items()
        if any(event.kind != PUT and event.kv.key == key for event in events)
    )
    return max(deletions, default=log.last + 1)


def _begins(explained: Mapping[int, Operation]) -> SortedDict[int, float]:
    """Map each revision to the earliest time at which it can have been created.

    A revision can't exist until the requests that created it and all earlier revisions have been sent.
    """
    latest = -math.inf
    begins: SortedDict[int, float] = SortedDict()
    for revision in sorted(explained):
        latest = max(latest, explained[revision].invoked)
        begins[revision] = latest
    return begins


def _not_before(revision: int, begins: SortedDict[int, float]) -> float:
    """Return a time at which ``revision`` certainly did not exist yet."""
    index = begins.bisect_right(revision)
    return begins.peekitem(index - 1)[1] if index else -math.inf

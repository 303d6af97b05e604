"""Recognise known etcd bugs among a run's violations.

A bug is recognised by its symptoms in the history, not by the scenario, so a different failure in the same
scenario is still reported as unknown.

``OLD_TIMERS`` is a race.  Since 3.5.13, etcd checks its leadership before it revokes a lease, unless its Raft
loop has ticked in the last three heartbeat intervals (``ensureLeadership`` in ``etcdserver/server.go``).
After a pause, both a tick and the scan for expired leases are due, so the tick can run first.
"""

from collections.abc import Mapping, Sequence

from rusd.base.words import listed

from ..faults.base import Trait
from ..faults.registry import names_with
from ..history import OK, Fault, History, Operation, Run, Trouble
from ..model import DELETE, PUT, Grant, KeepAlive, Lock, Range, Txn
from .log import Log
from .verdict import Violation

ETCD = "etcd 3.7.5"
LOST_PLACE = "LOST_PLACE"
STALE_COMPARISON = "STALE_COMPARISON"
SHARED_KEY = "SHARED_KEY"
LOWERED_PERMISSION = "LOWERED_PERMISSION"
OLD_TOKEN = "OLD_TOKEN"
OLD_TIMERS = "OLD_TIMERS"
EXPIRED_WAITER = "EXPIRED_WAITER"
BUGS = (LOST_PLACE, STALE_COMPARISON, SHARED_KEY, LOWERED_PERMISSION, OLD_TOKEN, OLD_TIMERS, EXPIRED_WAITER)
"""The names of the known etcd bugs, which ``docs/chaos/scenarios.md`` explains."""
_ONLY_IN = {EXPIRED_WAITER: "etcd 3.4"}
"""The bugs that only older versions have."""
WAKING_SECONDS = 5.0
"""How long a stalled leader's lease revocations may keep arriving after it resumes."""
_AT_ONCE_SECONDS = 0.5
"""A read that fails sooner than this was refused, and is not a sign of a stalled member.

This tells a pause from a kill on the user's cluster.
"""


def recognise(history: History, log: Log, violations: Sequence[Violation]) -> dict[Violation, str]:
    """Map each violation that is a known etcd bug to the bug's name.  For rusd, the result is empty."""
    if not violations or any(run.is_rusd for run in history.of(Run)):
        return {}
    operations = {one.id: one for one in history.operations}
    found = {
        Violation(one.rule, one.text, one.at): one.etcd_bug for one in history.of(Trouble) if one.etcd_bug
    }
    for violation in violations:
        match violation.rule, [operations[number] for number in violation.operations]:
            case "linearizability", [Operation(request=Txn(success=(), failure=())), _]:
                found[violation] = STALE_COMPARISON
            case "lock", [Operation(request=Lock()) as one] if bug := _bug_of_waiter(one, log):
                found[violation] = bug
            case "lease", [Operation(request=Grant(lease=lease) | KeepAlive(lease=lease))]:
                if violation.is_early_expiry and _has_woken(history, _end_of(lease, log)):
                    found[violation] = OLD_TIMERS
    return found


def remark(violations: Sequence[Violation], bugs: Mapping[Violation, str], tested: str = "") -> str:
    """Return a phrase that says whether all ``violations`` are known bugs.

    ``bugs`` is the result of :func:`recognise`.  ``tested`` is the name and version of the tested server.
    """
    other = "" if tested in ("", ETCD) else f"; this run tested {tested}"
    if not all(one in bugs for one in violations):
        return f"not a known bug in {ETCD}{other}"
    names = dict.fromkeys(bugs[one] for one in violations)
    what = "known bugs" if len(names) > 1 else "a known bug"
    versions = listed(dict.fromkeys(_ONLY_IN.get(name, ETCD) for name in names))
    return f"{what} in {versions}, which --allow {','.join(names)} accepts{other}"


def _bug_of_waiter(one: Operation, log: Log) -> str:
    """Return the name of the bug, if any, that made etcd miss the deletion of this lock waiter's key."""
    assert one.answer is not None
    assert isinstance(one.request, Lock)
    kinds = [
        event.kind
        for revision, events in sorted(log.changes.items())
        for event in events
        if event.kv.key == one.answer.key and log.seen[revision] >= one.invoked
    ]
    if kinds == [PUT, DELETE]:  # since 3.5, Lock rechecks its key, but Campaign doesn't
        return LOST_PLACE if one.request.is_campaign else EXPIRED_WAITER
    return LOST_PLACE if kinds[:3] == [PUT, DELETE, PUT] else ""


def _has_woken(history: History, at: float) -> bool:
    """Return whether a member may have been stalled until shortly before the time ``at``."""
    if not history.is_external:
        stalling = names_with(Trait.STALLS_MEMBER)
        ends = (one.ended for one in history.of(Fault) if one.name in stalling)
        return any(0 <= at - ended < WAKING_SECONDS for ended in ends)
    # The effects of the user's faults are visible only through the clients.  A paused member leaves reads
    # unanswered, but unlike a killed one, it does not refuse connections.
    unanswered = [
        one
        for one in history.operations
        if isinstance(one.request, Range) and one.outcome != OK and 0 <= at - one.invoked < WAKING_SECONDS
    ]
    at_once = [one for one in unanswered if one.returned and one.returned - one.invoked < _AT_ONCE_SECONDS]
    return len(unanswered) > len(at_once) and all(one.was_sent for one in at_once)


def _end_of(lease: int, log: Log) -> float:
    """Return when a watcher last saw the deletion of a key attached to ``lease``, or 0."""
    leases: dict[str, int] = {}
    at = 0.0
    for revision, events in sorted(log.changes.items()):
        for event in events:
            if event.kind == DELETE and leases.get(event.kv.key) == lease:
                at = log.seen[revision]
            leases[event.kv.key] = event.kv.lease
    return at

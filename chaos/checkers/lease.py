"""Check that leases do not expire early, are not renewed after they end, and are gone once revoked.

If a time is uncertain, the server gets the benefit of the doubt.  A lease's lifetime is measured from when
its last renewal was *sent* to when a client *saw* it end.  If even that is shorter than the TTL, the lease
definitely expired early.

A skewed clock changes a lease's lifetime by at most the time that the clock gained or lost.  A jump of only
the wall clock must have no effect.
"""

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence

import attrs

from ..faults.base import Trait
from ..faults.registry import names_with
from ..history import FAILED, OK, Fault, History, Operation, Skew, Status
from ..model import Grant, KeepAlive, Range, Revoke
from .log import Cursor, Log
from .verdict import Violation, settled

LATE_SECONDS = 10.0
"""How long a lease may outlive its TTL when there are no faults."""
_OVERDUE_TTLS = 2
"""How long a lease may survive an election, in TTLs and in addition to ``LATE_SECONDS``.

A new leader restarts the TTL and adds an election timeout, which is shorter than another TTL.
"""
TAKEOVER_SECONDS = 2.0
"""How long an old leader may still renew leases, while the timers of a new leader are already running.

A clock skew that ended less than this long before a renewal still excuses an early expiry.
"""
_ROUNDING_SECONDS = 2e-6
"""Times are recorded in microseconds.  With a simulated clock, a lease ends exactly on time."""
TOO_EARLY = "A lease ended too early"
_TOO_LATE = "A lease did not end in time"


@attrs.define
class _LeaseRequests:
    """All requests for one lease."""

    renewals: list[Operation] = attrs.Factory(list)
    revocations: list[Operation] = attrs.Factory(list)
    refused: list[Operation] = attrs.Factory(list)
    """The revocations that failed."""
    last_request_at: float = -math.inf
    """When the last grant or renewal request returned, whether or not it succeeded."""


def check(history: History, log: Log, ends: Mapping[int, int]) -> list[Violation]:
    """Check all leases.  ``ends`` maps leases to the revisions at which they are known to have ended."""
    leases: defaultdict[int, _LeaseRequests] = defaultdict(_LeaseRequests)
    for one in history.operations:
        match one.request:
            case Grant(lease=lease) | KeepAlive(lease=lease):
                leases[lease].last_request_at = max(leases[lease].last_request_at, one.returned or math.inf)
                if one.outcome == OK and one.answer is not None and one.answer.ttl > 0:
                    leases[lease].renewals.append(one)
            case Revoke(lease=lease) if one.outcome != FAILED:
                leases[lease].revocations.append(one)
            case Revoke(lease=lease):
                leases[lease].refused.append(one)
    skewing = names_with(Trait.SKEWS_CLOCKS)
    faults = [fault for fault in history.of(Fault) if fault.name not in skewing]
    statuses, skews = history.of(Status), history.of(Skew)
    knows_faults = not history.is_external
    violations: list[Violation] = []
    for lease, revision in sorted(ends.items()):
        at = log.seen.get(revision)
        if at is not None:
            violations += _check_end(lease, leases[lease], revision, at, skews)
        if at is not None and knows_faults:
            violations += _check_late(lease, leases[lease], at, faults=faults, statuses=statuses, skews=skews)
    return (
        violations + _check_revoked(leases, log) + (_check_overdue(history, leases) if knows_faults else [])
    )


def overdue_after(ttl: int) -> float:
    """Return how many seconds a lease can survive without a renewal, a fault or an election.

    A new leader extends the lease by an election timeout, which is shorter than the TTL.
    """
    return _OVERDUE_TTLS * ttl + LATE_SECONDS


def _check_overdue(history: History, leases: Mapping[int, _LeaseRequests]) -> list[Violation]:
    """Check that no read finds a lease's keys long after the last renewal, fault or election."""
    disturbances = [(fault.begun, fault.ended) for fault in history.of(Fault)]
    seen: dict[int, tuple[int, int]] = {}
    for status in history.of(Status):
        if status.leader < 0 or seen.get(status.member) != (status.leader, status.term):
            disturbances.append((status.at, status.at))
        seen[status.member] = (status.leader, status.term)
    found: dict[int, Violation] = {}
    for one in history.operations:
        if not isinstance(one.request, Range) or one.request.serializable or one.answer is None:
            continue
        keys = one.answer.results[0] if one.answer.results else None
        for key in keys if isinstance(keys, tuple) else ():
            requests = leases.get(key.lease)
            if requests is None or not requests.renewals or key.lease in found:
                continue
            quiet_seconds = one.invoked - max(
                [requests.last_request_at, *(end for begin, end in disturbances if begin <= one.invoked)]
            )
            if quiet_seconds > overdue_after(ttl := max(map(_ttl, requests.renewals))):
                text = (
                    f"lease {key.lease:x} has a TTL of {ttl} s, but its key {key.key} still existed after"
                    f" {quiet_seconds:.1f} s without a renewal, a fault or an election"
                )
                found[key.lease] = Violation("lease", text, one.returned, (one.id,), _TOO_LATE)
    return list(found.values())


def _drift(skews: Sequence[Skew], begin: float, end: float, *, is_slow: bool) -> float:
    """Return the clock drift, in seconds, that can affect a timer running from ``begin`` to ``end``.

    This is the time lost by slow clocks if ``is_slow``, and the time gained by fast clocks otherwise.  Each
    skew counts from its own start, because it may have delayed an old leader from stepping down.
    """
    return sum(
        skew.jump + abs(skew.rate - 1) * (min(skew.ended, end) - skew.begun)
        for skew in skews
        if (skew.rate < 1) == is_slow and skew.begun < end and skew.ended > begin - TAKEOVER_SECONDS
    )


def _earliest_end(renewal: Operation, at: float, skews: Sequence[Skew]) -> float:
    """Return the earliest time at which the lease may expire after ``renewal``, given the skews up to ``at``.

    A leader with a fast clock expires the lease early.  So does a new leader, if the renewal went to a
    partitioned old leader with a slow clock.
    """
    drifts = (_drift(skews, renewal.invoked, at, is_slow=is_slow) for is_slow in (False, True))
    return renewal.invoked + _ttl(renewal) - sum(drifts)


def _check_end(
    lease: int, requests: _LeaseRequests, revision: int, at: float, skews: Sequence[Skew]
) -> list[Violation]:
    """Check a lease that ended at ``revision``, which a watcher received at the time ``at``."""
    violations = [
        Violation(
            "lease",
            f"lease {lease:x} ended at revision {revision}, but was renewed for {_ttl(one)} s after that",
            one.returned,
            (one.id,),
            "A lease was renewed after it ended",
        )
        for one in requests.renewals
        if one.invoked > at and _earliest_end(one, one.invoked, skews) - _ttl(one) > at
    ]
    if any(one.invoked <= at for one in requests.revocations):
        return violations
    before = [one for one in requests.renewals if one.invoked <= at]
    last = max(before, key=lambda one: _earliest_end(one, at, skews), default=None)
    if last is not None and (left := _earliest_end(last, at, skews) - at) > _ROUNDING_SECONDS:
        violations.append(
            Violation(
                "lease",
                f"lease {lease:x} ended at revision {revision}, at least {left:.2f} s before its TTL of"
                f" {_ttl(last)} s ran out",
                settled([last, *requests.refused], at),
                (last.id,),
                TOO_EARLY,
                is_early_expiry=True,
            )
        )
    return violations


def _check_late(
    lease: int,
    requests: _LeaseRequests,
    at: float,
    *,
    faults: Sequence[Fault],
    statuses: Sequence[Status],
    skews: Sequence[Skew],
) -> list[Violation]:
    """Check that a lease expires soon after its TTL, unless a fault may have delayed the expiry."""
    if not requests.renewals or math.isinf(requests.last_request_at):
        return []
    ttl = max(_ttl(one) for one in requests.renewals)
    latest = (
        requests.last_request_at
        + ttl
        + LATE_SECONDS
        + _drift(skews, requests.last_request_at, at, is_slow=True)
    )
    if at <= latest or _disturbed(faults, statuses, requests.last_request_at, at):
        return []
    text = (
        f"lease {lease:x} has a TTL of {ttl} s,"
        f" but lasted {at - requests.last_request_at:.1f} s after its last renewal"
    )
    return [Violation("lease", text, at, (requests.renewals[-1].id,), _TOO_LATE)]


def _disturbed(faults: Sequence[Fault], statuses: Sequence[Status], begin: float, end: float) -> bool:
    """Return whether there was a fault or a new leader, because both may extend leases."""
    if any(fault.begun < end and fault.ended > begin for fault in faults):
        return True
    return len({status.term for status in statuses if begin <= status.at <= end}) > 1


def _check_revoked(leases: Mapping[int, _LeaseRequests], log: Log) -> list[Violation]:
    """Check that none of a lease's keys exist after it is revoked."""
    cursor = Cursor(log)
    revoked = {
        lease: (one.answer.revision, one.returned or one.invoked)
        for lease, requests in leases.items()
        for one in requests.revocations
        if one.outcome == OK and one.answer is not None
    }
    violations = []
    for revision in sorted(log.changes):
        cursor.move_to(revision - 1)
        for event in log.changes[revision]:
            lease = _lease_of(event.kv.key, cursor)
            if lease in revoked and revision > revoked[lease][0]:
                violations.append(
                    Violation(
                        "lease",
                        f"lease {lease:x} was revoked at revision {revoked[lease][0]}, but its key"
                        f" {event.kv.key} existed until revision {revision}",
                        max(log.known(revision), revoked[lease][1]),
                    )
                )
    cursor.move_to(log.last)
    violations += [
        Violation("lease", f"lease {lease:x} was revoked, but its key {key} still exists")
        for key in cursor.keys
        if (lease := _lease_of(key, cursor)) in revoked
    ]
    return violations


def _lease_of(key: str, cursor: Cursor) -> int:
    """Return the lease that ``key`` is known to be attached to, or 0."""
    return cursor.keys[key].lease if key in cursor.keys and cursor.knows(key) else 0


def _ttl(one: Operation) -> int:
    assert one.answer is not None
    return one.answer.ttl

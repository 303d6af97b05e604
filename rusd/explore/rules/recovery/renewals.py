"""Keeps a run going until each lease of a kept key is renewed again, or else until it has run out.

If the renewals have stopped, the key goes with its lease, and :mod:`.keys` misses it.
"""

from __future__ import annotations

from collections.abc import Iterator

from rusd.explore.fault_kinds import Leases
from rusd.explore.rules.failure import Concern, Pending, Unprovable
from rusd.explore.rules.recovery.aftermath import Aftermath
from rusd.explore.rules.routines import is_long_lease, ttls_of
from rusd.explore.schedules.keys import pattern


def missing_renewals(service: Aftermath) -> Iterator[Concern]:
    """Yield a concern for each lease whose next renewal the run must see."""
    last = service.faults[-1]
    renews_often = service.routine.renewal_pause is not None
    if not renews_often and not last.kind.threatens_renewals(is_at_rest=last.is_at_rest):
        return
    later = [call for call in service.calls if call.at > last.at]
    renewed = {call.call.request.ID for call in service.renewals if call.at > last.at and call.is_answered}
    # The first renewal of a new lease is not worth a long wait.
    new = set() if renews_often else set(ttls_of(later))
    for lease in _leases_of_kept_keys(service) - renewed - new:
        if lease in service.ttls and (concern := _wait_for_renewal(service, lease)):
            yield concern


def _leases_of_kept_keys(service: Aftermath) -> set[int]:
    usual = set(map(pattern, service.routine.keys))
    return {lease for key, lease in service.holding.keys.items() if pattern(key) in usual}


def _wait_for_renewal(service: Aftermath, lease: int) -> Concern | None:
    ttl, last_fault = service.ttls[lease], service.faults[-1].kind
    hits_renewal = last_fault.leases is Leases.UNRENEWED
    if is_long_lease(ttl):
        reason = f"the lease of {service.name} lives for {ttl} s; give it a shorter one"
        return Unprovable(service.since, reason) if hits_renewal else None
    was_renewed = lease in {call.call.request.ID for call in service.renewals}
    if was_renewed or service.routine.renewal_pause:
        return Pending(service.since + 1.5 * ttl + 1)  # by then it has surely run out
    # It may never be renewed.  But a fault that waits for a renewal hits nothing before the first one.
    return Pending(service.since + ttl / 2) if hits_renewal else None

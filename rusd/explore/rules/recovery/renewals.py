"""Keeps a run going until a service has run into a fault that it can notice only by renewing a lease.

Otherwise the run would pass before the service ever had to react.  The other modules in this package judge
the reaction.  For example, if renewals have stopped, the lease expires with its key, and :mod:`.keys` reports
the key as missing.

There are four separate waits: :func:`unnoticed_losses`, :func:`possible_renewals`, :func:`outdated_leases`
and :func:`missing_renewals`.  A single rule, "wait until each needed lease is renewed or has expired", would
be simpler, but it makes searches up to four times as long and misses a service that keeps renewing a lost
lease.
"""

from collections.abc import Iterator
from itertools import takewhile

from rusd.explore.fault_kinds import Leases
from rusd.explore.rules.failure import Concern, Pending, Unprovable
from rusd.explore.rules.recovery.state import RecoveryState
from rusd.explore.rules.steady_states import is_long_lease, live_leases, ttls_of
from rusd.explore.schedules.keys import pattern
from rusd.explore.waits import LONGEST_NOTICE_SECONDS, REACTION_SECONDS, RENEWALS_PER_TTL, SLACK_SECONDS

_KEYLESS_PERIODS = 2.2
"""How many renewal periods a run continues after a service has learned that its keyless lease is gone.

The ``endless-retry`` rule needs two more failed renewals.
"""

_EXPIRY_TTLS = 1.5
"""How many TTLs a run waits for a lease to be renewed or to expire."""


def unnoticed_losses(service: RecoveryState) -> Iterator[Pending]:
    """Keep the run going until the service has noticed a lost lease and had time to react.

    Example: a poller renews a keyless lease every 10 s, and stops permanently when it finds the lease gone.
    """
    if service.was_restarted or _has_replaced_lost_leases(service):
        return
    for lease in service.lost_leases:
        ttl, learned_at = service.ttls[lease], service.learned_of_loss_at(lease)
        period = service.renewal_periods[ttl]
        if learned_at is None:
            yield Pending(service.over_at + 1.5 * period + SLACK_SECONDS)
        elif ttl in service.steady_state.keyless_ttls:
            # With no key to go missing, it takes two more renewals to see if it keeps using the lost lease.
            yield Pending(
                learned_at + REACTION_SECONDS + min(_KEYLESS_PERIODS * period, LONGEST_NOTICE_SECONDS)
            )
        else:
            yield Pending(learned_at + REACTION_SECONDS)


def possible_renewals(service: RecoveryState) -> Iterator[Pending]:
    """Keep the run going in case the service renews a lease that the fault affected.

    This applies if the control run was too short to show whether the service renews that lease.  Example: a
    service renews its session every 20 s, and the control run has lasted only 12 s so far.
    """
    if service.was_restarted:
        return
    hits_renewals = service.faults[-1].kind.leases is Leases.UNRENEWED
    for lease in service.ttls if hits_renewals else service.ended_leases:
        ttl = service.ttls[lease]
        if ttl in service.steady_state.unexplained_ttls and ttl not in service.renewal_periods:
            yield Pending(service.started_at + min(ttl, LONGEST_NOTICE_SECONDS))


def _has_replaced_lost_leases(service: RecoveryState) -> bool:
    """Return whether the service has been granted a new lease for each one that it lost.

    A new lease counts only if it has the same TTL as leases that the service renews.
    """
    others = _leases_for_other_work(service) - set(service.lost_leases)
    granted = [
        lease for lease, ttl in service.ttls.items() if ttl in service.renewal_periods and lease not in others
    ]
    newer = takewhile(lambda lease: lease not in service.lost_leases, reversed(granted))
    return len(list(newer)) >= len(service.lost_leases)


def _leases_for_other_work(service: RecoveryState) -> set[int]:
    """Return the leases that could be mistaken for a replacement of the service's session lease.

    They have keys and are never renewed, but happen to have the same TTL as a keyless lease that the service
    does renew.  Example: besides keeping its session alive, a service writes its status every second, each
    time with a new lease.
    """
    with_keys = {change.lease for call in service.calls for change in call.changes}
    unrenewed = with_keys - {call.call.request.ID for call in service.renewals}
    return {lease for lease in unrenewed if service.ttls.get(lease) in service.steady_state.keyless_ttls}


def outdated_leases(service: RecoveryState) -> Iterator[Pending]:
    """Keep the run going if a late write attached a key to one of the service's old leases.

    The run waits until that lease is renewed or expires.  Example: a service registers again with a new
    lease, and then its first put arrives.
    """
    for call in (each for each in service.calls if each.is_late):
        renewed = {each.call.request.ID for each in service.renewals if each.at > call.at}
        for lease in {change.lease for change in call.changes} & set(service.holding.keys.values()) - renewed:
            ttl = service.ttls.get(lease)
            if ttl is None or ttl not in service.renewal_periods or is_long_lease(ttl):
                continue
            newest = [each for each, seconds in service.ttls.items() if seconds == ttl][-1]
            if lease != newest:
                yield Pending(call.at + _EXPIRY_TTLS * ttl + SLACK_SECONDS)


def missing_renewals(service: RecoveryState) -> Iterator[Concern]:
    """Keep the run going until each lease that the service needs has been renewed again or has expired."""
    last = service.faults[-1]
    renews_often = service.steady_state.renewal_pause is not None
    if not renews_often and not last.kind.threatens_renewals(is_idle=last.hits_idle_service):
        return
    later = [call for call in service.calls if call.at > last.at]
    renewed = {call.call.request.ID for call in service.renewals if call.at > last.at and call.is_answered}
    # The first renewal of a new lease is not worth a long wait.
    new = set() if renews_often else set(ttls_of(later))
    for lease in _needed_leases(service) - renewed - new:
        if lease in service.ttls and (concern := _wait_for_renewal(service, lease)):
            yield concern


def _needed_leases(service: RecoveryState) -> set[int]:
    """Return the leases of the service's steady-state keys, plus the newest keyless leases that it renews."""
    usual = set(map(pattern, service.steady_state.keys))
    with_keys = {lease for key, lease in service.holding.keys.items() if pattern(key) in usual}
    if not service.steady_state.keyless_ttls:
        return with_keys
    *_, live = frozenset[int](), *live_leases(service.history.records)
    keyless = [
        lease
        for lease, ttl in service.ttls.items()
        if lease in live and ttl in service.steady_state.keyless_ttls
    ]
    return with_keys.union(keyless[-service.steady_state.max_leases :])


def _wait_for_renewal(service: RecoveryState, lease: int) -> Concern | None:
    ttl, last_fault = service.ttls[lease], service.faults[-1].kind
    hits_renewal = last_fault.leases is Leases.UNRENEWED
    if is_long_lease(ttl):
        reason = f"{service.name}'s lease lasts {ttl} s; give it a shorter one"
        return Unprovable(service.over_at, reason) if hits_renewal else None
    was_renewed = any(lease == call.call.request.ID for call in service.renewals)
    will_be_renewed = service.steady_state.renews and ttl in service.renewal_periods
    if was_renewed or service.steady_state.renewal_pause or (hits_renewal and will_be_renewed):
        return Pending(service.over_at + _EXPIRY_TTLS * ttl + SLACK_SECONDS)  # it must have expired by then
    # The lease may never be renewed.  But a fault that targets renewals has no effect until the first one.
    return Pending(service.over_at + ttl / RENEWALS_PER_TTL) if hits_renewal else None

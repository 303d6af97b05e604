"""After a fault, a service must recreate the keys that it normally keeps alive with a lease."""

from collections.abc import Iterator, Sequence

from rusd.control.calls import KeyRange
from rusd.explore.fault_kinds import Leases
from rusd.explore.rules.failure import Advice, Concern, UnconfirmedFailure, Unprovable
from rusd.explore.rules.recovery.repairs import LateWrite, advice_for, late_write_of
from rusd.explore.rules.recovery.state import RecoveryState
from rusd.explore.rules.steady_states import Activity, covers, listed
from rusd.explore.schedules.keys import pattern
from rusd.explore.waits import LONGEST_NOTICE_SECONDS, RENEWALS_PER_TTL


def missing_keys(service: RecoveryState) -> Iterator[Concern]:
    """Yield a concern if any of the service's usual leased keys are missing."""
    held = _held_patterns(service)
    absent = [each for each in service.steady_state.of("keep") if pattern(each.keys.key) not in held]
    missing = [each for each in absent if not _queues_for(service, each.keys.key)]
    if not missing:
        return
    if all(late_write_of(service, each) is LateWrite.FROM_PREVIOUS_PROCESS for each in missing):
        yield _lost_to_previous_process(service, missing)
        return
    if not _has_lost_them(service):
        yield from _never_written(service, missing)
        return
    for may_expire in (False, True):
        if lost := [each for each in missing if each.may_expire == may_expire]:
            yield _never_written_again(service, lost)


def _held_patterns(service: RecoveryState) -> set[bytes]:
    """Return the patterns of the leased keys that the service holds or that another service has taken over.

    For example, a new leader takes over the old leader's key.
    """
    held = set(map(pattern, service.holding.keys))
    for peer in service.peers:
        held |= set(map(pattern, peer.holding.keys)) - set(map(pattern, peer.steady_state.keys))
    return held


def _queues_for(service: RecoveryState, key: bytes) -> bool:
    """Return whether another client now holds the key and this service is waiting for it, as with a lock."""
    change = service.last_changes.get(key)
    if change is None or change.is_deletion or change.actor == service.name:
        return False
    return covers(service.holding.awaits, KeyRange(key)) or service.polls(KeyRange(key))


def _lost_to_previous_process(service: RecoveryState, lost: Sequence[Activity]) -> UnconfirmedFailure:
    """Return the warning for keys that a late put attached to the lease of the service's previous process.

    Example: a worker exits when its put times out, and registers again after a restart.  The old put then
    arrives and overwrites the key.  The harm is real, but neither process made a mistake, because the new one
    knows nothing about the old lease.
    """
    what = listed(each.keys for each in lost)
    shown = service.names_in_this_run(lost)
    brief = f"loses {shown} to a late put from its previous process, and does not write it again"
    failure = service.failure(brief, f"keeps {what}", lost, Advice.OWN_KEY, is_warning=True)
    return UnconfirmedFailure(failure, service.due(lost, service.over_at))


def _has_lost_them(service: RecoveryState) -> bool:
    """Return whether the missing keys were lost when a lease ended, rather than never written.

    If the service restarted, the leases of its previous process expire in any case.  They then count only if
    one of the faults affects leases.
    """
    if not service.ended_leases:
        return False
    return not service.was_restarted or any(fault.kind.leases is not Leases.KEPT for fault in service.faults)


def _never_written(service: RecoveryState, missing: Sequence[Activity]) -> Iterator[UnconfirmedFailure]:
    """Yield a warning for keys that were never written.  Example: a worker only logs its failed first put.

    Yield nothing if there are other services or no renewals, because the key may then belong to a job or a
    lock that isn't needed right now.
    """
    if service.peers or not (service.steady_state.renews or service.renewals):
        return
    what, advice = listed(each.keys for each in missing), advice_for(service, missing[0])
    brief = f"does not write {service.names_in_this_run(missing)}"
    failure = service.failure(brief, f"keeps {what}", missing, advice, is_warning=True)
    yield UnconfirmedFailure(failure, service.due(missing, service.over_at))


def _never_written_again(service: RecoveryState, lost: Sequence[Activity]) -> Concern:
    """Return the concern for keys whose lease ended.  A key that is never renewed may be meant to expire."""
    what, may_expire = listed(each.keys for each in lost), lost[0].may_expire
    shown, can_know_at = service.names_in_this_run(lost), _can_know_at(service, lost)
    if can_know_at is None:
        reason = (
            f"{service.name} would notice losing {shown} only at its next renewal; give it a shorter lease"
        )
        return Unprovable(service.over_at, reason)
    brief = f"does not write {shown} again" + (" or renew its lease" if may_expire else "")
    is_warning = may_expire or _is_standby(service, lost)
    failure = service.failure(
        brief, f"keeps {what}", lost, advice_for(service, lost[0]), is_warning=is_warning
    )
    return UnconfirmedFailure(failure, max(service.due(lost, service.over_at), can_know_at))


def _can_know_at(service: RecoveryState, lost: Sequence[Activity]) -> float | None:
    """Return the time at which the service learned, or should learn, that its lease is gone.

    A service finds out at its next renewal.  If that has not happened yet, it is expected half a TTL after
    the fault.  Return None if no run can wait that long.
    """
    lease_of = {pattern(key): change.lease for key, change in service.last_changes.items()}
    ended = set(service.ended_leases)
    leases = {lease_of.get(pattern(each.keys.key), 0) for each in lost} & ended or ended
    if learned_times := [at for at in map(service.learned_of_loss_at, leases) if at is not None]:
        return min(learned_times)
    seconds = max(service.ttls[lease] for lease in leases) / RENEWALS_PER_TTL
    return service.over_at + seconds if seconds <= LONGEST_NOTICE_SECONDS else None


def _is_standby(service: RecoveryState, lost: Sequence[Activity]) -> bool:
    """Return whether the service is a standby that is waiting for another service's key.

    A standby may not notice that it lost its lease until its turn comes.
    """
    if len(lost) > 1:
        return False
    keys_of_peers = [*peer.holding.keys for peer in service.peers]
    rivals = [key for key in keys_of_peers if pattern(key) == pattern(lost[0].keys.key)]
    return any(KeyRange(key) in service.holding.awaits for key in rivals)

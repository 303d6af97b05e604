"""After a fault, a service must reopen its usual watches, unless it has a good reason not to."""

from collections.abc import Iterable, Iterator

from rusd.control.calls import KeyRange
from rusd.explore.history import Holding
from rusd.explore.rules.failure import Advice, UnconfirmedFailure
from rusd.explore.rules.recovery.repairs import advice_for
from rusd.explore.rules.recovery.state import RecoveryState, changes_since
from rusd.explore.rules.steady_states import covers, listed
from rusd.explore.schedules.keys import pattern


def missing_watches(service: RecoveryState) -> Iterator[UnconfirmedFailure]:
    """Yield an unconfirmed failure if any of the service's steady-state watches are missing.

    This is a bug if a fault ended the watch or the service closed it.  It is a warning if the service never
    got as far as opening it.  Example: it can't read its settings at startup, and skips the watch.
    """
    has_ended_watches = any(fault.kind.ends_watches for fault in service.faults)
    if not has_ended_watches and _may_have_changed_roles(service):
        return
    expected = [each for each in service.steady_state.of("watch") if each.is_frequent or has_ended_watches]
    open_watches = set(service.holding.awaits)  # a large program has hundreds
    missing = [
        each for each in expected if each.keys not in open_watches and _needs_watch(service, each.keys)
    ]
    if not missing:
        return
    what = listed(each.keys for each in missing)
    is_lost = has_ended_watches or any(_has_closed(service, each.keys) for each in missing)
    if not is_lost and service.peers:  # another service may have been quicker to take that role
        return
    shown = service.names_in_this_run(missing)
    brief = f"does not watch {shown} again" if is_lost else f"does not start watching {shown}"
    advice = advice_for(service, missing[0])
    failure = service.failure(brief, f"watches {what}", missing, advice, is_warning=not is_lost)
    yield UnconfirmedFailure(failure, service.due(missing, service.noticed_at))


def leaderless_watches(service: RecoveryState) -> Iterator[UnconfirmedFailure]:
    """Yield a warning if the service keeps a watch at a member without a leader, where it would go stale.

    The explorer still delivers the events, so the harm doesn't show.
    """
    leaderless = _patterns(keys for keys in service.holding.leaderless if not service.polls(keys))
    if stuck := [each for each in service.steady_state.of("watch") if pattern(each.keys.key) in leaderless]:
        brief = f"keeps watching {service.names_in_this_run(stuck)} at a member that would send no events"
        location = f"moves {listed(each.keys for each in stuck)}"
        failure = service.failure(brief, location, stuck, Advice.REQUIRE_LEADER, is_warning=True)
        yield UnconfirmedFailure(failure, service.due(stuck, service.noticed_at))


def _may_have_changed_roles(service: RecoveryState) -> bool:
    """Return whether another service's watches or writes now differ from those in a fault-free run."""
    if service.has_peer_with_new_writes:
        return True
    return any(
        _patterns(peer.holding.awaits) != _patterns(peer.steady_state.awaits) for peer in service.peers
    )


def _patterns(ranges: Iterable[KeyRange]) -> set[bytes]:
    return {pattern(keys.key) for keys in ranges}


def _has_closed(service: RecoveryState, keys: KeyRange) -> bool:
    """Return whether the service's current process had this watch open and then lost or closed it.

    Return False if an actor has failed, because that may explain why the watch ended.
    """
    own = (each for each in service.history.of(Holding) if each.actor == service.name)
    had_watch = any(each.at > service.running_since and covers(each.awaits, keys) for each in own)
    return had_watch and not service.has_lost_actor


def _needs_watch(service: RecoveryState, keys: KeyRange) -> bool:
    if covers(service.holding.awaits, keys) or service.polls(keys):
        return False
    return not (_is_gone(service, keys) or _has_won(service, keys) or _is_watched_by_successor(service, keys))


def _is_gone(service: RecoveryState, keys: KeyRange) -> bool:
    """Return whether the watch was for a single key that was deleted.

    Example: a candidate watches its predecessor's key, which has a different id in each run.
    """
    if keys.end:
        return False
    if change := service.last_changes.get(keys.key):
        return change.is_deletion
    has_id, changes = pattern(keys.key) != keys.key, changes_since(service.history, service.history.window)
    return has_id and any(each.is_deletion and pattern(each.key) == pattern(keys.key) for each in changes)


def _has_won(service: RecoveryState, keys: KeyRange) -> bool:
    """Return whether the service now holds a key it used to watch, as when a standby becomes the leader."""
    usual = set(map(pattern, service.steady_state.keys))
    return any(keys.contains(key) and pattern(key) not in usual for key in service.holding.keys)


def _is_watched_by_successor(service: RecoveryState, keys: KeyRange) -> bool:
    """Return whether another service has taken over the watch.  Example: only the leader watches the jobs."""
    return any(
        covers(peer.holding.awaits, keys) and not covers(peer.steady_state.awaits, keys)
        for peer in service.peers
    )

"""After a fault, a service must watch again what it watches without one, unless it has a good reason."""

from __future__ import annotations

from collections.abc import Iterator

from rusd.control.calls import KeyRange
from rusd.explore.rules.failure import Suspicion
from rusd.explore.rules.recovery.aftermath import Aftermath, changes_since
from rusd.explore.rules.recovery.repairs import advice_for
from rusd.explore.rules.routines import covers, listed
from rusd.explore.schedules.keys import pattern


def missing_watches(service: Aftermath) -> Iterator[Suspicion]:
    """Yield a suspicion if watches of the routine are missing.

    That is a bug if a fault has ended a watch.  If it has only failed a call, it is a warning.  Example: a
    service can't read its settings at the start, and so never comes to its watch.
    """
    has_ended_watches = any(fault.kind.ends_watches for fault in service.faults)
    if not has_ended_watches and service.peers:  # the fault may only have changed who does what
        return
    expected = [each for each in service.routine.of("watch") if each.is_frequent or has_ended_watches]
    open_watches = set(service.holding.awaits)  # a large program has hundreds
    missing = [
        each for each in expected if each.keys not in open_watches and _needs_watch(service, each.keys)
    ]
    if not missing:
        return
    what = listed(each.keys for each in missing)
    brief = f"never watches {what} again" if has_ended_watches else f"never comes to watch {what}"
    advice = advice_for(service, missing[0])
    failure = service.failure(brief, f"watches {what}", missing, advice, is_warning=not has_ended_watches)
    yield Suspicion(failure, service.due(missing, service.noticed_at))


def _needs_watch(service: Aftermath, keys: KeyRange) -> bool:
    if covers(service.holding.awaits, keys) or service.polls(keys):
        return False
    return not (_is_gone(service, keys) or _has_won(service, keys) or _is_watched_by_successor(service, keys))


def _is_gone(service: Aftermath, keys: KeyRange) -> bool:
    """Return whether the watch was for a single key that was deleted.

    Example: a candidate waits for the key of the one before it, which has another id in each run.
    """
    if keys.end:
        return False
    if change := service.last_changes.get(keys.key):
        return change.is_deletion
    has_id, changes = pattern(keys.key) != keys.key, changes_since(service.history, service.history.episode)
    return has_id and any(each.is_deletion and pattern(each.key) == pattern(keys.key) for each in changes)


def _has_won(service: Aftermath, keys: KeyRange) -> bool:
    """Return whether the service now keeps a key that it used to watch.  Example: a standby now leads."""
    usual = set(map(pattern, service.routine.keys))
    return any(keys.contains(key) and pattern(key) not in usual for key in service.holding.keys)


def _is_watched_by_successor(service: Aftermath, keys: KeyRange) -> bool:
    """Return whether another service has taken the watch over.  Example: only the leader watches the jobs."""
    return any(
        covers(peer.holding.awaits, keys) and not covers(peer.routine.awaits, keys) for peer in service.peers
    )

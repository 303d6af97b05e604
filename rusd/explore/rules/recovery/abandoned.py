"""A service must retry a failed call, even if it makes that call only once in a run without faults."""

from collections.abc import Iterator

import attrs

from rusd.control.calls import KeyRange
from rusd.control.methods import WATCH
from rusd.explore.fault_kinds import CallEffect, traits_of
from rusd.explore.history import Call, Event, Start
from rusd.explore.rules.failure import Advice, Claim, UnconfirmedFailure
from rusd.explore.rules.mistakes import reread_pause
from rusd.explore.rules.recovery.state import RecoveryState, changes_since
from rusd.explore.rules.steady_states import Verb, covers, listed, name_of


def abandoned_calls(service: RecoveryState) -> Iterator[UnconfirmedFailure]:
    """Yield a warning for a failed read or write that the service has not made up for.

    Example: a service's first read fails, and it just logs the error and keeps watching, so it never loads
    its configuration.  This is only a warning, because the calls don't show whether the service needs the
    data.
    """
    for index, call in _failed_calls(service):
        verb: Verb = "write" if call.call.access.writes else "read"
        missing = _unwritten(service, call, index) if verb == "write" else _unread(service, call, index)
        if not missing or _may_be_for_request(service, call) or service.has_other_work:
            continue
        what = listed(missing)
        brief = f"does not retry its failed {verb} of {what}"
        failure = service.failure(brief, f"{verb}s {what}", (), Advice.RETRY, is_warning=True)
        claims = tuple(Claim("trust" if verb == "read" else "write once", keys) for keys in missing)
        yield UnconfirmedFailure(attrs.evolve(failure, claims=claims), max(service.over_at, call.at))
        return


def _failed_calls(service: RecoveryState) -> Iterator[tuple[int, Call]]:
    """Yield the index and record of each read or write by the current process that etcd did not apply."""
    history, since = service.history, max(service.faults[0].at, service.running_since)
    for index, record in enumerate(history.records[history.window :], history.window):
        if not isinstance(record, Call) or record.actor != service.name or record.at < since:
            continue
        will_be_applied = record.is_late or traits_of(record.fault).call_effect is CallEffect.LATE
        if record.is_kv_call and not record.entry.applied and not will_be_applied:
            yield index, record


def _unread(service: RecoveryState, failed: Call, index: int) -> list[KeyRange]:
    """Return the keys from a failed read that the service still has no information about."""
    steady_state = service.steady_state
    known = [*call.call.access.reads for call in _later_calls(service, index)]
    changed = {
        KeyRange(each.key) for each in changes_since(service.history, index) if each.actor == service.name
    }
    for event in service.history.of(Event, index):
        if event.actor == service.name:
            changed |= {KeyRange(each.kv.key) for each in event.entry.response.events}
    periodic, usual = (
        {each.name for each in steady_state.of("read")},
        {name_of(*each) for each in steady_state.tried},
    )

    def is_unread(keys: KeyRange) -> bool:
        name = name_of("read", keys)
        if failed.is_background and name not in usual:  # a retry outside --prefix is not recorded
            return False
        if name in periodic or reread_pause(steady_state, keys):  # missing_calls judges those
            return False
        return keys not in changed and not covers(known, keys) and not _replays_history(service, keys, failed)

    return list(filter(is_unread, failed.call.access.reads))


def _replays_history(service: RecoveryState, keys: KeyRange, failed: Call) -> bool:
    """Return whether the service made up for a failed read by opening a watch that skips no revisions.

    Example: its read fails after a broken watch, so it resumes watching from the revision it already had.
    """
    calls = [call for call in service.calls if call.is_answered and covers(call.call.access.reads, keys)]
    watches = [call for call in calls if call.call == WATCH and call.at > failed.at]
    if not watches:
        return False
    start: int = watches[0].call.request.create_request.start_revision
    has_read_before = any(call.is_kv_call and call.at >= service.running_since for call in calls)
    return start == 1 or (start > 1 and has_read_before)


def _unwritten(service: RecoveryState, failed: Call, index: int) -> list[KeyRange]:
    """Return the keys from a failed write that the service hasn't written or checked since.

    This only covers keys that are written once and have no lease, because other rules handle the rest.
    """
    once = {name_of("write", KeyRange(key)) for key in service.steady_state.writes}
    once -= {each.name for each in service.steady_state.of("write")}
    accesses = [call.call.access for call in _later_calls(service, index)]
    handled = [keys for access in accesses for keys in (*access.reads, *access.writes) if not keys.end]
    handled += [KeyRange(change.key) for change in changes_since(service.history, index)]
    # A retry may have a new sequence number, as in boot/2 for boot/1.
    written = (keys for access in accesses for keys in access.writes)
    once -= {name_of("write", keys) for keys in written if keys.key not in service.steady_state.writes}
    writes = failed.call.access.writes
    return [keys for keys in writes if name_of("write", keys) in once and not covers(handled, keys)]


def _later_calls(service: RecoveryState, index: int) -> list[Call]:
    calls = (call for call in service.history.of(Call, index) if call.actor == service.name)
    return [call for call in calls if call.call.access.kind and call.entry.applied]


def _may_be_for_request(service: RecoveryState, failed: Call) -> bool:
    """Return whether a failed call may have been made to serve another program's request.

    The service may then have passed the error on instead of retrying.  That is unlikely during startup,
    meaning before its first watch or on its first read of the watched keys.
    """
    awaits = service.steady_state.awaits
    earlier = [
        call for call in service.calls if service.running_since <= call.at <= failed.at and call.is_answered
    ]
    is_before_watch = bool(awaits) and not any(call.call == WATCH for call in earlier)
    fills_cache = any(covers(awaits, keys) for keys in failed.call.access.reads)
    if is_before_watch or (fills_cache and not any(call.is_kv_call for call in earlier)):
        return False
    return any(start.actor not in service.steady_states for start in service.history.of(Start))

"""After a fault, a service must resume its periodic reads and writes."""

from collections.abc import Iterable, Iterator, Sequence

from rusd.control.calls import KeyRange
from rusd.explore.history import Call
from rusd.explore.rules.failure import UnconfirmedFailure
from rusd.explore.rules.recovery.repairs import advice_for
from rusd.explore.rules.recovery.state import RecoveryState
from rusd.explore.rules.steady_states import Activity, Name, covers, done_by, listed, name_of
from rusd.explore.schedules.keys import label, label_of


def missing_calls(service: RecoveryState) -> Iterator[UnconfirmedFailure]:
    """Yield an unconfirmed failure for periodic calls that have not succeeded since the fault.

    This is a bug if the service made those calls earlier or if they failed.  Otherwise the service never
    finished starting up, which is a warning.
    """
    if not service.steady_state.of("read", "write"):
        return
    calls = _CallsSinceFault(service)
    missing = calls.missing()
    if not missing or service.has_other_work:
        return
    verb = max(each.verb for each in missing)  # prefer "write", which is more informative than "read"
    lost = [each for each in missing if each.verb == verb]
    what, has_begun = listed(each.keys for each in lost), any(map(calls.has_begun, lost))
    brief = f"does not {verb} {service.names_in_this_run(lost)}" + (" again" if has_begun else "")
    advice = advice_for(service, lost[0])
    failure = service.failure(brief, f"{verb}s {what}", lost, advice, is_warning=not has_begun)
    yield UnconfirmedFailure(failure, service.due(lost, service.noticed_at))


class _CallsSinceFault:
    """Compares a service's calls since the fault with its steady state."""

    def __init__(self, service: RecoveryState) -> None:
        self._service = service
        recent = [call for call in service.calls if call.at >= service.faults[0].at]
        self._failed = {label(call.call) for call in recent if not call.is_answered}
        self._since = service.noticed_at
        later = [call for call in recent if call.at > self._since and call.is_answered]
        self._done = _names(later)
        self._followed = _followed_keys(service, later)

    def missing(self) -> list[Activity]:
        """Return the expected activities that the service has neither resumed nor replaced."""
        absent = [
            each for each in self._service.steady_state.of("read", "write") if each.name not in self._done
        ]
        missing = [each for each in absent if self._is_due(each) and not self._is_replaced(each)]
        lost_to_peers = self._lost_to_peers(missing)
        return [each for each in missing if each not in lost_to_peers]

    def has_begun(self, activity: Activity) -> bool:
        """Return whether the service has attempted this activity in this run."""
        answered = (call for call in self._service.calls if call.is_answered)
        return self._has_failed(activity) or activity.name in _names(answered)

    def _has_failed(self, activity: Activity) -> bool:
        return any(label_of(*call) in self._failed for call in activity.calls)

    def _is_due(self, activity: Activity) -> bool:
        """Return whether the run should wait for an activity to resume.

        It waits for an infrequent activity only if one of the activity's calls failed.
        """
        return activity.is_frequent or self._has_failed(activity)

    def _is_replaced(self, activity: Activity) -> bool:
        """Return whether the service now tracks the keys of a periodic read in some other way.

        Example: a standby used to poll the leader's key.  Now it is the leader and writes that key, or
        watches it.
        """
        if activity.verb != "read":
            return False
        return name_of("write", activity.keys) in self._done or covers(self._followed, activity.keys)

    def _lost_to_peers(self, missing: Sequence[Activity]) -> list[Activity]:
        """Return the missing writes that another service has taken over.

        They are excused only if this service still reads or watches one of the keys.  Example: two services
        try to take the same lock every second, and now the other one always wins.
        """
        service = self._service
        peers = service.steady_states.keys() - {service.name}
        calls = [call for call in service.history.of(Call) if call.actor in peers and call.at > self._since]
        written = {keys for call in calls for verb, keys in done_by(call) if verb == "write"}
        lost = [each for each in missing if each.verb == "write" and each.keys in written]
        return lost if any(each.keys in self._followed for each in lost) else []


def _followed_keys(service: RecoveryState, calls: Iterable[Call]) -> list[KeyRange]:
    """Return the keys read by ``calls``, plus those that the service watches now but normally doesn't."""
    read = {keys for call in calls if call.call.access.kind for keys in call.call.access.reads}
    return [
        *read,
        *(keys for keys in service.holding.awaits if not covers(service.steady_state.awaits, keys)),
    ]


def _names(calls: Iterable[Call]) -> set[Name]:
    return {name_of(*each) for call in calls for each in done_by(call)}

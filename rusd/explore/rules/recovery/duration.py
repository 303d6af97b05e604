"""Measures how long the services take to recover from the faults in one fault window."""

from collections.abc import Hashable, Iterator, Mapping

from rusd.control.methods import WATCH
from rusd.explore.fault_kinds import traits_of
from rusd.explore.history import Call, FaultBegan, History, Holding, Incident, Record
from rusd.explore.rules.recovery.state import RecoveryState
from rusd.explore.rules.steady_states import SteadyState, done_by, name_of
from rusd.explore.schedules.keys import label, label_of


def recovery_seconds(history: History, steady_states: Mapping[str, SteadyState]) -> float | None:
    """Return the time from the end of the last fault until all usual work has resumed.

    Return None if there was no fault, or if the services had nothing to resume.
    """
    ends = [record.at for record in history.records[history.window :] if _is_part_of_fault(record)]
    resumed = list(_gains(history))
    for name in steady_states:
        if (service := RecoveryState(history, name, steady_states)).faults:
            resumed += [*_retries(service), *_ends_of_gaps(service)]
    if not ends or not resumed or max(resumed) < max(ends):
        return None
    return max(resumed) - max(ends)


def _is_part_of_fault(record: Record) -> bool:
    """Return whether ``record`` is part of the fault rather than the recovery.

    A lease expiring after a crash is not part of the fault, so waiting for it counts as recovery time.
    """
    if isinstance(record, Incident):
        return bool(record.fault) or not record.leases
    if isinstance(record, Call):
        return traits_of(record.fault).awaits_deadline
    return isinstance(record, FaultBegan)


def _gains(history: History) -> Iterator[float]:
    """Yield the times when a service opened a watch or attached a key to a lease."""
    held: dict[str, set[Hashable]] = {}
    for holding in (each for each in history.of(Holding) if each.actor in history.services):
        now: set[Hashable] = {*holding.awaits, *holding.keys.items()}
        if now - held.get(holding.actor, set()):
            yield holding.at
        held[holding.actor] = now


def _retries(service: RecoveryState) -> Iterator[float]:
    """Yield the times when failed calls were first retried successfully and broken watches were reopened."""
    has_broken_watches = any(fault.kind.ends_watches for fault in service.faults)
    failed = {label_of(WATCH, keys.key) for keys in service.steady_state.awaits if has_broken_watches}
    for call in _calls_since(service, service.faults[0].at):
        if not call.is_answered:
            failed.add(label(call.call))
        elif label(call.call) in failed:
            failed.remove(label(call.call))
            yield call.at


def _ends_of_gaps(service: RecoveryState) -> Iterator[float]:
    """Yield the times when a periodic read or write succeeded after an unusually long pause."""
    activities = {each.name: each for each in service.steady_state.of("read", "write") if each.is_frequent}
    last_at = dict.fromkeys(activities, service.faults[0].at)
    for call in _calls_since(service, service.faults[0].at):
        done = {name_of(*each) for each in done_by(call)} if call.is_answered else set()
        for name in done & activities.keys():
            # The factor allows for a poller's jitter, but not for a skipped poll.
            if call.at - last_at[name] > 1.5 * activities[name].pause:
                yield call.at
            last_at[name] = call.at


def _calls_since(service: RecoveryState, since: float) -> list[Call]:
    return [call for call in service.calls if call.at >= since and not call.is_late]

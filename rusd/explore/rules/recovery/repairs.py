"""Chooses the advice for a service that does not recover."""

from enum import Enum, auto

from rusd.control.methods import LOGIN
from rusd.explore.fault_kinds import Leases
from rusd.explore.history import Call, Start
from rusd.explore.rules.failure import Advice
from rusd.explore.rules.recovery.state import RecoveryState
from rusd.explore.rules.steady_states import Activity
from rusd.explore.schedules.keys import pattern


class LateWrite(Enum):
    """Which of a service's processes sent a late write.  Only the sender knows about the write's lease."""

    FROM_THIS_PROCESS = auto()
    FROM_PREVIOUS_PROCESS = auto()


def advice_for(service: RecoveryState, missing: Activity) -> Advice:
    """Return the fix for a ``missing`` activity.

    Evidence in the calls takes priority over the fault's kind.
    """
    if _has_no_login(service):
        return Advice.FAILED_LOGIN
    if missing.verb == "keep" and (late := late_write_of(service, missing)):
        return Advice.LATE_WRITE if late is LateWrite.FROM_THIS_PROCESS else Advice.OWN_KEY
    last = service.faults[-1]
    failed_calls = sum(1 for call in service.calls if call.obstacle and call.at >= last.at)
    if advice := last.kind.advice_after(failed_calls):
        return advice
    if missing.verb == "watch":
        return Advice.WATCH
    if missing.verb != "keep":
        return Advice.WORK
    if last.kind.times_out:
        return Advice.REGISTER
    return Advice.LEASE if last.kind.leases is Leases.EXPIRED else Advice.RENEWALS


def _has_no_login(service: RecoveryState) -> bool:
    """Return whether the service's last login failed.  Example: a poller then continues without a token."""
    logins = [call for call in service.calls if call.call == LOGIN]
    return bool(logins) and not logins[-1].is_answered and logins[-1].at >= service.faults[0].at


def late_write_of(service: RecoveryState, kept: Activity) -> LateWrite | None:
    """Return which of the service's processes sent a late write that overwrote one of its leased keys.

    Return None unless the last write to that key was a late write, and another write was applied before it.
    """
    key = pattern(kept.keys.key)
    writes = [call for call in service.calls if any(pattern(each.key) == key for each in call.changes)]
    if len(writes) < 2 or not writes[-1].is_late:
        return None
    records = service.history.records
    sent = next(
        i for i, each in enumerate(records) if isinstance(each, Call) and each.call is writes[-1].call
    )
    was_restarted = any(start.actor == service.name for start in service.history.of(Start, sent))
    return LateWrite.FROM_PREVIOUS_PROCESS if was_restarted else LateWrite.FROM_THIS_PROCESS

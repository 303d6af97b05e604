"""Chooses the advice for a service that does not recover."""

from __future__ import annotations

from rusd.explore.fault_kinds import Leases
from rusd.explore.rules.failure import Advice
from rusd.explore.rules.recovery.aftermath import Aftermath
from rusd.explore.rules.routines import Activity
from rusd.explore.schedules.keys import pattern


def advice_for(service: Aftermath, missing: Activity) -> Advice:
    """Return the repair for an activity that is ``missing``."""
    last = service.faults[-1]
    failed_calls = sum(1 for call in service.calls if call.met and call.at >= last.at)
    if advice := last.kind.advice_after(failed_calls):
        return advice
    if missing.verb == "watch":
        return Advice.WATCH
    if missing.verb != "keep":
        return Advice.WORK
    if _was_overwritten_late(service, missing):
        return Advice.LATE_WRITE
    if last.kind.times_out:
        return Advice.REGISTER
    return Advice.LEASE if last.kind.leases is Leases.EXPIRED else Advice.RENEWALS


def _was_overwritten_late(service: Aftermath, kept: Activity) -> bool:
    """Return whether the last write of a key had failed for the service, and has replaced a later one."""
    key = pattern(kept.keys.key)
    writes = [call for call in service.calls if any(pattern(each.key) == key for each in call.changes)]
    return len(writes) > 1 and writes[-1].is_late

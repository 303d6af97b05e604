"""Decides when a survey may confirm each of the failures that it has seen.

One bug usually fails many schedules, and confirming a failure takes a long wait.  So if runs can overlap,
the confirmation takes one of a few *slots*, and happens in the background.  Schedules that failed in the same
way wait for its verdict, after which most of them are known duplicates.

Example: failing either of two reads makes a service stop watching.  The first schedule takes a slot.  The
second one waits, and needs a confirmation run of its own only if the first is refuted.
"""

from __future__ import annotations

from typing import NamedTuple

import attrs

from rusd.explore.fault_kinds import traits_of
from rusd.explore.findings.checker import FailureChecker
from rusd.explore.findings.confirmation import may_overlap
from rusd.explore.findings.driver import Case, WaitFor, Work
from rusd.explore.rules.failure import Evidence, Failure


class _Group(NamedTuple):
    """The schedules that can share one confirmation run."""

    signature: tuple[str, str]
    faults: tuple[str, ...]
    is_warning: bool  # a warning must not hold up a failure at the same location


@attrs.define
class ConfirmationQueue:
    """Lets up to ``max_slots`` failures or warnings be confirmed in the background."""

    _checker: FailureChecker
    _max_slots: int
    _slots: dict[_Group, Case] = attrs.Factory(dict)
    _has_freed_slot: bool = False  # since the last call of collect_free_slots()

    def wait_for_turn(self, case: Case) -> Work[bool]:
        """Wait until a schedule may be examined.  Return whether it got a slot, which must be freed later."""
        checker, driver = self._checker, self._checker.driver
        while (suspected := checker.to_confirm(case)) is not None:
            if case.outcome.failure and not may_overlap(suspected):
                yield WaitFor.ALONE  # a port or a lock of another copy may be the cause
                return False
            if checker.is_too_late_for(case):  # it skips the long wait, so it doesn't delay anything
                return False
            if suspected.rule.needs_earlier_faults:  # shrinking its joined plan takes many runs
                yield WaitFor.LULL
                return False
            group = self._group_of(case, suspected)
            if self._must_wait(case, suspected, group):
                yield WaitFor.OTHER_CONFIRMATION
                continue  # if the other failure was refuted, this one may still be real
            if driver.is_parallel:
                self._slots[group] = case
                return True
            # Its long wait would stop the search, so it comes last if it can't show a new bug.
            if _is_slow_warning(case, suspected) or checker.reporter.known_finding(case):
                yield WaitFor.END_OF_SEARCH
            return False
        return False

    def free_slot(self, case: Case) -> None:
        """Free the slot that ``case`` holds."""
        self._slots = {group: each for group, each in self._slots.items() if each is not case}
        self._has_freed_slot = True

    def collect_free_slots(self) -> bool:
        """Return whether a slot has become free since the last call, so that waiting schedules should retry.

        This also frees the slots of the confirmations that clashed with another copy, and wait to run alone.
        """
        for case in self._checker.driver.cases(WaitFor.ALONE):
            if any(case is each for each in self._slots.values()):
                self.free_slot(case)
        has_freed_slot, self._has_freed_slot = self._has_freed_slot, False
        return has_freed_slot

    def _group_of(self, case: Case, suspected: Failure) -> _Group:
        """Group a failure by its signature and its faults, because a service may only be slow after some."""
        signature = self._checker.result.copies.signature(suspected)
        if case.outcome.failure:
            kinds = tuple(traits_of(each.fault).name for each in case.plan.deviations)
            return _Group(signature, kinds, is_warning=False)
        # A warning is confirmed only once.  If it is about a missing activity, that is once per table row.
        rows = tuple(traits_of(fault).title for fault in case.plan.faults)
        is_per_row = suspected.is_missing_activity and len(rows) == 1
        return _Group(signature, rows if is_per_row else (), is_warning=True)

    def _must_wait(self, case: Case, suspected: Failure, group: _Group) -> bool:
        """Return whether a schedule has to wait for another schedule's confirmation."""
        checker = self._checker
        if group in self._slots or (checker.driver.is_parallel and len(self._slots) >= self._max_slots):
            return True
        # Two kinds of failures also wait for the same failure after other faults.  A schedule with several
        # faults may just show that bug again, and retry loops would slow each other down.
        is_new_loop = suspected.rule.evidence is Evidence.RETRIES and not checker.reporter.known_finding(case)
        if group.is_warning or not (len(group.faults) > 1 or is_new_loop):
            return False
        return any(
            each.signature == group.signature and each.faults and not each.is_warning for each in self._slots
        )


def _is_slow_warning(case: Case, suspected: Failure) -> bool:
    """Return whether ``suspected`` is a warning whose confirmation takes the full wait."""
    if suspected.rule.evidence is Evidence.SILENCE:
        return True
    is_strict = suspected.kind in case.outcome.options.strict  # that makes it a bug
    return suspected.is_warning and suspected.is_missing_activity and not is_strict

"""Decides when a survey may confirm each of the failures that it has seen.

One bug usually fails many schedules, and confirming a failure takes a long wait.  So if runs can overlap,
the confirmation takes one of a few *slots*, and happens in the background.  Schedules that failed in the same
way wait for its verdict, after which most of them are known duplicates.

Example: failing either of two reads makes a service stop watching.  The first schedule takes a slot.  The
second one waits, and needs a confirmation run of its own only if the first is refuted.

``suspected`` is what a run leaves to be confirmed: its failure, or else one of its warnings.
"""

from typing import NamedTuple

import attrs

from rusd.explore.fault_kinds import traits_of
from rusd.explore.findings.checker import FailureChecker
from rusd.explore.findings.confirmation import may_overlap
from rusd.explore.findings.driver import Case, WaitFor, Work
from rusd.explore.rules.failure import Evidence, Failure


class _Group(NamedTuple):
    """The schedules that can share one confirmation run."""

    signature: tuple[str, str]  # the rule's name, and the source line or keys at which it was broken
    is_warning: bool  # a warning must not hold up a failure at the same location
    faults: tuple[str, ...] = ()  # for a failure: the kind of fault in each deviation
    row: str | None = None  # for a warning that is confirmed once for each row of the result table


@attrs.define
class ConfirmationQueue:
    """Lets up to ``max_slots`` failures or warnings be confirmed in the background."""

    _checker: FailureChecker
    _max_slots: int
    _slots: dict[_Group, Case] = attrs.Factory(dict)
    _has_freed_slot: bool = False  # since the last call of collect_free_slots()

    def wait_for_turn(self, case: Case) -> Work[bool]:
        """Wait until a schedule may be examined.  Return whether it got a slot, which must be freed later."""
        checker = self._checker
        while (condition := self._condition_for(case)) is WaitFor.OTHER_CONFIRMATION:
            yield condition  # then ask again, because the other verdict may have settled this one
        suspected = checker.to_confirm(case)
        if condition is not None:
            yield condition  # after any other wait, the search pauses for the confirmation
        elif suspected is not None and checker.driver.is_parallel and not checker.is_too_late_for(case):
            self._slots[self._group_of(case, suspected)] = case
            return True
        return False

    def _condition_for(self, case: Case) -> WaitFor | None:
        """Return what a schedule has to wait for, or None if it may be examined now."""
        checker = self._checker
        if (suspected := checker.to_confirm(case)) is None:
            return None
        if case.outcome.failure and not may_overlap(suspected):
            return WaitFor.ALONE  # a port or a lock of another copy of the program may be the cause
        if checker.is_too_late_for(case):  # time is up, so it gets no long wait, and delays nothing
            return None
        if suspected.rule.needs_earlier_faults:  # such as a leak; finding the faults that it needs is slow
            return WaitFor.LULL  # until the urgent schedules have started, and no confirmation is running
        if self._is_behind_other_confirmation(case, suspected):
            return WaitFor.OTHER_CONFIRMATION
        # If runs can't overlap, a long wait stops the search.  So it comes last if it can't show a new bug.
        is_minor = _is_slow_warning(case, suspected) or checker.reporter.known_finding(case) is not None
        return WaitFor.END_OF_SEARCH if is_minor and not checker.driver.is_parallel else None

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
            faults = tuple(traits_of(each.fault).name for each in case.plan.deviations)
            return _Group(signature, is_warning=False, faults=faults)
        # A warning is confirmed only once.  If it says that some work never resumes, that is once per row.
        is_per_row = suspected.is_missing_activity and len(case.plan.faults) == 1
        row = traits_of(case.plan.faults[0]).title if is_per_row else None
        return _Group(signature, is_warning=True, row=row)

    def _is_behind_other_confirmation(self, case: Case, suspected: Failure) -> bool:
        """Return whether a schedule has to wait for a slot, or for the verdict on a similar schedule."""
        checker, group = self._checker, self._group_of(case, suspected)
        if group in self._slots or (checker.driver.is_parallel and len(self._slots) >= self._max_slots):
            return True
        # The same failure may be in confirmation after other faults.  A schedule with several faults then
        # waits, because it may just show that bug again.  So does a retry loop, or both would slow down.
        failures_after_faults = [each.signature for each in self._slots if each.faults]
        is_new_loop = suspected.rule.evidence is Evidence.RETRIES and not checker.reporter.known_finding(case)
        ignores_faults = not group.is_warning and (len(group.faults) > 1 or is_new_loop)
        return ignores_faults and group.signature in failures_after_faults


def _is_slow_warning(case: Case, suspected: Failure) -> bool:
    """Return whether ``suspected`` is a warning whose confirmation takes the full wait."""
    if suspected.rule.evidence is Evidence.SILENCE:  # a call without a timeout
        return True
    is_strict = suspected.kind in case.outcome.options.strict  # the user wants it to count as a bug
    return suspected.is_warning and suspected.is_missing_activity and not is_strict

"""The result table for services, which tallies the runs for each fault and gives a verdict.  Sans-IO."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

import attrs

from rusd.explore.fault_kinds import OTHER_ERRORS, traits_of
from rusd.explore.findings.trace import Finding
from rusd.explore.runs.judge import FaultWindow
from rusd.explore.schedules.coverage import count
from rusd.explore.schedules.schedule import Plan


class Sign(StrEnum):
    """The symbol for a table row's verdict."""

    PASSED = "✓"
    BUG = "✗"
    WARNING = "!"
    UNDECIDED = "?"
    UNTRIED = "-"


def _as_sign(text: str) -> Sign:
    return Sign(text)


@attrs.frozen
class Row:
    """A row in the result table."""

    sign: Sign = attrs.field(converter=_as_sign)
    title: str
    text: str
    rule: str = attrs.field(default="", eq=False)
    """The name of the violated rule, if the row shows a finding."""


class Mark(NamedTuple):
    """A finding's entry in a table row."""

    is_warning: bool
    text: str
    finding: Finding
    is_proven: bool
    """Whether the rule itself reported a bug, and not just a warning.

    The user's options and the baseline don't affect this.
    """
    shows_harm: bool = False
    brief: str = ""
    rule: str = ""
    waited: float = 0.0


@attrs.define
class Tally:
    """The accumulated results for one kind of fault."""

    passed: int = 0
    failed: int = 0
    undecided: int = 0
    has_missed: bool = False
    """Whether the fault was aimed at an idle service, and had nothing to hit."""
    is_unnoticed: bool = False
    """Whether the fault was injected, but the program never noticed it."""
    has_found_watched_key: bool | None = None
    """Whether a watched key existed, for faults that need one.  None until the fault has been tried."""
    needs_change_in_each_watch: bool = False
    unchanged_watches: frozenset[str] | None = None
    """The watched key ranges in which no run has yet hidden a change from the service.

    This is None until the fault has been tried.
    """
    unconfirmed: str = ""
    """A failure that was seen but never confirmed or refuted."""
    transient: list[str] = attrs.Factory(list)
    """Inconclusive results that don't keep the row from passing.  See :meth:`Result.note_unconfirmed`."""
    recoveries: list[float] = attrs.Factory(list)
    """The services' recovery times, in seconds."""
    has_restarts: bool = False
    marks: dict[tuple[str, str], Mark] = attrs.Factory(dict)
    """The findings, keyed by signature."""

    def count_pass(self, plan: Plan, windows: Sequence[FaultWindow], *, is_single_fault: bool) -> None:
        """Count a schedule that passed.

        Its recovery times are recorded only if it had a single fault, so that their cause is clear.
        """
        # The row counts injection points, and a fault that only varies the error reuses one.
        varies_error = any(each in OTHER_ERRORS or traits_of(each).awaits_deadline for each in plan.faults)
        if not self.passed or not varies_error:
            self.passed += 1
        if is_single_fault:
            self.has_restarts |= any(window.has_restarts for window in windows)
            self.recoveries += [
                each.recovery_seconds for each in windows if each.recovery_seconds is not None
            ]

    def count_hidden_changes(self, window: FaultWindow) -> None:
        """Record the watched ranges where a fault hid a change from the service."""
        if window.has_watched_change:  # even if the service has since deleted that key
            self.has_found_watched_key = True
        before, now = self.unchanged_watches, window.unchanged_watches
        self.unchanged_watches = now if before is None else before & now

    def redirect_marks(self, old: Finding, new: Finding) -> None:
        """Point the marks for the finding ``old`` at its replacement, ``new``."""
        self.marks |= {
            key: mark._replace(finding=new) for key, mark in self.marks.items() if mark.finding is old
        }

    def __add__(self, other: Tally) -> Tally:
        """Combine the tallies for two kinds of faults that share a row."""
        found = (
            other.has_found_watched_key if self.has_found_watched_key is None else self.has_found_watched_key
        )
        return Tally(
            passed=self.passed + other.passed,
            failed=self.failed + other.failed,
            undecided=self.undecided + other.undecided,
            has_missed=self.has_missed or other.has_missed,
            is_unnoticed=self.is_unnoticed or other.is_unnoticed,
            has_found_watched_key=found,
            unconfirmed=self.unconfirmed or other.unconfirmed,
            transient=self.transient + other.transient,
            recoveries=self.recoveries + other.recoveries,
            has_restarts=self.has_restarts or other.has_restarts,
        )

    def verdict(self, *, left: str, missed: str, untried: str) -> tuple[Sign, str]:
        """Return the symbol and the text for a row without findings.

        ``left`` describes the kinds of calls at which the fault has no verdict, if any.  ``missed`` is the
        reason to show if the fault had nothing to hit, and ``untried`` the reason if it was never injected.
        """
        if self.unconfirmed:
            return Sign.UNDECIDED, self.unconfirmed
        if self.has_found_watched_key is False and not left:
            return Sign.UNTRIED, "not tried on watched keys, because none exists (see --setup)"
        if self.passed:
            return self._verdict_with_passes(left)
        if self.failed:
            return Sign.UNDECIDED, "tried only in runs that failed"
        if self.is_unnoticed:
            return Sign.UNTRIED, "not tested, because it did not use the lease again"
        if self.has_missed and not self.transient:
            return Sign.UNTRIED, f"not tried, because {missed}"
        if self.undecided:
            return Sign.UNDECIDED, self.transient[0] if self.transient else "no run gave a verdict"
        return Sign.UNTRIED, f"not tried, because {untried}"

    def _verdict_with_passes(self, left: str) -> tuple[Sign, str]:
        """Return the verdict for a row with passing runs.

        The row passes if at least half of its runs were conclusive, and every kind of call was tried.
        """
        points = count(self.passed, "point")
        if self.undecided > self.passed:
            return (
                Sign.UNDECIDED,
                f"{self.undecided} of {count(self.passed + self.undecided, 'run')} gave no verdict",
            )
        if left:
            return Sign.UNDECIDED, f"passed at {points}, {left}"
        parts = [f"injected at {points}"]
        if self.recoveries:
            parts.append(f"recovers within {max(self.recoveries) + 0.05:.1f} s")
        if self.has_restarts:
            parts.append("is restarted")
        if self.transient:
            parts.append(f"{count(len(self.transient), 'run')} without a verdict")
        return Sign.PASSED, ", ".join(parts)

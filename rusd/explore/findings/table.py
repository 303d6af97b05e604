"""The result table for services, which tallies the runs for each fault and gives a verdict.  Sans-IO."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import NamedTuple

import attrs

from rusd.base.printable import printable
from rusd.base.words import counted
from rusd.explore.fault_kinds import KINDS, OTHER_ERRORS, FaultKind, traits_of
from rusd.explore.findings.trace import Finding
from rusd.explore.runs.judge import FaultWindow
from rusd.explore.schedules.coverage import Coverage, Stop
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.targets import Cell, Targets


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

    @property
    def has_verdict(self) -> bool:
        """Whether any run with this fault has passed or failed."""
        return bool(self.passed or self.failed)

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

    def count_idle_injection(self, fault: FaultKind, hits: Sequence[str]) -> None:
        """Record whether a fault that was aimed at an idle service had anything to hit."""
        self.has_missed |= not hits
        if fault.needs_watched_key:
            self.has_found_watched_key = self.has_found_watched_key or fault.name in hits
            self.needs_change_in_each_watch |= fault.ends_watches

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
        if self.has_missed and not self.transient and not left:
            return Sign.UNTRIED, f"not tried, because {missed}"
        if self.undecided:
            return Sign.UNDECIDED, self.transient[0] if self.transient else "no run gave a verdict"
        return Sign.UNTRIED, f"not tried, because {untried}"

    def _verdict_with_passes(self, left: str) -> tuple[Sign, str]:
        """Return the verdict for a row with passing runs.

        The row passes if at least half of its runs were conclusive, and every kind of call was tried.
        """
        points = counted(self.passed, "point")
        if self.undecided > self.passed:
            return (
                Sign.UNDECIDED,
                f"{self.undecided} of {counted(self.passed + self.undecided, 'run')} gave no verdict",
            )
        if left:
            return Sign.UNDECIDED, f"passed at {points}, {left}"
        parts = [f"injected at {points}"]
        if self.recoveries:
            parts.append(f"recovers within {max(self.recoveries) + 0.05:.1f} s")
        if self.has_restarts:
            parts.append("is restarted")
        if self.transient:
            parts.append(f"{counted(len(self.transient), 'run')} without a verdict")
        return Sign.PASSED, ", ".join(parts)


@attrs.frozen
class Table:
    """Builds the rows from each kind of fault's tally, and from what the search has not covered."""

    _tallies: defaultdict[str, Tally]
    _targets: Targets
    _coverage: Coverage
    _allowed_faults: Sequence[str]
    _offered_faults: set[str]
    _service_count: int

    def rows(self, faults: Sequence[str]) -> Iterator[Row]:
        """Yield the rows for these kinds of faults.  Kinds with the same title share their rows."""
        kinds_by_title: defaultdict[str, list[str]] = defaultdict(list)
        for kind in faults:
            kinds_by_title[KINDS[kind].title].append(kind)
        for words, kinds in kinds_by_title.items():
            title, marks = f"{words} ({', '.join(kinds)})", self._marks_of(kinds)
            for mark in marks:
                yield Row(Sign.WARNING if mark.is_warning else Sign.BUG, title, mark.text, mark.rule)
            if not marks:
                tally = sum((self._tallies[kind] for kind in kinds), Tally())
                left, missed = self._describe_left(kinds), KINDS[kinds[0]].untried
                sign, text = tally.verdict(left=left, missed=missed, untried=self._why_untried(kinds))
                if sign is Sign.PASSED and (doubt := self._doubt_about_pass(kinds)):
                    sign, text = Sign.UNDECIDED, printable(doubt)
                yield Row(sign, title, text)

    def _marks_of(self, kinds: Sequence[str]) -> list[Mark]:
        """Return the marks of these kinds of faults without duplicates, bugs first."""
        marks = [(signature, mark) for kind in kinds for signature, mark in self._tallies[kind].marks.items()]
        # If two kinds have marked the same failure, the mark that shows the harm or waited longer wins.
        marks.sort(key=lambda pair: (pair[1].shows_harm, pair[1].waited))  # the last one for each key stays
        by_failure = {(signature, mark.is_warning): mark for signature, mark in marks}
        # One finding can also have two signatures, because a brief run may have named another rule.
        by_finding: dict[tuple[Finding, str], Mark] = {}
        for mark in sorted(by_failure.values(), key=lambda mark: (mark.is_warning, mark.text)):
            by_finding.setdefault((mark.finding, mark.brief), mark)
        return list(by_finding.values())

    def _doubt_about_pass(self, kinds: Sequence[str]) -> str:
        """Return why a fully tried row without findings still can't be marked as passed, or ""."""
        if self._targets.is_incomplete:
            return "the search ended before it reached the calls that start late"
        for tally in (self._tallies[kind] for kind in kinds):
            if tally.needs_change_in_each_watch and tally.unchanged_watches:
                watch = min(tally.unchanged_watches)
                return f"not tried on {watch}, because no such key exists (see --setup)"
        if self._service_count and (failed := self._targets.find(kinds, Cell.FAILED)):
            call = self._targets.calls[failed[0].call]
            return f'a run failed at "{call}" with a bug that another row shows'
        return ""

    def _describe_left(self, kinds: Sequence[str]) -> str:
        """Describe the kinds of calls where these faults still have no verdict, and how to get one."""
        calls, coverage = [each.call for each in self._targets.left(kinds)], self._coverage
        if not calls:
            return ""
        example = f'"{self._targets.calls[calls[0]]}"'
        if self._service_count > 1:
            example += f" by {calls[0].actor}"
        faults, left = ",".join(kinds), f"{counted(len(set(calls)), 'kind')} of call left, such as {example}"
        if coverage.stopped_by == Stop.TIME:
            has_other_faults = len(self._allowed_faults) > len(kinds)
            advice = "a longer --duration" + (f", or --faults {faults}" if has_other_faults else "")
        elif coverage.stopped_by:
            advice = "a complete search"
        elif coverage.full_depth < coverage.depth:
            advice = "more --runs"
        else:
            return printable(f"{left}; the runs there had no verdict")  # the same search would end alike
        return printable(f"{left}; that needs {advice}")

    def _why_untried(self, kinds: Sequence[str]) -> str:
        """Return the reason to show if none of these faults was injected."""
        coverage = self._coverage
        if coverage.depth < 1:
            return "the depth is 0"
        if coverage.full_depth < coverage.depth and not self._offered_faults.isdisjoint(kinds):
            return ": ".join(filter(None, ("the search ended early", self._describe_left(kinds))))
        if self._targets.is_incomplete:
            return "the search ended before it reached the calls that start late"
        return KINDS[kinds[0]].untried

"""The result of an exploration: its findings, each cause once, and how each kind of fault went.  Sans-IO."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum

import attrs

from rusd.base.printable import printable
from rusd.explore.fault_kinds import FORMS, KINDS, OTHER_ERRORS, traits_of
from rusd.explore.findings.baseline import Baseline, entry_of, subject_of
from rusd.explore.findings.copies import Copies
from rusd.explore.findings.failed_tests import FailedTests
from rusd.explore.findings.story import Finding, Line
from rusd.explore.findings.suspicions import OpenSuspicion
from rusd.explore.rules.failure import RULES, Evidence, Failure
from rusd.explore.runs.judge import Episode
from rusd.explore.schedules.coverage import Coverage, Stop, count
from rusd.explore.schedules.equivalence import Trace
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.targets import Targets


@attrs.define
class Tally:
    """How the schedules with one kind of fault have gone.

    ``marks`` has a text for the signature of each finding, and whether that is only a warning.
    """

    passed: int = 0
    failed: int = 0
    undecided: int = 0
    has_missed: bool = False
    """Whether the fault was aimed at an idle service, and had nothing to hit."""
    has_rewritten: bool | None = None
    """Whether it has found a watched key to write again, or None until that was tried."""
    suspicion: str = ""
    fleeting: list[str] = attrs.Factory(list)
    """The doubts that need not keep the row from passing.  See :meth:`Result.note_suspicion`."""
    slowest: float | None = None
    has_restarts: bool = False
    marks: dict[tuple[str, str], tuple[bool, str]] = attrs.Factory(dict)

    def count_pass(self, plan: Plan, episodes: Sequence[Episode], *, is_single_fault: bool) -> None:
        """Count a schedule that has passed.  After several faults, a recovery may be from any."""
        # The row counts places, and a fault that only varies the error strikes a place that was counted.
        if not (self.passed and any(each.fault in OTHER_ERRORS for each in plan.departures)):
            self.passed += 1
        if is_single_fault:
            self.has_restarts |= any(episode.has_restarts for episode in episodes)
            times = [self.slowest, *(episode.recovery_seconds for episode in episodes)]
            self.slowest = max((each for each in times if each is not None), default=None)


class Sign(StrEnum):
    """The verdict in a row of the table."""

    PASSED = "✓"
    BUG = "✗"
    WARNING = "!"
    UNDECIDED = "?"
    UNTRIED = "-"


def _as_sign(text: str) -> Sign:
    return Sign(text)


@attrs.frozen
class Row:
    """A row of the table for services."""

    sign: Sign = attrs.field(converter=_as_sign)
    title: str
    text: str


@attrs.frozen
class _Known:
    finding: Finding
    signatures: frozenset[tuple[str, str]]
    cause: frozenset[str]
    is_proven: bool  # the rule has failed the run, whatever the options make of that
    errors: frozenset[str]
    subject: str
    entry: str  # its line in a baseline


class Result:
    """The findings and the coverage so far."""

    def __init__(self, baseline: Baseline | None = None) -> None:
        self.baseline = baseline
        self.failed_tests = FailedTests()
        self.replayed: Sequence[Line] = ()
        """The story of a replayed run, if it is to be shown also without a finding."""
        self.coverage = Coverage(0)
        self.targets = Targets()
        self.copies = Copies({})
        self.suspicions: dict[tuple[str, str], OpenSuspicion] = {}
        """The failures whose schedules wait for a verdict, by their signatures."""
        self.routines: Mapping[str, str] = {}
        """The routine of each service without faults, if there is to be a table."""
        self.observed = 0.0
        """For how many seconds the services were observed without faults."""
        self.unsettled: list[str] = []
        """The suspicions that were neither confirmed nor refuted."""
        self.allowed_faults: Sequence[str] = ()
        self.offered_faults: set[str] = set()
        """The kinds of faults that could have struck some move."""
        self.seconds = 0.0
        self._known: list[_Known] = []
        self._tallies: defaultdict[str, Tally] = defaultdict(Tally)
        self._has_caused_faults = False

    @property
    def findings(self) -> list[Finding]:
        """The failures, and then the warnings."""
        return [*self.failures, *self.warnings]

    @property
    def failures(self) -> list[Finding]:
        """The findings that fail the search."""
        accepted = self.accepted
        return [
            each.finding for each in self._known if not (each.finding.is_warning or each.finding in accepted)
        ]

    @property
    def accepted(self) -> dict[Finding, str]:
        """The bugs that the baseline accepts, each with its line.  They are not among the findings."""
        bugs = [each for each in self._known if not each.finding.is_warning]
        return {
            each.finding: each.entry for each in bugs if self.baseline and self.baseline.accepts(each.entry)
        }

    @property
    def warnings(self) -> list[Finding]:
        """The findings that only warn, unless a failure shows the same mistake."""
        shown = {
            line.rule
            for finding in (*self.failures, *self.accepted)
            if RULES[finding.kind].has_own_words
            for line in finding.lines
        }
        return [
            each.finding for each in self._known if each.finding.is_warning and each.finding.kind not in shown
        ]

    @property
    def has_judged_no_fault(self) -> bool:
        """Whether faults were caused, but no run with one has a verdict."""
        is_cut = bool(self.routines and self.offered_faults) and self.coverage.stopped_by == Stop.TIME
        return (self._has_caused_faults or is_cut) and not any(
            each.passed or each.failed for each in self._tallies.values()
        )

    @property
    def left_out(self) -> str:
        """The words with which the last line begins if whole faults are still to try, or ""."""
        return ""

    def how_to_go_on(self) -> list[str]:
        """Return the lines that name what was :attr:`left_out`, with the command that tries it."""
        return []

    @property
    def is_cut_short(self) -> bool:
        """Whether a signal or an error has ended the search."""
        return self.coverage.stopped_by in (Stop.INTERRUPTION, Stop.ERROR)

    @property
    def open_suspicions(self) -> list[OpenSuspicion]:
        """The suspicions that are neither confirmed nor withdrawn."""
        return [each for each in self.suspicions.values() if not each.is_confirmed]

    def is_same_entry(self, one: str, other: str) -> bool:
        """Return whether two lines of a baseline name the same bug, perhaps in two copies of a service."""
        (rule, _, place), (other_rule, _, other_place) = one.partition(": "), other.partition(": ")
        if RULES[rule].has_own_words:
            return one == other
        return rule == other_rule and self.copies.shared(place) == self.copies.shared(other_place)

    # -- causes

    def find(self, failure: Failure, plan: Plan, hints: frozenset[str] = frozenset()) -> Finding | None:
        """Return the finding that has the same cause as ``failure``.

        Most rules name the mistake themselves.  A check can fail for many reasons, so there the mistakes in
        the story must be the same, or else the kinds of departures.  A service has different code for each
        kind of error, so it can fail to recover in as many ways.
        """
        traits, rule = hints | _families(plan), failure.rule
        is_per_error = rule.evidence is Evidence.ROUTINE and not failure.is_warning
        for known in self._known:
            if not (known.is_proven or failure.is_warning):
                continue  # a warning must not hide a failure in the same place
            if self.baseline and rule.has_own_words and subject_of(failure) != known.subject:
                continue  # an accepted bug must not hide a new one
            if is_per_error and not known.errors <= _errors(plan):
                continue  # the service may lack the code for another kind of error too
            is_same_cause = not rule.has_own_words or known.cause <= traits
            if is_same_cause and self.copies.signature(failure) in known.signatures:
                return known.finding
        return None

    def add(self, finding: Finding, failures: Sequence[Failure], plan: Plan, hints: frozenset[str]) -> None:
        """Add a finding that stands for all these ``failures``.  It replaces a warning about the same."""
        signatures = frozenset(self.copies.signature(failure) for failure in failures)
        is_proven = not failures[0].is_warning
        self._known = [each for each in self._known if each.is_proven or not each.signatures & signatures]
        cause = hints or _families(plan)
        subject, entry = subject_of(failures[0]), entry_of(failures[0], cause, _errors(plan))
        entries = self.baseline.entries if self.baseline else ()
        entry = next((each for each in entries if self.is_same_entry(each, entry)), entry)
        self._known.append(_Known(finding, signatures, cause, is_proven, _errors(plan), subject, entry))

    # -- the kinds of faults

    def count_run(
        self, plan: Plan, episodes: Sequence[Episode], *, has_failed: bool, is_decided: bool
    ) -> None:
        """Count a schedule for each kind of fault in it."""
        hits = [kind for episode in episodes for kind in episode.hits]
        self._has_caused_faults |= bool(hits)
        if is_decided and len(plan.departures) == 1 and plan.departures[0].is_at_rest:
            for kind in _kinds(plan):
                tally = self._tallies[kind]
                tally.has_missed |= not hits
                if FORMS[plan.departures[0].fault].rewrites:
                    tally.has_rewritten = tally.has_rewritten or kind in hits
        for kind in {*hits} if is_decided else {*_kinds(plan)}:
            tally = self._tallies[kind]
            if not is_decided:
                tally.undecided += 1
            elif has_failed:
                tally.failed += 1
            else:
                tally.count_pass(plan, episodes, is_single_fault=len(hits) == 1)
        self.coverage.untested = tuple(
            kind for kind, each in self._tallies.items() if each.undecided and not each.passed + each.failed
        )

    def note_suspicion(self, plan: Plan, text: str, *, is_fleeting: bool = False) -> None:
        """Keep the last fault of ``plan`` from being shown as passed, because a suspicion is still open.

        A fleeting one has not come again in a second run, or the time was up before a second run.  If other
        runs have passed, the row only counts it.  The rows of earlier faults do the same.
        """
        kinds = _kinds(plan)
        for kind in set(kinds):
            if is_fleeting or kind != kinds[-1]:
                self._tallies[kind].fleeting.append(printable(text))
            else:
                self._tallies[kind].suspicion = printable(text)

    def note_unfinished(self, plan: Plan, failure: Failure) -> None:
        """Note that the search has ended before the verdict on ``plan``."""
        self.note_suspicion(plan, f"the search has ended before it was clear whether {failure.headline}")

    def lacks_mark(self, failure: Failure, plan: Plan) -> bool:
        """Return whether ``plan`` has one fault, and the table does not show ``failure`` for it yet."""
        kinds = _kinds(plan)
        return (
            bool(self.routines)
            and len(kinds) == 1
            and self.copies.signature(failure) not in self._tallies[kinds[0]].marks
        )

    def mark(self, failure: Failure, plan: Plan, trace: Trace, finding: Finding) -> None:
        """Show ``failure`` in the row of the first fault of ``plan``.  ``finding`` tells its story."""
        if not (kinds := _kinds(plan)):
            return
        title, signature = KINDS[kinds[0]].title, self.copies.signature(failure)
        brief = failure.brief if failure.brief and len(self.routines) == 1 else failure.headline
        text = printable(f"{failure.kind}: {_condition(trace)}{brief}")
        told = [KINDS[kind].title for kind in _kinds(Plan.from_token(finding.replay))]
        if told[:1] != [title]:
            text += f'; the same story as for "{told[0]}"' if told else "; the same story as without a fault"
        suffix = " (accepted)" if finding in self.accepted else ""
        is_warning, marks = finding.is_warning or finding in self.accepted, self._tallies[kinds[0]].marks
        if signature not in marks or marks[signature][0]:  # a bug replaces a warning, but not the reverse
            marks[signature] = is_warning, text + suffix
        for kind in kinds[1:]:  # the finding needs these too
            if KINDS[kind].title != title:
                later = printable(f'{failure.kind}: after "{title}", {brief}')
                self._tallies[kind].marks.setdefault(signature, (is_warning, later + suffix))

    def faults_of(self, finding: Finding) -> set[str]:
        """Return the kinds of faults that a finding needs."""
        return set(_kinds(Plan.from_token(finding.replay)))

    def failed_runs(self, kind: str) -> int:
        """Return how many runs with this kind of fault have failed, whether the fault was needed or not."""
        return self._tallies[kind].failed

    def rows(self, only: Sequence[str] = ()) -> Iterator[Row]:
        """Yield the table, or ``only`` that of some faults.  A fault that had nothing to hit never passes."""
        titles: defaultdict[str, list[str]] = defaultdict(list)
        for kind in only or self.allowed_faults:
            titles[KINDS[kind].title].append(kind)
        for words, kinds in titles.items():
            title = f"{words} ({', '.join(kinds)})"
            tallies = [self._tallies[kind] for kind in kinds]
            marks = sorted({key: mark for tally in tallies for key, mark in tally.marks.items()}.values())
            for is_warning, text in marks:
                yield Row(Sign.WARNING if is_warning else Sign.BUG, title, text)
            if not marks:
                yield self._plain_row(title, kinds)

    def known_rows(self, waiting: Sequence[Plan]) -> list[Row]:
        """Return the rows that have a verdict, although these schedules are still ``waiting`` for theirs."""
        unsure = {KINDS[kind].title for plan in waiting for kind in _kinds(plan)}
        sure = [kind for kind in self.allowed_faults if KINDS[kind].title not in unsure]
        passed = [row for row in self.rows(sure) if row.sign is Sign.PASSED] if sure else []
        return [row for row in self.rows() if row.sign in (Sign.BUG, Sign.WARNING) or row in passed]

    def _describe_left(self, kinds: Sequence[str]) -> str:
        """Return at which kinds of calls these faults have no verdict, and what would give them one."""
        if not (targets := self.targets.left(kinds)):
            return ""
        left, coverage = {each.call for each in targets}, self.coverage
        call = targets[0].call
        example = f'"{self.targets.describe(call)}"' + (f" of {call.actor}" if len(self.routines) > 1 else "")
        faults = ",".join(kinds)
        if coverage.stopped_by == Stop.TIME:
            has_other_faults = len(self.allowed_faults) > len(kinds)
            advice = "a longer --duration" + (f", or --faults {faults}" if has_other_faults else "")
        elif coverage.stopped_by:
            advice = "a search to its end"
        elif coverage.full_depth < coverage.depth:
            advice = "more --runs"
        else:
            advice = f"a new search with --faults {faults}, as these runs had no verdict"
        return printable(f"{count(len(left), 'kind')} of call left, such as {example}; that needs {advice}")

    def _plain_row(self, title: str, kinds: Sequence[str]) -> Row:
        tallies, untried = [self._tallies[kind] for kind in kinds], KINDS[kinds[0]].untried
        if suspicions := [tally.suspicion for tally in tallies if tally.suspicion]:
            return Row(Sign.UNDECIDED, title, suspicions[0])
        if any(tally.has_rewritten is False for tally in tallies):
            return Row(Sign.UNTRIED, title, "not tried on watched keys, because none exists (see --setup)")
        fleeting = [text for tally in tallies for text in tally.fleeting]
        passed, undecided = sum(each.passed for each in tallies), sum(each.undecided for each in tallies)
        if 0 < passed < undecided:
            runs = count(passed + undecided, "run")
            return Row(Sign.UNDECIDED, title, f"{undecided} of {runs} gave no verdict")
        if passed and (left := self._describe_left(kinds)):
            return Row(Sign.UNDECIDED, title, f"{count(passed, 'place')} passed, {left}")
        if passed:
            parts = [count(passed, "place")]
            if slowest := [tally.slowest for tally in tallies if tally.slowest is not None]:
                parts.append(f"recovers within {max(slowest) + 0.05:.1f} s")
            if any(tally.has_restarts for tally in tallies):
                parts.append("is started again")
            if fleeting:
                parts.append(f"{count(len(fleeting), 'run')} without a verdict")
            return Row(Sign.PASSED, title, ", ".join(parts))
        if any(tally.failed for tally in tallies):
            return Row(Sign.UNDECIDED, title, "tried only in runs that have failed")
        if any(tally.has_missed for tally in tallies) and not fleeting:
            return Row(Sign.UNTRIED, title, f"not tried, because {untried}")
        if any(tally.undecided for tally in tallies):
            return Row(Sign.UNDECIDED, title, fleeting[0] if fleeting else "no run has given a verdict")
        coverage = self.coverage
        if coverage.depth < 1:
            return Row(Sign.UNTRIED, title, "not tried, because the depth is 0")
        if coverage.full_depth < coverage.depth and self.offered_faults & {*kinds}:
            untried = ": ".join(filter(None, ("the search has ended before", self._describe_left(kinds))))
        return Row(Sign.UNTRIED, title, f"not tried, because {untried}")


def _condition(trace: Trace) -> str:
    """Return the faults after the first one in words, for example "if put k fails then, "."""
    later = [(FORMS[step.fault], step.move.text) for step in trace.steps if step.fault][1:]
    conditions = [f"if {call} fails" if kind.times_out else f"if {kind.title}" for kind, call in later]
    return f"{' and '.join(conditions)} then, " if conditions else ""


def _kinds(plan: Plan) -> list[str]:
    return [FORMS[each.fault].name for each in plan.departures if each.fault]


def _errors(plan: Plan) -> frozenset[str]:
    """Return the ways in which the faults of ``plan`` show to a service."""
    rows = [FORMS[each.fault] for each in plan.departures if each.fault]
    return frozenset(way for row in rows for way in row.shows_as or [row.family or row.name])


def _families(plan: Plan) -> frozenset[str]:
    rows = [traits_of(each.fault) for each in plan.departures]
    return frozenset(row.family or row.name or "order" for row in rows)

"""The result of an exploration: its findings, one per cause, and a verdict per kind of fault.  Sans-IO."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterator, Mapping, Sequence

import attrs

from rusd.base.printable import printable
from rusd.explore.fault_kinds import FORMS, KINDS, FaultKind, traits_of
from rusd.explore.findings.baseline import Baseline, entry_of, identity_of
from rusd.explore.findings.copies import Copies
from rusd.explore.findings.failed_tests import FailedTests
from rusd.explore.findings.table import Mark, Tally
from rusd.explore.findings.table import Row as Row  # noqa: PLC0414 - its earlier path
from rusd.explore.findings.table import Sign as Sign  # noqa: PLC0414 - its earlier path
from rusd.explore.findings.trace import Finding, Line
from rusd.explore.findings.unconfirmed_failures import PendingConfirmation
from rusd.explore.rules.failure import RULES, Advice, Failure
from rusd.explore.rules.steady_states import listed
from rusd.explore.runs.judge import FaultWindow
from rusd.explore.schedules.coverage import Coverage, Stop, count
from rusd.explore.schedules.equivalence import Execution
from rusd.explore.schedules.names import EVENT_LABEL
from rusd.explore.schedules.schedule import Deviation, Plan
from rusd.explore.schedules.targets import Cell, Targets

_MAX_CONDITIONS = 2
"""The maximum number of later faults that a row names.  The trace shows all of them."""


@attrs.frozen
class _Known:
    finding: Finding
    signatures: frozenset[tuple[str, str]]
    cause: frozenset[str]
    is_proven: bool  # the rule failed the run, regardless of the options
    errors: frozenset[str]
    identity: str
    entry: str  # its line in a baseline
    advice: Advice | None
    shows_harm: bool
    is_replaced: bool = False  # by a later, more informative finding at the same location


class Result:
    """The findings and the coverage so far."""

    def __init__(self, baseline: Baseline | None = None) -> None:
        self.baseline = baseline
        self.failed_tests = FailedTests()
        self.replayed: Sequence[Line] = ()
        """The trace of a replayed run, if it should be shown even without a finding."""
        self.resumed: Sequence[Line] = ()
        """The calls that the services of a replayed run made after its last fault."""
        self.parallel_runs = 1
        """The highest number of schedules that ran at the same time."""
        self.parallel_limit = ""
        """What limited :attr:`parallel_runs`, and how to change it.  Empty if the user has no choice."""
        self.coverage = Coverage(0)
        self.targets = Targets()
        self.copies = Copies({})
        self.unconfirmed_failures: dict[tuple[str, str], PendingConfirmation] = {}
        """The failures that are awaiting confirmation, by signature."""
        self.steady_states: Mapping[str, str] = {}
        """A description of each service's behaviour without faults.  Empty if no table is shown."""
        self.observed = 0.0
        """How many seconds the services were observed without faults."""
        self.unsettled: list[str] = []
        """Messages about the failures that were neither confirmed nor refuted."""
        self.allowed_faults: Sequence[str] = ()
        self.offered_faults: set[str] = set()
        """The kinds of faults that had at least one injection point."""
        self.seconds = 0.0
        self._known: list[_Known] = []
        self._clues: dict[Finding, frozenset[Hashable]] = {}  # a shared clue means the same mistake
        self._tallies: defaultdict[str, Tally] = defaultdict(Tally)
        self._has_caused_faults = False

    @property
    def findings(self) -> list[Finding]:
        """All findings, with failures before warnings."""
        return [*self.failures, *self.warnings]

    @property
    def failures(self) -> list[Finding]:
        """The findings that make the search fail, one per underlying mistake."""
        return self._one_for_each_mistake(self._harms)

    @property
    def _harms(self) -> list[Finding]:
        accepted = self.accepted
        bugs = (each.finding for each in self._showable if not each.finding.is_warning)
        return [each for each in bugs if each not in accepted]

    @property
    def accepted(self) -> dict[Finding, str]:
        """Maps each bug accepted by the baseline to its baseline line.  These don't count as findings."""
        if self.baseline is None:
            return {}
        bugs = [each for each in self._showable if not each.finding.is_warning]
        return {each.finding: each.entry for each in bugs if self.baseline.accepts(each.entry)}

    @property
    def warnings(self) -> list[Finding]:
        """The findings that are only warnings.

        A warning is omitted if the trace of a failed check already points it out, unless the result table
        refers to it.
        """
        checks = [each for each in (*self.failures, *self.accepted) if RULES[each.kind].has_many_causes]
        shown = {line.rule for finding in checks for line in finding.lines}
        warnings = [each.finding for each in self._showable if each.finding.is_warning]
        return self._one_for_each_mistake(
            [each for each in warnings if each.kind not in shown or self._is_in_table(each)]
        )

    def _one_for_each_mistake(self, findings: Sequence[Finding]) -> list[Finding]:
        """Keep only the first finding for each underlying mistake.

        Each symptom still has its own baseline line, so accepting one doesn't hide the others.
        """
        kept: list[Finding] = []
        for finding in findings:
            if not any(self._clues[finding] & self._clues[each] for each in kept):
                kept.append(finding)
        return kept

    def shown_instead_of(self, finding: Finding) -> Finding | None:
        """Return the finding whose trace is shown instead of this one's, if any."""
        shown = self.warnings if finding.is_warning else self.failures
        if finding in shown or finding in self.accepted:
            return None
        return next((each for each in shown if self._clues[finding] & self._clues[each]), None)

    @property
    def _showable(self) -> list[_Known]:
        """The findings whose traces can be shown, including every finding that the table refers to."""
        return [each for each in self._known if not each.is_replaced or self._is_in_table(each.finding)]

    def _is_in_table(self, finding: Finding) -> bool:
        marks = (mark for tally in self._tallies.values() for mark in tally.marks.values())
        return bool(self.steady_states) and any(mark.finding is finding for mark in marks)

    @property
    def has_judged_no_fault(self) -> bool:
        """Whether no row of the table has a verdict, or without a table, no run with a fault has one."""
        if self.steady_states:
            signs = {row.sign for row in self.rows()}
            return bool(signs or self.offered_faults) and signs <= {Sign.UNDECIDED, Sign.UNTRIED}
        return self._has_caused_faults and not any(
            each.passed or each.failed for each in self._tallies.values()
        )

    def parallelism_lines(self) -> list[str]:
        """Return a line about the parallel runs, if a row that could have a verdict has none."""
        if (
            not self.steady_states
            or not self.parallel_limit
            or self.coverage.stopped_by == Stop.FIRST_FAILURE
        ):
            return []
        unfinished = [kind for kind in self.allowed_faults if self.targets.left([kind])]
        has_untried_row = unfinished and any(row.sign is Sign.UNTRIED for row in self.rows(unfinished))
        if not has_untried_row and all(row.sign is not Sign.UNDECIDED for row in self.rows()):
            return []
        runs = (
            f"up to {self.parallel_runs} runs in parallel" if self.parallel_runs > 1 else "one run at a time"
        )
        return [printable(f"Some rows have no verdict. The search did {runs}, {self.parallel_limit}.")]

    @property
    def left_out(self) -> str:
        """A prefix for the summary line if some faults are still untried, or ""."""
        return ""

    def how_to_continue(self) -> list[str]:
        """Return lines that list the untried faults (see :attr:`left_out`), and the command to try them."""
        return []

    @property
    def is_cut_short(self) -> bool:
        """Whether a signal or an error ended the search."""
        return self.coverage.stopped_by in (Stop.INTERRUPTION, Stop.ERROR)

    @property
    def pending_confirmations(self) -> list[PendingConfirmation]:
        """The failures that have not yet been confirmed or withdrawn."""
        return [each for each in self.unconfirmed_failures.values() if not each.is_confirmed]

    def is_same_entry(self, one: str, other: str) -> bool:
        """Return whether two baseline lines name the same bug, possibly in different copies of a service."""
        (rule, _, location), (other_rule, _, other_location) = one.partition(": "), other.partition(": ")
        if RULES[rule].has_many_causes:
            return one == other
        return rule == other_rule and self.copies.shared(location) == self.copies.shared(other_location)

    # -- causes

    def find(self, failure: Failure, plan: Plan, hints: frozenset[str] = frozenset()) -> Finding | None:
        """Return the finding that has the same cause as ``failure``."""
        signature = self.copies.signature(failure)
        for known in sorted(self._showable, key=lambda each: each.is_replaced):
            if signature in known.signatures and self._has_same_cause(known, failure, plan, hints):
                return known.finding
        return None

    def _has_same_cause(self, known: _Known, failure: Failure, plan: Plan, hints: frozenset[str]) -> bool:
        """Return whether a failure at the same location as a ``known`` one needs the same fix."""
        if not known.is_proven and not failure.is_warning:  # a warning must not hide a failure
            return False
        if failure.rule.has_many_causes:
            if (
                self.baseline and identity_of(failure) != known.identity
            ):  # nor must an accepted bug hide a new one
                return False
            # A check can fail for many reasons, so require the same mistakes or kinds of deviations.
            return known.cause <= hints | _families(plan)
        if _shows_more_harm(failure, plan, known):
            return False
        if failure.advice is not None and failure.advice.names_cause and failure.advice is known.advice:
            return True
        if failure.is_missing_activity and known.is_proven:
            # A service handles each kind of error in different code, so a compaction may be a separate bug.
            return known.errors <= _errors(plan)
        return True

    def add(
        self,
        finding: Finding,
        failures: Sequence[Failure],
        plan: Plan,
        hints: frozenset[str],
        clues: frozenset[Hashable] = frozenset(),
    ) -> None:
        """Add a finding that represents all of ``failures``.

        It replaces an earlier warning about the same problem, or an earlier example of the same bug that
        shows less harm.  ``clues`` are keys that identify the cause, and findings that share a key count as
        one bug.
        """
        signatures = frozenset(self.copies.signature(failure) for failure in failures)
        is_proven = not failures[0].is_warning
        for index, known in enumerate(self._known):
            if not known.signatures & signatures:
                continue
            if not known.is_proven:
                self._known[index] = attrs.evolve(known, is_replaced=True)
            elif _shows_more_harm(failures[0], plan, known):
                self._known[index] = attrs.evolve(known, is_replaced=True)
                for tally in self._tallies.values():
                    tally.redirect_marks(known.finding, finding)
        cause = hints or _families(plan)
        identity, entry = identity_of(failures[0]), self._entry_for(failures[0], cause, plan)
        self._known.append(
            _Known(
                finding,
                signatures,
                cause,
                is_proven,
                _errors(plan),
                identity,
                entry,
                failures[0].advice,
                failures[0].shows_harm,
            )
        )
        self._clues[finding] = clues | self._missing_activities(failures[0], plan)

    def _entry_for(self, failure: Failure, cause: Collection[str], plan: Plan) -> str:
        """Return the baseline entry for a failure, preferring a line that is already in the baseline.

        An existing line may match either the failure itself or one of its ``other_missing_activities``.
        """
        own = [entry_of(each, cause, _errors(plan)) for each in (failure, *failure.other_missing_activities)]
        lines = self.baseline.entries if self.baseline else ()
        return next((line for entry in own for line in lines if self.is_same_entry(line, entry)), own[0])

    def _missing_activities(self, failure: Failure, plan: Plan) -> frozenset[Hashable]:
        """Return a key for each activity that a service failed to resume, for grouping related findings.

        Example: a service never rewrites the keys of a lost lease.  Which of its keys are affected depends on
        the timing, so the same bug can show up with different keys.
        """
        if failure.is_warning or not failure.is_missing_activity:
            return frozenset()
        activities = (f"{failure.actor} {claim.verb} {listed([claim.keys])}" for claim in failure.claims)
        return frozenset((self.copies.shared(each), _errors(plan), failure.advice) for each in activities)

    # -- the kinds of faults

    def count_run(
        self, plan: Plan, windows: Sequence[FaultWindow], *, has_failed: bool, is_decided: bool
    ) -> None:
        """Add a run's result to the tally of each kind of fault in it."""
        hits = [kind for window in windows for kind in window.hits]
        self._has_caused_faults |= bool(hits)
        for kind in (kind for window in windows for kind in window.unnoticed):
            self._tallies[kind].is_unnoticed |= is_decided
        if is_decided and len(plan.deviations) == 1 and plan.deviations[0].hits_idle_service:
            self._count_idle_injection(FORMS[plan.deviations[0].fault], hits)
        if is_decided and windows:
            for each in filter(_hides_changes, plan.deviations):
                self._tallies[FORMS[each.fault].name].count_hidden_changes(windows[-1])
        for kind in {*hits} if is_decided else {*_kinds(plan)}:
            tally = self._tallies[kind]
            if not is_decided:
                tally.undecided += 1
            elif has_failed:
                tally.failed += 1
            else:
                tally.count_pass(plan, windows, is_single_fault=len(hits) == 1)
        self.coverage.untested = tuple(
            kind for kind, each in self._tallies.items() if each.undecided and not each.passed + each.failed
        )

    def _count_idle_injection(self, fault: FaultKind, hits: Sequence[str]) -> None:
        tally = self._tallies[fault.name]
        tally.has_missed |= not hits
        if fault.needs_watched_key:
            tally.has_found_watched_key = tally.has_found_watched_key or fault.name in hits
            tally.needs_change_in_each_watch |= fault.ends_watches

    def note_unconfirmed(self, plan: Plan, text: str, *, is_transient: bool = False) -> None:
        """Record a failure that could not be confirmed, so that its fault is not shown as passed.

        The fault in question is the last one in ``plan``.  ``is_transient`` means that the failure did not
        recur in a second run, or that time ran out first.  Such a failure is only counted, and the fault's
        row can still pass if other runs did.  The rows of the plan's earlier faults are always treated that
        way.
        """
        kinds = _kinds(plan)
        for kind in set(kinds):
            if is_transient or kind != kinds[-1]:
                self._tallies[kind].transient.append(printable(text))
            else:
                self._tallies[kind].unconfirmed = printable(text)

    def note_unfinished(self, plan: Plan, failure: Failure) -> None:
        """Record that the search ended before ``plan`` got a verdict."""
        self.note_unconfirmed(plan, f"the search ended before it was clear whether {failure.headline}")

    def needs_mark(self, failure: Failure, plan: Plan) -> bool:
        """Return whether ``failure`` still has to be added to the result table for the faults in ``plan``.

        If the plan has several faults, a bug is not added if any of their rows already shows it, and a
        warning is never added.
        """
        kinds = _kinds(plan)
        if not self.steady_states or not kinds or (kinds[1:] and failure.is_warning):
            return False
        if kinds[1:]:  # another kind of fault may have put it into the same row
            kinds = [
                name for name, row in KINDS.items() if row.title in {KINDS[each].title for each in kinds}
            ]
        marks = (self._tallies[kind].marks.get(self.copies.signature(failure)) for kind in kinds)
        return all(mark is None or (not mark.is_proven and not failure.is_warning) for mark in marks)

    def row_shows(self, failure: Failure, plan: Plan) -> bool:
        """Return whether the table row for the plan's first fault already shows ``failure``.

        Several kinds of faults can share a row, and an entry for any of them counts.
        """
        title, signature = FORMS[plan.faults[0]].title, self.copies.signature(failure)
        return any(
            KINDS[kind].title == title and signature in each.marks for kind, each in self._tallies.items()
        )

    def mark(
        self,
        failure: Failure,
        plan: Plan,
        execution: Execution,
        finding: Finding,
        rerun: Failure | None = None,
    ) -> None:
        """Add ``failure`` to the table row for the plan's first fault, and to the rows of any later faults.

        ``finding`` is the finding whose trace shows the failure.  If a ``rerun`` has confirmed the failure,
        the row describes the rerun, which has waited longer and may have broken another rule.
        """
        if not plan.faults:
            return
        for step in [step for step in execution.steps if step.fault][-1:]:
            last = Deviation.of_fault(step.move, step.fault)
            self.targets.note(last, Cell.WARNED if finding.is_warning else Cell.FAILED)
        first, *later = _kinds(plan)
        title, signature = KINDS[first].title, self.copies.signature(failure)
        failure = rerun or failure
        brief = failure.brief if failure.brief and len(self.steady_states) == 1 else failure.headline
        brief += failure.wait_suffix
        shown = self.shown_instead_of(finding)
        note = _trace_note(shown or finding, title) or ("; probably the same bug" if shown else "")
        mark = self._mark(failure, finding, f"{failure.kind}: {_condition(execution)}{brief}{note}")
        marks = self._tallies[first].marks
        # A bug replaces a warning, but not the reverse.
        if signature not in marks or marks[signature].is_warning or failure.shows_harm:
            marks[signature] = mark
        for kind in later:  # the finding needs these too
            if KINDS[kind].title != title:
                mark = self._mark(failure, finding, f'{failure.kind}: after "{title}", {brief}')
                self._tallies[kind].marks.setdefault(signature, mark)

    def _mark(self, failure: Failure, finding: Finding, text: str) -> Mark:
        is_accepted = finding in self.accepted
        text = printable(f"{text} (accepted)" if is_accepted else text)
        return Mark(
            finding.is_warning or is_accepted,
            text,
            finding,
            is_proven=not failure.is_warning,
            shows_harm=failure.shows_harm,
            brief=failure.brief or failure.headline,
            rule=failure.kind,
            waited=failure.waited,
        )

    def _marks_of(self, kinds: Sequence[str]) -> list[Mark]:
        """Return a row's distinct findings, bugs first."""
        items = (item for kind in kinds for item in self._tallies[kind].marks.items())
        # If a bug has two marks, the one that shows the harm or waited longer comes last and wins.
        marks = {
            (key, mark.is_warning): mark
            for key, mark in sorted(items, key=lambda item: (item[1].shows_harm, item[1].waited))
        }
        distinct: dict[tuple[Finding, str], Mark] = {}
        for mark in sorted(marks.values(), key=lambda mark: (mark.is_warning, mark.text)):
            distinct.setdefault((mark.finding, mark.brief), mark)  # a brief run may have named another rule
        return list(distinct.values())

    def faults_of(self, finding: Finding) -> set[str]:
        """Return the kinds of faults needed to trigger a finding."""
        return set(_kinds(Plan.from_token(finding.replay)))

    def failed_runs(self, kind: str) -> int:
        """Return the number of failed runs with this kind of fault, whether or not it was the cause."""
        return self._tallies[kind].failed

    def rows(self, only: Sequence[str] = ()) -> Iterator[Row]:
        """Yield the rows, limited to the faults in ``only`` if given.  An untried fault never passes."""
        titles: defaultdict[str, list[str]] = defaultdict(list)
        for kind in only or self.allowed_faults:
            titles[KINDS[kind].title].append(kind)
        for words, kinds in titles.items():
            title = f"{words} ({', '.join(kinds)})"
            marks = self._marks_of(kinds)
            for mark in marks:
                yield Row(Sign.WARNING if mark.is_warning else Sign.BUG, title, mark.text, mark.rule)
            if not marks:
                tally = sum((self._tallies[kind] for kind in kinds), Tally())
                left, missed = self._describe_left(kinds), KINDS[kinds[0]].untried
                sign, text = tally.verdict(left=left, missed=missed, untried=self._why_untried(kinds))
                if sign is Sign.PASSED and (doubt := self._doubt_about_pass(kinds)):
                    sign, text = Sign.UNDECIDED, doubt
                yield Row(sign, title, text)

    def _doubt_about_pass(self, kinds: Sequence[str]) -> str:
        """Return why a fully tried row without findings still can't be marked as passed, or ""."""
        if self.targets.is_incomplete:
            return "the search ended before it reached the calls that start late"
        for tally in (self._tallies[kind] for kind in kinds):
            if tally.needs_change_in_each_watch and tally.unchanged_watches:
                return printable(
                    f"not tried on {min(tally.unchanged_watches)}, because no such key exists (see --setup)"
                )
        if self.steady_states and (failed := self.targets.find(kinds, Cell.FAILED)):
            return printable(
                f'a run failed at "{self.targets.calls[failed[0].call]}" with a bug that another row shows'
            )
        return ""

    def known_rows(self, waiting: Sequence[Plan]) -> list[Row]:
        """Return the rows whose verdict does not depend on the schedules that are still ``waiting``."""
        unsure = {KINDS[kind].title for plan in waiting for kind in _kinds(plan)}
        sure = [kind for kind in self.allowed_faults if KINDS[kind].title not in unsure]
        passed = [row for row in self.rows(sure) if row.sign is Sign.PASSED] if sure else []
        return [row for row in self.rows() if row.sign in (Sign.BUG, Sign.WARNING) or row in passed]

    def _describe_left(self, kinds: Sequence[str]) -> str:
        """Describe the kinds of calls where these faults still have no verdict, and how to get one."""
        if not (targets := self.targets.left(kinds)):
            return ""
        left, coverage = {each.call for each in targets}, self.coverage
        call = targets[0].call
        example = f'"{self.targets.calls[call]}"' + (
            f" by {call.actor}" if len(self.steady_states) > 1 else ""
        )
        faults = ",".join(kinds)
        if coverage.stopped_by == Stop.TIME:
            has_other_faults = len(self.allowed_faults) > len(kinds)
            advice = "a longer --duration" + (f", or --faults {faults}" if has_other_faults else "")
        elif coverage.stopped_by:
            advice = "a complete search"
        elif coverage.full_depth < coverage.depth:
            advice = "more --runs"
        else:
            advice = f"a new search with --faults {faults}, because these runs had no verdict"
        return printable(f"{count(len(left), 'kind')} of call left, such as {example}; that needs {advice}")

    def _why_untried(self, kinds: Sequence[str]) -> str:
        """Return the reason to show if none of these faults was injected."""
        coverage = self.coverage
        if coverage.depth < 1:
            return "the depth is 0"
        if coverage.full_depth < coverage.depth and not self.offered_faults.isdisjoint(kinds):
            return ": ".join(filter(None, ("the search ended early", self._describe_left(kinds))))
        if self.targets.is_incomplete:
            return "the search ended before it reached the calls that start late"
        return KINDS[kinds[0]].untried


def _hides_changes(deviation: Deviation) -> bool:
    """Return whether a fault ends a watch while a change is still undelivered."""
    row = traits_of(deviation.fault)
    return row.ends_watches and (row.needs_watched_key or deviation.at.label == EVENT_LABEL)


def _shows_more_harm(failure: Failure, plan: Plan, known: _Known) -> bool:
    """Return whether a run is a better example of a ``known`` bug, because it also shows the harm."""
    is_comparable = len(plan.deviations) == 1 and known.errors == _errors(plan)
    return is_comparable and failure.shows_harm and not known.shows_harm


def _trace_note(finding: Finding, title: str) -> str:
    """Return a suffix such as "; the same trace as without a fault" for the table row named ``title``.

    The suffix says which row the finding's trace belongs to.  It is "" if the trace belongs to this row.
    """
    kinds = _kinds(Plan.from_token(finding.replay))
    if not kinds:
        return "; the same trace as without a fault"
    shown = KINDS[kinds[0]].title
    return "" if shown == title else f'; the same trace as for "{shown}"'


def _condition(execution: Execution) -> str:
    """Describe the faults after the first one, as a condition such as "if put k fails"."""
    later = [(FORMS[step.fault], step.move.text) for step in execution.steps if step.fault][1:]
    if len(later) > _MAX_CONDITIONS:
        return f"after {len(later)} more faults, "
    conditions = [f"if {call} fails" if kind.times_out else f"if {kind.title}" for kind, call in later]
    return f"{' and '.join(conditions)} afterwards, " if conditions else ""


def _kinds(plan: Plan) -> list[str]:
    return [FORMS[fault].name for fault in plan.faults]


def _errors(plan: Plan) -> frozenset[str]:
    """Return the kinds of errors that a service sees from the faults in ``plan``."""
    rows = [FORMS[fault] for fault in plan.faults]
    return frozenset(way for row in rows for way in row.symptoms or [row.family or row.name])


def _families(plan: Plan) -> frozenset[str]:
    rows = [traits_of(each.fault) for each in plan.deviations]
    return frozenset(row.family or row.name or "order" for row in rows)

"""Runs all checks on a history."""

from __future__ import annotations

import math
from collections import Counter
from functools import partial

import attrs

from ..history import (
    ACCEPTED,
    COMMAND,
    HELD,
    MARKS,
    NOT_REACHED,
    RECOVERY,
    VIOLATED,
    Aim,
    Effect,
    End,
    Fault,
    History,
    Load,
    Operation,
    Played,
    Run,
    Trouble,
    Unfinished,
    Version,
)
from ..long_history import LongHistory
from ..words import alike, counted, listed
from . import (
    access,
    durability,
    election,
    hashes,
    known,
    lease,
    limits,
    linearize,
    lock,
    log,
    past,
    proof,
    replay,
    search_notes,
    totals,
    watch,
    windows,
)
from .responses import ResponseRates, count
from .usage import Usage, describe_outcomes
from .verdict import Violation

LAST_WAIT_SECONDS = 30.0
"""The minimum time that a run waits at its end before reporting that a member did not recover."""
STARVED = "the tool itself got too little CPU time, so it could not tell whether the cluster recovered"
KILLED = "the run was interrupted, so its history is incomplete"


@attrs.frozen
class Verdict:
    """The result of all checks.

    ``faults`` names the faults that occurred, and ``seconds`` is how long the clients actually ran.
    ``usage`` summarizes the calls of the user's application.  ``untested`` says why a run without violations
    proves nothing.  ``refusals`` says which faults turned out to be impossible, and why.  ``scenarios`` holds
    the results of the scenarios that preceded the run.  If the run is itself a scenario, ``reached`` says how
    many of its target situations it reached.
    """

    run: Run | None
    violations: tuple[Violation, ...]
    outcomes: Counter[str]
    troubles: tuple[str, ...]
    faults: tuple[str, ...] = ()
    seconds: float = 0.0
    usage: Usage | None = None
    untested: str = ""
    refusals: tuple[str, ...] = ()
    scenarios: tuple[Played, ...] = ()
    reached: str = ""
    notes: tuple[str, ...] = ()
    accepted: tuple[Violation, ...] = ()
    """The violations that don't count, because the user allows these known bugs."""
    bugs: dict[Violation, str] = attrs.Factory(dict)
    """Maps each violation that is a known etcd bug to the bug's name."""
    version: str = ""
    """The name and version of the tested server, if they are known."""
    is_unfinished: bool = False
    """Whether the run ended early, so that only a part of it was checked."""
    was_killed: bool = False
    """Whether the history just stops, so that it lacks any fault that was in progress."""
    unknown_keys: tuple[str, ...] = ()
    """The keys for which the search for a linearizable order has no result.  They don't affect ``passed``."""

    @property
    def passed(self) -> bool:
        return not self.violations and not self.untested

    @property
    def word(self) -> str:
        """PASS, FAIL or NOT TESTED."""
        return "FAIL" if self.violations else "NOT TESTED" if self.untested else "PASS"

    @property
    def in_order(self) -> list[Violation]:
        """The violations in chronological order.  Violations without a time come last."""
        return sorted(self.violations, key=lambda one: math.inf if one.at is None else one.at)

    @property
    def to_show(self) -> list[Violation]:
        """The violations in display order, which is chronological with two exceptions.

        The earliest lost write comes first, because it is the most serious.  Known bugs come last, so that
        they don't hide another failure.
        """
        ordered = sorted(self.in_order, key=lambda one: one in self.bugs)
        lost = [one for one in ordered if one.rule == durability.RULE][:1]
        return lost + [one for one in ordered if one not in lost]

    @property
    def shown_at(self) -> float | None:
        """The time of the violation that is shown first, if it has one."""
        return next((one.at for one in self.to_show), None)

    @property
    def violation_phrase(self) -> str:
        """What a passing run did not find: "violation", or "violation other than known bugs".

        The summary prints this after the word "no".
        """
        has_accepted = self.accepted or any(one.outcome == ACCEPTED for one in self.scenarios)
        return "violation other than known bugs" if has_accepted else "violation"

    @property
    def is_summary(self) -> bool:
        """Whether there were only scenarios, and no random faults."""
        return bool(self.scenarios) and self.run is not None and not self.run.duration

    @property
    def unplayed(self) -> list[str]:
        """The kinds of random fault that were enabled, but were never scheduled or had no effect."""
        if self.run is None or self.run.scenario or self.was_killed:
            return []
        return [name for name in self.run.faults if name not in self.faults]

    @property
    def work(self) -> str:
        """A summary of how many scenarios, operations or calls were run."""
        parts = []
        if self.scenarios:
            counts = Counter(one.outcome for one in self.scenarios)
            outcomes = ", ".join(f"{counts[outcome]} {outcome}" for outcome in MARKS if counts[outcome])
            parts.append(f"{counted(len(self.scenarios), 'scenario')} ({outcomes})")
        if self.usage is not None:
            parts.append(str(self.usage))
        elif self.run is not None and self.run.scenario and not self.outcomes:
            parts.append("the requests that the scenario checked itself")
        elif not self.is_summary:
            parts.append(
                f"{counted(self.outcomes.total(), 'operation')} ({describe_outcomes(self.outcomes)})"
            )
        return " and ".join(parts)

    @property
    def partial_result(self) -> str:
        """What the checks found in a run that ended early without a violation, or an empty string."""
        has_requests = bool(self.usage.outcomes or self.usage.hidden) if self.usage else bool(self.outcomes)
        has_scenarios = any(one.outcome in (HELD, ACCEPTED) for one in self.scenarios)
        if self.is_unfinished and self.untested and (has_requests or has_scenarios):
            return f"no {self.violation_phrase} in what was recorded: {self.work}"
        return ""

    def outcome(self, held: str) -> tuple[str, str, str]:
        """Return the ``outcome``, ``detail`` and ``rule`` fields for a :class:`Played` record.

        ``held`` is the text to use as the detail if the run passed.
        """
        if self.untested:
            return NOT_REACHED, self.untested, ""
        if not (found := self.to_show or self.accepted):
            return HELD, held, ""
        text = found[0].text
        if self.run is not None and not (self.run.is_rusd or self.run.endpoints) and found[0].rule != COMMAND:
            text += f"\n{known.remark(found, self.bugs, self.version)}"
        return VIOLATED if self.violations else ACCEPTED, text, found[0].rule

    def line(self) -> str:
        """Return the result as one line."""
        about = ""
        if self.run is not None and self.is_summary:
            about = f" {self.run.server} seed={self.run.seed}{' tls' * self.run.tls}"
        elif self.run is not None:
            faults = ",".join(self.faults) or ("unknown" if self.was_killed and self.run.faults else "none")
            seconds = round(self.seconds, 1 if self.seconds < 10 else 0)
            nodes = f" nodes={self.run.nodes}" if self.run.nodes else ""  # a proxy can hide them
            about = (
                f" {self.run.server}{nodes} seed={self.run.seed}"
                f" duration={seconds:g}s{' tls' * self.run.tls}{' auth' * self.run.auth}"
                f"{' stale-reads' * self.run.stale_reads} faults={faults}"
            )
        if not self.violations:
            result = self.untested or f"{self.work}, no {self.violation_phrase}"
            return f"{self.word}{about}: {result}"
        rules = Counter(violation.rule for violation in self.violations)
        broken = ", ".join(f"{number} {rule}" for rule, number in sorted(rules.items()))
        return f"FAIL{about}: {broken}; {self.work}"


def _check_requests(history: History, whole: log.Log, search: linearize.KeySearch) -> list[Violation]:
    """Run the checks that need a record of every client's requests."""
    replayed = replay.replay(history, whole)
    return [
        *replayed.violations,
        *search.check(history),
        *lease.check(history, whole, replayed.lease_ends),
        *lock.check(history, whole, replayed.explained),
        *past.check(history, whole),
        *access.check(history),
        *totals.check(history),
    ]


def has_failed(history: History) -> bool:
    """Return whether a run in progress already has a violation that no later record can refute."""
    whole = log.build(history)
    is_fatal = any(trouble.fatal and not trouble.etcd_bug for trouble in history.of(Trouble))
    is_known = is_fatal or history.forgotten.has_failed
    return bool(is_known or whole.violations or durability.check(history, whole) or election.check(history))


def _check(
    history: History, whole: log.Log, search: linearize.KeySearch, *, only_tool_compacts: bool
) -> list[Violation]:
    """Return the violations.  If the log is incomplete, omit those that later events could refute."""
    violations = list(whole.violations)
    if not history.has_application:
        violations += _check_requests(history, whole, search)
    violations += watch.check(history, whole, only_tool_compacts=only_tool_compacts)
    violations += hashes.check(history)
    if not whole.is_complete:
        violations = [one for one in violations if one.at is not None and one.at < math.inf]
    violations = durability.fold(history, whole, violations)
    violations += election.check(history)
    violations += [Violation(one.rule, one.text, one.at) for one in history.of(Trouble) if one.fatal]
    return violations


def _find(history: History, *, search: linearize.KeySearch, only_tool_compacts: bool) -> windows.Findings:
    whole = log.build(history)
    violations = _check(history, whole, search, only_tool_compacts=only_tool_compacts)
    return windows.Findings(violations, known.recognise(history, whole, violations), whole, whole.gaps)


def _without_starved_end(history: History) -> History | None:
    """Return a copy of the history that is marked as unfinished, if the tool was starved of CPU at the end.

    This applies if the tool was stalled for most of its final wait for the cluster.  Otherwise the result is
    None.
    """
    deadlines: list[End | Trouble] = [
        *history.of(End),
        *(one for one in history.of(Trouble) if one.fatal and one.rule == RECOVERY),
    ]
    if not any(history.was_starved(one.at - LAST_WAIT_SECONDS, one.at) for one in deadlines):
        return None
    records = [one for one in history.records if one not in deadlines]
    return attrs.evolve(history, records=[*records, Unfinished(STARVED)])


def _was_killed(history: History) -> bool:
    """Return whether the history just stops, as it does after SIGKILL or a second Ctrl-C."""
    has_given_up = any(trouble.fatal and not trouble.etcd_bug for trouble in history.of(Trouble))
    has_ended = any(isinstance(one, End | Unfinished) for one in history.records)
    return not (has_ended or has_given_up or proof.is_summary(history))


def _proven_despite_kill(history: History, violations: list[Violation]) -> list[Violation]:
    """Return the violations that no missing record could explain.

    Requests and faults are recorded when they end, so a killed run lacks those that were in progress.  Such a
    request could explain anything after it was sent, and such a fault could explain a late lease.
    """
    if history.has_application:  # its requests and leases are not checked
        return violations
    complete_until, next_id, sent = 0.0, 1, {}
    for operation in history.each(Operation):
        sent[operation.id] = operation.invoked
        while next_id in sent:
            complete_until, next_id = sent.pop(next_id), next_id + 1
    return [
        one
        for one in violations
        if one.at is not None and one.at < complete_until and (one.rule != "lease" or one.is_early_expiry)
    ]


def judge(history: History) -> Verdict:
    """Run all checks."""
    if was_killed := _was_killed(history):
        history = attrs.evolve(history, records=[*history.records, Unfinished(KILLED)])
    runs = history.of(Run)
    only_tool_compacts = watch.has_application_never_compacted(history)  # a window has no calls
    search = linearize.KeySearch()
    found = windows.examine(history, partial(_find, search=search, only_tool_compacts=only_tool_compacts))
    violations, bugs = found.violations, found.bugs
    by_search = list(search.violations.values())
    if runs and was_killed and (violations or by_search):
        proven = set(_proven_despite_kill(history, [*violations, *by_search]))
        search.keep_only(proven)
        violations = [one for one in violations if one in proven]
    if all(one in bugs for one in violations):
        # The search's violation may have been merged into an unproven one, or left to the next window.
        violations = [*violations, *search.violations.values()]
    if violations and (starved := _without_starved_end(history)):
        return judge(starved)
    accepted = [one for one in violations if runs and bugs.get(one) in runs[0].allowed]
    violations = [one for one in violations if one not in accepted]
    troubles = history.of(Trouble)
    unfinished = next((one.reason for one in history.of(Unfinished)), "")
    scenarios = tuple(history.of(Played))
    played = [fault for fault in history.of(Fault) if fault.number]
    impossible = [f"{one.name} was {one.detail}" for one in played if one.effect is Effect.IMPOSSIBLE]
    violations += [
        Violation(one.rule, f'in the scenario "{one.title}": {one.detail}')
        for one in scenarios
        if one.outcome == VIOLATED
    ]
    noticed = [trouble.text for trouble in troubles if not trouble.fatal]
    noticed += [f"the known bug {bugs[one]}: {one.text}" for one in accepted]
    if unfinished and violations and all(one.text != unfinished for one in violations):
        noticed.append(unfinished)
    rates = ResponseRates.of(history, count(history))
    return Verdict(
        run=runs[0] if runs else None,
        violations=tuple(violations),
        outcomes=Counter(outcome for _, outcome in history.count_operations().elements()),
        troubles=_once_each(noticed),
        faults=tuple(sorted({fault.name for fault in history.faults})),
        seconds=_seconds(history),
        usage=Usage.of(history) if history.has_application and history.of(Load) else None,
        untested="" if violations else proof.why_untested(history, rates),
        notes=(
            *([] if unfinished else rates.notes()),
            *_search_notes(history, search),
            *limits.notes(history, found.gaps),
            *[search_notes.IN_WINDOWS] * (isinstance(history, LongHistory) and bool(search.results)),
            *found.notes,
        ),
        refusals=_once_each(impossible),
        scenarios=scenarios,
        accepted=tuple(accepted),
        bugs=bugs,
        reached="".join(aim.reached for aim in history.of(Aim)),
        version=_version(history),
        is_unfinished=bool(unfinished),
        was_killed=was_killed,
        unknown_keys=tuple(key for key, result in search.results.items() if result in linearize.UNDECIDED),
    )


def _search_notes(history: History, search: linearize.KeySearch) -> list[str]:
    if history.has_application:
        return []
    checked = (one for one in history.each(Operation) if one.invoked <= search.until)
    return search_notes.describe(search.results, checked)


def _version(history: History) -> str:
    if known_version := next((run.version for run in history.of(Run)), ""):
        return known_version
    numbers = [one.number for one in history.of(Version)]
    # Members that run rusd also report a version of etcd.
    return f"etcd {listed(numbers)}, as reported by the members" if numbers else ""


def _once_each(texts: list[str]) -> tuple[str, ...]:
    """Merge repeated messages and count them, for example when a member exits after every start."""
    return tuple(f"{len(same)} times: {same[0]}" if same[1:] else same[0] for same in alike(texts, str))


def _seconds(history: History) -> float:
    """Return how long the clients ran.  Without a :class:`Load`, estimate it from the latest timestamp."""
    if loads := history.of(Load):
        return loads[0].ended - loads[0].begun
    latest = max((getattr(record, "at", 0.0) for record in history.records), default=0.0)
    return min([latest, *(run.duration for run in history.of(Run) if run.duration)])  # 0 is no limit

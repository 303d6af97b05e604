"""Run all checks on a history, and combine their results into a :class:`Verdict`.

:func:`judge` does this after a run.  :func:`has_failed` is a quicker check for a run in progress.

To add a check, list it in ``_check_requests`` if it needs a record of every request, or else in ``_check``.
"""

from __future__ import annotations

import math
from collections import Counter
from functools import partial

import attrs

from ..history import (
    VIOLATED,
    Aim,
    Effect,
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
from ..words import alike, listed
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
    unfinished,
    watch,
    windows,
)
from .responses import ResponseRates, count
from .run_verdict import Verdict as Verdict  # noqa: PLC0414 - the result of `judge`
from .usage import Usage
from .verdict import Violation


def judge(history: History) -> Verdict:
    """Run all checks."""
    was_killed = unfinished.was_killed(history)
    if was_killed:
        history = attrs.evolve(history, records=[*history.records, Unfinished(unfinished.KILLED)])
    search = linearize.KeySearch()
    found = _examine(history, search, was_killed=was_killed)
    if found.violations and (without_end := unfinished.without_starved_end(history)):
        return judge(without_end)  # this copy has no final wait, so the recursion ends there
    return _verdict(history, found, search, was_killed=was_killed)


def has_failed(history: History) -> bool:
    """Return whether a run in progress already has a violation that no later record can refute."""
    if unfinished.has_given_up(history) or history.forgotten.has_failed:
        return True
    whole = log.build(history)
    return bool(whole.violations or durability.check(history, whole) or election.check(history))


# -- finding the violations ----------------------------------------------------------------------


def _examine(history: History, search: linearize.KeySearch, *, was_killed: bool) -> windows.Findings:
    """Check the history, in windows if it is long, and return the violations that it proves.

    ``search`` collects the result of the search for a linearizable order of each key, across all windows.
    """
    only_tool_compacts = watch.has_application_never_compacted(history)  # a window has no calls
    found = windows.examine(history, partial(_check, search=search, only_tool_compacts=only_tool_compacts))
    violations = found.violations
    candidates = [*violations, *search.violations.values()]
    if was_killed and candidates and any(history.each(Run)):
        proven = set(unfinished.proven_despite_kill(history, candidates))
        search.keep_only(proven)
        violations = [one for one in violations if one in proven]
    new_bugs = [one for one in violations if one not in found.bugs]
    if not new_bugs:
        # The run must not pass if the search found a key that is not linearizable.  That violation may be
        # missing here, because it was merged into an unproven lost write, or left to the next window.
        violations = [*violations, *search.violations.values()]
    return attrs.evolve(found, violations=violations)


def _check(history: History, *, search: linearize.KeySearch, only_tool_compacts: bool) -> windows.Findings:
    """Check a short history, or one window of a long one."""
    whole = log.build(history)
    violations = list(whole.violations)
    if not history.has_application:
        violations += _check_requests(history, whole, search)
    violations += watch.check(history, whole, only_tool_compacts=only_tool_compacts)
    violations += hashes.check(history)
    if not whole.is_complete:  # omit the violations that later events could refute
        violations = [one for one in violations if one.at is not None and one.at < math.inf]
    violations = durability.fold(history, whole, violations)  # a lost write replaces its consequences
    violations += election.check(history)
    violations += [Violation(one.rule, one.text, one.at) for one in history.of(Trouble) if one.fatal]
    return windows.Findings(violations, known.recognise(history, whole, violations), whole, whole.gaps)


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


# -- building the verdict ------------------------------------------------------------------------


def _verdict(
    history: History, found: windows.Findings, search: linearize.KeySearch, *, was_killed: bool
) -> Verdict:
    run = next(history.each(Run), None)
    allowed_bugs = run.allowed if run else ()
    accepted = [one for one in found.violations if found.bugs.get(one) in allowed_bugs]
    violations = [one for one in found.violations if one not in accepted]
    violations += [
        Violation(one.rule, f'in the scenario "{one.title}": {one.detail}')
        for one in history.of(Played)
        if one.outcome == VIOLATED
    ]

    troubles = [one.text for one in history.of(Trouble) if not one.fatal]
    troubles += [f"the known bug {found.bugs[one]}: {one.text}" for one in accepted]
    why_unfinished = next((one.reason for one in history.of(Unfinished)), "")
    if why_unfinished and violations and all(one.text != why_unfinished for one in violations):
        troubles.append(why_unfinished)  # without violations, `untested` has this reason

    rates = ResponseRates.of(history, count(history))
    rate_notes = [] if why_unfinished else rates.notes()
    impossible = [one for one in history.of(Fault) if one.number and one.effect is Effect.IMPOSSIBLE]
    return Verdict(
        run=run,
        violations=tuple(violations),
        outcomes=Counter(outcome for _, outcome in history.count_operations().elements()),
        troubles=_once_each(troubles),
        faults=tuple(sorted({fault.name for fault in history.faults})),
        seconds=_seconds(history),
        usage=Usage.of(history) if history.has_application and history.of(Load) else None,
        untested="" if violations else proof.why_untested(history, rates),
        notes=(*rate_notes, *_coverage_notes(history, found, search)),
        refusals=_once_each([f"{one.name} was {one.detail}" for one in impossible]),
        scenarios=tuple(history.of(Played)),
        accepted=tuple(accepted),
        bugs=found.bugs,
        reached="".join(aim.reached for aim in history.of(Aim)),
        version=_version(history),
        is_unfinished=bool(why_unfinished),
        was_killed=was_killed,
        unknown_keys=tuple(key for key, result in search.results.items() if result in linearize.UNDECIDED),
    )


def _coverage_notes(history: History, found: windows.Findings, search: linearize.KeySearch) -> list[str]:
    """Return the notes on what the checks covered, and what they had to leave out."""
    notes: list[str] = []
    if not history.has_application:
        checked = (one for one in history.each(Operation) if one.invoked <= search.until)
        notes += search_notes.describe(search.results, checked)
    notes += limits.notes(history, found.gaps)
    if isinstance(history, LongHistory) and search.results:
        notes.append(search_notes.IN_WINDOWS)
    return [*notes, *found.notes]


def _version(history: History) -> str:
    if known_version := next((run.version for run in history.of(Run)), ""):
        return known_version
    numbers = [one.number for one in history.of(Version)]
    # Members that run rusd also report a version of etcd.
    return f"etcd {listed(numbers)}, as reported by the members" if numbers else ""


def _once_each(texts: list[str]) -> tuple[str, ...]:
    """Merge repeated messages and count them, for example when a member exits after every start."""
    return tuple(f"{len(same)} times: {same[0]}" if len(same) > 1 else same[0] for same in alike(texts, str))


def _seconds(history: History) -> float:
    """Return how long the clients ran.  Without a :class:`Load`, estimate it from the latest timestamp."""
    if loads := history.of(Load):
        return loads[0].ended - loads[0].begun
    latest = max((getattr(record, "at", 0.0) for record in history.records), default=0.0)
    return min([latest, *(run.duration for run in history.of(Run) if run.duration)])  # 0 is no limit


# Their names in earlier releases.
KILLED, STARVED, LAST_WAIT_SECONDS = unfinished.KILLED, unfinished.STARVED, unfinished.LAST_WAIT_SECONDS

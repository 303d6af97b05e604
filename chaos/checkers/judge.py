"""Runs all checks on a history."""

from __future__ import annotations

from collections import Counter

import attrs

from ..history import FAILED, IMPOSSIBLE, OK, UNKNOWN, End, Fault, History, Run, Trouble
from . import access, election, hashes, lease, linearize, lock, log, replay, totals, watch
from .verdict import Violation


@attrs.frozen
class Verdict:
    """The result of all checks.  ``faults`` are the names of those that have happened."""

    run: Run | None
    violations: tuple[Violation, ...]
    outcomes: Counter[str]
    troubles: tuple[str, ...]
    faults: tuple[str, ...] = ()

    @property
    def passed(self) -> bool:
        return not self.violations

    def line(self) -> str:
        """Return the result as one line."""
        counts = ", ".join(f"{self.outcomes[name]} {name}" for name in (OK, FAILED, UNKNOWN))
        about = ""
        if self.run is not None:
            faults = ",".join(self.faults) or "none"
            about = (
                f" {self.run.server} nodes={self.run.nodes} seed={self.run.seed}"
                f" duration={self.run.duration:g}s{' tls' * self.run.tls}{' auth' * self.run.auth}"
                f"{' stale-reads' * self.run.stale_reads} faults={faults}"
            )
        if self.passed:
            return f"PASS{about}: {self.outcomes.total()} operations ({counts}), no violation"
        rules = Counter(violation.rule for violation in self.violations)
        broken = ", ".join(f"{count} {rule}" for rule, count in sorted(rules.items()))
        return f"FAIL{about}: {broken}; {self.outcomes.total()} operations ({counts})"


def _check_requests(history: History, whole: log.Log) -> list[Violation]:
    """Run the checks for which the requests of all clients must be known."""
    replayed = replay.replay(history, whole)
    return [
        *replayed.violations,
        *linearize.check(history),
        *lease.check(history, whole, replayed.lease_ends),
        *lock.check(history, whole, replayed.explained),
        *access.check(history),
        *totals.check(history),
    ]


def judge(history: History) -> Verdict:
    """Run all checks."""
    runs = history.of(Run)
    whole = log.build(history)
    violations = list(whole.violations)
    if not any(run.application for run in runs):
        violations += _check_requests(history, whole)
    violations += watch.check(history, whole)
    violations += hashes.check(history)
    violations += election.check(history)
    troubles = history.of(Trouble)
    violations += [Violation(trouble.rule, trouble.text, trouble.at) for trouble in troubles if trouble.fatal]
    if not history.of(End) and not any(trouble.fatal for trouble in troubles):
        violations.append(Violation("recovery", "the run was interrupted, so its history is incomplete"))
    return Verdict(
        run=runs[0] if runs else None,
        violations=tuple(violations),
        outcomes=Counter(operation.outcome for operation in history.operations),
        troubles=tuple(trouble.text for trouble in troubles if not trouble.fatal),
        faults=tuple(sorted({fault.name for fault in history.of(Fault) if fault.detail != IMPOSSIBLE})),
    )

"""Adds findings and unconfirmed failures to the result, and notifies the listener.

Verdicts are decided elsewhere.
"""

from collections.abc import Callable
from enum import Enum

import attrs

from rusd.explore.findings.confirmation import REPEATS, Confirmation
from rusd.explore.findings.control import Control
from rusd.explore.findings.driver import Case, Driver, Work
from rusd.explore.findings.listener import Listener
from rusd.explore.findings.result import Result
from rusd.explore.findings.trace import Finding
from rusd.explore.findings.unconfirmed_failures import PendingConfirmation
from rusd.explore.options import Options
from rusd.explore.rules.failure import Failure
from rusd.explore.runs.outcome import Outcome
from rusd.explore.schedules.schedule import Plan

__tracebackhide__ = True  # pytest shows the line in the test instead


class Origin(Enum):
    """Where a finding's schedule came from.  The value is the text shown above its trace."""

    SEARCH = "run {} of the search"
    CONTROL_RUN = "the control run"
    REPLAY = "replayed"
    MEMORY = "remembered from the last search"


class StopSearchError(Exception):
    """Raised to stop the search at its first bug, if the user asked for that."""


@attrs.define
class Reporter:
    """Adds findings to ``result``.  ``command`` turns a replay token into a command line.

    If ``has_etcd`` is true, each bug is also replayed on a real etcd.
    """

    _driver: Driver
    _control: Control
    _confirmation: Confirmation
    _result: Result
    _options: Options
    listener: Listener
    _command: Callable[[str], str]
    _has_etcd: bool
    _usual_hints: frozenset[str] = frozenset()  # hints that also appear with the default schedule
    _has_table: bool = False

    def begin(self, first: Outcome) -> None:
        """Record the first run, which follows the default schedule."""
        self._usual_hints = frozenset() if first.fails else first.hints
        self._result.allowed_faults = self._options.faults
        self._has_table = not first.has_check and first.reference is not None
        self.show_steady_states()

    def show_steady_states(self) -> None:
        """Tell the listener what the services do without faults."""
        reference = self._control.reference
        if self._has_table and reference is not None:
            self._result.steady_states = {name: str(each) for name, each in reference.steady_states.items()}
            self._result.observed = self._control.seconds
            self.listener.steady_states(self._result)

    def show_rows(self) -> None:
        """Send the listener the table rows that no pending schedule can change."""
        if self._result.steady_states:
            self.listener.rows(self._result.known_rows([case.plan for case in self._driver.cases()]))

    def note_failed_tests(self, case: Case) -> None:
        """Record the suite's tests that failed in this run."""
        self._result.failed_tests.note(case.plan, case.outcome, self._command)

    def known_finding(self, case: Case) -> Finding | None:
        """Return the earlier finding with the same cause as this run's failure, if any."""
        failure, hints = case.outcome.failure, case.outcome.hints - self._usual_hints
        return None if failure is None else self._result.find(failure, case.plan, hints)

    # -- unconfirmed failures

    def suspect(self, case: Case) -> None:
        """Record a run's failure as unconfirmed, and announce it if it is new."""
        plan, outcome = case
        failure = outcome.failure
        if failure is None or self.known_finding(case):
            return
        unconfirmed_failures, key = self._result.unconfirmed_failures, self._result.copies.signature(failure)
        is_new = key not in unconfirmed_failures
        if is_new:
            seconds, awaited = self._confirmation.estimate_wait(failure, outcome)
            unconfirmed_failures[key] = PendingConfirmation(failure, self._driver.clock(), seconds, awaited)
        token = attrs.evolve(
            plan, observed=self._control.needed_seconds, injection_points=outcome.injection_points
        ).token
        unconfirmed_failures[key].commands[plan] = self._command(token)
        if is_new:
            self.listener.suspected(unconfirmed_failures[key])

    def pending_confirmation(self, failure: Failure) -> PendingConfirmation | None:
        """Return the record of an announced failure, unless all of its schedules have a verdict."""
        return self._result.unconfirmed_failures.get(self._result.copies.signature(failure))

    def settle(self, plan: Plan, refutation: str) -> None:
        """Record whether the failure that ``plan`` showed turned out to be real.

        ``refutation`` is the reason for dismissing the failure, or "" if it was confirmed.
        """
        for key, unconfirmed in list(self._result.unconfirmed_failures.items()):
            if unconfirmed.commands.pop(plan, None) is None:
                continue
            unconfirmed.is_confirmed |= not refutation
            if unconfirmed.commands:  # another schedule with this failure is still pending
                continue
            del self._result.unconfirmed_failures[key]
            if not unconfirmed.is_confirmed:
                self.listener.withdrawn(unconfirmed, refutation)

    # -- findings

    def report(
        self,
        case: Case,
        failure: Failure,
        origin: Origin,
        suspected: Failure | None = None,
        repeats: int = REPEATS,
    ) -> Work[Finding]:
        """Add a finding to the result.  ``suspected`` is the failure as it appeared before confirmation.

        Raises :class:`StopSearchError`.
        """
        result, outcome = self._result, case.outcome
        finding = yield from self._make_finding(case, failure, origin, repeats)
        # A brief run may mistake an endless retry for a missing recovery, and so will later brief runs.
        aliases = [failure, suspected] if suspected and suspected.rule.is_loop else [failure]
        result.add(finding, aliases, case.plan, outcome.hints - self._usual_hints)
        result.mark(failure, case.plan, outcome.execution, finding)
        self.show_steady_states()
        unconfirmed = self.pending_confirmation(suspected) if suspected else None
        if unconfirmed is not None:
            unconfirmed.is_confirmed = True
        if finding not in result.accepted and not result.shown_instead_of(finding):
            self.listener.found(finding, unconfirmed)
        if self._options.first and finding in result.failures:
            raise StopSearchError
        return finding

    def _make_finding(self, case: Case, failure: Failure, origin: Origin, repeats: int) -> Work[Finding]:
        notes, on_etcd, outcome = [], None, case.outcome
        if repeats < REPEATS:
            notes.append("It does not fail every time with this schedule, so something else matters too.")
        if case.plan in self._confirmation.partly_shrunk:
            notes.append("Time ran out while the schedule was shrunk, so it may be longer than necessary.")
        elif case.plan in self._confirmation.unshrunk:
            notes.append("A shorter schedule was only slow. This one may still be longer than necessary.")
        if self._has_etcd and self._is_bug(failure) and origin is not Origin.CONTROL_RUN:
            on_etcd, note = yield from self._confirmation.try_on_etcd(case, failure)
            notes.append(note)
        run = self._result.coverage.runs + 1 if origin is Origin.SEARCH else 0
        token = self._token(case, origin)
        return Finding(
            attrs.evolve(
                failure, is_warning=failure.kind in self._options.allow or not self._is_bug(failure)
            ),
            outcome.lines,
            actors=outcome.execution.actors,
            replay=token,
            command=self._command(token),
            run=run,
            origin=origin.value.format(run),
            notes=notes,
            on_etcd=on_etcd,
            commands=outcome.commands,
            verbose=self._options.verbose,
            appendix=outcome.appendix,
        )

    def _is_bug(self, failure: Failure) -> bool:
        """Return whether a failure counts as a bug under its rule or ``--strict``.

        ``--allow`` may still demote it.
        """
        is_strict = failure.kind in self._options.strict and failure.kind not in self._options.allow
        return is_strict or not failure.is_warning

    def _token(self, case: Case, origin: Origin) -> str:
        plan = attrs.evolve(case.plan, observed=case.plan.observed or self._control.needed_seconds)
        if origin is Origin.REPLAY:
            return plan.token
        return attrs.evolve(plan, injection_points=case.outcome.injection_points).token

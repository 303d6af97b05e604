"""Confirms the failures from a run with faults, and reports findings and inconclusive tests.

A failure is reported only if it holds up against a second fault-free run, and can be reproduced.
"""

import math
from collections.abc import Hashable, Iterable, Mapping, Sequence

import attrs
import trio

from rusd.explore.envtest.cluster import awaited
from rusd.explore.envtest.flaky import breaks_consistently, flaky, lost_write_race
from rusd.explore.envtest.history import KubeHistory
from rusd.explore.envtest.plan import NEVER, PAUSE_SECONDS, KubeFault, Replay, Settings, SuitePlan
from rusd.explore.envtest.result import Doubt, RowState, SuiteResult, quoted
from rusd.explore.envtest.rules import KubeFailure, judge
from rusd.explore.envtest.runner import SuiteRunner
from rusd.explore.envtest.suite_under_test import SuiteUnderTest
from rusd.explore.envtest.trace import message_lines, trace_lines
from rusd.explore.findings.failed_tests import Listing
from rusd.explore.findings.trace import Finding, trace_rows
from rusd.explore.rules.failure import Evidence, Failure
from rusd.explore.schedules.coverage import Stop

_MAX_CONFIRMATIONS = 3
"""The maximum number of tests in which one run's failures of the same kind are followed up."""
_ATTEMPTS = 2
"""The number of runs that may be used to reproduce a failure, or to get a goroutine dump."""
_ATTEMPTS_WITH_PAUSE = 1
"""Replaces ``_ATTEMPTS`` if the test has to be paused, because each such run is slow."""
_DUMP_SECONDS = 3.0
"""A worker that is still reconciling after this time counts as blocked."""
_MARGIN_SECONDS = 1
"""The control run is paused this much longer than the suspicious write took to appear.

Without a margin, a controller's timer could fire just after the pause, and its write would be blamed on the
fault.
"""
_SCOPE_OF_FINDING = (
    "This covers only the controllers that the tests start. If another would prevent it, start that one too."
)


@attrs.frozen
class Experiment:
    """A fault plan, the tests to run it on, and the table row that receives the verdict."""

    suite: SuiteUnderTest
    plan: SuitePlan
    row_state: RowState


class RunReviewer:
    """Confirms failures, and adds findings and inconclusive tests to ``result``.

    With ``--first``, it cancels ``scope`` at the first bug.
    """

    def __init__(
        self, runner: SuiteRunner, settings: Settings, result: SuiteResult, scope: trio.CancelScope
    ) -> None:
        self._runner, self._settings, self._result, self._scope = runner, settings, result, scope
        self._findings: dict[Hashable, Finding] = {}

    # -- rules for controller bugs

    async def judge(self, experiment: Experiment, tests: Mapping[str, KubeHistory]) -> set[str]:
        """Apply the rules to a run and confirm any failures.  Return the tests that now have a verdict."""
        alike: dict[Hashable, list[tuple[KubeHistory, KubeFailure]]] = {}
        for name, test in tests.items():
            if found := judge(test, [experiment.suite.tests[name]], experiment.plan.fault):
                alike.setdefault(_trace_key(found.failure), []).append((test, found))
        settled: set[str] = set()

        async def follow_up(key: Hashable, cases: Sequence[tuple[KubeHistory, KubeFailure]]) -> None:
            for test, found in cases[:_MAX_CONFIRMATIONS]:
                own = self._in_row_of(found, experiment)
                is_known = self._findings.get(key) in own.row_state.findings
                has_verdict = is_known or await self._confirm(own, test, found)
                is_known = self._findings.get(key) in own.row_state.findings
                if has_verdict and not found.failure.is_warning:  # a warning does not explain a failed test
                    settled.update([each.name for each, _ in cases] if is_known else [test.name])
                if is_known:
                    return

        async with trio.open_nursery() as nursery:
            for key, cases in alike.items():
                nursery.start_soon(follow_up, key, cases)
        return settled

    def _in_row_of(self, found: KubeFailure, experiment: Experiment) -> Experiment:
        """Return a copy of ``experiment`` that points to the table row where the failure should be reported.

        A single run looks for write loops in all resources, but each loop is reported in its own resource's
        row.
        """
        if found.step and experiment.plan.fault is KubeFault.ECHO:
            return attrs.evolve(
                experiment, row_state=self._result.row_states.get(found.step.resource, experiment.row_state)
            )
        return experiment

    async def _confirm(self, experiment: Experiment, test: KubeHistory, first: KubeFailure) -> bool:
        """Try to reproduce a failure that was seen once, and return whether the test needs no more runs.

        No more runs are needed if, for example, the failure recurs, or disappears when the controller gets
        more time.
        """
        suite, plan, name = experiment.suite, experiment.plan, test.name
        pause: tuple[int, float] = 0, 0
        if first.step and plan.fault is not KubeFault.ECHO:
            # A timer may have caused the write, so give the fault-free run the same amount of time.
            pause = (
                first.phase,
                min(math.ceil(first.step.time - next(test.writes()).time) + _MARGIN_SECONDS, PAUSE_SECONDS),
            )
        control = await self._runner.control(suite, name, *pause)
        if control.history.report.has_failed:
            if any(pause):  # the pause may just have exceeded the test's deadline
                self._doubt(
                    experiment, test, f"also fails without a fault if it is blocked for {pause[1]:.0f} s"
                )
            else:
                self._result.set_aside(suite.key_of(name), control.history.report)
            return True
        fault_free = [suite.tests[name], control.history]
        if (found := judge(test, fault_free, plan.fault)) is None:  # it happens without a fault too
            return False
        plan = attrs.evolve(plan, tests={name: plan.tests[name]})
        # A controller may try again after 30 s, so the test is held for that long.
        if pauses := found.needs_pause or found.failure.rule.evidence is Evidence.STANDSTILL:
            tests = {name: min(plan.tests[name], found.phase)}
            plan = attrs.evolve(plan, tests=tests, pause_after=found.phase, pause_seconds=PAUSE_SECONDS)
        for _ in range(_ATTEMPTS_WITH_PAUSE if pauses else _ATTEMPTS):
            if (second := (await self._runner.play(suite, plan, control.focus)).get(name)) is None:
                continue
            again = judge(second, fault_free, plan.fault)
            if again and again.failure.kind == found.failure.kind and not again.needs_pause:
                if pauses and (excuse := await self._excuse_for_standstill(suite, plan, control.focus)):
                    self._doubt(experiment, test, excuse)
                else:
                    finding = self._report(experiment, second, again)
                    self._findings.setdefault(_trace_key(first.failure), finding)
                return True
            if pauses and again and again.needs_pause and again.phase == found.phase:
                text = f"can't be blocked for long enough to confirm that {again.failure.headline}"
                self._doubt(experiment, second, text, again)
                return True
            if pauses and not again and not second.report.has_failed:  # the controller was only slow
                experiment.row_state.impatient.add(suite.key_of(name))
                self._result.count_hits(plan, second)
                return True
        if found.step or not pauses:  # otherwise the search treats it as an ordinary failed test
            self._doubt(experiment, test, f"showed only once that {found.failure.headline}", found)
        return False

    async def _excuse_for_standstill(
        self, suite: SuiteUnderTest, plan: SuitePlan, focus: Sequence[str]
    ) -> str:
        """Check whether the controller made no progress only because the test was blocked.

        Return a message that explains why this may be so, or "" if a goroutine dump rules it out.

        Many suites wrap ``Reconcile`` to send each request to the test over a channel.  The controller's
        worker then can't retry until the test resumes, which looks exactly like an ignored error.
        """
        plan = attrs.evolve(plan, pause_seconds=_DUMP_SECONDS, dumps_goroutines=True)
        for _ in range(_ATTEMPTS):
            for test in (await self._runner.play(suite, plan, focus)).values():
                if plan.pauses_before_next_write(test.name) and test.report.is_controller_writing:
                    return "can't be blocked after a write by a polling controller"
                if (line := test.report.blocked_at) is not None:
                    return line and f"may block the controller itself, whose worker waits at {line}"
        return "may block the controller itself, and no goroutine dump was available"

    # -- test failures that those rules don't explain

    async def find_flaky(self, experiment: Experiment, failed: Iterable[KubeHistory]) -> None:
        """Rerun the ``failed`` tests that lost a race, and report them as flaky if they lose it again."""
        suite, plan, again = experiment.suite, experiment.plan, {}
        for test in (test for test in failed if suite.key_of(test.name) not in self._result.flaky):
            if flaky(test, suite.tests[test.name], plan.fault):
                again[test.name] = plan.tests[test.name]
            elif plan.fault is KubeFault.LAG and breaks_consistently(test):
                self._doubt(experiment, test, "sees a state that it does not allow, but only for a while")
        if again:
            tests = await self._runner.play(suite, attrs.evolve(plan, tests=again), suite.focus)
            for name, test in tests.items():
                if found := flaky(test, suite.tests[name], plan.fault):
                    self._report_flaky(suite, _token(experiment, test), test, found)

    async def classify_failing_tests(self, suite: SuiteUnderTest) -> None:
        """Report each test that failed without a fault, either as flaky or as excluded from the search.

        While a test is blocked, the controller wins every race.  So a test that updates the object returned
        by its Create call fails here.  It counts as flaky only if it passes when the controller's cache lags.
        """
        losers = {test.name: found for test in suite.failing if (found := lost_write_race(test))}
        winners: Mapping[str, KubeHistory] = {}
        if losers:
            plan = SuitePlan(
                KubeFault.LAG, frozenset(suite.fault_free.watched), tests=dict.fromkeys(losers, NEVER)
            )
            winners = await self._runner.play(suite, plan, suite.with_needs(losers))
        for test in suite.failing:
            if test.name in winners and not winners[test.name].report.has_failed:
                token = str(Replay(KubeFault.RACE, "", suite.package.name, test.name))
                self._report_flaky(suite, token, test, losers[test.name])
            else:
                self._result.set_aside(suite.key_of(test.name), test.report)

    async def mark_inconclusive(self, experiment: Experiment, test: KubeHistory) -> None:
        """Mark the row as inconclusive because ``test`` failed, unless it also fails without a fault."""
        if not experiment.row_state.doubts:  # otherwise the row is already inconclusive
            control = await self._runner.control(experiment.suite, test.name)
            if control.history.report.has_failed:
                self._result.set_aside(experiment.suite.key_of(test.name), control.history.report)
                return
        if not any(step.fault for step in test.steps):
            self._doubt(
                experiment, test, "fails before the fault is injected, perhaps because of an earlier test"
            )
            return
        phase, _ = test.moment(test.report.failed_at)
        reason = awaited(test, experiment.suite.tests[test.name], phase)
        self._doubt(
            experiment, test, f"fails while {reason}" if reason else "fails, but no rule detects a bug"
        )

    # -- reports

    def _doubt(
        self, experiment: Experiment, test: KubeHistory, text: str, found: KubeFailure | None = None
    ) -> None:
        """Mark the experiment's row as inconclusive, and attach the test's trace.

        ``text`` gives the reason.  It completes a sentence that starts with the test's name.
        """
        text, verbose = f"{quoted(test.name)} {text}", self._settings.verbose
        rows = trace_rows(list(trace_lines(test, found, experiment.suite, values=verbose)), verbose=verbose)
        trace = Listing(
            f"When {experiment.row_state.title}, {text}",
            quoted(test.name),
            [*(row.removeprefix("  ") for row in rows), *message_lines(test.report)],
            [],
            self._settings.repeat_command(_token(experiment, test)),
            [experiment.row_state.flag],
        )
        experiment.row_state.doubts.setdefault(experiment.suite.key_of(test.name), Doubt(text, trace))

    def _report_flaky(self, suite: SuiteUnderTest, token: str, test: KubeHistory, found: KubeFailure) -> None:
        if (key := suite.key_of(test.name)) not in self._result.flaky:
            self._result.add_flaky(key, self._finding(suite, token, test, found))
            self._stop_if_first()

    def _report(self, experiment: Experiment, test: KubeHistory, found: KubeFailure) -> Finding:
        if (finding := self._findings.get(key := _trace_key(found.failure))) is None:
            token = _token(experiment, test)
            finding = self._findings[key] = self._finding(
                experiment.suite, token, test, found, _SCOPE_OF_FINDING
            )
        if finding not in experiment.row_state.findings:
            experiment.row_state.findings.append(finding)
        self._stop_if_first()
        return finding

    def _finding(
        self, suite: SuiteUnderTest, token: str, test: KubeHistory, found: KubeFailure, *notes: str
    ) -> Finding:
        settings, failure = self._settings, found.failure
        is_warning = failure.kind in settings.allow or (
            failure.is_warning and failure.kind not in settings.strict
        )
        command = settings.repeat_command(token)
        if is_warning and failure.kind not in settings.allow:
            command += f" --strict {failure.kind}"  # so that the command fails until the bug is fixed
        lines = list(trace_lines(test, found, suite, values=settings.verbose))
        details = () if found.step else tuple(message_lines(test.report))
        finding = Finding(
            attrs.evolve(failure, is_warning=is_warning, details=details),
            lines,
            actors=list({line.actor for line in lines}),
            replay=token,
            command=command,
            run=0 if settings.replay else self._result.coverage.runs,
            origin=f"in {quoted(test.name)}",
            notes=notes,
            verbose=settings.verbose,
        )
        self._result.add_finding(finding, found)
        return finding

    def _stop_if_first(self) -> None:
        if self._settings.first and self._result.failures:
            self._result.coverage.stopped_by = Stop.FIRST_FAILURE
            self._scope.cancel()


def _token(experiment: Experiment, test: KubeHistory) -> str:
    where = experiment.row_state.resource, experiment.suite.package.name, test.name
    return str(Replay(experiment.plan.fault, *where, needs_others=test.report.is_checked_later))


def _trace_key(failure: Failure) -> Hashable:
    """Return a grouping key for failures that can share a trace."""
    return failure.signature, failure.is_warning

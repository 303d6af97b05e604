"""Decides which runs to perform for an envtest suite.

Theory of operation
-------------------

Every run has to start an API server, so one run per injection point would be too slow.  Instead, each run
follows a *plan* that injects one kind of fault at many writes in many tests.  A *round* tries all plans on a
set of tests.  A long suite starts with small rounds, so that the first results appear early.  The last round
includes all tests.

The test and the controller share a process, so their requests look the same.  To tell them apart, the
interceptor applies the test's write, but withholds the response until the controller is idle.  The test is
blocked during this *window*, so any write in it is the controller's.  Each write by the test also starts a
new *phase*.  The search begins with a fault-free run, and the rules compare later
runs with it phase by phase.

Within a plan, each test starts out *open*, which means that it is listed in ``SuitePlan.tests``.  After each
run, an open test is in one of these states:

* *Passed.*  The faults that it survived are counted in the result table.
* *Unconfirmed.*  A rule was violated, whether or not the test failed.  :mod:`.review` makes a second
  fault-free run, and repeats the fault.  If the violation holds up in both, it becomes a finding.
* *Still open.*  The test may only have timed out because of delayed events.  In the next run, its windows
  also wait for those events: first from its last phase before the clean-up, and then in all phases.  A test
  also stays open if an earlier failure kept it from running, or if a fault hit its own write by mistake.
* *Inconclusive.*  The test fails even with these waits but violates no rule, or a violation did not recur.
  The table shows ``?``.
* *Set aside.*  The test also fails without a fault, so its failures are ignored.

Some faults can fail a correct controller's tests even with these waits (``can_fail_correct_tests``).  With
them, a failure that violates no rule neither keeps the test open nor makes it inconclusive.

When no test is open, follow-up plans cover the writes that have not been failed yet, either because a phase
allows only a few failures, or because their author was unknown (see :mod:`.polling`).

Invariants:

1. From one run of a plan to the next, no test is reopened, and no test waits in fewer phases.
2. A write that is attributed to the test is never failed.
3. A failed test alone is never reported as a controller bug.  That takes a rule violation in two runs.
4. ``--duration`` cancels the runs that try faults, but not the runs that confirm a failure.

Example: a controller counts its Pods in the cache, and creates the missing ones with generated names.  The
test asks for two replicas, and the fault-free run creates two Pods.  One plan delays the events for Pods.
The controller creates two Pods and updates its status, which triggers another reconcile pass.  That pass sees
no Pods in the cache, and creates two more.  The test may still pass, but the ``surplus`` rule counts four
Pods instead of two.  A second fault-free run has two again, and a second run with the lag has four again, so
the bug is reported in the row "the cache of Pods lags".
"""

import contextlib
import difflib
import itertools
import math
import operator
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from collections.abc import Set as AbstractSet

import attrs
import trio

from rusd.base.words import counted
from rusd.explore.envtest.errors import failure, known_error, quoting
from rusd.explore.envtest.flaky import flaky, lost_write_race
from rusd.explore.envtest.history import KubeHistory, Writer
from rusd.explore.envtest.plan import FLAGS, NEVER, KubeFault, Replay, Settings, SuitePlan, WritePosition
from rusd.explore.envtest.polling import MAX_DUMPS, failed_positions, first_of_each_signature, unknown_writes
from rusd.explore.envtest.result import Doubt, RowState, SuiteResult, quoted
from rusd.explore.envtest.review import Experiment, RunReviewer
from rusd.explore.envtest.rules import last_phase, plural
from rusd.explore.envtest.runner import SuiteRunner
from rusd.explore.envtest.signature import WriteSignature
from rusd.explore.envtest.sources import START_A_MANAGER, how_to_turn_off_metrics
from rusd.explore.envtest.suite import SuiteCommand
from rusd.explore.envtest.suite_under_test import SuiteUnderTest
from rusd.explore.envtest.trace import message_lines
from rusd.explore.options import ExploreError, ProgramError
from rusd.explore.schedules.coverage import Stop

_SHOWN_FAILURES = 3


class SuiteSearch:
    """Searches the tests of ``command``.  The verdicts go to ``result``, which prints them as they arrive."""

    def __init__(self, command: SuiteCommand, settings: Settings, result: SuiteResult) -> None:
        self._command, self._settings, self._result = command, settings, result
        self._scope = trio.CancelScope()
        self._runner = SuiteRunner(command, settings.jobs, result.coverage)
        self._reviewer = RunReviewer(self._runner, settings, result, self._scope)
        self._deadline = math.inf
        self._fixed_port_lock = trio.StrictFIFOLock()

    async def run(self) -> None:
        """Run the search.  Raises :class:`ExploreError`, possibly in a group, if no test is usable."""
        began = trio.current_time()
        suites = await self._learn()
        try:
            with self._scope:
                for suite in suites:
                    await self._reviewer.classify_failing_tests(suite)
                if cached := [each for each in suites if each.cached]:
                    self._make_table(cached)
                    await self._play_rounds(cached)
                elif not self._result.flaky:
                    raise _why_no_test(suites, self._settings.replay)
        finally:
            self._result.seconds = trio.current_time() - began
            self._result.end_table()

    # -- the fault-free run

    async def _learn(self) -> list[SuiteUnderTest]:
        replay = self._settings.replay
        packages = await self._command.find_packages(replay.package if replay else None)
        suites = [await self._runner.learn(package, replay) for package in packages]
        if not any(each.cached or any(map(lost_write_race, each.failing)) for each in suites):
            raise _why_no_test(suites, replay)
        writes = (
            step for each in suites for test in each.fault_free.tests.values() for step in test.writes()
        )
        kinds = counted(len({step.resource for step in writes}), "kind")
        took = "" if replay else f", and take {sum(each.fault_free.seconds for each in suites):.0f} s"
        lines = {"Your tests": f"write {kinds} of object{took}"}
        if status := self._command.status:
            lines["The command"] = f"exited with status {status}, so it may not have reached every package"
        for each in suites:
            lines |= _limits_of(each, f" in {each.package.name}" if suites[1:] else "")
        slowed = [each.package for each in suites if each.cached and each.fault_free.serves_metrics]
        self._result.begin_table(
            lines, how_to_turn_off_metrics(slowed[0].has_metrics_options) if slowed else []
        )
        return suites

    def _make_table(self, suites: Sequence[SuiteUnderTest]) -> None:
        result, replay = self._result, self._settings.replay
        result.allowed_faults = [replay.fault.flag] if replay else self._settings.faults
        for flag in result.allowed_faults:
            if flag != KubeFault.LAG:
                result.row_states[flag] = RowState(flag, FLAGS[flag].heading)
                continue
            for suite in suites:
                for resource in suite.cached:
                    if replay is None or replay.resource == resource:
                        title = f"the cache of {plural(suite.kinds[resource])} lags"
                        result.row_states[resource] = RowState(flag, title, resource)
        if replay and not result.row_states:
            raise ExploreError(
                f"--replay names {replay.resource}, but {quoted(replay.test)} no longer writes any"
            )
        result.coverage.rows = len(result.row_states)
        result.coverage.tests = sum(len(each.tests) for each in suites)

    # -- rounds

    async def _play_rounds(self, suites: Sequence[SuiteUnderTest]) -> None:
        self._deadline = trio.current_time() + self._settings.seconds
        early = (
            () if self._settings.replay else itertools.zip_longest(*map(SuiteUnderTest.early_rounds, suites))
        )
        for choices in early:
            if self._is_time_up():
                return
            began = trio.current_time()
            pairs = zip(suites, choices, strict=True)
            parts = [await self._runner.narrow(suite, names) for suite, names in pairs if names]
            self._deadline += trio.current_time() - began  # --duration counts only runs with faults
            await self._play_round(parts)
        if not self._is_time_up():
            await self._play_round(suites)

    def _is_time_up(self) -> bool:
        if trio.current_time() >= self._deadline:
            self._result.coverage.stopped_by = Stop.TIME
        return self._result.coverage.stopped_by is Stop.TIME

    async def _play_round(self, suites: Sequence[SuiteUnderTest]) -> None:
        experiments = [
            Experiment(suite, plan, self._result.row_states_of(plan)[0])
            for suite in suites
            for plan in suite.plans()
            if self._is_wanted(plan)
        ]
        tests = sum(len(each.tests) for each in suites)
        self._result.begin_round(tests, [each.plan for each in experiments])
        async with trio.open_nursery() as nursery:
            for experiment in self._round_robin_by_row(experiments):
                await nursery.start(self._try, experiment)

    def _is_wanted(self, plan: SuitePlan) -> bool:
        replay = self._settings.replay
        return (replay is None or plan.fault is replay.fault) and bool(self._result.row_states_of(plan))

    def _round_robin_by_row(self, experiments: Sequence[Experiment]) -> list[Experiment]:
        """Order the experiments round-robin by table row, because time may run out at any moment."""
        plans_so_far: Counter[RowState] = Counter()
        ranks: list[int] = []
        for experiment in experiments:
            rows = self._result.row_states_of(experiment.plan)
            ranks.append(min(plans_so_far[row] for row in rows))
            plans_so_far.update(rows)
        return [each for _, each in sorted(zip(ranks, experiments, strict=True), key=operator.itemgetter(0))]

    # -- one plan

    async def _try(self, first: Experiment, *, task_status: trio.TaskStatus[None]) -> None:
        """Perform all the runs for one plan, including its follow-up plans.

        This plan's first run is queued before the next plan's first run.
        """
        task_status.started()
        untried = _Untried(first.plan)
        try:
            tests = await self._run_until_judged(first, untried, is_first=True)
            while (plan := untried.plan_after(first.plan)).tests:
                await self._run_until_judged(attrs.evolve(first, plan=plan), untried)
            await self._try_polled_writes(first, tests, untried)
        except trio.TooSlowError:
            self._result.coverage.stopped_by = Stop.TIME
            return
        failed = [test for test in tests.values() if test.report.has_failed]
        if first.plan.fault is KubeFault.RACE:
            await self._reviewer.find_flaky(first, failed)
        elif first.plan.fault is KubeFault.LAG:  # failing even with more time may indicate a bug
            impatient = [
                each for each in failed if first.suite.key_of(each.name) in first.row_state.impatient
            ]
            await self._reviewer.find_flaky(first, impatient)
        self._result.end_plan(first.plan)

    async def _run_until_judged(
        self, experiment: Experiment, untried: _Untried, *, is_first: bool = False
    ) -> Mapping[str, KubeHistory]:
        """Run a plan until no test is left open, and return the histories from its first run.

        A test without a verdict gets two more runs, and waits longer in each.  Raises
        :class:`trio.TooSlowError` when time runs out.
        """
        runs: list[Mapping[str, KubeHistory]] = []
        while experiment.plan.tests:
            # With a fixed port, confirmation runs go before the runs of other plans.
            async with (
                self._fixed_port_lock if experiment.suite.fault_free.fixed_ports else contextlib.nullcontext()
            ):
                with trio.fail_at(self._deadline):
                    if runs or not is_first:
                        experiment = await self._narrowed(experiment)
                    suite = experiment.suite
                    runs.append(await self._runner.play(suite, experiment.plan, suite.focus))
                self._count_passes(experiment, runs[-1], runs[0])
                untried.note(runs[-1])
                experiment = attrs.evolve(experiment, plan=await self._next_plan(experiment, runs[-1]))
        return runs[0]

    def _count_passes(
        self, experiment: Experiment, tests: Mapping[str, KubeHistory], first_run: Mapping[str, KubeHistory]
    ) -> None:
        for test in (test for test in tests.values() if not test.report.has_failed):
            self._result.count_hits(experiment.plan, test)
            has_failed_before = test.name in first_run and first_run[test.name].report.has_failed
            if has_failed_before and not experiment.plan.fault.fails_writes:
                experiment.row_state.impatient.add(experiment.suite.key_of(test.name))

    # -- controllers that poll

    async def _try_polled_writes(
        self, first: Experiment, tests: Mapping[str, KubeHistory], untried: _Untried
    ) -> None:
        """Fail the writes that a polling controller makes, and record those whose author stays unknown."""
        if self._result.has_bug(first.row_state) or not (unknown := _unknown_targets(first, tests)):
            return
        untried_first = sorted(
            first_of_each_signature(unknown), key=lambda each: each.signature not in untried
        )
        by_controller: set[WritePosition] = set()
        by_tests: set[WriteSignature] = set()
        for position in untried_first[:MAX_DUMPS]:
            with trio.fail_at(self._deadline):
                match await self._runner.is_by_controller(first.suite, position):
                    case True:
                        by_controller.add(position)
                    case False:
                        by_tests.add(position.signature)
        await self._fail_each(by_controller, first, untried)
        first.row_state.unknown_writes |= {
            each for each in unknown if each.signature in untried and each.signature not in by_tests
        }

    async def _fail_each(
        self, polled: AbstractSet[WritePosition], first: Experiment, untried: _Untried
    ) -> None:
        """Inject a failure into each write in ``polled``.

        This can take several runs.  If the controller ignores one error, the next write is not failed in the
        same run.
        """
        while polled and not self._result.has_bug(first.row_state):
            names = dict.fromkeys(sorted(each.test for each in polled), 0)
            plan = attrs.evolve(first.plan, failing=frozenset(), polled=frozenset(polled), tests=names)
            run = await self._run_until_judged(attrs.evolve(first, plan=plan), untried)
            if not (hit := polled & failed_positions(run.values())):
                return
            polled = polled - hit

    # -- tests without a verdict

    async def _narrowed(self, experiment: Experiment) -> Experiment:
        """Return an experiment that skips the tests that already have a verdict, if that saves time."""
        suite, plan = experiment.suite, experiment.plan
        # Skipping costs another fault-free run, so it must at least halve the number of tests.
        needs_most_tests = 2 * len(suite.with_needs(plan.tests)) > len(suite.fault_free.tests)
        if suite.is_short or needs_most_tests:
            return experiment
        narrow = await self._runner.narrow(suite, plan.tests)
        if narrow.tests.keys() != plan.tests.keys():
            return experiment
        return Experiment(
            narrow, attrs.evolve(plan, inputs=narrow.without_fault.inputs), experiment.row_state
        )

    async def _next_plan(self, experiment: Experiment, tests: Mapping[str, KubeHistory]) -> SuitePlan:
        """Evaluate a run, and return a plan for the tests that still have no verdict."""
        mistaken = {name: step.signature for name, test in tests.items() if (step := test.own_failed_write())}
        judged = {name: test for name, test in tests.items() if name not in mistaken}
        settled = await self._reviewer.judge(experiment, judged)
        again = await self._still_open(experiment, tests, {*settled, *mistaken}) | dict.fromkeys(mistaken, 0)
        assert again.keys() <= experiment.plan.tests.keys(), "a test with a verdict is never reopened"
        return attrs.evolve(
            experiment.plan, failing=experiment.plan.failing - {*mistaken.values()}, tests=again
        )

    async def _still_open(
        self, experiment: Experiment, tests: Mapping[str, KubeHistory], settled: Collection[str]
    ) -> dict[str, int]:
        """Return the tests to rerun, each with the first phase in which it must wait for delayed events."""
        result, suite, fault, again = self._result, experiment.suite, experiment.plan.fault, {}
        for name, waits_from in experiment.plan.tests.items():
            test = tests.get(name)
            if name in settled or suite.key_of(name) in result.aside:
                continue
            if test is None and tests:  # an earlier failure kept it from running
                again[name] = 0
            elif test is None:
                for row_state in result.row_states_of(experiment.plan):
                    row_state.doubts[suite.key_of(name)] = Doubt(f"{quoted(name)} did not run")
            elif not test.report.has_failed or fault.can_fail_correct_tests:
                pass
            elif waits_from:
                again[name] = last_phase(test, suite.tests[name]) if waits_from == NEVER else 0
            else:
                await self._reviewer.mark_inconclusive(experiment, test)
        if all(result.has_bug(row_state) for row_state in result.row_states_of(experiment.plan)):
            # The row has its verdict, so only a flaky test is still worth a run.
            return {
                name: 0
                for name in again.keys() & tests.keys()
                if flaky(tests[name], suite.tests[name], fault)
            }
        return again


class _Untried:
    """Tracks a plan's writes that no fault has hit yet.  Each phase allows only a few failures."""

    def __init__(self, plan: SuitePlan) -> None:
        self._tests: dict[WriteSignature, set[str]] = {each: set() for each in plan.failing}
        self._has_shrunk = False

    def __contains__(self, signature: WriteSignature) -> bool:
        return signature in self._tests

    def note(self, tests: Mapping[str, KubeHistory]) -> None:
        for name, step in ((name, step) for name, test in tests.items() for step in test.steps):
            if step.signature in self._tests and step.fault:
                del self._tests[step.signature]
                self._has_shrunk = True
            elif step.signature in self._tests and step.writer is Writer.CONTROLLER:
                self._tests[step.signature].add(name)

    def plan_after(self, plan: SuitePlan) -> SuitePlan:
        """Return a follow-up plan for the writes that no fault has hit yet.

        If the latest runs hit none of the remaining writes, the plan contains no tests, which ends the
        follow-ups.
        """
        names = set[str]().union(*self._tests.values()) if self._has_shrunk else ()
        self._has_shrunk = False
        return attrs.evolve(plan, failing=frozenset(self._tests), tests=dict.fromkeys(sorted(names), 0))


def _unknown_targets(first: Experiment, tests: Mapping[str, KubeHistory]) -> list[WritePosition]:
    """Return the writes in passing ``tests`` that were not failed because their author was unknown.

    The author must also be unknown in the fault-free run.  Otherwise the write was just late because the
    machine was busy.
    """
    usual = set(unknown_writes(first.suite.tests.values()))
    passed = [test for test in tests.values() if not test.report.has_failed]
    return [each for each in unknown_writes(passed) if each in usual and each.signature in first.plan.failing]


def _limits_of(suite: SuiteUnderTest, where: str) -> dict[str, str]:
    """Return notes that tell the user what limits the search in a package.

    Each note is a sentence split in two.  The key is its subject, such as "2 specs", and the value is the
    rest.
    """
    fault_free, lines = suite.fault_free, {}
    if suite.unreadable:
        lines[f"{counted(len(suite.unreadable), 'test')}{where}"] = _set_aside_unread(suite)
    if fault_free.skipped:
        lines[f"{counted(fault_free.skipped, 'spec')}{where}"] = (
            "can't be judged, because an earlier spec in the Ordered container fails"
        )
    if fault_free.is_cut_short:
        lines[f"The last tests{where}"] = "can't be judged, because several earlier ones crash the program"
    they = f"The tests{where}" if where or lines else "They"
    if not suite.tests:
        lines[they] = "get no faults, because none of them writes an object and passes"
    elif not suite.cached:
        lines[they] = "get no faults, because they have no controller with a cache"
    elif fault_free.fixed_ports:
        ports = " and ".join(map(str, sorted(fault_free.fixed_ports)))
        noun = "ports" if len(fault_free.fixed_ports) > 1 else "port"
        lines[they] = f"use the fixed {noun} {ports}, so runs can't overlap"
    return lines


def _set_aside_unread(suite: SuiteUnderTest) -> str:
    resources = ", ".join(sorted({resource for test in suite.unreadable for resource in test.unreadable}))
    return f"can't be judged, because the API server stores {resources} in an unknown format, such as CBOR"


def _why_no_test(suites: Sequence[SuiteUnderTest], replay: Replay | None) -> ExploreError:
    """Return an error explaining why no test is usable.  A usable test passes and writes a cached object."""
    fault_free, failing = suites[0].fault_free, [*each.failing for each in suites]
    if any(each.tests for each in suites):
        return ExploreError(f"no controller watches the objects that the tests write. {START_A_MANAGER}")
    for suite in (each for each in suites if each.unreadable):
        return ExploreError(f"the tests {_set_aside_unread(suite)}. Make it store JSON, without encryption.")
    if failing:
        shown = failing[:_SHOWN_FAILURES]
        lines = [line for test in shown for line in (quoted(test.name), *message_lines(test.report))]
        lines += [f"… and {len(failing) - len(shown)} more"] * (len(failing) > len(shown))
        headline = f"{counted(len(failing), 'test')} failed without a fault"
        error = known_error(shown[0].report.message) or shown[0].report.text
        return ProgramError(quoting(headline, error, quoted(shown[0].name)), lines)
    if not fault_free.tests:
        return failure("no test started", fault_free.last_lines, fault_free.api_server_log)
    if replay and replay.test not in fault_free.tests:
        close = "".join(
            f"; did you mean {quoted(name)}?"
            for name in difflib.get_close_matches(replay.test, fault_free.tests, 1)
        )
        return ExploreError(
            f"--replay names {quoted(replay.test)}, but {replay.package} has no such test{close}"
        )
    return ExploreError(f"no test writes an object. {START_A_MANAGER}")

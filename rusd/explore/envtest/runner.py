"""Executes a search's runs, with limited concurrency and as few tests per run as possible."""

import contextlib
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

import attrs
import trio

from rusd.explore.envtest.arguments import without
from rusd.explore.envtest.flaky import lost_write_race
from rusd.explore.envtest.history import KubeHistory
from rusd.explore.envtest.plan import Replay, SuitePlan, WritePosition
from rusd.explore.envtest.polling import MAX_DUMPS, doubtful_inputs, first_of_each_signature
from rusd.explore.envtest.suite import Package, SuiteCommand, SuiteRun
from rusd.explore.envtest.suite_under_test import SuiteUnderTest, is_alike
from rusd.explore.schedules.coverage import Coverage

_ATTEMPTS = 2
"""The number of times that a run is started before it counts as failed.

envtest can fail to start if another process grabs the port it chose.
"""
_MAX_CRASHES = 3
"""The maximum number of tests that are skipped because they crash the program without a fault.

Each one costs another run of the suite.  After one more crash, the later tests are not judged.
"""
_FIRST_RUN_SECONDS = 3600.0
"""The time limit for a run of a suite whose duration is not known yet.  This is Ginkgo's own limit."""
_RUN_ALLOWANCE_SECONDS = 600
"""The fixed part of the time limit for later runs, which covers envtest's startup and the pauses."""
_MAX_SLOWDOWN_FACTOR = 20
"""The rest of that limit, as a multiple of the suite's duration without faults.

A suite with many writes needs it, because a lag can stretch each window from 0.2 s to several seconds.
"""


@attrs.frozen
class ControlRun:
    """The history of one test in a second fault-free run.

    ``focus`` lists the tests that were selected for that run.
    """

    history: KubeHistory
    focus: Sequence[str]


class SuiteRunner:
    """Runs the tests of ``command``, with up to ``jobs`` concurrent runs, and counts them in ``coverage``."""

    def __init__(self, command: SuiteCommand, jobs: int, coverage: Coverage) -> None:
        self._command, self._coverage = command, coverage
        self._jobs = trio.CapacityLimiter(jobs)
        self._fixed_ports = trio.Lock()
        self._controls: dict[object, ControlRun] = {}
        self._authors: dict[tuple[str, WritePosition], bool | None] = {}  # by package name and position
        self._asking: defaultdict[object, trio.Lock] = defaultdict(trio.Lock)  # avoids duplicate runs
        self._fault_free_plans: defaultdict[str, SuitePlan] = defaultdict(SuitePlan)

    async def learn(self, package: Package, replay: Replay | None) -> SuiteUnderTest:
        """Run a package's tests without faults, to learn their normal behaviour.

        For a ``replay``, only its test is run, unless that depends on the others.
        """
        suite = await self._run_fault_free(package, replay)
        doubtful = first_of_each_signature(doubtful_inputs(suite.tests.values(), suite.cached))
        polled = [each for each in doubtful[:MAX_DUMPS] if await self.is_by_controller(suite, each)]
        if not polled:
            return suite
        self._fault_free_plans[package.name] = SuitePlan(
            reactions=frozenset(each.signature for each in polled)
        )
        return await self._run_fault_free(package, replay)

    async def _run_fault_free(self, package: Package, replay: Replay | None) -> SuiteUnderTest:
        plan = self._fault_free_plans[package.name]
        chosen = [replay.test] if replay else None
        if chosen and not (replay and replay.needs_others):
            alone = SuiteUnderTest(package, await self._run(package, plan, chosen), chosen, chosen)
            if alone.tests or any(map(lost_write_race, alone.failing)):
                return alone
        crashed: dict[str, KubeHistory] = {}
        fault_free = await self._run(package, plan, ())
        for _ in range(_MAX_CRASHES):
            if test := next((each for each in fault_free.tests.values() if each.report.has_crashed), None):
                crashed[test.name] = test
                package = attrs.evolve(package, arguments=without(package.arguments, test.name))
                fault_free = await self._run(package, plan, ())
        is_cut_short = any(each.report.has_crashed for each in fault_free.tests.values())
        fault_free = attrs.evolve(
            fault_free, tests={**fault_free.tests, **crashed}, is_cut_short=is_cut_short
        )
        return SuiteUnderTest(package, fault_free, (), chosen)

    async def narrow(self, suite: SuiteUnderTest, names: Collection[str]) -> SuiteUnderTest:
        """Return a smaller suite for the tests in ``names``, after running them again without faults.

        The tests that they depend on are run too.  A test is dropped if it behaves differently in this run.
        """
        focus = suite.with_needs(names)
        fault_free = await self._run_again(suite, self._fault_free_plans[suite.package.name], focus)
        alike = [
            name
            for name in names
            if name in fault_free.tests and is_alike(fault_free.tests[name], suite.tests[name])
        ]
        fault_free = attrs.evolve(fault_free, fixed_ports=suite.fault_free.fixed_ports)
        return SuiteUnderTest(suite.package, fault_free, focus, alike)

    async def control(
        self, suite: SuiteUnderTest, name: str, pause_after: int = 0, pause_seconds: float = 0.0
    ) -> ControlRun:
        """Run one test again without a fault, and return that control run.

        The test is blocked for ``pause_seconds`` in the phase ``pause_after``.  It is first run with only the
        tests that it appears to depend on, which is faster.  If it behaves differently that way, it is run
        with the whole suite.
        """
        plan = attrs.evolve(
            suite.without_fault, tests={name: 0}, pause_after=pause_after, pause_seconds=pause_seconds
        )
        key = suite, name, pause_after, pause_seconds
        async with self._asking[key]:
            if key not in self._controls:
                focus: Sequence[str] = suite.with_needs([name])
                history = (await self.play(suite, plan, focus)).get(name)
                if not (history and is_alike(history, suite.tests[name])):
                    focus = suite.focus
                    history = (await self.play(suite, plan, focus)).get(name)
                self._controls[key] = ControlRun(history or KubeHistory.not_run(name), focus)
        return self._controls[key]

    async def is_by_controller(self, suite: SuiteUnderTest, position: WritePosition) -> bool | None:
        """Use a goroutine dump to find out whether a controller sends this write.  None means unknown."""
        key = suite.package.name, position
        async with self._asking[key]:
            if key not in self._authors:
                plan = attrs.evolve(suite.without_fault, tests={position.test: 0}, dumps_at=position)
                test = (await self.play(suite, plan, suite.with_needs([position.test]))).get(position.test)
                self._authors[key] = test.report.is_controller_writing if test else None
        return self._authors[key]

    async def play(
        self, suite: SuiteUnderTest, plan: SuitePlan, focus: Sequence[str]
    ) -> Mapping[str, KubeHistory]:
        """Execute ``plan``, and return a history for each planned test that actually ran."""
        run = await self._run_again(suite, plan, focus)
        # A read-only test checks the results of the previous test, so attribute its failure to that test.
        writer = None
        for name, test in run.tests.items():
            usual = suite.fault_free.tests.get(name)
            if usual is None or usual.inputs:
                writer = test.report
            elif writer and test.report.has_failed and not (usual.report.has_failed or writer.has_failed):
                writer.has_failed = writer.is_checked_later = True
                writer.message, writer.failed_at = test.report.message, test.report.failed_at
        return {name: test for name, test in run.tests.items() if name in plan.tests}

    async def _run_again(self, suite: SuiteUnderTest, plan: SuitePlan, focus: Sequence[str]) -> SuiteRun:
        async with self._fixed_ports if suite.fault_free.fixed_ports else contextlib.nullcontext():
            return await self._run(
                suite.package, plan, focus, _RUN_ALLOWANCE_SECONDS + _MAX_SLOWDOWN_FACTOR * suite.seconds
            )

    async def _run(
        self, package: Package, plan: SuitePlan, focus: Sequence[str], seconds: float = _FIRST_RUN_SECONDS
    ) -> SuiteRun:
        async with self._jobs:
            for _ in range(_ATTEMPTS):
                began = trio.current_time()
                run = await self._command.run(package, plan, focus, seconds)
                self._coverage.runs += 1
                if run.tests or run.has_started:
                    break
        return attrs.evolve(run, seconds=trio.current_time() - began)

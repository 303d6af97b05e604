"""Chooses the runs of an envtest suite.

A run has one kind of fault, at many writes of many tests.  A *round* tries all faults on some of the tests.
A long suite has several rounds, so that its first rows appear early.
"""

from __future__ import annotations

import difflib
import itertools
import math
from collections.abc import Collection, Mapping, Sequence

import attrs
import trio

from rusd.explore.envtest.flaky import flaky, meets_write
from rusd.explore.envtest.history import KubeHistory, Writer
from rusd.explore.envtest.plan import FLAGS, NEVER, KubeFault, Replay, Settings, SuitePlan
from rusd.explore.envtest.result import Doubt, RowState, SuiteResult, quoted
from rusd.explore.envtest.review import Experiment, RunReviewer
from rusd.explore.envtest.rules import last_phase, plural
from rusd.explore.envtest.runner import SuiteRunner
from rusd.explore.envtest.signature import WriteSignature
from rusd.explore.envtest.sources import START_A_MANAGER
from rusd.explore.envtest.story import message_lines
from rusd.explore.envtest.subject import SHORT_SECONDS, Subject
from rusd.explore.envtest.suite import Suite
from rusd.explore.options import ExploreError, ProgramError, output_lines
from rusd.explore.schedules.coverage import Stop, count

_SHOWN_FAILURES = 3


class SuiteSearch:
    """Fills ``result``, which prints each line of the table as soon as it is known."""

    def __init__(self, suite: Suite, settings: Settings, result: SuiteResult) -> None:
        self._suite, self._settings, self._result = suite, settings, result
        self._scope = trio.CancelScope()
        self._runner = SuiteRunner(suite, settings.jobs, result.coverage)
        self._reviewer = RunReviewer(self._runner, settings, result, self._scope)
        self._deadline = math.inf

    async def run(self) -> None:
        """Search.  Raises :class:`ExploreError`, perhaps in a group, if nothing can be judged."""
        began = trio.current_time()
        subjects = await self._learn()
        try:
            with self._scope:
                for subject in subjects:
                    await self._reviewer.sort_out_failing(subject)
                if cached := [each for each in subjects if each.cached]:
                    self._make_table(cached)
                    await self._play_rounds(cached)
                elif not self._result.flaky:
                    raise _why_no_test(subjects, self._settings.replay)
        finally:
            self._result.seconds = trio.current_time() - began
            self._result.end_table()

    # -- the run without a fault

    async def _learn(self) -> list[Subject]:
        replay = self._settings.replay
        packages = await self._suite.find_packages(replay.package if replay else None)
        began = trio.current_time()
        subjects = [await self._runner.learn(package, replay) for package in packages]
        if not any(each.cached or any(map(meets_write, each.failing)) for each in subjects):
            raise _why_no_test(subjects, replay)
        writes = (step for each in subjects for test in each.plain.tests.values() for step in test.writes())
        kinds = count(len({step.resource for step in writes}), "kind")
        took = "" if replay else f", and take {trio.current_time() - began:.0f} s"
        lines = {"Your tests": f"write {kinds} of object{took}"}
        if status := self._suite.status:
            lines["The command"] = f"ends with status {status}, so it may not have reached each package"
        for each in subjects:
            lines |= _limits_of(each, f" in {each.package.name}" if subjects[1:] else "")
        self._result.begin_table(lines)
        return subjects

    def _make_table(self, subjects: Sequence[Subject]) -> None:
        result, replay = self._result, self._settings.replay
        result.allowed_faults = [replay.fault.flag] if replay else self._settings.faults
        for flag in result.allowed_faults:
            if flag != KubeFault.LAG:
                result.row_states[flag] = RowState(flag, FLAGS[flag].heading)
                continue
            for subject in subjects:
                for resource in subject.cached:
                    if replay is None or replay.resource == resource:
                        title = f"the cache of {plural(subject.kinds[resource])} lags"
                        result.row_states[resource] = RowState(flag, title, resource)
        if replay and not result.row_states:
            raise ExploreError(f"--replay names {replay.resource}, but {quoted(replay.test)} writes none now")
        result.coverage.rows = len(result.row_states)
        result.coverage.tests = sum(len(each.tests) for each in subjects)

    # -- rounds

    async def _play_rounds(self, subjects: Sequence[Subject]) -> None:
        self._deadline = trio.current_time() + self._settings.seconds
        early = () if self._settings.replay else itertools.zip_longest(*map(Subject.early_rounds, subjects))
        for choices in early:
            if self._is_time_up():
                return
            began = trio.current_time()
            pairs = zip(subjects, choices, strict=True)
            parts = [await self._runner.narrow(subject, names) for subject, names in pairs if names]
            self._deadline += trio.current_time() - began  # --duration is for the faults
            await self._play_round(parts)
        if not self._is_time_up():
            await self._play_round(subjects)

    def _is_time_up(self) -> bool:
        if trio.current_time() >= self._deadline:
            self._result.coverage.stopped_by = Stop.TIME
        return self._result.coverage.stopped_by is Stop.TIME

    async def _play_round(self, subjects: Sequence[Subject]) -> None:
        plans = [(each, plan) for each in subjects for plan in each.plans() if self._is_wanted(plan)]
        self._result.begin_round(sum(len(each.tests) for each in subjects), [plan for _, plan in plans])
        async with trio.open_nursery() as nursery:
            for subject, plan in plans:
                experiment = Experiment(subject, plan, self._result.row_states_of(plan)[0])
                if subject.plain.fixed_ports:  # runs take turns anyway, so finish one row before the next
                    await self._try(experiment)
                else:
                    nursery.start_soon(self._try, experiment)
                    await trio.lowlevel.checkpoint()  # so that they begin in this order

    def _is_wanted(self, plan: SuitePlan) -> bool:
        replay = self._settings.replay
        return (replay is None or plan.fault is replay.fault) and bool(self._result.row_states_of(plan))

    # -- one plan

    async def _try(self, first: Experiment) -> None:
        """Try a plan.  Tests without a verdict get two more runs, in which they wait ever more."""
        experiment, untried = first, _Untried(first.plan)
        failed_first: dict[str, KubeHistory] = {}
        while experiment.plan.tests:
            tests = None
            with trio.move_on_at(self._deadline):
                experiment = experiment if experiment is first else await self._narrowed(experiment)
                tests = await self._runner.play(experiment.subject, experiment.plan, experiment.subject.focus)
            if tests is None:
                self._result.coverage.stopped_by = Stop.TIME
                return
            if experiment is first:
                failed_first = {name: test for name, test in tests.items() if test.report.has_failed}
            for test in (test for test in tests.values() if not test.report.has_failed):
                self._result.count_hits(experiment.plan, test)
                if test.name in failed_first and not experiment.plan.fault.fails_writes:
                    experiment.row_state.impatient.add(experiment.subject.key_of(test.name))
            untried.note(tests)
            plan = await self._next_plan(experiment, tests)
            # The untried writes may be in tests that a narrowed run has left out.
            experiment = (
                attrs.evolve(experiment, plan=plan)
                if plan.tests
                else attrs.evolve(first, plan=untried.plan_after(first.plan))
            )
        if first.plan.fault is KubeFault.RACE:
            await self._reviewer.find_flaky(first, failed_first.values())
        elif first.plan.fault is KubeFault.LAG:  # a test that fails even with more time may have met a bug
            passed = [
                name for name in failed_first if first.subject.key_of(name) in first.row_state.impatient
            ]
            await self._reviewer.find_flaky(first, [failed_first[name] for name in passed])
        self._result.end_plan(first.plan)

    async def _narrowed(self, experiment: Experiment) -> Experiment:
        """Return an experiment whose runs leave out the tests that have their verdict, if that saves time."""
        subject, plan = experiment.subject, experiment.plan
        is_most = 2 * len(subject.with_needs(plan.tests)) > len(subject.plain.tests)
        if subject.seconds <= SHORT_SECONDS or is_most:
            return experiment
        narrow = await self._runner.narrow(subject, plan.tests)
        if narrow.tests.keys() != plan.tests.keys():
            return experiment
        return Experiment(
            narrow, attrs.evolve(plan, inputs=narrow.without_fault.inputs), experiment.row_state
        )

    async def _next_plan(self, experiment: Experiment, tests: Mapping[str, KubeHistory]) -> SuitePlan:
        """Judge a run, and return the plan for the tests that it leaves without a verdict."""
        mistaken = {name: step.signature for name, test in tests.items() if (step := test.own_failed_write())}
        judged = {name: test for name, test in tests.items() if name not in mistaken}
        settled = await self._reviewer.judge(experiment, judged)
        again = await self._still_open(experiment, tests, {*settled, *mistaken}) | dict.fromkeys(mistaken, 0)
        return attrs.evolve(
            experiment.plan, failing=experiment.plan.failing - {*mistaken.values()}, tests=again
        )

    async def _still_open(
        self, experiment: Experiment, tests: Mapping[str, KubeHistory], settled: Collection[str]
    ) -> dict[str, int]:
        """Return the tests to run again, each with the write from which on it waits for late events."""
        result, subject, fault, again = self._result, experiment.subject, experiment.plan.fault, {}
        for name, waits_from in experiment.plan.tests.items():
            test = tests.get(name)
            if name in settled or subject.key_of(name) in result.aside:
                continue
            if test is None and tests:  # an earlier failure has kept it from running
                again[name] = 0
            elif test is None:
                for row_state in result.row_states_of(experiment.plan):
                    row_state.doubts[subject.key_of(name)] = Doubt(f"{quoted(name)} has not run")
            elif not test.report.has_failed or fault.upsets_tests:
                pass
            elif waits_from:
                again[name] = last_phase(test, subject.tests[name]) if waits_from == NEVER else 0
            else:
                await self._reviewer.ask(experiment, test)
        if all(result.has_bug(row_state) for row_state in result.row_states_of(experiment.plan)):
            # The row has its verdict, so only a flaky test is still worth a run.
            return {
                name: 0
                for name in again.keys() & tests.keys()
                if flaky(tests[name], subject.tests[name], fault)
            }
        return again


class _Untried:
    """The writes of a plan that no fault has met yet, because a phase has only room for a few failures."""

    def __init__(self, plan: SuitePlan) -> None:
        self._tests: dict[WriteSignature, set[str]] = {each: set() for each in plan.failing}
        self._has_shrunk = False

    def note(self, tests: Mapping[str, KubeHistory]) -> None:
        for name, step in ((name, step) for name, test in tests.items() for step in test.steps):
            if step.signature in self._tests and step.fault:
                del self._tests[step.signature]
                self._has_shrunk = True
            elif step.signature in self._tests and step.writer is Writer.CONTROLLER:
                self._tests[step.signature].add(name)

    def plan_after(self, plan: SuitePlan) -> SuitePlan:
        """Return a plan for these writes.  It has no tests if the runs since the last such plan met none."""
        names = set[str]().union(*self._tests.values()) if self._has_shrunk else ()
        self._has_shrunk = False
        return attrs.evolve(plan, failing=frozenset(self._tests), tests=dict.fromkeys(sorted(names), 0))


def _limits_of(subject: Subject, where: str) -> dict[str, str]:
    """Return sentences about the tests of a package, each divided into its first words and the rest."""
    plain, lines = subject.plain, {}
    if subject.unreadable:
        lines[f"{count(len(subject.unreadable), 'test')}{where}"] = _set_aside_unread(subject)
    if plain.skipped:
        lines[f"{count(plain.skipped, 'spec')}{where}"] = (
            "can't be judged, because an earlier one of the Ordered container fails"
        )
    if plain.is_cut_short:
        lines[f"The last tests{where}"] = "can't be judged, because several earlier ones crash the program"
    they = f"The tests{where}" if where or lines else "They"
    if not subject.tests:
        lines[they] = "meet no fault, because none of them writes an object and passes"
    elif not subject.cached:
        lines[they] = "meet no fault, because they have no controller with a cache"
    elif plain.fixed_ports:
        lines[they] = f"use the fixed port {min(plain.fixed_ports)}, so only one run is made at a time"
    return lines


def _set_aside_unread(subject: Subject) -> str:
    resources = ", ".join(sorted({resource for test in subject.unreadable for resource in test.unreadable}))
    return f"can't be judged, because the API server stores {resources} in an unknown form, such as CBOR"


def _why_no_test(subjects: Sequence[Subject], replay: Replay | None) -> ExploreError:
    """Return the error for a search in which no test passes and writes an object that a cache has."""
    plain, failing = subjects[0].plain, [test for each in subjects for test in each.failing]
    advice = "The explorer runs only the test program, so start the services that it needs first."
    if any(each.tests for each in subjects):
        return ExploreError(f"no controller watches the objects that the tests write. {START_A_MANAGER}")
    for subject in (each for each in subjects if each.unreadable):
        return ExploreError(f"the tests {_set_aside_unread(subject)}. Let it store JSON, without encryption.")
    if failing:
        shown = failing[:_SHOWN_FAILURES]
        lines = [line for test in shown for line in (quoted(test.name), *message_lines(test.report))]
        return ProgramError(f"{count(len(failing), 'test')} failed without a fault", lines, advice)
    if not plain.tests:
        return ProgramError("no test has begun", output_lines("tests", plain.last_lines), advice)
    if replay and replay.test not in plain.tests:
        close = "".join(
            f"; did you mean {quoted(name)}?"
            for name in difflib.get_close_matches(replay.test, plain.tests, 1)
        )
        return ExploreError(
            f"--replay names {quoted(replay.test)}, but {replay.package} has no such test{close}"
        )
    return ExploreError(f"no test writes an object. {START_A_MANAGER}")

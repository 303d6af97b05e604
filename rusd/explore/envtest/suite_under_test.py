"""Derives the fault plans and rounds from a fault-free run of the tests.  Sans-IO."""

import itertools
from collections.abc import Collection, Iterator, Mapping, Sequence

import attrs

from rusd.control.kubernetes import ROOT
from rusd.explore.envtest.history import KubeHistory, Writer
from rusd.explore.envtest.plan import NEVER, QUIET_SECONDS, KubeFault, Race, SuitePlan, TestKey
from rusd.explore.envtest.signature import Verb, WriteSignature
from rusd.explore.envtest.suite import Package, SuiteRun

_SHORT_SECONDS = 40.0
"""A suite shorter than this is not split up, because each run also has to start an API server."""

_FIRST_ROUND_SECONDS = 15.0
"""How long the tests of a long suite's first round may take without faults."""
_SHARE_WITH_FIXED_PORT = 0.5
"""The factor for ``_SHORT_SECONDS`` and ``_FIRST_ROUND_SECONDS`` if a suite uses a fixed port.

Such a suite's runs can't overlap, so even a suite of 40 s can need over four minutes for one run of each row
in the report.
"""
_GROWTH = 4
"""Each round is this many times as long as the previous one."""
_MAX_FOCUSED = 100
"""The maximum number of tests in an early round, because their names must fit into one argument."""
_TIMER_SECONDS = 5.0
"""The maximum time that a test is blocked to wait for a controller's timer.

A controller that writes a few seconds late needs this, because a write outside a window can be failed only
after a goroutine dump.
"""
_RACE_SECONDS = 2.0
"""A test that sleeps for this long before its update has given its controller enough time."""
_SPARE_SECONDS = 0.4
"""How much longer a racing write is held than the test needed to reach its update without a fault."""


class SuiteUnderTest:
    """The tests to explore in one package, and how they behaved in a fault-free run.

    ``focus`` lists the tests selected for that run, or is empty if all were.  Every test that passes and
    writes an object is explored, unless ``chosen`` narrows the selection.
    """

    def __init__(
        self,
        package: Package,
        fault_free: SuiteRun,
        focus: Sequence[str],
        chosen: Collection[str] | None = None,
    ) -> None:
        self.package, self.fault_free, self.focus = package, fault_free, focus
        wanted = {name: test for name, test in fault_free.tests.items() if chosen is None or name in chosen}
        self.failing = [test for test in wanted.values() if test.report.has_failed]
        self.unreadable = [test for test in wanted.values() if test.unreadable and not test.report.has_failed]
        """The tests with undecodable writes, which make every write's author uncertain."""
        left_out = [*self.failing, *self.unreadable]
        self.tests = {name: test for name, test in wanted.items() if test.inputs and test not in left_out}
        self.writes = [*test.writes() for test in self.tests.values()]
        self.kinds = {step.resource: step.kind for step in self.writes}
        self.cached = [resource for resource in self.kinds if resource in fault_free.watched]
        self._made = {
            name: {step.key for step in test.writes() if step.verb is Verb.CREATE}
            for name, test in fault_free.tests.items()
        }
        self._seconds = _durations(fault_free.tests)
        self.seconds = sum(self._seconds.values())
        """How long a run takes, excluding envtest's startup."""
        self.without_fault = SuitePlan(
            inputs={name: test.inputs for name, test in fault_free.tests.items()},
            reacted_to=frozenset(
                phase[0].signature
                for test in self.tests.values()
                for phase in test.phases[1:]
                if any(step.is_write for step in phase[1:])
            ),
            timers={
                (name, number): step.time - phase[0].time + QUIET_SECONDS
                for name, test in self.tests.items()
                for number, phase in enumerate(test.phases)
                for step in phase
                if step.is_write and step.writer is Writer.UNKNOWN and not step.is_idle
                if step.time - phase[0].time < _TIMER_SECONDS
            },
            reactions=frozenset(step.signature for step in self.writes if step.writer is not Writer.TEST),
        )

    @property
    def is_short(self) -> bool:
        """Whether the suite is so short that running a subset would save little time."""
        return self.seconds <= _SHORT_SECONDS * self._share

    @property
    def _share(self) -> float:
        return _SHARE_WITH_FIXED_PORT if self.fault_free.fixed_ports else 1

    def key_of(self, test: str) -> TestKey:
        """Return a key for ``test`` that is unique across packages."""
        return self.package.name, test

    def plans(self) -> Iterator[SuitePlan]:
        """Yield the plans for one round.  Within a table row, the plan that finds more bugs comes first."""
        reactions = self.without_fault.reactions
        if updates := frozenset(each for each in reactions if each.verb is Verb.UPDATE):
            yield self._failing_plan(KubeFault.CONFLICT, updates)
        if reactions:
            yield self._failing_plan(KubeFault.LOST, reactions)
            yield self._failing_plan(KubeFault.APPLIED, reactions)
        for resource in self.cached:
            yield self._late_plan(KubeFault.LAG, [resource])
        if self.cached:
            yield self._late_plan(KubeFault.RELIST, self.cached)
            yield self._late_plan(KubeFault.ECHO, self.cached, waits_from=0)
        if races := dict(race for test in self.tests.values() for race in _races(test)):
            tests = {race.test: 0 for race in races}
            yield attrs.evolve(self.without_fault, fault=KubeFault.RACE, races=races, tests=tests)

    def _failing_plan(self, fault: KubeFault, failing: frozenset[WriteSignature]) -> SuitePlan:
        return attrs.evolve(
            self.without_fault, fault=fault, failing=failing, tests=dict.fromkeys(self.tests, 0)
        )

    def _late_plan(self, fault: KubeFault, resources: Collection[str], waits_from: int = NEVER) -> SuitePlan:
        tests = dict.fromkeys(self.tests, waits_from)
        return attrs.evolve(self.without_fault, fault=fault, late_resources=frozenset(resources), tests=tests)

    def early_rounds(self) -> Iterator[list[str]]:
        """Yield the tests for increasingly long rounds, preferring tests with many new kinds of writes.

        These rounds only provide early results.  A final round runs all tests, because a later test may check
        an earlier one's results.
        """
        if self.is_short:
            return
        left = {name: {step.signature for step in test.writes()} for name, test in self.tests.items()}
        costs = {name: sum(self._seconds[each] for each in self.with_needs([name])) for name in left}
        seen: set[WriteSignature] = set()
        seconds = _FIRST_ROUND_SECONDS * self._share
        while self.seconds > 2 * seconds:
            chosen: list[str] = []
            room = seconds
            while len(chosen) < _MAX_FOCUSED and (fitting := [name for name in left if costs[name] <= room]):
                chosen.append(name := max(fitting, key=lambda each: (len(left[each] - seen), -costs[each])))
                seen |= left.pop(name)
                room -= costs[name]
            if chosen:
                yield chosen
            seconds *= _GROWTH

    def with_needs(self, names: Collection[str]) -> list[str]:
        """Return the tests in ``names`` plus their apparent dependencies, in suite order.

        A test depends on the test that created its objects or their namespace.  A read-only test that follows
        is included too, because it may check the results.
        """
        tests, needed, keys = self.fault_free.tests, set(names), set[str]()
        for name in reversed(list(tests)):
            if name in needed or not self._made[name].isdisjoint(keys):
                needed.add(name)
                keys = (keys | _keys_used(tests[name])) - self._made[name]
        for before, name in itertools.pairwise(tests):
            if before in needed and not tests[name].inputs:
                needed.add(name)
        return [name for name in tests if name in needed]


def is_alike(alone: KubeHistory, among_others: KubeHistory) -> bool:
    """Return whether a test passes when run alone, and makes the same writes as among the other tests.

    Extra writes at the end are allowed, because its clean-up may add some.
    """
    return not alone.report.has_failed and alone.inputs[: len(among_others.inputs)] == among_others.inputs


def _keys_used(test: KubeHistory) -> set[str]:
    namespaces = {step.content["metadata"].get("namespace") for step in test.writes()}
    return {step.key for step in test.writes()} | {f"{ROOT}namespaces/{name}" for name in namespaces}


def _durations(tests: Mapping[str, KubeHistory]) -> dict[str, float]:
    """Return each test's duration, measured from the previous test's last step to its own last step."""
    seconds, last = dict.fromkeys(tests, 0.0), None
    for name, test in tests.items():
        if test.steps:
            seconds[name] = max(0.0, test.steps[-1].time - (last or test.steps[0]).time)
            last = test.steps[-1]
    return seconds


def _races(test: KubeHistory) -> Iterator[tuple[Race, float]]:
    """Yield the controller's updates that could race with the test's next update of the same object.

    Each is paired with the number of seconds that the test needs to reach its own update if it doesn't wait
    for the controller.  An update whose author is unknown is treated as the test's, because a test that sets
    a status looks like a controller.
    """
    latest: dict[str, Race | None] = {}
    for number, phase in enumerate(test.phases):
        earlier: list[WriteSignature] = []
        for step in (step for step in phase if step.is_write):
            is_update = step.verb is Verb.UPDATE
            race = latest.get(step.key) if step.writer is not Writer.CONTROLLER and is_update else None
            if race and 0 <= (seconds := step.time - test.resumed_at(race.phase)) < _RACE_SECONDS:
                yield race, seconds + _SPARE_SECONDS
            latest[step.key] = None
            if step.writer is Writer.CONTROLLER and is_update:
                latest[step.key] = Race(test.name, number, step.signature, earlier.count(step.signature))
                earlier.append(step.signature)

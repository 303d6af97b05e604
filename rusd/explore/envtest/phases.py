"""Tracks the current test and phase, for all parts of the :mod:`.interceptor`.  Sans-IO."""

from collections import Counter
from collections.abc import Callable

import attrs

from rusd.explore.envtest.history import LOOP_WRITES, KubeStep, Writer, leaves
from rusd.explore.envtest.plan import KubeFault, SuitePlan, WritePosition
from rusd.explore.envtest.signature import Verb, WriteSignature

_MAX_RECORDED = 4 * LOOP_WRITES
"""The maximum number of recorded writes to the same fields in one phase.

This keeps a busy loop from flooding the history.  Below ``LOOP_WRITES``, the rules would never see a loop
that increments a counter.
"""


@attrs.define(eq=False)
class Phase:
    """Statistics on one phase, which lasts from one write by the test until its next.

    ``number`` is how many writes the test has made so far, and ``cause`` is the signature of the latest one.
    """

    number: int = 0
    cause: WriteSignature | None = None
    states: set[int] = attrs.Factory(set)
    """Hashes of the states that objects had before the controller changed them."""
    repeats: Counter[tuple[str, ...]] = attrs.Factory(Counter)
    idle_writes: Counter[tuple[str, WriteSignature]] = attrs.Factory(Counter)
    updates: Counter[WriteSignature] = attrs.Factory(Counter)
    """The number of updates by the controller, per signature."""
    written: dict[str, KubeStep] = attrs.Factory(dict)
    """The controller's latest write to each key."""

    def repeats_itself(self, write: KubeStep) -> bool:
        """Return whether ``write``, which must already be counted, may be an iteration of a loop."""
        return write.is_idle or self.repeats[_loop_of(write)] > 1


class CurrentTest:
    """The test that writes are currently attributed to.

    ``record`` is called with the test's name and each step.  ``running_test`` returns the test that the
    program is executing.  That may already be the next test, while the controller is still reacting to this
    one.
    """

    def __init__(
        self,
        plan: SuitePlan,
        running_test: Callable[[], str],
        record: Callable[[str, KubeStep], None],
        clock: Callable[[], float],
    ) -> None:
        self._plan, self._record = plan, record
        self.running_test, self.now = running_test, clock
        self.name = ""
        self.phase = Phase()
        self._looping: set[tuple[str, WriteSignature]] = set()  # (object key, signature) pairs
        self._progressed: set[str] = set()  # the keys that made progress in this test
        self._unreadable: set[tuple[str, str]] = set()  # (test, resource) pairs

    @property
    def has_ended(self) -> bool:
        return self.running_test() != self.name

    @property
    def is_in_plan(self) -> bool:
        return self.name in self._plan.tests

    @property
    def gets_fault(self) -> bool:
        return self.is_in_plan and not self.has_ended

    @property
    def waits_for_late_events(self) -> bool:
        return self.phase.number >= self._plan.tests.get(self.name, 0)

    def position_of(self, write: KubeStep) -> WritePosition:
        """Return the position (test, phase and signature) of a write made while the test is not blocked."""
        return WritePosition(self.name, self.phase.number, write.signature)

    def move_on_to(self, name: str) -> None:
        """End the current test and start the next one."""
        self.note(Verb.END)
        self.name, self.phase, self._progressed = name, Phase(), set()

    def begin_phase(self, write: KubeStep) -> None:
        """Start a new phase, because the test made ``write``."""
        self.phase = Phase(self.phase.number + 1, write.signature)

    def record(self, step: KubeStep) -> None:
        """Add a step to the test's history."""
        self._record(self.name, step)

    def note(
        self, verb: Verb, resource: str = "", fault: KubeFault = KubeFault.NONE, events: int = 0
    ) -> None:
        """Record a step other than a write."""
        self.record(KubeStep(self.now(), verb, resource, fault=fault, events=events))

    def note_unreadable(self, resource: str) -> None:
        """Record that an object can't be decoded, once per test and resource."""
        if (self.name, resource) not in self._unreadable:
            self._unreadable.add((self.name, resource))
            self.note(Verb.UNREADABLE, resource)

    def count(self, write: KubeStep) -> KubeStep:
        """Record a write, and return a copy of it with ``is_idle`` filled in.

        That field says whether the write only repeats an earlier state of the object.
        """
        phase, loop = self.phase, _loop_of(write)
        before, after = (hash((write.key, *sorted(leaves(each)))) for each in (write.old, write.new))
        if write.writer is not Writer.TEST:
            phase.states.add(before)
        write = attrs.evolve(write, is_idle=after in phase.states)
        if not write.is_idle:
            self._progressed.add(write.key)
        if write.writer is Writer.CONTROLLER:
            phase.written[write.key] = write
            phase.updates[write.signature] += write.verb is Verb.UPDATE
        phase.repeats[loop] += 1
        phase.idle_writes[write.key, write.signature] += write.is_idle
        if max(phase.repeats[loop], phase.idle_writes[write.key, write.signature]) >= LOOP_WRITES:
            self._looping.add((write.key, write.signature))
        if phase.repeats[loop] <= _MAX_RECORDED:
            self.record(write)
        return write

    def is_endless(self, write: KubeStep) -> bool:
        """Return whether a controller is repeating this write in a loop."""
        return (write.key, write.signature) in self._looping

    def is_work_for_test(self, write: KubeStep) -> bool:
        """Return whether the test should wait for the controller's reaction to ``write``.

        For example, it need not wait for a heartbeat on an object from an earlier test.
        """
        return bool(self.name) and write.key in self._progressed and not self.is_endless(write)


def _loop_of(write: KubeStep) -> tuple[str, ...]:
    """Return a key that is the same for every iteration of a write loop."""
    prefix = write.verb is Verb.CREATE and write.content["metadata"].get("generateName")
    return prefix or write.key, write.verb, *write.fields

"""Decides when the test must wait.

A write of the test is applied at once, but its answer is kept back until the controller has come to rest.
The test stands still in this *window*, and its timeouts don't run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager

import attrs
import trio

from rusd.explore.envtest.history import KubeStep, Writer
from rusd.explore.envtest.lags import Lags
from rusd.explore.envtest.phases import CurrentTest
from rusd.explore.envtest.plan import PROMPT_SECONDS, QUIET_SECONDS, KubeFault, SuitePlan
from rusd.explore.envtest.signature import Verb, WriteSignature

_TICK_SECONDS = 0.02
READS_EVERY_SECONDS = 3 * _TICK_SECONDS
"""How often :meth:`Windows.note_reads` must be called."""

_BRIEF_SECONDS = 0.03  # in place of QUIET_SECONDS after a set-up write, of which a test may have dozens
_SET_UP_WRITES = 6  # a write is set-up if no controller has reacted to so many like it
_READING_SECONDS = 1.0  # for so long after a write, reads also show that the controller is at work
_COMPUTING_SECONDS = 2.0  # and for so long, threads that are awake do
_WINDOW_SECONDS = 15.0
_LOOK_SECONDS = 0.15  # after its window, a test that does not sleep has read its cache within this


class RestDetector:
    """Tells whether the controller is at rest.

    ``is_awake`` tells whether the test program or its API server is running, or waiting for a processor.
    """

    def __init__(self, clock: Callable[[], float], is_awake: Callable[[], bool]) -> None:
        self._now, self._is_awake = clock, is_awake
        self._changed_at = self._busy_until = 0.0

    @property
    def is_at_rest(self) -> bool:
        return self._now() >= self._busy_until

    def expect_reaction(self, seconds: float = QUIET_SECONDS) -> None:
        """Note a change, to which the controller may react within these ``seconds``."""
        self._changed_at = self._now()
        self._busy_until = max(self._busy_until, self._changed_at + seconds)

    def note_read(self) -> None:
        """Take a read soon after a change for work.  Example: a pass gets ten children before it writes."""
        if self._changed_at + _BRIEF_SECONDS < self._now() < self._changed_at + _READING_SECONDS:
            self._busy_until = max(self._busy_until, self._now() + QUIET_SECONDS - READS_EVERY_SECONDS)

    def look_at_threads(self) -> None:
        """Take running threads soon after a change for work.  Example: a pass makes an RSA key."""
        soon = self._now() + 2 * _TICK_SECONDS
        if self._busy_until < soon < self._changed_at + _COMPUTING_SECONDS and self._is_awake():
            self._busy_until = soon


@attrs.frozen
class Window:
    """The test gets its answer when ``answer`` is set, and ``has_looked`` at its cache a moment later."""

    answer: trio.Event = attrs.Factory(trio.Event)
    has_looked: trio.Event = attrs.Factory(trio.Event)


class Windows:
    """Holds the test.  ``dump_goroutines`` ends its program, which then prints its stacks."""

    def __init__(
        self,
        plan: SuitePlan,
        test: CurrentTest,
        rest: RestDetector,
        lags: Lags,
        dump_goroutines: Callable[[], None],
    ) -> None:
        self._plan, self._test, self._rest, self._lags = plan, test, rest, lags
        self._dump_goroutines = dump_goroutines
        self.latest = Window()
        self.is_open = False
        self._closed_at = 0.0
        self._opened_by: Counter[WriteSignature] = Counter()
        self._answered: set[WriteSignature | None] = set(plan.answered)

    @property
    def is_controller_at_rest(self) -> bool:
        return self._rest.is_at_rest

    @property
    def has_closed_long_ago(self) -> bool:
        """Whether a test that waits for nothing would have made its next write by now."""
        return self._test.phase.number > 0 and self._test.now() > self._closed_at + PROMPT_SECONDS

    # -- a window

    def open(self, write: KubeStep) -> Window:
        """Open the window for a write of the test.  The caller must then enter :meth:`closing`."""
        self.latest, self.is_open = Window(), True
        self._opened_by[write.signature] += 1
        return self.latest

    @asynccontextmanager
    async def closing(self) -> AsyncIterator[None]:
        """Close the window after the block, which is cancelled if the controller never rests."""
        window, pause = self.latest, self._pause_seconds()
        with trio.move_on_after(max(pause, _WINDOW_SECONDS)):
            yield
        if pause and self._plan.dumps_goroutines:
            await self._dump()
        self.is_open, self._closed_at = False, self._test.now()
        self._test.note(Verb.RESUME)
        window.answer.set()
        await trio.sleep(_LOOK_SECONDS)
        window.has_looked.set()

    async def wait_for_reaction(self) -> None:
        """Wait for the pause of the plan, for the controller's known timers, and then for its rest."""
        timer = self._plan.timers.get((self._test.name, self._test.phase.number), 0)
        await self._wait_for_rest(self._test.now() + max(self._pause_seconds(), timer))

    async def wait_for_pass(self, seconds: float) -> None:
        """Wait for the reaction to a bystander's write, which begins within these ``seconds``."""
        self._rest.expect_reaction(seconds)
        await self._wait_for_rest()

    def _pause_seconds(self) -> float:
        """Return the length of the pause in this window."""
        comes_later = self._plan.pauses_before_next_write(self._test.name)
        return self._plan.pause_seconds if self._is_in_phase_of_pause() and not comes_later else 0

    def _is_in_phase_of_pause(self) -> bool:
        return self._test.is_in_plan and self._test.phase.number == self._plan.pause_after

    async def _dump(self) -> None:
        self._dump_goroutines()
        await trio.sleep(QUIET_SECONDS)  # so that no goroutine moves on before the dump

    async def _wait_for_rest(self, earliest: float = 0.0) -> None:
        while self._test.now() < earliest or self._is_busy(with_late_events=self._test.waits_for_late_events):
            if self._test.has_ended:  # so the window's first write was not the test's
                break
            await trio.sleep(_TICK_SECONDS)
            self._rest.look_at_threads()

    def _is_busy(self, *, with_late_events: bool) -> bool:
        return not self._rest.is_at_rest or (with_late_events and bool(self._lags.resources))

    # -- what keeps a window open

    def note_write(self, write: KubeStep) -> None:
        """Wait for the controller's reaction to a write, unless that is mere set-up or a loop."""
        if write.writer is not Writer.TEST and not write.is_stale:
            self._answered.add(self._test.phase.cause)
        if write.fault:
            return
        if write.writer is Writer.TEST and self._is_set_up(write.signature):
            self._rest.expect_reaction(_BRIEF_SECONDS)
        elif self._test.is_work_for_test(write):
            self._rest.expect_reaction()

    def _is_set_up(self, signature: WriteSignature) -> bool:
        """Return whether no controller reacts to such a write.  Example: a test creates twenty Nodes."""
        return self._opened_by[signature] > _SET_UP_WRITES and signature not in self._answered

    def note_retry_within(self, seconds: float) -> None:
        """Wait for the controller to repeat a failed write."""
        self._rest.expect_reaction(QUIET_SECONDS + seconds)

    def note_reads(self, resources: Collection[str]) -> None:
        """Take note of the ``resources`` that were read since the last call."""
        if self.is_open and resources:
            self._rest.note_read()

    # -- waits before a write

    def follow_tests(self) -> bool:
        """Go on to the running test once the last one has had all its effects.  Return whether it has."""
        if (running := self._test.running_test()) != self._test.name and not self.is_open:
            if self._test.is_in_plan and self._is_busy(with_late_events=True):
                return False
            self._test.move_on_to(running)
        return True

    async def wait_until_due(self, write: KubeStep) -> None:
        """Hold a write of the test that comes too early."""
        with trio.move_on_after(_WINDOW_SECONDS):
            while self._begins_test_too_early(write) or self._would_hide_missed_event(write):  # noqa: ASYNC110
                await trio.sleep(_TICK_SECONDS)

    async def stop_if_planned(self, write: KubeStep) -> None:
        """Hold a write outside a window, if the plan has a dump of the goroutines or a pause here."""
        if self._test.position_of(write) == self._plan.dumps_at:
            await self._dump()
        ends_phase_of_pause = write.writer is Writer.TEST and self._is_in_phase_of_pause()
        if ends_phase_of_pause and self._plan.pauses_before_next_write(self._test.name):
            await trio.sleep(self._plan.pause_seconds)
            if self._plan.dumps_goroutines:
                await self._dump()

    def _begins_test_too_early(self, write: KubeStep) -> bool:
        """Return whether this is a test's first write, while the last test still has effects."""
        inputs = self._plan.inputs.get(self._test.running_test(), ())
        return write.signature in inputs[:1] and not self.follow_tests()

    def _would_hide_missed_event(self, write: KubeStep) -> bool:
        """Return whether the test writes while the cache of another kind has yet to list again.

        Example: the controller misses the deletion of a Pod, but the test's next update of the owner would
        start the pass that makes up for it.
        """
        inputs = self._plan.inputs.get(self._test.running_test(), ())
        is_of_test = write.signature in inputs and write.signature not in self._plan.reactions
        is_other_behind = any(resource != write.resource for resource in self._lags.resources)
        return self._plan.fault is KubeFault.RELIST and is_of_test and is_other_behind

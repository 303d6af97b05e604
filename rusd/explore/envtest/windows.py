"""Decides when to block the test.

A write by the test is applied immediately, but its response is withheld until the controller is idle.  During
this *window* the test is blocked, and its timeouts don't run.
"""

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
"""The interval between checks of whether the controller is idle."""
READS_EVERY_SECONDS = 3 * _TICK_SECONDS
"""How often :meth:`Windows.note_reads` must be called.

This must be well below ``QUIET_SECONDS``, or a window closes before the controller's reads are noticed.  The
test's output is read as often, so this also limits how precisely a failure is timed.
"""

_BRIEF_SECONDS = 0.03
"""Replaces ``QUIET_SECONDS`` after a setup write, because a test may make dozens."""
_SET_UP_WRITES = 6
"""A write counts as setup after this many like it got no reaction from a controller."""
_READING_SECONDS = 1.0
"""Reads count as controller activity for this long after a write."""
_COMPUTING_SECONDS = 2.0
"""Running threads count as controller activity for this long after a write."""
_WINDOW_SECONDS = 15.0
"""The maximum length of a window without a pause, and of the wait before a test's write.

Both waits together must stay below the API server's timeout of 34 s.
"""
_CACHE_READ_SECONDS = 0.15
"""The time that a test needs to read its cache after a window, unless it sleeps."""


class IdleDetector:
    """Detects when the controller is idle.

    ``is_awake`` returns whether the test program or its API server is running or waiting for a CPU.
    """

    def __init__(self, clock: Callable[[], float], is_awake: Callable[[], bool]) -> None:
        self._now, self._is_awake = clock, is_awake
        self._changed_at = self._busy_until = 0.0

    @property
    def is_idle(self) -> bool:
        return self._now() >= self._busy_until

    def expect_reaction(self, seconds: float = QUIET_SECONDS) -> None:
        """Record a change, and treat the controller as busy for ``seconds`` because it may react."""
        self._changed_at = self._now()
        self._busy_until = max(self._busy_until, self._changed_at + seconds)

    def note_read(self) -> None:
        """Count a read shortly after a change as controller activity.

        Example: a reconcile pass reads ten child objects before it writes.
        """
        if self._changed_at + _BRIEF_SECONDS < self._now() < self._changed_at + _READING_SECONDS:
            self._busy_until = max(self._busy_until, self._now() + QUIET_SECONDS - READS_EVERY_SECONDS)

    def sample_threads(self) -> None:
        """Count running threads shortly after a change as controller activity.

        Example: a reconcile pass generates an RSA key.
        """
        # Two ticks, because a single sample can catch a working controller asleep.
        soon = self._now() + 2 * _TICK_SECONDS
        if self._busy_until < soon < self._changed_at + _COMPUTING_SECONDS and self._is_awake():
            self._busy_until = soon


@attrs.frozen
class Window:
    """A period during which the test is blocked, waiting for the response to its write.

    Setting ``may_respond`` releases the response.  ``has_read_cache`` is set shortly afterwards, once the
    test has had time to read its cache.
    """

    may_respond: trio.Event = attrs.Factory(trio.Event)
    has_read_cache: trio.Event = attrs.Factory(trio.Event)


class Windows:
    """Blocks the test after each of its writes until the controller is idle.

    ``dump_goroutines`` kills the test program in a way that makes it print its stacks.
    """

    def __init__(
        self,
        plan: SuitePlan,
        test: CurrentTest,
        idle_detector: IdleDetector,
        lags: Lags,
        dump_goroutines: Callable[[], None],
    ) -> None:
        self._plan, self._test, self._idle_detector, self._lags = plan, test, idle_detector, lags
        self._dump_goroutines = dump_goroutines
        self.latest = Window()
        self.is_open = False
        self._closed_at = 0.0
        self._opened_by: Counter[WriteSignature] = Counter()
        self._reacted_to: set[WriteSignature | None] = set(plan.reacted_to)

    @property
    def is_controller_idle(self) -> bool:
        return self._idle_detector.is_idle

    @property
    def has_closed_long_ago(self) -> bool:
        """Whether the test was unblocked long enough ago to have made its next write.

        A test that has not written by now must be waiting for something.
        """
        return self._test.phase.number > 0 and self._test.now() > self._closed_at + PROMPT_SECONDS

    # -- a window

    def open(self, write: KubeStep) -> Window:
        """Start blocking the test after its ``write``.  The caller must then enter :meth:`closing`."""
        self.latest, self.is_open = Window(), True
        self._opened_by[write.signature] += 1
        return self.latest

    @asynccontextmanager
    async def closing(self) -> AsyncIterator[None]:
        """Keep the test blocked during the ``with`` block, and unblock it afterwards.

        The block is cancelled after a timeout, in case the controller never becomes idle.
        """
        window, pause = self.latest, self._pause_seconds()
        with trio.move_on_after(max(pause, _WINDOW_SECONDS)):
            yield
        if pause and self._plan.dumps_goroutines:
            await self._dump()
        self.is_open, self._closed_at = False, self._test.now()
        self._test.note(Verb.RESUME)
        window.may_respond.set()
        await trio.sleep(_CACHE_READ_SECONDS)
        window.has_read_cache.set()

    async def wait_for_reaction(self) -> None:
        """Wait until the controller has finished reacting to the test's write.

        The wait lasts at least as long as any planned pause, and as any timer that the controller is known to
        use in this phase.
        """
        timer = self._plan.timers.get((self._test.name, self._test.phase.number), 0)
        await self._wait_until_idle(self._test.now() + max(self._pause_seconds(), timer))

    async def wait_for_pass(self, seconds: float) -> None:
        """Wait for the reconcile pass that another client's write triggers.

        ``seconds`` is how long the controller has to start that pass.
        """
        self._idle_detector.expect_reaction(seconds)
        await self._wait_until_idle()

    def _pause_seconds(self) -> float:
        """Return the length of the pause in this window."""
        is_deferred = self._plan.pauses_before_next_write(self._test.name)
        return self._plan.pause_seconds if self._is_in_phase_of_pause() and not is_deferred else 0

    def _is_in_phase_of_pause(self) -> bool:
        return self._test.is_in_plan and self._test.phase.number == self._plan.pause_after

    async def _dump(self) -> None:
        self._dump_goroutines()
        await trio.sleep(QUIET_SECONDS)  # so that no goroutine moves on before the dump

    async def _wait_until_idle(self, earliest: float = 0.0) -> None:
        while self._test.now() < earliest or self._is_busy(with_late_events=self._test.waits_for_late_events):
            if self._test.has_ended:  # so the window's first write was not the test's
                break
            await trio.sleep(_TICK_SECONDS)
            self._idle_detector.sample_threads()

    def _is_busy(self, *, with_late_events: bool) -> bool:
        return not self._idle_detector.is_idle or (with_late_events and bool(self._lags.resources))

    # -- what keeps a window open

    def note_write(self, write: KubeStep) -> None:
        """Treat the controller as busy for a while, because it may react to ``write``.

        A write that is only test setup gets just a brief wait.  A write that a fault hit gets none, and
        neither does one that makes no progress in the current test, such as an iteration of a loop.
        """
        if write.writer is not Writer.TEST and not write.is_stale:
            self._reacted_to.add(self._test.phase.cause)
        if write.fault:
            return
        if write.writer is Writer.TEST and self._is_set_up(write.signature):
            self._idle_detector.expect_reaction(_BRIEF_SECONDS)
        elif self._test.is_work_for_test(write):
            self._idle_detector.expect_reaction()

    def _is_set_up(self, signature: WriteSignature) -> bool:
        """Return whether this kind of write is only test setup, which controllers have not reacted to so far.

        Example: a test creates twenty Nodes.
        """
        return self._opened_by[signature] > _SET_UP_WRITES and signature not in self._reacted_to

    def note_retry_within(self, seconds: float) -> None:
        """Allow the controller an extra ``seconds`` to retry a failed write."""
        self._idle_detector.expect_reaction(QUIET_SECONDS + seconds)

    def note_reads(self, resources: Collection[str]) -> None:
        """Record which ``resources`` were read since the last call."""
        if self.is_open and resources:
            self._idle_detector.note_read()

    # -- waits before a write

    def follow_tests(self) -> bool:
        """Start attributing writes to the test that the program is now running.

        Return False if that must wait, because the controller is still busy with the previous test or a cache
        is still lagging.
        """
        if (running := self._test.running_test()) != self._test.name and not self.is_open:
            if self._test.is_in_plan and self._is_busy(with_late_events=True):
                return False
            self._test.move_on_to(running)
        return True

    async def wait_until_due(self, write: KubeStep) -> None:
        """Delay a test's write until it is safe to apply.

        The write waits while the previous test's effects are still settling (see :meth:`follow_tests`), or
        while another resource's cache has yet to relist.
        """
        with trio.move_on_after(_WINDOW_SECONDS):
            while self._begins_test_too_early(write) or self._would_hide_missed_event(write):  # noqa: ASYNC110
                await trio.sleep(_TICK_SECONDS)

    async def stop_if_planned(self, write: KubeStep) -> None:
        """Pause or take a goroutine dump at a write outside a window, if the plan calls for it."""
        if self._test.position_of(write) == self._plan.dumps_at:
            await self._dump()
        ends_phase_of_pause = write.writer is Writer.TEST and self._is_in_phase_of_pause()
        if ends_phase_of_pause and self._plan.pauses_before_next_write(self._test.name):
            await trio.sleep(self._plan.pause_seconds)
            if self._plan.dumps_goroutines:
                await self._dump()

    def _begins_test_too_early(self, write: KubeStep) -> bool:
        """Return whether this is a test's first write, and the previous test has not settled yet."""
        inputs = self._plan.inputs.get(self._test.running_test(), ())
        return write.signature in inputs[:1] and not self.follow_tests()

    def _would_hide_missed_event(self, write: KubeStep) -> bool:
        """Return whether the test is writing while another resource's cache has yet to relist.

        Example: the controller misses a Pod's deletion, but the test's next update of the owner would trigger
        a reconcile pass that hides the bug.
        """
        inputs = self._plan.inputs.get(self._test.running_test(), ())
        is_by_test = write.signature in inputs and write.signature not in self._plan.reactions
        is_other_behind = any(resource != write.resource for resource in self._lags.resources)
        return self._plan.fault is KubeFault.RELIST and is_by_test and is_other_behind

"""Intercepts every write that the API server sends to etcd, and applies the run's plan.

:mod:`.authors` decides who made the write, :mod:`.windows` when to block the test, and :mod:`.injection`
which fault to inject.  Only the controller's writes may be failed.
"""

import time
from collections.abc import Callable
from typing import NoReturn

import attrs
import trio

from rusd.control import Control
from rusd.control.holds import HeldCall
from rusd.control.kubernetes import ROOT, is_background, resource_of
from rusd.explore.envtest.authors import Authors
from rusd.explore.envtest.history import KubeStep, Writer
from rusd.explore.envtest.injection import ExtraPasses, FailedWrites, LateEvents, race_seconds
from rusd.explore.envtest.lags import Lags
from rusd.explore.envtest.phases import CurrentTest
from rusd.explore.envtest.plan import KubeFault, SuitePlan
from rusd.explore.envtest.races import Races
from rusd.explore.envtest.signature import Verb
from rusd.explore.envtest.stored import IGNORED, StoredObjects
from rusd.explore.envtest.windows import READS_EVERY_SECONDS, IdleDetector, Windows


class WriteInterceptor:
    """Intercepts the API server's writes, and injects the faults in ``plan``.

    See :class:`CurrentTest`, :class:`IdleDetector` and :class:`Windows` for the other arguments.
    """

    def __init__(
        self,
        control: Control,
        plan: SuitePlan,
        running_test: Callable[[], str],
        record: Callable[[str, KubeStep], None],
        clock: Callable[[], float] = time.time,
        *,
        is_awake: Callable[[], bool] = lambda: False,
        dump_goroutines: Callable[[], None] = lambda: None,
    ) -> None:
        self._faults, self._plan = control.faults, plan
        test = self._test = CurrentTest(plan, running_test, record, clock)
        stored = self._stored = StoredObjects(control)
        idle_detector = IdleDetector(clock, is_awake)

        def note_delivery(verb: Verb, resource: str, events: int) -> None:
            test.note(verb, resource, plan.fault, events)
            idle_detector.expect_reaction()

        lags = self._lags = Lags(control.faults, plan.fault, note_delivery, stored.revision)
        windows = self._windows = Windows(plan, test, idle_detector, lags, dump_goroutines)
        self._authors = Authors(plan, test, windows)
        self._failed_writes = FailedWrites(plan, test, stored)
        self._late_events = LateEvents(plan, test, windows, lags)
        self._extra_passes = ExtraPasses(test, windows, stored)
        self._races = Races()

    async def run(self) -> NoReturn:
        """Handle intercepted writes until cancelled.

        The loop calls ``follow_tests`` before the new writes are served, because a test's first write would
        otherwise be recorded under the previous test.  The order of ``note_reads`` and ``follow_tests``
        doesn't matter: the first acts only while a window is open, and the second only while none is.

        Each write gets its own task, because one write may have to wait for another.  A call stays in
        ``hold.calls`` until it is released, so ``seen`` keeps it from being served twice.
        """
        hold, timeline = self._faults.hold("write", times=None, prefix=ROOT), self._faults.timeline
        seen: set[HeldCall] = set()
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    await timeline.wait_until(lambda: not seen.issuperset(hold.calls), READS_EVERY_SECONDS)
                    self._windows.note_reads(self._take_reads())
                    self._windows.follow_tests()
                    seen.intersection_update(hold.calls)
                    for held in hold.calls:
                        if held not in seen:
                            seen.add(held)
                            nursery.start_soon(self._serve, held, nursery)
        finally:
            self._test.note(Verb.END)
        raise AssertionError

    def _take_reads(self) -> set[str]:
        """Return the resources that were read since the last call."""
        reads = [*call.access.reads for call in self._faults.calls if not call.access.writes]
        self._faults.forget_calls()
        return {resource_of(keys.key.decode(errors="replace")) for keys in reads} - IGNORED

    async def _serve(self, held: HeldCall, nursery: trio.Nursery) -> None:
        """Make one write wait as the plan requires, and then apply or reject it.

        1. An unreadable write is released first, because the later steps need its object.
        2. ``wait_until_due`` can move on to the next test, so it precedes every step that depends on the
           current test or phase.
        3. ``stop_if_planned`` comes before the write is applied.  A dump must show the sender still waiting,
           and a pause must extend the phase that this write ends.  Its order relative to the races doesn't
           matter, because no plan has both.
        4. ``let_land_first`` precedes ``_land_late``, because :class:`Races` can hold only one write per key.
        5. The ``one_write`` lock is taken after all these waits, because they can wait for other writes,
           which need the lock too.  For example, ``let_land_first`` would deadlock under the lock.
        6. The write is decoded again under the lock.  If another write has changed the object, this one is
           released unrecorded, and fails etcd's comparison of revisions.
        7. The API server's own writes skip the waits and get no author, because they must not start a pause,
           open a window or get a fault.  The author of any other write is decided last, because a window may
           have opened or closed during the waits.
        """
        write = self._change_by(held)
        if write and write.verb is Verb.UNREADABLE:
            self._windows.follow_tests()
            self._test.note_unreadable(write.resource)
            held.release()
            return
        if write and not is_background(write.key, write.content):
            await self._windows.wait_until_due(write)
            if not self._windows.is_open:
                await self._windows.stop_if_planned(self._with_writer(write))
            await self._races.let_land_first(write.key)
            if self._windows.is_open and (seconds := race_seconds(self._plan, self._test, write)):
                await self._land_late(held, write, seconds)
                return
        async with self._stored.one_write:
            if (write := self._change_by(held)) is None:  # the object may have changed during the waits
                held.release()
            elif is_background(write.key, write.content):
                await self._stored.apply(held, write)
            else:
                await self._apply_or_reject(held, self._with_writer(write), nursery)

    def _with_writer(self, write: KubeStep) -> KubeStep:
        return attrs.evolve(write, writer=self._authors.writer_of(write))

    def _change_by(self, held: HeldCall) -> KubeStep | None:
        write = self._stored.change_by(held, self._test.now())
        return write and attrs.evolve(write, is_stale=bool(self._lags.resources))

    async def _apply_or_reject(self, held: HeldCall, write: KubeStep, nursery: trio.Nursery) -> None:
        """Apply or reject a write, once its author has been determined.

        1. A test's write first starts its phase and its window.  Otherwise ``count`` would add it to the
           previous phase, and ``hold_event`` would use the previous window.  Either of the two can be first.
        2. ``choose`` precedes ``count``, because the recorded step must show its fault, and a refused write
           must not count as progress.
        3. ``count`` precedes ``hold_event``, which needs to know whether this write repeats itself.
           :class:`~.history.KubeHistory` also expects the ``HOLD`` step after the write that starts the lag.
           ``Authors.note`` affects only later writes, so its position doesn't matter.
        4. ``hold_event`` precedes ``apply``, because the watch event would otherwise already be on its way.
        5. ``note_write`` and ``note_retry_within`` follow ``apply`` or ``refuse``, so that the controller's
           time to react starts when it can see the result.  Their own order doesn't matter, because each only
           extends that time.
        6. ``_keep_window`` starts last.  If it ran before ``note_write``, it could find the controller idle
           and unblock the test at once.
        """
        may_respond = None
        if write.writer is Writer.TEST:
            self._test.begin_phase(write)
            may_respond = self._windows.open(write).may_respond
        gets_fault = self._test.gets_fault
        if gets_fault and self._failed_writes.choose(write):
            assert write.writer is not Writer.TEST, "the test's own writes never fail"
            write = attrs.evolve(write, fault=self._plan.fault)
        if write.fault in (KubeFault.LOST, KubeFault.CONFLICT):
            await self._failed_writes.refuse(held, write)
        else:
            write = self._test.count(write)
            self._authors.note(write)
            if gets_fault:
                self._late_events.hold_event(write, nursery, may_begin_lag=not self._extra_passes.have_begun)
            await self._stored.apply(held, write, may_respond)
        self._windows.note_write(write)
        if write.fault:
            self._windows.note_retry_within(self._failed_writes.retry_seconds)
        if may_respond is not None:
            nursery.start_soon(self._keep_window)

    async def _keep_window(self) -> None:
        """Keep the test blocked until the controller has reacted, and during any extra passes.

        The extra passes follow the reaction, because they rewrite the objects that it wrote, and because the
        search for write loops ignores everything after they begin.  They precede the end of the window, so
        that the writes they cause are known to be the controller's.
        """
        async with self._windows.closing():
            await self._windows.wait_for_reaction()
            if self._plan.fault is KubeFault.ECHO and self._test.gets_fault:
                await self._extra_passes.start()

    async def _land_late(self, held: HeldCall, write: KubeStep, seconds: float) -> None:
        """Delay a controller's update until just before the test updates the same object.

        The update is counted before the wait, because the next one with the same signature would otherwise
        match the same race.  The lock is taken after the wait, so that other writes can continue meanwhile.
        The update is applied inside ``just_before_rival``, which holds the test's write back.  Otherwise the
        test's write could land first, and would not get its conflict.
        """
        self._test.phase.updates[write.signature] += 1
        test_resumed = self._windows.latest.may_respond
        async with self._races.just_before_rival(write.key, test_resumed, seconds), self._stored.one_write:
            if self._change_by(held) is None:  # an earlier write to the object was still being applied
                held.release()
                return
            write = attrs.evolve(write, time=self._test.now(), writer=Writer.CONTROLLER, fault=KubeFault.RACE)
            self._test.record(write)
            await self._stored.apply(held, write)

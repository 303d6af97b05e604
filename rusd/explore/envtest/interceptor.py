"""Decides on each write that the API server sends to etcd, causes the faults, and records the steps.

A test and its controller share one process and one login, so nothing in a request tells them apart.  The
interceptor applies a write of the test at once, but keeps its answer back until the controller has come to
rest.  All writes in this *window* are the controller's, because the test stands still.  So only these may
fail, and the test's timeouts don't run meanwhile.
"""

from __future__ import annotations

import itertools
import time
from collections import Counter
from collections.abc import Callable
from typing import NoReturn

import attrs
import trio

from rusd.control import Control, find_error
from rusd.control.holds import HeldCall
from rusd.control.kubernetes import ROOT, decode, is_background, resource_of
from rusd.explore.envtest.cluster import is_about_to_go
from rusd.explore.envtest.history import LOOP_WRITES, KubeStep, Writer, leaves, reordered
from rusd.explore.envtest.lags import Lags
from rusd.explore.envtest.plan import QUIET_SECONDS, KubeFault, Race, SuitePlan
from rusd.explore.envtest.races import Races
from rusd.explore.envtest.signature import Verb, WriteSignature, verb_of

IGNORED = frozenset(
    """
    events leases masterleases peerserverleases health ranges ipaddresses servicecidrs flowschemas
    prioritylevelconfigurations apiregistration.k8s.io/apiservices
    apiextensions.k8s.io/customresourcedefinitions
    """.split()  # noqa: SIM905
)
"""The API server's own resources, and those that a controller writes by the way."""

_BRIEF_SECONDS = 0.03  # in place of QUIET_SECONDS after a set-up write, of which a test may have dozens
_SET_UP_WRITES = 6  # a place is set-up if no controller has reacted to so many of its writes
_READING_SECONDS = 1.0  # for so long after a write, reads also show that it is at work
_COMPUTING_SECONDS = 2.0  # and for so long, threads that are awake do
_WINDOW_SECONDS = 15.0
_PROMPT_SECONDS = 0.06  # after its window, a test that waits for nothing makes its next write within this
_LONG_LAG_SECONDS = (1.1, 1.6)  # above 1 s, as timestamps have whole seconds; two, so that no timer fits
_SHORT_LAG_SECONDS = 0.3  # for a sort of write that has had its long lags
_LONG_LAGS = 2
_LOOP_ROUNDS = 6
_LOOK_SECONDS = 0.15  # after its window, a test that does not sleep has read its cache within this
_TOUCHES = 16  # a map of three entries keeps its order in about 60 % of the passes
_TOUCH_SECONDS = 0.05
_FIRST_RETRY_SECONDS = 0.005  # of a controller, which doubles it after each error
_MOST_FAILURES = 8  # in one phase
_TICK_SECONDS = 0.02
_MOST_RECORDED = 4 * LOOP_WRITES  # writes of the same fields in one phase


@attrs.define
class _Phase:
    """The events since the test's write of this ``number``, at this ``place``."""

    number: int = 0
    place: WriteSignature | None = None
    states: set[int] = attrs.Factory(set)
    repeats: Counter[tuple[str, ...]] = attrs.Factory(Counter)
    idle_writes: Counter[tuple[str, str]] = attrs.Factory(Counter)
    lags: Counter[str] = attrs.Factory(Counter)
    failed: list[tuple[str, str]] = attrs.Factory(list)
    awaits_retry: bool = False
    updates: Counter[str] = attrs.Factory(Counter)  # of the controller, by place
    written: dict[str, KubeStep] = attrs.Factory(dict)  # the controller's last write of each key
    is_touched: bool = False
    answer: trio.Event = attrs.Factory(trio.Event)  # set when the window closes
    has_looked: trio.Event = attrs.Factory(trio.Event)  # and this a moment later


class WriteInterceptor:
    """Carries out ``plan``.  ``running_test`` names the test, under which ``record`` gets each step.

    ``is_awake`` tells whether the test program or its API server is running, or waiting for a processor.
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
        self._control, self._faults, self._plan = control, control.faults, plan
        self._running_test, self._record, self._now = running_test, record, clock
        self._is_awake, self._dump_goroutines = is_awake, dump_goroutines
        self._test = ""
        self._phase = _Phase()
        self._stored: dict[str, tuple[int, bytes]] = {}  # the revision and the value of each key
        self._one_write = trio.Lock()
        self._is_window_open = False
        self._changed_at = self._busy_until = self._closed_at = 0.0
        self._lags = Lags(self._faults, plan.fault, self._note_delivery, self._revision)
        self._long_lags = itertools.cycle(_LONG_LAG_SECONDS)
        self._races = Races()
        self._unreadable: set[tuple[str, str]] = set()  # tests and resources
        self._touched_lists: set[tuple[str, ...]] = set()
        self._tried: Counter[tuple[str, ...]] = Counter()  # how often each sort of write has met the fault
        self._inputs: Counter[str] = Counter()  # the places that tests have written
        self._answered = set(plan.answered)
        self._shown_loops: set[tuple[str, ...]] = set()
        self._last_lagged_test = ""
        self._looping: set[tuple[str, str]] = set()  # keys and places
        self._progressed: set[str] = set()  # the keys that have got further in this test
        self._status_fields: set[tuple[str, str]] = set()  # that a controller has written

    async def run(self) -> NoReturn:
        """Direct the server until cancelled."""
        hold, timeline = self._faults.hold("write", times=None, prefix=ROOT), self._faults.timeline
        seen: set[HeldCall] = set()
        try:
            async with trio.open_nursery() as self._nursery:
                while True:
                    await timeline.wait_until(lambda: not seen.issuperset(hold.calls), 3 * _TICK_SECONDS)
                    self._note_reads()
                    self._follow_tests()
                    seen.intersection_update(hold.calls)
                    for held in hold.calls:
                        if held not in seen:
                            seen.add(held)
                            self._nursery.start_soon(self._serve, held)
        finally:
            self._note(Verb.END)
        raise AssertionError

    def _note(self, verb: Verb, resource: str = "", fault: KubeFault = KubeFault.NONE) -> None:
        self._record(self._test, KubeStep(self._now(), verb, resource, fault=fault))

    def _note_delivery(self, verb: Verb, resource: str, events: int) -> None:
        self._record(self._test, KubeStep(self._now(), verb, resource, fault=self._plan.fault, events=events))
        self._expect_reaction()

    def _revision(self) -> int:
        return max((revision for revision, _ in self._stored.values()), default=1)

    def _meets_fault(self) -> bool:
        return self._test in self._plan.tests and self._running_test() == self._test

    def _follow_tests(self) -> bool:
        """Go on to the running test once the last one has had all its effects.  Return whether it has."""
        if (running := self._running_test()) != self._test and not self._is_window_open:
            if self._test in self._plan.tests and self._is_busy(with_late_events=True):
                return False
            self._note(Verb.END)
            self._test, self._phase, self._progressed = running, _Phase(), set()
        return True

    # -- whether the controller is at work

    def _is_busy(self, *, with_late_events: bool) -> bool:
        return self._now() < self._busy_until or (with_late_events and bool(self._lags.resources))

    def _expect_reaction(self, seconds: float = QUIET_SECONDS) -> None:
        self._changed_at = self._now()
        self._busy_until = max(self._busy_until, self._changed_at + seconds)

    def _is_set_up(self, place: str) -> bool:
        return self._inputs[place] > _SET_UP_WRITES and place not in self._answered

    def _note_reads(self) -> None:
        keys = [
            keys.key for call in self._faults.calls if not call.access.writes for keys in call.access.reads
        ]
        self._faults.forget_calls()
        resources = {resource_of(key.decode(errors="replace")) for key in keys}
        is_recent = self._changed_at + _BRIEF_SECONDS < self._now() < self._changed_at + _READING_SECONDS
        if self._is_window_open and resources - IGNORED and is_recent:
            self._busy_until = max(self._busy_until, self._now() + QUIET_SECONDS - 3 * _TICK_SECONDS)

    def _waits_for_late_events(self) -> bool:
        return self._phase.number >= self._plan.tests.get(self._test, 0)

    async def _keep_window(self) -> None:
        plan, phase = self._plan, self._phase
        pause = plan.pause_seconds if self._test in plan.tests and phase.number == plan.pause_after else 0
        with trio.move_on_after(max(pause, _WINDOW_SECONDS)):
            await self._wait_for_rest(
                self._now() + max(pause, plan.timers.get((self._test, phase.number), 0))
            )
            if plan.fault is KubeFault.ECHO and self._meets_fault():
                await self._touch(phase)
        if pause and plan.dumps_goroutines:
            self._dump_goroutines()
            await trio.sleep(QUIET_SECONDS)  # so that the test does not free a worker before the dump
        self._is_window_open, self._closed_at = False, self._now()
        self._note(Verb.RESUME)
        phase.answer.set()
        await trio.sleep(_LOOK_SECONDS)
        phase.has_looked.set()

    async def _wait_for_rest(self, earliest: float = 0.0) -> None:
        while self._now() < earliest or self._is_busy(with_late_events=self._waits_for_late_events()):
            if self._running_test() != self._test:  # so the window's first write was not the test's
                break
            await trio.sleep(_TICK_SECONDS)
            soon = self._now() + 2 * _TICK_SECONDS
            if self._busy_until < soon < self._changed_at + _COMPUTING_SECONDS and self._is_awake():
                self._busy_until = soon

    def _writer_of(self, write: KubeStep) -> Writer:
        """Return the author of a write.  It is known to be the controller only in a window."""
        if self._is_window_open:
            return Writer.CONTROLLER
        return Writer.TEST if self._is_by_test(write) else Writer.UNKNOWN

    def _is_by_test(self, write: KubeStep) -> bool:
        """Guess whether a write outside a window is the test's, from its time and the run without a fault."""
        inputs, number = self._plan.inputs.get(self._test, ()), self._phase.number
        is_calm = not self._is_busy(with_late_events=False)
        # No test is running, or this is a controller that writes without end, and so outlasts each window.
        if not self._test or (write.key, write.signature) in self._looping:
            return False
        # Both may make such a write, as when a test sets the status of a Pod.  It must be the test's next.
        if write.signature in self._plan.reactions:
            return is_calm and write.signature in inputs[number : number + 1]
        if self._looks_like_timer(write):
            return write.signature in inputs
        # A test can begin, as an earlier one did, while the controller still works for the last one.
        begins_test = number == 0 and write.signature in self._inputs
        return is_calm or begins_test or write.signature in inputs

    def _looks_like_timer(self, write: KubeStep) -> bool:
        """Return whether a write may come from a controller that has rested, and wakes up by a timer.

        Such a controller updates the fields of a status that it has written before.  Or it writes a status or
        an owned object, later than a test that waits for nothing would make its next write.
        """
        if write.fields and all((write.resource, each) in self._status_fields for each in write.fields):
            return True
        is_late = self._phase.number > 0 and self._now() > self._closed_at + _PROMPT_SECONDS
        return is_late and (write.signature.changes_status or write.signature.creates_owned_object)

    # -- writes

    async def _serve(self, held: HeldCall) -> None:
        write = self._as_step(held)
        with trio.move_on_after(_WINDOW_SECONDS):
            while write and self._is_too_early(write):  # noqa: ASYNC110 - it depends on time
                await trio.sleep(_TICK_SECONDS)
        if write:
            await self._races.let_land_first(write.key)
            if seconds := self._race_seconds(write):
                await self._land_late(held, write, seconds)
                return
        async with self._one_write:
            if (write := self._as_step(held)) is None:
                held.release()
            elif is_background(write.key, write.content):
                await self._apply(held, write)
            else:
                await self._direct(held, write)

    def _is_too_early(self, write: KubeStep) -> bool:
        """Return whether a write of the test must wait.

        Its first write waits until the last test has had all its effects.  And no write may come while the
        cache of another kind has yet to list again, because that list would make up for a missed event.
        """
        inputs = self._plan.inputs.get(self._running_test(), ())
        if write.signature in inputs[:1] and not self._follow_tests():
            return True
        is_of_test = write.signature in inputs and write.signature not in self._plan.reactions
        return (
            self._plan.fault is KubeFault.RELIST
            and is_of_test
            and bool({*self._lags.resources} - {write.resource})
        )

    def _as_step(self, held: HeldCall) -> KubeStep | None:
        """Return what a call will do, or None if it changes no object that matters."""
        request = held.call.request
        if held.call != "KV/Txn" or not (request.compare and request.success):
            return None
        key = request.compare[0].key.decode(errors="replace")
        revision, value = self._stored.get(key, (0, b""))
        if resource_of(key) in IGNORED:
            return None
        old, new = decode(value), decode(written := request.success[0].request_put.value)
        if written and new is None:
            self._note_unreadable(resource_of(key))
            return None
        if request.compare[0].mod_revision != revision:
            return None
        verb, is_stale = verb_of(old, new), bool(self._lags.resources)
        write = KubeStep(self._now(), verb, resource_of(key), key, old, new, is_stale=is_stale)
        return write if old or new else None

    def _note_unreadable(self, resource: str) -> None:
        self._follow_tests()
        if (self._test, resource) not in self._unreadable:
            self._unreadable.add((self._test, resource))
            self._note(Verb.UNREADABLE, resource)

    async def _direct(self, held: HeldCall, write: KubeStep) -> None:
        write, answer = attrs.evolve(write, writer=self._writer_of(write)), None
        if write.writer is Writer.TEST:
            self._phase = _Phase(self._phase.number + 1, write.signature)
            self._is_window_open, answer = True, self._phase.answer
            self._inputs[write.signature] += 1
        elif not write.is_stale:  # so the test's last write was no mere set-up
            self._answered.add(self._phase.place)
        meets_fault = self._meets_fault()
        if meets_fault and self._is_to_fail(write):
            write = attrs.evolve(write, fault=self._plan.fault)
        if write.fault in (KubeFault.LOST, KubeFault.CONFLICT):
            await self._refuse(held, write)
        else:
            write = self._count(write)
            if meets_fault and write.resource in self._plan.late_resources:
                self._hold_event(write)
            await self._apply(held, write, answer)
        # Keep the window open for the next write: for a retry, or for any progress, but not for a loop.
        if write.fault:
            self._expect_reaction(QUIET_SECONDS + _FIRST_RETRY_SECONDS * 2 ** len(self._phase.failed))
        elif write.writer is Writer.TEST and self._is_set_up(write.signature):
            self._expect_reaction(_BRIEF_SECONDS)
        elif (
            self._test and write.key in self._progressed and (write.key, write.signature) not in self._looping
        ):
            self._expect_reaction()
        if answer is not None:
            self._nursery.start_soon(self._keep_window)

    def _count(self, write: KubeStep) -> KubeStep:
        """Record a write, and return it with the knowledge of whether it is idle."""
        phase, sort = self._phase, _sort_of(write)
        before, after = (hash((write.key, *sorted(leaves(each)))) for each in (write.old, write.new))
        if write.writer is not Writer.TEST:
            phase.states.add(before)
        write = attrs.evolve(write, is_idle=after in phase.states)
        if not write.is_idle:
            self._progressed.add(write.key)
        phase.repeats[sort] += 1
        phase.idle_writes[write.key, write.signature] += write.is_idle
        if write.writer is Writer.CONTROLLER:
            phase.written[write.key] = write
            phase.updates[write.signature] += write.verb is Verb.UPDATE
            status = [each for each in write.fields if each.startswith("status")]
            self._status_fields |= {(write.resource, each) for each in status}
        if max(phase.repeats[sort], phase.idle_writes[write.key, write.signature]) >= LOOP_WRITES:
            self._looping.add((write.key, write.signature))
        if phase.repeats[sort] <= _MOST_RECORDED:
            self._record(self._test, write)
        return write

    async def _apply(self, held: HeldCall, write: KubeStep, answer: trio.Event | None = None) -> None:
        error = find_error("request timed out") if write.fault is KubeFault.APPLIED else None
        held.release(error=error, applied=bool(error), answer_after=answer)
        await held.wait_settled()
        if not write.new:
            del self._stored[write.key]
        elif held.entry.applied:
            self._stored[write.key] = held.entry.revision, held.call.request.success[0].request_put.value

    # -- faults

    def _is_to_fail(self, write: KubeStep) -> bool:
        """Fail each sort of write once in a phase.  Retries get ever slower, so only a few fit."""
        failed, metadata = self._phase.failed, write.content["metadata"]
        attempt = write.signature, metadata.get("generateName") or write.key
        # Half of the failures are kept for the places that no fault has met yet, and for the status.
        is_urgent = not self._tried[write.signature,] or write.signature.changes_status
        most = _MOST_FAILURES if is_urgent else _MOST_FAILURES // 2
        if write.writer is not Writer.CONTROLLER or write.signature not in self._plan.failing:
            return False
        # A request must not end between the two writes of a Pod's deletion, because envtest has no kubelet.
        if is_about_to_go(write.new if self._plan.fault is KubeFault.APPLIED else write.old):
            return False
        if attempt in failed[-1:]:
            self._phase.awaits_retry = False
        # If the controller has ignored the last error, the retry after another one would hide that.
        if attempt in failed or len(failed) >= most or self._phase.awaits_retry:
            return False
        self._phase.awaits_retry = self._plan.fault is not KubeFault.APPLIED
        failed.append(attempt)
        self._tried[write.signature,] += 1
        return True

    async def _refuse(self, held: HeldCall, write: KubeStep) -> None:
        self._record(self._test, attrs.evolve(write, verb=Verb.REFUSE))
        if write.fault is KubeFault.CONFLICT:  # a bystander writes the object again, as it is
            await self._write_again(write.key)
        held.release(error=find_error("request timed out") if write.fault is KubeFault.LOST else None)

    async def _write_again(self, key: str) -> None:
        _, value = self._stored[key]
        self._stored[key] = await self._control.data.put(key, value), value

    async def _touch(self, phase: _Phase) -> None:
        """Start many passes with the same input, as a bystander does.  Once is enough for a list."""
        lists = {(write.resource, *path) for write in phase.written.values() for path in _lists_in(write)}
        if lists <= self._touched_lists:
            return
        self._touched_lists |= lists
        phase.is_touched, keys = True, list(phase.written)
        self._note(Verb.TOUCH)
        for _ in range(_TOUCHES):
            async with self._one_write:
                for key in self._stored.keys() & keys:
                    with trio.CancelScope(shield=True):  # or else the stored revision would be outdated
                        await self._write_again(key)
            self._expect_reaction(_TOUCH_SECONDS)
            await self._wait_for_rest()

    def _race_seconds(self, write: KubeStep) -> float:
        """Return for how long a write waits for the test's update of its object, or 0."""
        race = Race(self._test, self._phase.number, write.signature, self._phase.updates[write.signature])
        return self._plan.races.get(race, 0) if self._is_window_open and self._meets_fault() else 0

    async def _land_late(self, held: HeldCall, write: KubeStep, seconds: float) -> None:
        self._phase.updates[write.signature] += 1
        async with self._races.just_before_rival(write.key, self._phase.answer, seconds), self._one_write:
            if self._as_step(held) is None:  # an earlier write of the object was still being applied
                held.release()
                return
            write = attrs.evolve(write, time=self._now(), writer=Writer.CONTROLLER, fault=KubeFault.RACE)
            self._record(self._test, write)
            await self._apply(held, write)

    def _hold_event(self, write: KubeStep) -> None:
        if write.resource not in self._lags.resources and (seconds := self._lag_for(write)):
            self._note(Verb.HOLD, write.resource, self._plan.fault)
            self._lags.begin(write.resource, seconds, self._nursery)
        if write.resource in self._lags.resources:
            may_look = write.writer is Writer.TEST and not self._waits_for_late_events()
            self._lags.add(write, self._phase.has_looked if may_look else None)

    def _lag_for(self, write: KubeStep) -> float:
        """Long lags cost time, so they go to new sorts of write, to loops, and to each test's first write."""
        fault, phase = self._plan.fault, self._phase
        if fault is KubeFault.RELIST:
            verb = Verb.DELETE if write.verb is Verb.REMOVE else write.verb
            self._tried[write.resource, verb] += 1
            return _SHORT_LAG_SECONDS if self._tried[write.resource, verb] == 1 else 0
        # A bystander's passes are no echoes.  And a random order needs many passes, but no lag.
        if phase.is_touched or (fault is KubeFault.ECHO and reordered(write.old, write.new)):
            return 0
        reasons = [value for path, value in leaves(write.new) if path[-1] in ("reason", "phase")]
        sort = (write.signature, *write.fields, *reasons)
        if sort in self._shown_loops or (fault is KubeFault.ECHO and write.writer is not Writer.CONTROLLER):
            return 0
        phase.lags[write.key] += 1
        self._tried[sort] += 1
        is_repeat = write.is_idle or phase.repeats[_sort_of(write)] > 1
        if is_repeat and phase.lags[write.key] > _LOOP_ROUNDS:
            self._shown_loops.add(sort)
        is_first, self._last_lagged_test = self._last_lagged_test != self._test, self._test
        if self._tried[sort] <= _LONG_LAGS or (is_repeat if fault is KubeFault.ECHO else is_first):
            return next(self._long_lags)
        return _SHORT_LAG_SECONDS if fault is KubeFault.LAG else 0


def _lists_in(write: KubeStep) -> set[tuple[str, ...]]:
    """Return the fields that have several items or words, and so an order."""
    words = Counter(path for path, text in leaves(write.new) for _ in text.split())
    return {path for path, number in words.items() if number > 1}


def _sort_of(write: KubeStep) -> tuple[str, ...]:
    """Return what is equal for the writes of a loop."""
    prefix = write.verb is Verb.CREATE and write.content["metadata"].get("generateName")
    return prefix or write.key, write.verb, *write.fields

"""Chooses the writes to inject faults into.  The mechanisms are in :mod:`.lags` and :mod:`.races`."""

import itertools
from collections import Counter

import attrs
import trio

from rusd.control import find_error
from rusd.control.holds import HeldCall
from rusd.explore.envtest.cluster import is_being_deleted
from rusd.explore.envtest.history import KubeStep, Writer, leaves, reordered
from rusd.explore.envtest.lags import Lags
from rusd.explore.envtest.phases import CurrentTest, Phase
from rusd.explore.envtest.plan import KubeFault, Race, SuitePlan, WritePosition
from rusd.explore.envtest.signature import Verb, WriteSignature
from rusd.explore.envtest.stored import TIMED_OUT, StoredObjects
from rusd.explore.envtest.windows import Windows

_FIRST_RETRY_SECONDS = 0.005
"""A controller's initial backoff, which doubles after each error.  This is controller-runtime's default."""
_MAX_FAILURES = 8
"""The maximum number of failed writes in one phase.

Each one doubles the controller's backoff, so a few more would outlast the window.
"""
_LONG_LAG_SECONDS = (1.1, 1.6)
"""The lengths of the long lags, which are used alternately.

They exceed 1 s because timestamps have a resolution of 1 s, so a shorter lag can end a loop that writes the
current time.  There are two, so that no timer matches both.
"""
_SHORT_LAG_SECONDS = 0.3
"""The lag before a relist, and for a kind of write that has been tried with the long lags."""
_LONG_LAGS = 2
"""The number of long lags that each kind of write gets.

A controller that reads its cache again only after a delay needs a long lag, as ``password`` in
``benchmarks/operator_bugs`` does.
"""
_LOOP_ROUNDS = 6
"""A repeating write gets no more lags once its object has had more than this many in one phase.

:mod:`.echoes` examines the last six iterations, so fewer lags can hide a loop.
"""
_TOUCHES = 16
"""The number of extra reconcile passes.

A Go map of three entries keeps its order in about 60 % of the passes, so its order changes about six times.
The ``endless-writes`` rule needs three changes, and would often miss the bug with far fewer passes.
"""
_TOUCH_SECONDS = 0.05
"""How long a controller has to start each extra pass, so that its work queue doesn't merge the events."""


@attrs.define
class _FailuresInPhase:
    phase: Phase
    attempts: list[tuple[WriteSignature, str]] = attrs.Factory(list)
    awaits_retry: bool = False


class FailedWrites:
    """Injects timeouts and conflicts into the controller's writes."""

    def __init__(self, plan: SuitePlan, test: CurrentTest, stored: StoredObjects) -> None:
        self._plan, self._test, self._stored = plan, test, stored
        self._tried: set[WriteSignature] = set()
        self._polled: set[WritePosition] = set(plan.polled)  # not reached yet
        self._failures = _FailuresInPhase(test.phase)

    @property
    def retry_seconds(self) -> float:
        """The controller's expected backoff after the latest failure."""
        return _FIRST_RETRY_SECONDS * (1 << len(self._failures.attempts))

    def choose(self, write: KubeStep) -> bool:
        """Decide whether to fail ``write``.  A write fails at most once per phase, so its retry succeeds."""
        if self._failures.phase is not self._test.phase:
            self._failures = _FailuresInPhase(self._test.phase)
        failures = self._failures
        attempt = write.signature, write.content["metadata"].get("generateName") or write.key
        if attempt in failures.attempts[-1:]:
            failures.awaits_retry = False
        if not self._is_target(write) or self._would_strand_pod(write):
            return False
        if failures.awaits_retry:  # a retry after a second error would hide that the first was ignored
            return False
        if attempt in failures.attempts or not self._has_room_for(write):
            return False
        failures.awaits_retry = self._plan.fault is not KubeFault.APPLIED
        failures.attempts.append(attempt)
        self._tried.add(write.signature)
        return True

    def _is_target(self, write: KubeStep) -> bool:
        if write.writer is Writer.UNKNOWN and (position := self._test.position_of(write)) in self._polled:
            self._polled.remove(position)  # because the next such write may be the test's
            return True
        return write.writer is Writer.CONTROLLER and write.signature in self._plan.failing

    def _would_strand_pod(self, write: KubeStep) -> bool:
        """Return whether the fault would interrupt a Pod's deletion between the API server's two writes.

        Only a kubelet would then remove the Pod, and envtest has none.
        """
        return is_being_deleted(write.new if self._plan.fault is KubeFault.APPLIED else write.old)

    def _has_room_for(self, write: KubeStep) -> bool:
        """Return whether another write may be failed in this phase.

        The number of failures per phase is limited, because each one doubles the controller's backoff.  Half
        of them are reserved for status updates and for writes that have not been failed before.  Example: a
        reconcile pass creates ten Pods, and only then updates the status.
        """
        is_urgent = write.signature not in self._tried or write.signature.changes_status
        return len(self._failures.attempts) < (_MAX_FAILURES if is_urgent else _MAX_FAILURES // 2)

    async def refuse(self, held: HeldCall, write: KubeStep) -> None:
        """Make the held call fail without applying its write."""
        self._test.record(attrs.evolve(write, verb=Verb.REFUSE))
        if write.fault is KubeFault.CONFLICT:
            await self._stored.write_again(write.key)
        held.release(error=find_error(TIMED_OUT) if write.fault is KubeFault.LOST else None)


class LateEvents:
    """Decides which writes start a cache lag, and how long each lag lasts."""

    def __init__(self, plan: SuitePlan, test: CurrentTest, windows: Windows, lags: Lags) -> None:
        self._plan, self._test, self._windows, self._lags = plan, test, windows, lags
        self._long_lags = itertools.cycle(_LONG_LAG_SECONDS)
        self._tried: Counter[tuple[object, ...]] = Counter()  # lags started, per kind of write
        self._rounds: Counter[tuple[Phase, str]] = Counter()  # lags started, per phase and key
        self._shown_loops: set[tuple[object, ...]] = set()
        self._last_test = ""

    def hold_event(self, write: KubeStep, nursery: trio.Nursery, *, may_begin_lag: bool) -> None:
        """Delay the watch event for ``write``, if the plan calls for it."""
        if write.resource not in self._plan.late_resources:
            return
        if may_begin_lag and write.resource not in self._lags.resources and (seconds := self._lag_for(write)):
            self._test.note(Verb.HOLD, write.resource, self._plan.fault)
            self._lags.begin(write.resource, seconds, nursery)
        if write.resource in self._lags.resources:
            may_read_cache = write.writer is Writer.TEST and not self._test.waits_for_late_events
            self._lags.add(write, self._windows.latest.has_read_cache if may_read_cache else None)

    def _lag_for(self, write: KubeStep) -> float:
        """Return how many seconds to delay the event for ``write``, or 0 for no delay.

        Long lags slow the search down, so they are reserved for new kinds of writes, loops, and each test's
        first write.
        """
        fault, group = self._plan.fault, _group_of(write)
        if fault is KubeFault.RELIST:
            return _SHORT_LAG_SECONDS if self._is_first_of_its_verb(write) else 0
        if group in self._shown_loops or (fault is KubeFault.ECHO and not _may_cause_echo(write)):
            return 0
        phase = self._test.phase
        self._tried[group] += 1
        self._rounds[phase, write.key] += 1
        if phase.repeats_itself(write) and self._rounds[phase, write.key] > _LOOP_ROUNDS:
            self._shown_loops.add(group)
        is_first_in_test, self._last_test = self._last_test != self._test.name, self._test.name
        is_new = self._tried[group] <= _LONG_LAGS
        if fault is KubeFault.ECHO:
            return next(self._long_lags) if is_new or phase.repeats_itself(write) else 0
        return next(self._long_lags) if is_new or is_first_in_test else _SHORT_LAG_SECONDS

    def _is_first_of_its_verb(self, write: KubeStep) -> bool:
        """Count ``write``, and return whether it is the first one with its verb and resource.

        Only one create, one update and one delete event is dropped from each watch, because each relist takes
        longer than the previous one.
        """
        group = write.resource, Verb.DELETE if write.verb is Verb.REMOVE else write.verb
        self._tried[group] += 1
        return self._tried[group] == 1


def _may_cause_echo(write: KubeStep) -> bool:
    """Return whether delaying this write's event could keep a write loop going.

    A write that reorders a list is excluded.  Detecting a random order takes many reconcile passes, but does
    not require a lagging cache.
    """
    return write.writer is Writer.CONTROLLER and not reordered(write.old, write.new)


def _group_of(write: KubeStep) -> tuple[object, ...]:
    """Return a grouping key for writes that probably trigger the same controller code."""
    reasons = [value for path, value in leaves(write.new) if path[-1] in ("reason", "phase")]
    return write.signature, *write.fields, *reasons


class ExtraPasses:
    """Triggers extra reconcile passes with unchanged input, to expose lists written in random order.

    It does so by rewriting objects, as an unrelated client might.
    """

    def __init__(self, test: CurrentTest, windows: Windows, stored: StoredObjects) -> None:
        self._test, self._windows, self._stored = test, windows, stored
        self._seen_lists: set[tuple[str, ...]] = set()
        self._phase: Phase | None = None

    @property
    def have_begun(self) -> bool:
        """Whether extra passes have started in this phase.

        If so, further writes may be a reaction to them, and are not evidence of a write loop.
        """
        return self._phase is self._test.phase

    async def start(self) -> None:
        """Trigger the extra passes by repeatedly rewriting the objects that the controller wrote.

        Only objects written in this phase are used.  Nothing happens unless one of them has a list field that
        has not been tested yet.
        """
        written = dict(self._test.phase.written)
        lists = {(write.resource, *path) for write in written.values() for path in _lists_in(write)}
        if lists <= self._seen_lists:
            return
        self._seen_lists |= lists
        self._phase = self._test.phase
        self._test.note(Verb.TOUCH)
        for _ in range(_TOUCHES):
            async with self._stored.one_write:
                for key in (key for key in written if key in self._stored):
                    with trio.CancelScope(shield=True):  # otherwise the stored revision would be stale
                        await self._stored.write_again(key)
            await self._windows.wait_for_pass(_TOUCH_SECONDS)


def _lists_in(write: KubeStep) -> set[tuple[str, ...]]:
    """Return the paths of the fields that contain multiple items or words, since their order could vary."""
    words = Counter(path for path, text in leaves(write.new) for _ in text.split())
    return {path for path, number in words.items() if number > 1}


def race_seconds(plan: SuitePlan, test: CurrentTest, write: KubeStep) -> float:
    """Return how many seconds to hold a controller's write, so that it races with the test's update.

    Return 0 if the plan has no race for this write.
    """
    race = Race(test.name, test.phase.number, write.signature, test.phase.updates[write.signature])
    return plan.races.get(race, 0) if test.gets_fault else 0

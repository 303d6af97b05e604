"""Detects when the actors and the server are quiescent, by sampling their threads."""

import math
from collections.abc import Hashable, Sequence

import trio
import trio.testing

from rusd.control.timeline import Timeline
from rusd.explore.programs.actors import Actor
from rusd.explore.programs.host import Host
from rusd.explore.runs.facts import ThreadFacts
from rusd.explore.waits import (
    LAZY_SAMPLE_SECONDS,
    MAX_LAZY_SAMPLE_SECONDS,
    QUICK_SAMPLE_SECONDS,
    SAMPLE_SECONDS,
)

_AWAKE_WEIGHT = 2
"""Time awake counts double, so a program that is awake a third of the time is working, not waiting."""


class Quiet:
    """Samples the actors' threads to measure how long they sleep.

    See :class:`ThreadFacts` for the attributes.
    """

    def __init__(self, host: Host, actors: Sequence[Actor], timeline: Timeline) -> None:
        self.is_quiescent = False
        self.is_served = False
        self.silence = 0.0
        self.stall = 0.0
        self.slept = 0.0
        self._host = host
        self._actors = actors
        self._timeline = timeline
        self._last_sample: Hashable | None = None
        self._created = self._began = self._sampled_at = self._progress_at = trio.current_time()
        self._sleeps: list[Hashable | None] | None = None  # the sleep calls when the stall began
        self._pause = 0.0
        self._quiescent_at = -math.inf
        self._needs_no_pause = True  # the next sample only confirms the last one

    @property
    def elapsed(self) -> float:
        """The seconds since :meth:`restart`."""
        return trio.current_time() - self._began

    def facts(self) -> ThreadFacts:
        """Return a summary of the samples so far."""
        return ThreadFacts(
            is_quiescent=self.is_quiescent,
            is_served=self.is_served,
            elapsed=self.elapsed,
            silence=self.silence,
            since_progress=trio.current_time() - self._progress_at,
            stall=self.stall,
            slept=self.slept,
            is_in_same_sleep=self._is_in_same_sleep(),
        )

    def restart(self) -> None:
        """Discard the samples so far, because the programs have something new to react to."""
        self.is_quiescent, self.silence, self._last_sample, self._needs_no_pause = False, 0.0, None, True
        self._began = trio.current_time()

    def note_progress(self) -> None:
        """Record that an actor did something other than polling."""
        self.stall = self.slept = 0.0
        self._sleeps, self._progress_at = None, trio.current_time()

    def extend(self) -> None:
        """Postpone the no-progress timeout, because a rule is deliberately waiting for the actors."""
        self._progress_at = trio.current_time()

    def has_woken(self) -> bool:
        """Return whether any thread has woken up or run since the last sample."""
        return self._sample_all() != self._last_sample

    async def wait_for_next_sample(self, *, is_lazy: bool) -> None:
        """Sleep until the next sample is due or a call arrives, then let the server handle all pending input.

        Pass ``is_lazy`` when the run is waiting for a call or a deadline, not for the threads to go to sleep.
        """
        self._pause = self._next_pause(is_lazy=is_lazy)
        if is_lazy or not self._needs_no_pause or not self._host.has_exact_evidence:
            with trio.move_on_after(self._pause):
                await self._timeline.changed()
        await trio.testing.wait_all_tasks_blocked()

    @property
    def seconds_since_asleep(self) -> float:
        """How long ago all threads were last seen asleep."""
        return trio.current_time() - self._quiescent_at

    def _next_pause(self, *, is_lazy: bool) -> float:
        if is_lazy:
            age = trio.current_time() - self._created
            return min(max(age / 25, LAZY_SAMPLE_SECONDS), MAX_LAZY_SAMPLE_SECONDS)
        if not self._host.has_exact_evidence:
            return SAMPLE_SECONDS
        return min(max(self.elapsed / 5, QUICK_SAMPLE_SECONDS), LAZY_SAMPLE_SECONDS)

    def sample(self, *, is_served: bool) -> None:
        """Sample the threads.

        If ``is_served`` is false, the server is still working, which counts as awake.
        """
        before, self.is_served = self._last_sample, is_served
        self._last_sample = self._sample_all() if is_served else None
        now = trio.current_time()
        # A longer gap is a stall of the explorer.  Counted as sleep, it would make an actor look hung.
        seconds = min(now - self._sampled_at, 2 * max(self._pause, SAMPLE_SECONDS))
        self._sampled_at = now
        if self._last_sample is None:
            self._note_awake(seconds)
        else:
            self._note_asleep(seconds, before)
        if self._sleeps is None and self.stall > SAMPLE_SECONDS:
            self._sleeps = [actor.timed_sleep() for actor in self._actors]

    def _note_awake(self, seconds: float) -> None:
        self.is_quiescent = self._needs_no_pause = False
        self.silence = max(0.0, self.silence - _AWAKE_WEIGHT * seconds)
        self.stall = max(0.0, self.stall - _AWAKE_WEIGHT * seconds)

    def _note_asleep(self, seconds: float, before: Hashable | None) -> None:
        self.is_quiescent = self._last_sample == before
        if self.is_quiescent:
            self._quiescent_at = self._sampled_at
        self._needs_no_pause = not self.is_quiescent and not self._needs_no_pause
        if before is not None:
            self.silence += seconds
            self.stall += seconds
            self.slept += seconds

    def _is_in_same_sleep(self) -> bool:
        pairs = zip(self._actors, self._sleeps or (), strict=False)
        return any(then is not None and then == actor.timed_sleep() for actor, then in pairs)

    def _sample_all(self) -> Hashable | None:
        samples = []
        for sample in (*(actor.sample for actor in self._actors), self._host.sample_threads):
            if (seen := sample()) is None:
                return None
            samples.append(seen)
        return tuple(samples)

"""Watches whether the actors and the server are at rest, by looking at their threads."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence

import trio
import trio.testing

from rusd.control.timeline import Timeline
from rusd.explore.programs.actors import Actor
from rusd.explore.programs.host import Host
from rusd.explore.waits import LAZIEST_LOOK_SECONDS, LAZY_LOOK_SECONDS, LOOK_SECONDS, QUICK_LOOK_SECONDS

_AWAKE_WEIGHT = 2
"""A program that is awake for a third of the time is taken to be working, not waiting."""


class Quiet:
    """Looks at ``actors`` again and again.

    ``absorb`` deals with what has reached the server, and returns whether the server is still busy with it.
    """

    def __init__(
        self, host: Host, actors: Sequence[Actor], timeline: Timeline, absorb: Callable[[], bool]
    ) -> None:
        self.is_still = False
        """Whether no thread has run between the last two looks, and no bytes are on their way."""
        self.is_served = False
        """Whether the server has finished its work on the calls that were released."""
        self.silence = 0.0
        """For how many seconds all threads have slept since :meth:`restart`."""
        self.stall = 0.0
        """The same since :meth:`note_progress`."""
        self.slept = 0.0
        """Like :attr:`stall`, but time awake is not deducted."""
        self._host = host
        self._actors = actors
        self._timeline = timeline
        self._absorb = absorb
        self._look: Hashable | None = None
        self._created = self._began = self._looked_at = self._progress_at = trio.current_time()
        self._sleeps: list[Hashable | None] | None = None
        self._hurries = True

    @property
    def elapsed(self) -> float:
        """The seconds since :meth:`restart`."""
        return trio.current_time() - self._began

    @property
    def since_progress(self) -> float:
        """The seconds since :meth:`note_progress`."""
        return trio.current_time() - self._progress_at

    def restart(self) -> None:
        """Forget the looks so far, because something has happened."""
        self.is_still, self.silence, self._look, self._hurries = False, 0.0, None, True
        self._began = trio.current_time()

    def note_progress(self) -> None:
        """Note that an actor has done more than to poll."""
        self.stall = self.slept = 0.0
        self._sleeps, self._progress_at = None, trio.current_time()

    def extend(self) -> None:
        """Note that a rule is waiting for the actors, so that the run has not stalled."""
        self._progress_at = trio.current_time()

    def sleeps_on(self) -> bool:
        """Return whether an actor has been in the same call of ``sleep`` during the whole stall."""
        pairs = zip(self._actors, self._sleeps or (), strict=False)
        return any(then is not None and then == actor.timed_sleep() for actor, then in pairs)

    def has_woken(self) -> bool:
        """Return whether a thread that slept at the last look is awake now, or has run meanwhile."""
        return self._look_at_all() != self._look

    async def look(self, *, is_lazy: bool = False) -> None:
        """Look once more, after a pause unless the last look has only to be confirmed.

        With ``is_lazy``, the run waits for a call or for the clock, and not for the threads to rest.
        """
        pause = min(max(self.elapsed / 5, QUICK_LOOK_SECONDS), LAZY_LOOK_SECONDS)
        if is_lazy:
            age = trio.current_time() - self._created
            pause = min(max(age / 25, LAZY_LOOK_SECONDS), LAZIEST_LOOK_SECONDS)
        elif not self._host.has_exact_evidence:
            pause = LOOK_SECONDS
        if is_lazy or not self._hurries or not self._host.has_exact_evidence:
            with trio.move_on_after(pause):
                await self._timeline.changed()
        await trio.testing.wait_all_tasks_blocked()  # the server has read all bytes, and has answered
        self.is_served = not self._absorb()
        before, self._look = self._look, self._look_at_all() if self.is_served else None
        now = trio.current_time()
        seconds, self._looked_at = min(now - self._looked_at, 2 * max(pause, LOOK_SECONDS)), now
        self.is_still = self._look is not None and self._look == before
        self._hurries = self._look is not None and not self.is_still and not self._hurries
        if self._look is None:
            self.silence = max(0.0, self.silence - _AWAKE_WEIGHT * seconds)
            self.stall = max(0.0, self.stall - _AWAKE_WEIGHT * seconds)
        elif before is not None:
            self.silence += seconds
            self.stall += seconds
            self.slept += seconds
        if self._sleeps is None and self.stall > LOOK_SECONDS:
            self._sleeps = [actor.timed_sleep() for actor in self._actors]

    def _look_at_all(self) -> Hashable | None:
        looks = []
        for look in (*(actor.look for actor in self._actors), self._host.look_at_threads):
            if (seen := look()) is None:
                return None
            looks.append(seen)
        return tuple(looks)

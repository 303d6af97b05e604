"""The control runs, which show what a program does without faults.

A disturbed run is judged against them.  The first one is short, so that the search can begin soon.  A long
one follows beside the search, or when a suspicion needs it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Protocol

import attrs

from rusd.explore.options import ExploreError
from rusd.explore.rules.claims import is_borne_out
from rusd.explore.rules.failure import Failure
from rusd.explore.runs.judge import Reference
from rusd.explore.runs.outcome import OBSERVATION, Mode, Outcome
from rusd.explore.schedules.keys import Masks, pattern, use_masks
from rusd.explore.schedules.masks import learn_masks
from rusd.explore.schedules.schedule import Plan

__tracebackhide__ = True  # pytest shows the line of the test instead

Play = Callable[[Plan, Mode], Outcome]
"""Makes one run."""

_MARGIN = 1.2
"""A control run that is lengthened gets so much more, so that the next suspicion needs no further one."""


class Running(Protocol):
    """A run that is made in the background."""

    def wait(self, seconds: float | None) -> bool:
        """Return whether the run has ended, as soon as it has, or after so many seconds."""

    def outcome(self) -> Outcome:
        """Wait for the end of the run, and return what has come of it."""


class Control:
    """Makes the control runs with ``play``.  ``note`` gets a text before each."""

    def __init__(self, play: Play, note: Callable[[str], None], patience: float) -> None:
        self.reference: Reference | None = None
        """What the longest run without faults has shown."""
        self.masks: Masks = ()
        self.seconds = 0.0
        """For how long the services were observed after they had come to rest."""
        self.long_seconds = OBSERVATION * patience
        self.needed_seconds = 0.0
        """How long a control run must be to show all activities, if the first one is too short for that."""
        self.last: Outcome | None = None
        """The latest control run, if its own failure or warnings have not been reported yet."""
        self.is_in_doubt = False
        """Whether the run in the background has failed, and was not repeated alone yet."""
        self._play = play
        self._note = note
        self._running: Running | None = None
        self._has_news = False
        self._has_compared = False
        self._is_broken = False  # a longer run is not to be had

    def take_base(self, outcome: Outcome) -> None:
        """Take the run without departures.  It stands in for a control run until there is one."""
        if not self.seconds:
            self.reference = outcome.reference or Reference()

    def compare_starts(self) -> bool:
        """Start the program once more to learn its random names, and return whether there are new ones."""
        if self._has_compared:
            return False
        self._learn(self._play(Plan(), Mode(masks=self.masks)))
        return self.take_news()

    def take_news(self) -> bool:
        """Return whether there are new activities or names, so that the search needs a new first run."""
        has_news, self._has_news = self._has_news, False
        return has_news

    def start(self, start: Callable[[Plan, Mode], Running]) -> None:
        """Begin the long run in the background."""
        if self.seconds < self.long_seconds and not self._is_broken:
            self._running = start(Plan(), self._mode(self.long_seconds))

    def is_pending(self, seconds: float | None = 0.0) -> bool:
        """Return whether the long run is still under way after so many seconds.  Else take its result."""
        if self._running is not None and self._running.wait(seconds):
            self._take_running()
        return self._running is not None

    def observe(self, seconds: float) -> bool:
        """Make sure of a control run that is at least so long.  Return whether there is one."""
        if self.seconds < seconds:
            self._take_running()
        if self.seconds < seconds and not self._is_broken:
            self._note(f"observing the services for {seconds:.0f} s without faults")
            self.is_in_doubt = False
            outcome = self._play(Plan(), self._mode(seconds))
            if not _has_lasted(outcome):
                again = self._play(Plan(), attrs.evolve(self._mode(seconds), tells=True))
                if again.fails and outcome.failure and again.failure and not _has_lasted(again):
                    self.last = again if again.failure.kind == outcome.failure.kind else None
                outcome, self._is_broken = again, not _has_lasted(again)
            if not self._is_broken:
                self._take(outcome, seconds)
        return self.seconds >= seconds

    def bears_out(self, failure: Failure) -> bool | None:
        """Return whether a control run of the same age does what ``failure`` misses, or None without one."""
        if not failure.claims:
            return True
        is_minor = failure.is_warning and not any(claim.may_expire for claim in failure.claims)
        needed = failure.age if is_minor else max(failure.age, self.long_seconds)
        if self._age < needed and not self.observe(max(needed, _MARGIN * failure.age)):
            return None
        return self.agrees_with(failure)

    def agrees_with(self, failure: Failure) -> bool:
        """Return whether the control runs so far have what ``failure`` takes for granted."""
        return is_borne_out(failure, self.reference.routines if self.reference else {})

    @property
    def _age(self) -> float:
        routines = self.reference.routines.values() if self.reference and self.seconds else ()
        return min((each.seconds for each in routines), default=self.seconds)

    def _mode(self, seconds: float) -> Mode:
        return Mode(observes=seconds, masks=self.masks)

    def _take_running(self) -> None:
        """Take the result of the background run, unless its other copy seems to have disturbed it."""
        running, self._running = self._running, None
        if running is None or self.reference is None:
            return
        with contextlib.suppress(ExploreError):
            outcome = running.outcome()
            self.is_in_doubt = outcome.failure is not None and not _has_lasted(outcome)
            later = outcome.reference.routines if outcome.reference else {}
            if _has_lasted(outcome) and all(
                name in later and later[name].has_tried(routine)
                for name, routine in self.reference.routines.items()
            ):
                self._take(outcome, self.long_seconds)

    def _take(self, outcome: Outcome, seconds: float) -> None:
        assert outcome.reference is not None
        self._learn(outcome)
        if _activities(outcome.reference) - _activities(self.reference or Reference()):
            self._has_news = True
            self.needed_seconds = seconds if self.seconds else 0.0
        self.reference, self.seconds = outcome.reference, seconds
        self.last = attrs.evolve(outcome, failure=None)

    def _learn(self, outcome: Outcome) -> None:
        self._has_compared = True
        if self.reference is not None and outcome.reference is not None:
            uses = self.reference.uses
            before = [pattern(each.key) for each in uses]
            self.masks = tuple(dict.fromkeys((*self.masks, *learn_masks(uses, outcome.reference.uses))))
            use_masks(self.masks)
            self._has_news |= before != [pattern(each.key) for each in uses]


def _has_lasted(outcome: Outcome) -> bool:
    """Return whether a control run has come to its end.  The check may not expect so long a run."""
    return not outcome.overrun and (outcome.failure is None or outcome.failure.kind == "check")


def _activities(reference: Reference) -> set[object]:
    return {(name, each.name) for name, routine in reference.routines.items() for each in routine.activities}

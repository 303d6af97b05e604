"""Applies the rules while a run goes on, and decides how long the run waits for a suspicion.  Sans-IO."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import attrs

from rusd.explore.fault_kinds import FORMS
from rusd.explore.history import Call, End, Event, FaultBegan, History, Holding, Incident, Start
from rusd.explore.rules.endings import judge_end
from rusd.explore.rules.failure import Evidence, Failure, Suspicion
from rusd.explore.rules.hangs import judge_hang
from rusd.explore.rules.lapses import late_renewals
from rusd.explore.rules.leaders import two_leaders
from rusd.explore.rules.leaks import leaks_after_faults, leaks_without_faults
from rusd.explore.rules.mistakes import Mistake, MistakeReader, missed_events, unproven_mistakes
from rusd.explore.rules.races import jobs_done_twice
from rusd.explore.rules.recovery import keeps_exiting, missing_routines
from rusd.explore.rules.retries import endless_retries, is_hopeless, missing_backoff, missing_timeouts
from rusd.explore.rules.routines import Routine, done_by, have_own_routines, name_of, routines_of
from rusd.explore.schedules.keys import pattern
from rusd.explore.schedules.masks import MOST_USES, Use
from rusd.explore.waits import REVIEW_SECONDS, START_SECONDS


@attrs.frozen
class Reference:
    """The observations of an undisturbed run: the routines, and the patterns of the keys that it deletes.

    ``uses`` are its first keys, by which two such runs show the names that are random.
    """

    routines: Mapping[str, Routine] = attrs.Factory(dict)
    temporary: frozenset[bytes] = frozenset()
    uses: tuple[Use, ...] = ()

    @classmethod
    def of(cls, history: History, now: float, patience: float) -> Reference:
        """Return what a run without faults has shown.  Only a control run has ``patience``."""
        calls = list(history.of(Call))
        deleted = [pattern(change.key) for call in calls for change in call.changes if change.is_deletion]
        uses = dict.fromkeys(
            Use(call.actor, str(call.call), keys.key)
            for call in calls
            for keys in (*call.call.access.reads, *call.call.access.writes)
        )
        return cls(routines_of(history, now, patience), frozenset(deleted), tuple(uses)[:MOST_USES])


@attrs.frozen
class Waits:
    """For how many seconds a suspicion must last.

    ``usual`` holds for a service that lacks its routine and for a slow retry, ``fast`` for a retry without a
    pause, ``warning`` for a mere warning, and ``gap`` for a service that has missed an event.
    """

    usual: float
    fast: float
    warning: float
    gap: float


@attrs.frozen
class Episode:
    """The outcome of the faults between two times at which the services were at rest.

    ``hits`` are the kinds of the faults that had something to hit.  ``recovery_seconds`` is None unless a
    service had to set something up again.
    """

    hits: tuple[str, ...] = ()
    recovery_seconds: float | None = None
    has_restarts: bool = False
    warnings: tuple[Failure, ...] = ()


class Judge:
    """The verdict on ``history`` so far.  The run goes on if an actor dies by an ``allowed`` rule."""

    def __init__(
        self,
        history: History,
        reference: Reference,
        waits: Waits,
        allowed: Collection[str] = (),
        *,
        has_check: bool = False,
    ) -> None:
        self.failure: Failure | None = None
        self.is_suspicion = False
        """Whether a longer wait might refute :attr:`failure`."""
        self.doubt = ""
        """Why the run can have no verdict."""
        self.waits_for: Suspicion | None = None
        """The suspicion that was open at the last review."""
        self.longest_wait = 0.0
        """For how many seconds a suspicion was open that has been refuted."""
        self.episodes: list[Episode] = []
        self.mistakes: list[Mistake] = []
        """The mistakes of the last episode that was closed."""
        self._history = history
        self._reader = MistakeReader(history, reference.routines)
        self._reference = reference
        self._waits = waits
        self._allowed = allowed
        self._has_check = has_check
        self._warnings: dict[tuple[str, str], Failure] = {}
        self._read = 0  # so many records
        self._has_loops = False  # whether a call was hopeless or a service has ended in this episode
        self._next_review = 0.0

    def review(self, now: float, *, is_at_rest: bool) -> bool:
        """Apply the rules, and return whether the run must wait.

        Services are compared with their routines only if ``is_at_rest``, as they may still be recovering.
        """
        history = self._history
        for record in history.records[self._read :]:
            self._has_loops |= is_hopeless(record) or (isinstance(record, End) and record.is_restarted)
            if isinstance(record, End):
                failure = judge_end(history, record)
                self._note(failure, is_allowed=failure is not None and failure.kind in self._allowed)
        self._read = len(history.records)
        if self.failure is not None or not (is_at_rest or self._has_loops):
            return False
        # The rules read the whole history, so reviews are spaced out.  But a run at rest never ends unjudged.
        if now < self._next_review and (self.waits_for is not None or not is_at_rest):
            return self.waits_for is not None
        self._next_review = now + self._read * REVIEW_SECONDS
        suspicions = [*endless_retries(history, now), *keeps_exiting(history, now)] if self._has_loops else []
        if is_at_rest and history.services:
            routines = self._reference.routines
            suspicions += two_leaders(history, routines, now)
            suspicions += missing_routines(history, routines)
            suspicions += filter(self._is_of_service, missed_events(self._find_mistakes(), routines))
            suspicions += leaks_after_faults(history, routines)
        return self._weigh(suspicions, now)

    def is_warming_up(self, now: float, *, needs_rare: bool) -> bool:
        """Return whether a service has yet to begin an activity of its routine, and still may."""
        history = self._history
        for name, routine in self._reference.routines.items():
            start = max((each.at for each in history.of(Start) if each.actor == name), default=now)
            coming = [
                each
                for each in routine.activities
                if (needs_rare or each.is_frequent) and now < start + 1.5 * each.begin + START_SECONDS
            ]
            calls = [call for call in history.of(Call) if call.actor == name] if coming else []
            done = {name_of(*each) for call in calls for each in done_by(call)}
            if any(each.name not in done if each.calls else not self.has_routines for each in coming):
                return True
        return False

    @property
    def suspected(self) -> Failure | None:
        """The failure for which the run is waiting, if the open suspicion is more than a doubt."""
        return None if self.waits_for is None else self.waits_for.failure

    @property
    def has_routines(self) -> bool:
        """Whether each service has the watches and keys that it has in an undisturbed run."""
        return have_own_routines(self._history, self._reference.routines)

    @property
    def has_new_roles(self) -> bool:
        """Whether a fault has changed what a service does, so that a further one could not be judged."""
        return bool(self._history.faults) and not self.has_routines

    def note_hang(self, patience: float) -> None:
        """Judge a history that ends with the actors that wait."""
        self.failure = judge_hang(self._history, patience, self._reference.temporary)
        self.is_suspicion = True

    def note_control_run(self) -> None:
        """Judge a run in which the services were only observed."""
        for warning in late_renewals(self._history):
            self._note(warning)

    def note_long_run(self, now: float) -> None:
        """Judge a run without faults that has lasted for long enough to show what keeps growing."""
        for warning in leaks_without_faults(self._history, now):
            self._note(warning)

    def close_episode(self) -> None:
        """Sum up the faults so far, because another one strikes the idle services, or the run ends."""
        history = self._history
        records = history.records[history.episode :]
        self.mistakes = self._find_mistakes()
        for suspicion in missed_events(self.mistakes):
            if not self._is_of_service(suspicion) and self.failure is None and _has_ended(history, suspicion):
                self._note(suspicion.failure)
        unproven = unproven_mistakes(self.mistakes)
        for warning in (*unproven, *missing_backoff(history), *missing_timeouts(history)):
            self._note(warning)
        if self._has_check:  # it judges the races on data
            self.mistakes = [attrs.evolve(each, check="") for each in self.mistakes]
        else:
            for index, warning in jobs_done_twice(history, self._reference.routines):
                self._note(warning if index >= history.episode else None)
        hits = [each.fault for each in records if isinstance(each, Call | Event | Incident) and each.fault]
        over = max((each.at for each in records if isinstance(each, FaultBegan | Incident)), default=None)
        back = max((each.at for each in records if isinstance(each, Holding)), default=None)
        self.episodes.append(
            Episode(
                tuple(FORMS[fault].name for fault in hits),
                None if over is None or back is None or back < over else back - over,
                any(isinstance(each, End) and each.is_restarted for each in records),
                tuple(self._warnings.values()),
            )
        )
        self._warnings, self._has_loops = {}, False
        history.episode = len(history.records)

    def _find_mistakes(self) -> list[Mistake]:
        return self._reader.find(self._history.episode)

    def _is_of_service(self, suspicion: Suspicion) -> bool:
        return suspicion.failure is not None and suspicion.failure.actor in self._history.services

    def _weigh(self, suspicions: list[Suspicion], now: float) -> bool:
        """Give the verdict for the suspicions that have lasted, and return whether others are open."""
        suspicions = self._worth_waiting_for(suspicions)
        if self.waits_for is not None and self.suspected is not None:
            self.longest_wait = max(self.longest_wait, now - self.waits_for.since)
        self.waits_for = None
        for suspicion in suspicions:
            if min(now, suspicion.last) < suspicion.since + self._seconds_for(suspicion):
                if self.waits_for is None or (self.suspected is None and suspicion.failure):
                    self.waits_for = suspicion  # the first one, but a failure rather than a doubt
            elif suspicion.failure is not None:
                self._note(self._with_wait(_cause_of(suspicion.failure, suspicions), now))
                self.is_suspicion = True
            else:
                self.doubt = self.doubt or suspicion.doubt
        return self.failure is None and self.waits_for is not None

    def _worth_waiting_for(self, suspicions: list[Suspicion]) -> list[Suspicion]:
        """Leave out the warnings that were given, and a missing routine beside a rule that says more."""
        new = [each for each in suspicions if not (each.failure and each.failure.signature in self._warnings)]
        if any(each.rule.excuses_routines and not each.is_warning for each in _failures_of(new)):
            return [s for s in new if not (s.failure and s.failure.rule.evidence is Evidence.ROUTINE)]
        return new

    def _with_wait(self, failure: Failure, now: float) -> Failure:
        history = self._history
        began = history.records[0].at
        last = history.faults[-1].at if history.faults else began
        wait = f"The explorer has waited for {now - last:.0f} s; --patience lengthens that wait."
        return attrs.evolve(failure, details=(*failure.details, wait), age=now - began)

    def _seconds_for(self, suspicion: Suspicion) -> float:
        waits, failure = self._waits, suspicion.failure
        if failure is None:
            return waits.warning if suspicion.doubt else 0.0
        if failure.is_warning:
            return waits.warning
        if failure.rule.evidence is Evidence.GAP:
            return waits.gap
        return waits.fast if suspicion.is_fast else waits.usual

    def _note(self, failure: Failure | None, *, is_allowed: bool = False) -> None:
        if failure is not None and (failure.is_warning or is_allowed):
            self._warnings.setdefault(failure.signature, failure)
        else:
            self.failure = self.failure or failure


def _failures_of(suspicions: list[Suspicion]) -> list[Failure]:
    return [each.failure for each in suspicions if each.failure]


def _cause_of(failure: Failure, suspicions: list[Suspicion]) -> Failure:
    """Return the endless retry that explains why a service doesn't recover, or else ``failure`` itself."""
    first = next(each for each in _failures_of(suspicions) if each.actor == failure.actor)
    is_cause = first.rule.evidence is Evidence.RETRIES and failure.rule.evidence is Evidence.ROUTINE
    return first if is_cause else failure


def _has_ended(history: History, suspicion: Suspicion) -> bool:
    assert suspicion.failure is not None
    return any(end.actor == suspicion.failure.actor for end in history.of(End))

"""From the first run of a test to its result: searching, and turning failures into findings.

The pytest plugin, :func:`rusd.explore.run_test` and the command differ only in how they make one run.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Protocol

import attrs

from rusd.explore.findings.backlog import Backlog, Job
from rusd.explore.findings.baseline import Baseline
from rusd.explore.findings.confirmation import CAREFUL, REPEATS, TRIES, Case
from rusd.explore.findings.control import Play as Play  # noqa: PLC0414 - its earlier path
from rusd.explore.findings.control import Running
from rusd.explore.findings.examiner import Examiner, Listener, StopSearchError
from rusd.explore.findings.memory import Memory
from rusd.explore.findings.result import Result
from rusd.explore.options import ExploreError
from rusd.explore.runs.outcome import TIME_IS_UP, Mode, Outcome
from rusd.explore.runs.trial import Trial
from rusd.explore.runs.waiting import Habits
from rusd.explore.schedules.coverage import Coverage, count
from rusd.explore.schedules.keys import use_masks
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.search import Search
from rusd.explore.schedules.survey import Survey

__tracebackhide__ = True  # pytest shows the line of the test instead

SURVEY_SECONDS = 180.0
"""The budget for services without actors and without a check, unless the user sets one."""


class Workers(Protocol):
    """Makes several runs at once."""

    @property
    def count(self) -> int:
        """How many runs it makes at once."""

    def play_many(self, plans: Sequence[Plan], mode: Mode) -> Sequence[Outcome]:
        """Make one run for each plan."""

    def start(self, plan: Plan, mode: Mode) -> Running:
        """Begin one more run, and return at once."""


@attrs.define
class Replayed(Coverage):
    """The coverage of a single schedule that was replayed."""

    def __str__(self) -> str:
        return "1 run with the replayed schedule"


class Exploration:
    """Explores one test.  ``command`` returns what repeats it, for the token of a schedule.

    With ``replay``, only that schedule is run.  With ``has_etcd``, a finding is tried on a real etcd too.
    ``seconds`` is a budget that holds for the first run too.  The bugs in ``baseline`` are accepted.
    """

    def __init__(
        self,
        memory: Memory,
        command: Callable[[str], str],
        listener: Listener,
        *,
        replay: Plan | None = None,
        has_etcd: bool = False,
        seconds: float | None = None,
        baseline: Baseline | None = None,
    ) -> None:
        self.result = Result(baseline)
        """What was found so far, also after an interruption."""
        self._memory = memory
        self._command = command
        self._listener = listener
        self._replay = replay
        self._has_etcd = has_etcd
        self._habits = Habits()
        self._backlog: Backlog | None = None
        self._remembered = None if replay else memory.recall()
        self._began = time.monotonic()
        self._first_deadline = self._began + (seconds or math.inf)

    @property
    def beginning(self) -> tuple[Plan, Mode]:
        """The first run.  Only that one shows whether a test explores, and with which options."""
        if self._replay is not None:
            return self._replay, CAREFUL
        mode = Mode() if self._remembered is None else CAREFUL
        return self._remembered or Plan(), attrs.evolve(mode, deadline=self._first_deadline)

    def trial(self, plan: Plan, mode: Mode) -> Trial:
        """Return the trial for a run."""
        needs_rusd = self._has_etcd and not mode.on_etcd
        return Trial(plan, mode, self._habits, needs_rusd=needs_rusd, note=self._listener.show)

    def finish(self, first: Outcome, play: Play, workers: Workers | None = None) -> Result:
        """Go on after the run of :attr:`beginning`.  Raises :class:`ExploreError`."""
        examiner = Examiner(self.result, first.options, play, self._listener, self._command, self._has_etcd)
        try:
            if self._replay is not None:
                self._finish_replay(Case(self._replay, first), play, examiner)
            else:
                self._search(first, play, workers, examiner)
            if self.result.unsettled and not self.result.failures:
                raise ExploreError(self.result.unsettled[0])
        except StopSearchError:
            self.result.coverage.stopped_by = "the first failure"
        finally:
            for plan, outcome in () if self._backlog is None else self._backlog.cases:
                headline = outcome.failure and outcome.failure.headline
                self.result.note_suspicion(
                    plan, f"the search has ended before it was clear whether {headline}"
                )
            use_masks(())
            self.result.seconds = time.monotonic() - self._began
            self.result.coverage.warnings = [*self.result.warnings]
            self.result.coverage.failed_tests = self.result.failed_tests.names
            if self._replay is None and (failures := self.result.failures):
                self._memory.keep(Plan.from_token(failures[0].replay))
        return self.result

    def _finish_replay(self, case: Case, play: Play, examiner: Examiner) -> None:
        plan, outcome = examiner.complete(case)
        for _ in range(TRIES - 1):
            if outcome.fails or (outcome.has_departed and not outcome.is_disturbed):
                break
            again = partial(play, plan, examiner.confirmation.informed(CAREFUL))
            outcome = examiner.confirmation.controlled(again(), again)
        if not outcome.fails and not outcome.has_departed:
            raise ExploreError(
                "the schedule to replay does not fit the calls of the program. If the program has changed, "
                "explore it again without the token"
            )
        if not outcome.fails and outcome.doubt:
            raise ExploreError(outcome.doubt)
        self.result.coverage = Replayed(len(plan.departures), runs=1)
        self.result.replayed = outcome.lines if outcome.options.verbose else ()
        examiner.report_known(Case(plan, outcome), "replayed", REPEATS)

    def _search(self, first: Outcome, play: Play, workers: Workers | None, examiner: Examiner) -> None:
        options, confirmation = first.options, examiner.confirmation
        is_survey = first.is_survey
        budget = options.time or (SURVEY_SECONDS if is_survey else None)
        confirmation.set_deadline(self._began + (budget or math.inf))
        if self._remembered is not None:
            self._try_remembered(Case(self._remembered, first), examiner)
            first = play(Plan(), Mode(deadline=confirmation.mode.deadline, masks=examiner.control.masks))
        if first.overrun.startswith(TIME_IS_UP):
            if self.result.failures:
                self.result.coverage.stopped_by = "the time"
                return
            raise ExploreError("the time was up during the first run; give the search more time")
        if first.overrun:
            raise ExploreError(f"{first.overrun}. An actor must end; a program that doesn't is a service")
        if first.has_services and not first.has_check and first.failure is None:
            first = self._observe(first, play, workers, examiner)
        timers: dict[str, float] = {}
        while True:  # again if the program has timers or random names, because they change the schedules
            search = (
                Survey(options.runs, options.depth)
                if is_survey
                else Search(options.runs, options.depth, skip_equivalent=options.skip_equivalent)
            )
            coverage = self.result.coverage = search.coverage
            coverage.silent = tuple(first.silent)
            examiner.begin(first)
            for case, tour in self._cases(search, first, timers, play, workers, examiner):
                if not is_survey and (new := case.outcome.timers.keys() - timers.keys()):
                    timers |= {name: case.outcome.timers[name] for name in new}
                    if case.outcome.failure is not None:
                        examiner.assess(case, tour, search)
                    break
                if (
                    not case.outcome.has_departed
                    and not case.outcome.fails
                    and examiner.control.compare_starts()
                ):
                    break
                examiner.assess(case, tour, search)
                if coverage.runs == 1 and not timers:
                    self._listener.estimate(first, search.expected_runs, budget)
            else:
                break
            first = play(
                Plan(timers=tuple(timers.items())), attrs.evolve(confirmation.mode, deadline=math.inf)
            )
        if coverage.inconclusive == coverage.runs and not self.result.failures:
            raise ExploreError(
                f"none of {count(coverage.runs, 'run')} gave a verdict, because clients timed out while they "
                "were held back, or failures did not repeat. Give the clients longer timeouts"
                + (coverage.doubt and f". The first failure was: {coverage.doubt}")
            )

    def _observe(self, first: Outcome, play: Play, workers: Workers | None, examiner: Examiner) -> Outcome:
        """Make the first control run, and begin the long one.  Return a first run that fits them."""
        examiner.confirmation.take_base(first)
        examiner.observe()
        if workers is not None and first.is_survey:
            examiner.control.start(workers.start)
        if examiner.control.take_news():
            again = play(Plan(), attrs.evolve(examiner.confirmation.mode, deadline=math.inf))
            return first if again.overrun else again
        return first

    def _try_remembered(self, case: Case, examiner: Examiner) -> None:
        """Report the finding of the last time if it is still there, and else forget it."""
        plan, outcome = case
        if outcome.has_departed and len(plan.departures) <= outcome.options.depth:
            case = case if outcome.overrun.startswith(TIME_IS_UP) else examiner.complete(case)
            if repeats := examiner.confirmation.repeat(case) if case.outcome.fails else REPEATS:
                examiner.report_known(case, "remembered from the last time", repeats)
        if case.outcome.overrun.startswith(TIME_IS_UP) and not self.result.failures:
            raise ExploreError(
                "the time was up while the last finding was tried again; give the search more time, "
                "or use --no-remember"
            )
        self._memory.forget()

    def _cases(  # noqa: PLR0917
        self,
        search: Search | Survey,
        first: Outcome,
        timers: dict[str, float],
        play: Play,
        workers: Workers | None,
        examiner: Examiner,
    ) -> Iterator[Job]:
        """Yield each schedule with its run, and with the tour up to it if it was a later part of one."""
        yield Case(Plan(timers=tuple(timers.items())), first), None
        coverage = search.coverage
        # Without workers, two copies of the program must not run at once, because they may share a port.
        is_survey, control = isinstance(search, Survey), examiner.control
        backlog = self._backlog = Backlog(examiner, workers.start if workers else None) if is_survey else None
        while True:
            yield from () if backlog is None else backlog.take_ready()
            if is_survey and not control.is_pending() and self._has_room(first, examiner):
                examiner.review_control()
                if control.take_news():  # an activity that has begun late is a new target
                    base = play(Plan(), examiner.confirmation.mode)
                    yield from [] if base.overrun else [(Case(Plan(), base), None)]
            jobs, mode = workers.count if workers else 1, examiner.confirmation.mode
            # With two runs for each worker, a slow one keeps the others waiting less often.
            plans = [] if coverage.stopped_by else search.next_plans(2 * jobs if jobs > 1 else 1)
            if plans and time.monotonic() >= mode.deadline:
                coverage.stopped_by, plans = "the time", []
            if not plans:
                if backlog is not None and backlog.cases:
                    self._listener.show("making sure of the last suspicions")
                    yield from backlog.take_all()
                elif not (is_survey and self._observe_longer(first, examiner)):
                    return
                continue
            plans = [attrs.evolve(plan, timers=tuple(timers.items())) for plan in plans]
            self._listener.show(f"schedule {coverage.runs + 1} of at most {first.options.runs}")
            try:
                outcomes = _play_all(plans, mode, play, workers)
            except ExploreError:
                if backlog is None or not (backlog.is_busy or control.is_pending()):
                    raise
                backlog.stop_overlapping()  # the program may refuse to start beside its other copy
                yield from backlog.take_all()
                control.observe(control.long_seconds)
                outcomes = _play_all(plans, mode, play, workers)
            for plan, outcome in zip(plans, outcomes, strict=True):
                cases = _parts(search, plan, outcome)
                if outcome.overrun == TIME_IS_UP:  # its last schedule was not tried
                    coverage.stopped_by = "the time"
                    cases.pop()
                yield from cases if backlog is None else backlog.pass_on(cases)

    def _has_room(self, first: Outcome, examiner: Examiner, seconds: float = 0.0) -> bool:
        """Return whether the search may try further schedules after so many ``seconds``."""
        coverage, deadline = self.result.coverage, examiner.confirmation.mode.deadline
        has_runs = first.options.depth > 0 and coverage.runs < first.options.runs
        return has_runs and not coverage.stopped_by and time.monotonic() + seconds < deadline

    def _observe_longer(self, first: Outcome, examiner: Examiner) -> bool:
        """Use the time that is left to look for activities that begin late.  Return whether it was used."""
        control = examiner.control
        seconds = 0.0 if control.is_pending() else control.long_seconds
        has_reason = control.is_in_doubt or self._has_room(first, examiner, seconds)
        if self.result.failures or first.failure or not has_reason:
            return False
        if control.seconds >= control.long_seconds:
            return False
        has_lasted = control.observe(control.long_seconds)
        examiner.review_control()
        return has_lasted


def _play_all(plans: Sequence[Plan], mode: Mode, play: Play, workers: Workers | None) -> Sequence[Outcome]:
    return workers.play_many(plans, mode) if workers and plans[1:] else [play(plans[0], mode)]


def _parts(search: Search | Survey, plan: Plan, outcome: Outcome) -> list[Job]:
    """Return the schedules of a run, each with an outcome as if it had been run alone."""
    parts = search.split(plan, outcome.trace) if isinstance(search, Survey) else []
    if len(parts) < 2:
        return [(Case(parts[0][0] if parts else plan, outcome), None)]
    cases: list[Job] = []
    for number, ((own, trace), episode) in enumerate(zip(parts, outcome.episodes[1:], strict=True)):
        part = attrs.evolve(outcome, trace=trace, episodes=[episode], data=None)
        if number < len(parts) - 1:
            part = attrs.evolve(part, failure=None, overrun="", is_suspicion=False, is_disturbed=False)
        tour = [
            each.shifted(i)
            for i, (earlier, _) in enumerate(parts[: number + 1])
            for each in earlier.departures
        ]
        cases.append((Case(own, part), Plan(tuple(tour)) if number else None))
    return cases

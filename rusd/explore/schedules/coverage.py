"""Tracks what a search has covered, and which runs ended without a verdict.  Sans-IO."""

from enum import StrEnum
from typing import NamedTuple

import attrs

from rusd.base.words import counted
from rusd.explore.schedules.equivalence import Execution
from rusd.explore.schedules.names import MoveName
from rusd.explore.schedules.schedule import Plan, Scheduler


class Stop(StrEnum):
    """The reasons why a search can stop early.  :attr:`Coverage.stopped_by` uses these values."""

    TIME = "the time"
    FIRST_FAILURE = "the first failure"
    INTERRUPTION = "an interruption"
    ERROR = "an error"


class Undecided(NamedTuple):
    """A run that ended without a verdict, along with its replay token and the reason."""

    token: str
    reason: str


class Unrepeated(Undecided):
    """A run where the program's calls diverged from the earlier run that its schedule was based on."""


@attrs.define
class Coverage:
    """A summary of the schedules that a search tried, as returned by :func:`run_test`.  ``str()`` formats it
    as a sentence, which pytest shows for each passing test.
    """

    depth: int
    """The maximum number of deviations in one schedule.  The first schedule has no faults, and serves each
    actor until it exits or has to wait.  Each change to that is a *deviation*: a different actor goes next,
    or a fault is injected (docs/reference/explore/search.md#how-it-searches).
    """
    runs: int = 0
    """How many schedules were run.  The runs that confirm and shrink a failure don't count."""
    skipped: int = 0
    """How many schedules were not run, because they differ from another schedule only in the order of calls
    that don't affect each other.
    """
    unrepeated: int = 0
    """Each schedule is built from the calls of an earlier run.  This counts the runs that could not follow
    their schedule, because the program made different calls this time.
    """
    inconclusive: int = 0
    """How many runs gave no clear result, because a failure did not happen again when it was replayed, a
    client timed out, or the run was too long.  These runs don't count as :attr:`unrepeated`.
    """
    full_depth: int = -1
    """The greatest depth (number of deviations) that was searched exhaustively.  This is -1 after a replay,
    or if the search ended during its first run.
    """
    silent: tuple[str, ...] = ()
    """The programs that made no explored call in the first schedule, which has no faults.  Logins and calls
    outside ``prefix`` don't count.
    """
    sleepers: tuple[str, ...] = ()
    """The actors that slept or were blocked while the others continued.  As a result, the explorer did not
    try some orderings of calls.
    """
    doubt: str = ""
    """A one-line description of the first failure that the explorer saw but could not confirm, or ""."""
    failed: int = 0
    """How many runs failed.  A run whose finding is only a warning counts as passed."""
    undecided: list[Undecided] = attrs.Factory(list)
    """The runs that count as :attr:`unrepeated` or :attr:`inconclusive`.  Each has a ``reason``, and a
    ``token`` that you can pass as ``replay`` to run its schedule again.
    """
    untested: tuple[str, ...] = ()
    """The names of the faults that remain untested, because no run that injected them gave a clear result."""
    deviation: str = ""
    """An example of how the :attr:`unrepeated` runs diverged: a description of the first missing or
    unexpected call, or "".
    """
    stopped_by: str = ""
    """Why the search stopped early: "the time", "the first failure", "an interruption" or "an error".  It is
    "" if the search finished or reached its run limit.  :func:`run_test` returns only "" or "the time",
    because it raises an exception in the other cases.
    """
    warnings: list[AssertionError] = attrs.Factory(list)
    """The findings that are only warnings."""
    failed_tests: tuple[str, ...] = ()
    """The names of the tests that failed after a fault, if an actor is a test suite."""
    hint: str = ""
    """A line about a kind of bug that the programs may have, but that these faults can't find, or ""."""

    @property
    def is_exact(self) -> bool:
        """Whether every run followed its schedule and gave a clear result, with no :attr:`sleepers`."""
        return not self.unrepeated and not self.inconclusive and not self.sleepers

    @property
    def schedules(self) -> int:
        """How many schedules were tried, whether run or skipped."""
        return self.runs + self.skipped

    @property
    def complete(self) -> bool:
        """Whether every schedule with up to ``depth`` deviations is known to pass.  This can be true even if
        there are :attr:`warnings`.
        """
        return self.full_depth >= self.depth and self.is_exact and not self.failed

    def __str__(self) -> str:
        if self.full_depth >= self.depth:
            every = "all " if self.complete else ""
            text = f"{every}{counted(self.schedules, 'schedule')} with {_up_to(self.depth)}"
        else:
            cause = self.stopped_by or "the run limit"
            text = f"{counted(self.schedules, 'schedule')} tried, but not all; {cause} ended the search"
            if self.full_depth > 0 and self.is_exact:
                text += f" after all schedules with {_up_to(self.full_depth)}"
        if self.skipped:
            text += f" ({counted(self.runs, 'run')}; {self.skipped} would give the same result as another)"
        return "; ".join([text, *self._reservations()])

    def _reservations(self) -> list[str]:
        """Return the caveats: the reasons why the search proves less than its schedule count suggests."""
        doubt = f" (not confirmed: {self.doubt})" if self.doubt else ""
        cause = f"{self.deviation}, so " if self.deviation else ""
        names = " or ".join(self.sleepers)
        phrases = (
            (self.failed, f"{counted(self.failed, 'run')} failed"),
            (self.inconclusive, f"{counted(self.inconclusive, 'run')} gave no verdict{doubt}"),
            (self.failed_tests, f"{counted(len(self.failed_tests), 'test')} failed after a fault"),
            (self.untested, f"not tested: {', '.join(self.untested)}"),
            (self.sleepers, f"some orderings were missed, because the others continued while {names} slept"),
            (self.silent, f"{' and '.join(self.silent)} made no call in the default schedule"),
            (
                self.unrepeated,
                f"{cause}in {counted(self.unrepeated, 'run')} the program did not repeat itself",
            ),
        )
        return [phrase for applies, phrase in phrases if applies]


class Recorder:
    """Updates ``coverage`` after each run.  It remembers the descriptions of at most ``max_moves`` moves."""

    def __init__(self, coverage: Coverage, max_moves: int = 20_000) -> None:
        self._coverage = coverage
        self._max_moves = max_moves
        self._texts: dict[MoveName, str] = {}

    def record(
        self, plan: Plan, execution: Execution, scheduler: Scheduler, *, doubt: str, has_failed: bool
    ) -> bool:
        """Count a run, and return whether it followed its plan and passed.

        ``scheduler`` holds the choices made during the run.
        """
        coverage = self._coverage
        coverage.runs += 1
        for move in execution.moves:
            if move.text and len(self._texts) < self._max_moves:
                self._texts[move.name] = move.text
        if has_failed:
            coverage.failed += 1
        elif doubt:
            coverage.inconclusive += 1
            coverage.undecided.append(Undecided(plan.token, doubt))
        elif scheduler.left or scheduler.offered[: len(plan.expected)] != list(plan.expected):
            deviation = self._deviation(plan, scheduler)
            coverage.unrepeated += 1
            coverage.deviation = coverage.deviation or deviation
            reason = "the program did not repeat itself" + (f": {deviation}" if deviation else "")
            coverage.undecided.append(Unrepeated(plan.token, reason))
        else:
            return True
        return False

    def _deviation(self, plan: Plan, scheduler: Scheduler) -> str:
        """Describe the first call that was missing or unexpected in a run."""
        missing, new = [each.at for each in scheduler.left], []
        for step, expected in enumerate(plan.expected):
            offered = scheduler.offered[step] if step < len(scheduler.offered) else frozenset()
            if offered != expected:
                missing, new = sorted(expected - offered, key=str), sorted(offered - expected, key=str)
                break
        for names, verb in ((missing, "did not reach"), (new, "unexpectedly reached")):
            for name in names:
                if text := self._texts.get(name):
                    return f'{name.actor} {verb} "{text}"'
        return ""


def _up_to(depth: int) -> str:
    return f"up to {depth} {'fault or change' if depth == 1 else 'faults or changes'} of order"

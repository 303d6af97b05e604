"""Executes the runs that the rest of this package requests.

Each task that needs runs is a generator that does ``outcome = yield RunRequest(plan, mode)``.  This lets it
read from top to bottom, although several tasks may be in progress at the same time.  Threads are not an
option, because the workers are forked.
"""

from collections.abc import Callable, Generator, Sequence
from enum import Enum, auto
from functools import partial
from typing import Any, NamedTuple, Protocol, cast

import attrs

from rusd.explore.runs.outcome import Mode, Outcome
from rusd.explore.schedules.schedule import Plan
from rusd.explore.waits import LAZY_SAMPLE_SECONDS

__tracebackhide__ = True  # pytest shows the line in the test instead


Play = Callable[[Plan, Mode], Outcome]
"""A function that executes one run."""

Clock = Callable[[], float]
"""Returns the monotonic time in seconds."""


class Running(Protocol):
    """A handle for a run in the background."""

    def wait(self, seconds: float | None) -> bool:
        """Wait up to ``seconds`` for the run to finish, and return whether it did."""

    def outcome(self) -> Outcome:
        """Wait for the run to finish, and return its outcome."""

    def cancel(self) -> None:
        """Abort the run, because its outcome is no longer needed."""


class Workers(Protocol):
    """A pool that executes several runs in parallel."""

    @property
    def count(self) -> int:
        """The number of runs that can execute in parallel."""

    @property
    def is_overloaded(self) -> bool:
        """Whether the machine's recent load exceeds its number of cores."""

    def has_room(self, begun: int, *, is_urgent: bool) -> bool:
        """Return whether another run may start.  ``begun`` is the number of runs already in progress.

        Urgent runs have a higher limit.
        """

    def play_many(self, plans: Sequence[Plan], mode: Mode) -> Sequence[Outcome]:
        """Run each plan, and return the outcomes in the same order."""

    def start(self, plan: Plan, mode: Mode) -> Running:
        """Start a run in the background, and return immediately."""

    def measure(self, outcome: Outcome) -> None:
        """Record a run's CPU usage."""


class Purpose(Enum):
    """The purpose of a background run.

    When the driver has nothing else to do, it waits for a run whose purpose comes first in this list.
    """

    SEARCH = auto()
    CONFIRMATION = auto()
    FIRST_CONTROL_RUN = auto()
    LONG_CONTROL_RUN = auto()
    LONG_OUTAGE = auto()


class WaitFor(Enum):
    """The conditions that a task can wait for, in priority order.

    The surveyor (:mod:`.surveyor`) resumes the task once its condition holds.
    """

    FIRST_CONTROL_RUN = auto()
    ALL_CONTROL_RUNS = auto()
    OTHER_CONFIRMATION = auto()
    """Another failure's background confirmation has ended, or has made room for a new one."""
    LULL = auto()
    """No failure is being confirmed, and every fault has been tried or started on every kind of call."""
    ALONE = auto()
    """No other copy of the program is running."""
    END_OF_SEARCH = auto()


class RunRequest(NamedTuple):
    """A request for a run, which a task yields to the driver.  Errors are raised at the ``yield``.

    If ``purpose`` is set, a worker executes the run while other tasks continue.  Otherwise all other tasks
    are suspended, so the findings can't change during the ``yield``.
    """

    plan: Plan
    mode: Mode
    purpose: Purpose | None = None


type Work[T] = Generator[RunRequest | WaitFor, Outcome, T]
"""A task: a generator that yields requests for runs, and returns a ``T``."""


class Case(NamedTuple):
    """A plan, and the outcome of running it."""

    plan: Plan
    outcome: Outcome

    @property
    def pinned(self) -> Plan:
        """A copy of the plan with the extra details needed to reproduce this run's order of moves."""
        if any(each.is_slow for each in self.plan.deviations):  # the number of timer-driven calls varies
            return attrs.evolve(self.plan, injection_points=self.outcome.injection_points)
        return attrs.evolve(self.plan, expected=self.outcome.execution.follow(self.plan.deviations).offered)


class _Paused(NamedTuple):
    work: Work[None]
    case: Case | None
    awaits: Purpose | WaitFor
    running: Running | None


@attrs.define
class Driver:
    """Drives tasks, and executes their runs with ``play``, or with ``workers`` if runs can overlap."""

    play: Play
    workers: Workers | None
    clock: Clock
    deadline: float
    """The time, according to ``clock``, when the search stops starting new schedules."""
    have_copies_clashed: bool = False
    """Whether copies of the program interfered with each other, so new runs must not overlap."""
    max_parallel: int = 1
    """The highest number of search runs that were in progress together."""
    _paused: list[_Paused] = attrs.Factory(list)
    is_deadline_extended: bool = False
    """Whether the long outage has added its time to ``deadline``."""

    @property
    def seconds_left(self) -> float:
        """The seconds remaining until the deadline.  Negative once it has passed."""
        return self.deadline - self.clock()

    @property
    def is_parallel(self) -> bool:
        """Whether new tasks may request background runs."""
        return self.workers is not None and not self.have_copies_clashed

    def cases(self, awaited: WaitFor | None = None) -> list[Case]:
        """Return the cases whose tasks are paused, optionally limited to those waiting for ``awaited``."""
        return [each.case for each in self._paused if each.case and awaited in (None, each.awaits)]

    def count(self, *awaited: Purpose | WaitFor) -> int:
        """Return the number of tasks that are waiting for any of ``awaited``."""
        return sum(each.awaits in awaited for each in self._paused)

    def finish[T](self, work: Work[T]) -> T:
        """Run ``work`` to completion, and return its result.  It must not wait or request background runs."""
        try:
            request = self._advance(work, None)
        except StopIteration as end:
            return cast("T", end.value)
        raise AssertionError(f"only work passed to start() may pause, but this work yielded {request}")

    def start(self, work: Work[None], case: Case | None = None, ended: Running | None = None) -> None:
        """Run a task until it finishes or has to wait.

        When a task is being resumed, ``ended`` is the background run that it was waiting for.
        """
        try:
            request = self._advance(work, ended)
        except StopIteration:
            return
        if isinstance(request, WaitFor):
            self._paused.append(_Paused(work, case, request, None))
        else:
            assert self.workers is not None
            assert request.purpose is not None
            running = self.workers.start(request.plan, request.mode)
            self._paused.append(_Paused(work, case, request.purpose, running))
            self.max_parallel = max(self.max_parallel, self.count(Purpose.SEARCH))

    def resume(self, awaited: Purpose | WaitFor, *, blocks: bool = False) -> None:
        """Resume the tasks that are waiting for the given condition or kind of background run.

        A task whose run is still in progress is skipped.  If ``blocks`` is true, this waits for the run to
        finish instead.
        """
        paused = [each for each in self._paused if each.awaits is awaited]
        for each in [each for each in paused if blocks or each.running is None or each.running.wait(0)]:
            self._paused.remove(each)
            self.start(each.work, each.case, each.running)

    def sleep(self) -> bool:
        """Wait briefly for the background runs.  Return False if there are none."""
        for purpose in Purpose:
            for each in self._paused:
                if each.awaits is purpose and each.running is not None:
                    each.running.wait(LAZY_SAMPLE_SECONDS)  # another may end first, or the load may drop
                    return True
        return False

    def cancel(self, *awaited: Purpose | WaitFor) -> None:
        """Drop the tasks that are waiting for any of ``awaited``, and abort their runs."""
        for each in [each for each in self._paused if each.awaits in awaited]:
            self._paused.remove(each)
            if each.running is not None:
                each.running.cancel()
            each.work.close()

    def _advance(self, work: Work[object], ended: Running | None) -> RunRequest | WaitFor:
        """Execute the runs for ``work`` until it pauses.  Raises :class:`StopIteration` if it ends."""
        get_outcome: Callable[[], Any] = ended.outcome if ended else lambda: None
        while True:
            try:
                outcome = get_outcome()
            except Exception as error:
                request = work.throw(error)
            else:
                request = work.send(outcome)
            if isinstance(request, WaitFor) or request.purpose is not None:
                return request
            get_outcome = partial(self.play, request.plan, request.mode)

"""Lets a search go on while its slow suspicions are confirmed in the background."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import attrs

from rusd.explore.findings.confirmation import Case, Running, may_overlap
from rusd.explore.findings.examiner import Examiner
from rusd.explore.runs.outcome import Mode
from rusd.explore.schedules.schedule import Plan

Job = tuple[Case, Plan | None]
"""A schedule with its run.  If that run had other faults before, the second item is the plan with them."""

_LOOK_SECONDS = 0.1


@attrs.define
class _Suspect:
    """The schedules with one suspicion.  ``running`` repeats the first of them."""

    running: Running
    jobs: list[Job]


class Backlog:
    """Keeps schedules from ``examiner`` until it can judge them without a long wait.

    ``start`` begins a run in the background.  At most ``most`` of them are made at once.
    """

    def __init__(self, examiner: Examiner, start: Callable[[Plan, Mode], Running], most: int = 4) -> None:
        self._examiner = examiner
        self._start = start
        self._most = most
        self._suspects: dict[tuple[str, str], _Suspect] = {}

    @property
    def cases(self) -> list[Case]:
        """The schedules that wait for their verdict, with their runs."""
        return [case for suspect in self._suspects.values() for case, _ in suspect.jobs]

    def pass_on(self, jobs: Iterable[Job]) -> Iterator[Job]:
        """Yield the schedules that can be judged now, and keep those with a new suspicion."""
        for job in jobs:
            case, _ = job
            failure = case.outcome.failure
            if failure is None or self._examiner.is_known(case):
                yield job
            elif failure.signature in self._suspects:
                self._suspects[failure.signature].jobs.append(job)
            elif may_overlap(failure) and len(self._suspects) < self._most:
                running = self._examiner.confirmation.begin(case, self._start)
                self._suspects[failure.signature] = _Suspect(running, [job])
            else:  # it is examined while nothing else runs
                yield from self.take_all()
                yield job

    def take_ready(self, seconds: float = 0.0) -> Iterator[Job]:
        """Yield the schedules whose suspicion is settled, after a wait of up to ``seconds`` for each."""
        for signature in list(self._suspects):
            if signature in self._suspects and self._suspects[signature].running.wait(seconds):
                first, *others = self._suspects.pop(signature).jobs
                yield first
                yield from self.pass_on(others)  # if the first one was refuted, the next may still be real

    def take_all(self) -> Iterator[Job]:
        """Yield all schedules, each as soon as its suspicion is settled."""
        while self._suspects:
            yield from self.take_ready(_LOOK_SECONDS)

"""Lets a search go on while its slow suspicions are confirmed in the background, or wait for its end."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import attrs

from rusd.explore.findings.confirmation import Case, may_overlap
from rusd.explore.findings.control import Running
from rusd.explore.findings.examiner import Examiner
from rusd.explore.runs.outcome import Mode
from rusd.explore.schedules.schedule import Plan

Job = tuple[Case, Plan | None]
"""A schedule with its run.  If that run had other faults before, the second item is the plan with them."""

_Key = tuple[tuple[str, str], tuple[str, ...]]
"""The signature of a failure, and the kinds of the faults before it."""

_LOOK_SECONDS = 0.1


@attrs.define
class _Suspect:
    """The schedules with one suspicion.  ``running`` repeats the first of them."""

    running: Running
    jobs: list[Job]


class Backlog:
    """Keeps schedules from ``examiner`` until it can judge them without a long wait.

    ``start`` begins a run in the background, and at most ``most`` of them are made at once.  Without it, a
    suspicion that could only add a row for a known bug waits until the search has ended.
    """

    def __init__(
        self, examiner: Examiner, start: Callable[[Plan, Mode], Running] | None, most: int = 6
    ) -> None:
        self._examiner = examiner
        self._start = start
        self._most = most
        self._suspects: dict[_Key, _Suspect] = {}
        self._postponed: list[Job] = []

    @property
    def cases(self) -> list[Case]:
        """The schedules that wait for their verdict, with their runs."""
        jobs = [job for suspect in self._suspects.values() for job in suspect.jobs]
        return [case for case, _ in (*jobs, *self._postponed)]

    @property
    def is_busy(self) -> bool:
        """Whether runs are made in the background."""
        return bool(self._suspects)

    def stop_overlapping(self) -> None:
        """Begin no further run in the background."""
        self._start = None

    def pass_on(self, jobs: Iterable[Job]) -> Iterator[Job]:
        """Yield the schedules that can be judged now, and keep those that need a long wait."""
        for job in jobs:
            case, _ = job
            if (failure := self._examiner.to_confirm(case)) is None:
                yield job
                continue
            # Each kind of fault has its own wait.  A schedule with several may only show the same again.
            faults = [each.fault.partition(".")[0] for each in case.plan.departures]
            alike = [key for key in self._suspects if key[0] == failure.signature]
            key = alike[0] if alike and faults[1:] else (failure.signature, tuple(faults))
            if key in self._suspects:
                self._suspects[key].jobs.append(job)
            elif not may_overlap(failure):  # it is examined while nothing else runs
                yield from self._take_running()
                self._examiner.control.is_pending(None)
                yield job
            elif self._start is not None and len(self._suspects) < self._most:
                running = self._examiner.confirmation.begin(case, failure, self._start)
                self._suspects[key] = _Suspect(running, [job])
            elif self._start is not None or failure.is_warning or self._examiner.is_known(case):
                self._postponed.append(job)
            else:
                yield job

    def take_ready(self, seconds: float = 0.0) -> Iterator[Job]:
        """Yield the schedules whose suspicion is settled, after a wait of up to ``seconds`` for each."""
        for key in list(self._suspects):
            if key not in self._suspects or not self._suspects[key].running.wait(seconds):
                continue
            if self._examiner.control.is_pending(seconds) and self._has_claims(key):
                continue
            first, *others = self._suspects.pop(key).jobs
            yield first
            postponed, self._postponed = self._postponed, []
            yield from self.pass_on([*others, *postponed])  # if the first was refuted, the next may be real

    def take_all(self) -> Iterator[Job]:
        """Yield all schedules, each as soon as its suspicion is settled."""
        yield from self._take_running()
        while self._postponed:
            yield self._postponed.pop(0)

    def _take_running(self) -> Iterator[Job]:
        while self._suspects:
            yield from self.take_ready(_LOOK_SECONDS)

    def _has_claims(self, key: _Key) -> bool:
        failure = self._suspects[key].jobs[0][0].outcome.failure
        return failure is not None and bool(failure.claims)

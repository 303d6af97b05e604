"""Lets other cores make some of the runs of a check.

The check takes its runs from the front, and the helpers take them from the back.  A helper only marks the
runs that pass, and the check skips those.  So the check never waits for a helper, and finds the same first
failure with any number of them.
"""

from __future__ import annotations

import mmap
import multiprocessing
import os
import signal
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import NoReturn

from rusd.environment.system.usage import usable_cores
from rusd.teaching.course import grader
from rusd.teaching.course.loading import Code
from rusd.teaching.course.stages import Seed, Stage

_MOST_HELPERS = 3  # a container may see all cores of its host
_RUNS = range(20, 1_000_000)  # fewer are not worth a process, and more take too much memory
_FREE, _TAKEN, _PASSED = range(3)
_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_END_SECONDS = 2


@contextmanager
def helped(
    program: Code, stages: Sequence[Stage], seeds: Mapping[int, Sequence[Seed]], helpers: int | None = None
) -> Iterator[Callable[[Stage], Iterator[Seed]]]:
    """Give a function that yields the seeds of a stage, except those that a helper has passed by then.

    ``seeds`` has the seeds by the number of the stage.
    """
    if helpers is None:
        helpers = min(usable_cores() - 1, _MOST_HELPERS)
    if sum(map(len, seeds.values())) not in _RUNS or not program.can_be_forked:
        yield lambda stage: iter(seeds[stage.number])
        return
    marks = {number: mmap.mmap(-1, len(each)) for number, each in seeds.items()}
    fork = multiprocessing.get_context("fork")
    started = []
    try:
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, _ENDING)  # until a helper has its handlers
        try:
            for _ in range(helpers):
                process = fork.Process(target=_help, args=(program, stages, seeds, marks, os.getpid()))
                with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about threads
                    process.start()
                started.append(process)
        except OSError:
            pass  # the check only takes longer
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
        yield lambda stage: (
            seed for at, seed in enumerate(seeds[stage.number]) if marks[stage.number][at] != _PASSED
        )
    finally:
        for process in started:
            process.terminate()
        for process in started:
            process.join(_END_SECONDS)
            process.kill()
            process.join()
        for each in marks.values():
            each.close()


def _help(
    program: Code,
    stages: Sequence[Stage],
    seeds: Mapping[int, Sequence[Seed]],
    marks: Mapping[int, mmap.mmap],
    parent: int,
) -> None:
    def end(*_: object) -> NoReturn:
        for number in (*_ENDING, signal.SIGALRM):
            signal.signal(number, signal.SIG_IGN)
        program.close()
        os._exit(0)

    def end_if_orphaned(*_: object) -> None:
        if os.getppid() != parent:
            end()

    program.forked()
    try:
        for number in _ENDING:
            signal.signal(number, end)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _ENDING)
        signal.signal(signal.SIGALRM, end_if_orphaned)
        signal.setitimer(signal.ITIMER_REAL, _END_SECONDS, _END_SECONDS)
        os.nice(10)
        program.start()  # now, because a start within a search would count as its work
        for stage in reversed(stages):
            own = marks[stage.number]
            for at in reversed(range(len(own))):
                if program.is_slow:
                    return
                if own[at] == _FREE:
                    own[at] = _TAKEN
                    if grader.search(program, stage, [seeds[stage.number][at]]):
                        break  # the check will end in this stage or before it
                    own[at] = _PASSED
    finally:
        end()

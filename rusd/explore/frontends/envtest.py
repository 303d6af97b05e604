"""Runs the search for ``rusd explore --envtest``, and prints each result row as soon as it is known."""

import argparse
import contextlib
import math
import os
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import psutil
import trio

from rusd.base.groups import leaves
from rusd.base.words import counted
from rusd.explore.envtest.plan import Settings
from rusd.explore.envtest.result import SuiteResult
from rusd.explore.envtest.search import SuiteSearch
from rusd.explore.envtest.sources import obstacles
from rusd.explore.envtest.suite import SuiteCommand
from rusd.explore.frontends.progress import Progress

_RUNS_PER_CORE = 5
"""The default number of parallel runs per core.  Runs spend most of their time waiting."""
_BYTES_PER_RUN = 700 << 20
"""The memory that each parallel run is assumed to need, for the suite, its API server and etcd."""

_MAX_DEFAULT_JOBS = 12
"""The maximum number of parallel runs without ``--jobs``, however large the machine is."""


def say(progress: Progress, text: str) -> None:
    """Print a line of the table."""
    progress.erase()
    with contextlib.suppress(BrokenPipeError):
        sys.stdout.write(f"{text}\n")
        sys.stdout.flush()


def search_suite(
    flags: argparse.Namespace, result: SuiteResult, progress: Progress, repeat_command: Callable[[str], str]
) -> None:
    """Run the search, and store the verdicts in ``result``.

    Raises :class:`ExploreError`, or :class:`KeyboardInterrupt` with the signal number as its argument.
    """
    fitting = min(_RUNS_PER_CORE * (os.cpu_count() or 1), psutil.virtual_memory().available // _BYTES_PER_RUN)
    settings = Settings(
        faults=flags.faults,
        jobs=flags.jobs or max(1, min(fitting, _MAX_DEFAULT_JOBS)),
        seconds=flags.time or math.inf,
        first=flags.first,
        allow=flags.allow,
        strict=flags.strict,
        verbose=flags.verbose,
        replay=flags.replay,
        repeat_command=repeat_command,
    )
    for text in obstacles(Path.cwd()):
        sys.stderr.write(f"{text}\n")
    with tempfile.TemporaryDirectory(prefix="rusd-", ignore_cleanup_errors=True) as folder:
        search = SuiteSearch(SuiteCommand(flags.envtest, Path(folder).absolute()), settings, result)
        try:
            trio.run(_supervise, search, result, progress)
        except BaseExceptionGroup as group:
            raise leaves(group)[0] from None


async def _supervise(search: SuiteSearch, result: SuiteResult, progress: Progress) -> None:
    async def finish() -> None:
        await search.run()
        nursery.cancel_scope.cancel()

    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    with trio.open_signal_receiver(*(n for n in numbers if signal.getsignal(n) != signal.SIG_IGN)) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(finish)
            while True:
                left = counted(sum(bool(state.open_plans) for state in result.row_states.values()), "fault")
                progress.show(f"{left} to go" if result.row_states else "running the tests without faults")
                with trio.move_on_after(1):
                    raise KeyboardInterrupt(await anext(signals))

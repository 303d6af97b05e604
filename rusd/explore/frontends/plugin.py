"""The part of the pytest plugin that reruns tests that call ``etcd.explore``.

pytest imports this module for every project in an environment where rusd is installed, so the explorer itself
is imported only when a test calls ``explore``.
"""

import contextlib
import os
from collections.abc import Generator
from functools import partial
from typing import Any

import pytest

from rusd.explore import running
from rusd.testing.patched_python import real_files

PROPERTY = "etcd explore"
"""The name of the user property that holds a test's coverage in its pytest report."""

_runs = pytest.StashKey[Any]()
"""The :class:`~rusd.explore.frontends.pytest_runs.PytestRuns` of a test that has called ``explore``."""

_stderr = pytest.StashKey[Any]()
"""A copy of standard error that pytest doesn't capture.  It reaches the terminal from pytest-xdist too."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the explorer's command-line options."""
    group = parser.getgroup("etcd", "etcd for tests (rusd)")
    group.addoption(
        "--etcd-replay",
        metavar="TOKEN",
        help="make etcd.explore repeat one run; the token is in the last line of a finding",
    )
    group.addoption(
        "--etcd-report",
        metavar="FILE",
        help="if etcd.explore fails a test, write its findings as an HTML page; for further tests, and "
        "with pytest-xdist, the test's name is added to the file's name",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Copy standard error while it isn't captured, and reject an invalid replay token."""
    with contextlib.suppress(OSError):  # standard error may be closed
        config.stash[_stderr] = stderr = os.fdopen(os.dup(2), "wb", buffering=0)
        config.add_cleanup(stderr.close)
    if (token := config.getoption("--etcd-replay")) is not None:
        from rusd.explore.schedules.schedule import Plan

        try:
            Plan.from_token(token)
        except ValueError as error:
            raise pytest.UsageError(f"--etcd-replay: {error}") from None


def _announce(item: pytest.Item, text: str) -> None:
    if _stderr in (stash := item.config.stash):
        with contextlib.suppress(OSError):  # the reader is gone, but the search should continue
            stash[_stderr].write(f"\n{item.nodeid}: {text}\n".encode(errors="replace"))


# These are old-style hook wrappers, because this module must load with any version of pytest.


@pytest.hookimpl(hookwrapper=True, trylast=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Any]:
    """Run the test once, and if it calls ``explore``, run the rest of the search."""

    def begin() -> running.Explorer:
        if _runs not in item.stash:
            with real_files():
                from rusd.explore.frontends.pytest_runs import PytestRuns

            item.stash[_runs] = PytestRuns(item)
        return item.stash[_runs].trial

    with running.offered(begin), running.announcing_with(partial(_announce, item)):
        outcome = yield
    if _runs in item.stash:
        try:
            coverage = item.stash[_runs].finish(outcome.excinfo and outcome.excinfo[1])
        except BaseException as error:
            outcome.force_exception(error)
        else:
            lines = [
                f"  no verdict for --etcd-replay={token}: {reason}" for token, reason in coverage.undecided
            ]
            lines += [f"  {text}" for text in (*item.stash[_runs].remarks, coverage.hint) if text]
            item.user_properties.append((PROPERTY, "\n".join([str(coverage), *lines])))
            outcome.force_result([])


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Remove the timeline from the report, because the trace has the same information."""
    outcome = yield
    if _runs in item.stash:
        report = outcome.get_result()
        report.sections = [
            each for each in report.sections if not each[0].startswith("Captured etcd timeline")
        ]


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, Any]:
    """Join the last run's threads, which are unblocked when its server stops."""
    yield
    if _runs in item.stash:
        item.stash[_runs].trial.join()
        del item.stash[_runs]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the explorer's coverage for each test that passed."""
    lines = [
        f"{report.nodeid}: {value}"
        for report in terminalreporter.stats.get("passed", ())
        for name, value in getattr(report, "user_properties", ())
        if name == PROPERTY
    ]
    if lines:
        terminalreporter.section(PROPERTY)
        terminalreporter.line("\n".join(lines))

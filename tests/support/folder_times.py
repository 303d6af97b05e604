"""The option ``--folder-times``, which prints how long the tests of each folder took."""

from collections import Counter

import pytest


def pytest_addoption(parser):
    parser.addoption("--folder-times", action="store_true", help="print the time of each folder in tests/")


def pytest_terminal_summary(terminalreporter, config: pytest.Config) -> None:
    if not config.getoption("--folder-times"):
        return
    seconds: Counter[str] = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                folders = report.nodeid.partition("::")[0].split("/")[:-1]
                seconds["/".join(folders[:2])] += report.duration
    terminalreporter.section("seconds by folder, added up over all workers")
    for folder, total in seconds.most_common():
        terminalreporter.line(f"{total:7.0f}  {folder}")

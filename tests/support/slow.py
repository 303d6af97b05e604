"""The option ``--without-slow``, which leaves out the tests that ``tests/slow.txt`` lists."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

import pytest

LIST = Path(__file__).parents[1] / "slow.txt"


def entries() -> list[str]:
    """Return the lines of the list, without comments."""
    return [line for line in LIST.read_text().splitlines() if line and not line.startswith("#")]


def pattern_of(lines: Iterable[str]) -> re.Pattern[str]:
    """Return a pattern that matches the beginning of the id of each listed test."""
    return re.compile("|".join("tests/" + re.escape(line).replace(r"\*", ".*") for line in lines))


def pytest_addoption(parser):
    parser.addoption("--without-slow", action="store_true", help="leave out the tests in tests/slow.txt")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--without-slow"):
        listed = pattern_of(entries())
        slow = {item for item in items if item.get_closest_marker("full") and listed.match(item.nodeid)}
        config.hook.pytest_deselected(items=list(slow))
        items[:] = [item for item in items if item not in slow]

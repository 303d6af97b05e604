"""The option ``--without-slow``, which leaves out the tests that ``tests/slow.txt`` lists."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

import pytest

LIST = Path(__file__).parents[1] / "slow.txt"


def entries(file: Path = LIST) -> list[str]:
    """Return the lines of a list, without comments."""
    return [line for line in file.read_text().splitlines() if line and not line.startswith("#")]


def is_listed(test_id: str, lines: Iterable[str]) -> bool:
    """Return whether one of the lines is a prefix of the id.  A ``*`` matches any text."""
    return any(re.match("tests/" + re.escape(line).replace(r"\*", ".*"), test_id) for line in lines)


def pytest_addoption(parser):
    parser.addoption("--without-slow", action="store_true", help="leave out the tests in tests/slow.txt")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--without-slow"):
        lines = entries()
        slow = {item for item in items if item.get_closest_marker("full") and is_listed(item.nodeid, lines)}
        config.hook.pytest_deselected(items=list(slow))
        items[:] = [item for item in items if item not in slow]

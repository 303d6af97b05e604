"""The options with which ``.ci/run`` leaves out the slowest tests, and those that it runs separately."""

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
    parser.addoption(
        "--without-measured", action="store_true", help="leave out the tests of scripts/coverage --floors"
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    full = {item for item in items if item.get_closest_marker("full")}
    omitted = set()
    if config.getoption("--without-slow"):
        lines = entries()
        omitted |= {item for item in full if is_listed(item.nodeid, lines)}
    if config.getoption("--without-measured"):
        from scripts.floors import FLOORS

        folders = tuple(f"tests/{package.removeprefix('rusd/')}/" for package in FLOORS)
        omitted |= {item for item in items if item not in full and item.nodeid.startswith(folders)}
    config.hook.pytest_deselected(items=list(omitted))
    items[:] = [item for item in items if item not in omitted]

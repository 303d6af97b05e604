"""Give the mark ``full`` to the folders, files and functions that ``tests/full.txt`` lists."""

from pathlib import Path

import pytest

from tests.support.slow import entries

TESTS = Path(__file__).parents[1]
LINES = entries(TESTS / "full.txt")
_IDS = frozenset(f"tests/{line}" for line in LINES)
_PATHS = frozenset(TESTS / line for line in LINES)

QUICK = "not full and not long"
"""The marks with which ``scripts/test`` selects the quick tests."""


def pytest_itemcollected(item: pytest.Item) -> None:
    if any(node.nodeid.partition("[")[0] in _IDS for node in item.listchain()):
        item.add_marker("full")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save each worker the time to import tests that it won't run."""
    return True if collection_path in _PATHS and config.getoption("markexpr") == QUICK else None

"""The modules that were side by side in ``chaos/`` can still be imported from there."""

from __future__ import annotations

from importlib import import_module

import pytest

from rusd.old_paths import MOVED


@pytest.mark.parametrize("old", [path for path in MOVED if path.startswith("rusd.chaos.")])
def test_an_old_path_works_in_a_checkout(old: str) -> None:
    current = MOVED[old].replace("rusd.chaos.", "chaos.")  # unless it has left the package
    assert import_module(old.removeprefix("rusd.")) is import_module(current)

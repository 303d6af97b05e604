"""Pairs of servers for the differential tests."""

import contextlib
import itertools
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.differential.lockstep import Lockstep, start

Pair = Callable[..., contextlib.AbstractContextManager[Lockstep]]


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    """Start a fresh reference and a fresh server under test: ``with pair(flags) as lockstep:``."""
    numbers = itertools.count()
    return lambda *flags: start(tmp_path / str(next(numbers)), *flags)

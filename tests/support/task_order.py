"""Trio runs tasks that are ready in a random order.  A test that needs the same order each time seeds it."""

from __future__ import annotations

import random

import pytest
import trio


def seed_task_order(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the order of Trio's tasks depend only on ``seed``, until the end of the test."""
    monkeypatch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr(trio._core._run, "_r", random.Random(seed))

"""Clusters of whole servers survive random faults."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from tests.cluster.random_run import RandomRun
from tests.support.task_order import seed_task_order

FEW, MANY = 6, 200
SHORT_SECONDS, LONG_SECONDS = 8.0, 20.0


def survive(seed: int, seconds: float, monkeypatch: pytest.MonkeyPatch) -> RandomRun:
    run = RandomRun(seed, 3 if seed % 4 else 5, seconds)
    seed_task_order(seed, monkeypatch)
    trio.run(run.run, clock=MockClock(autojump_threshold=0))
    return run


@pytest.mark.full
@pytest.mark.parametrize("seed", range(FEW))
def test_a_cluster_survives(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    run = survive(seed, SHORT_SECONDS, monkeypatch)
    assert len(run.history.answers) > 50


@pytest.mark.full
def test_a_seed_always_gives_the_same_run(monkeypatch: pytest.MonkeyPatch) -> None:
    first, again = (survive(1, SHORT_SECONDS, monkeypatch) for _ in range(2))
    assert first.history.answers == again.history.answers
    assert first.refusals == again.refusals


@pytest.mark.long
@pytest.mark.parametrize("seed", range(MANY))
def test_a_cluster_survives_many_seeds(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    survive(seed, LONG_SECONDS, monkeypatch)

"""Clusters of whole servers survive random faults."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from trio.testing import MockClock

from chaos.history import OK
from tests.cluster.random_run import RandomRun
from tests.support.calls import Calls
from tests.support.cluster import Machine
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
    assert sum(one.outcome == OK for one in run.history.operations) > 50


@pytest.mark.full
def test_a_seed_always_gives_the_same_run(monkeypatch: pytest.MonkeyPatch) -> None:
    first, again = (survive(1, SHORT_SECONDS, monkeypatch) for _ in range(2))
    assert first.history == again.history


@pytest.mark.full
def test_stale_reads_and_different_hashes_fail_a_run(monkeypatch: pytest.MonkeyPatch) -> None:
    async def call(machine: Machine, name: str, request: Any, **options: Any) -> Any:
        if name == "KV/Range":
            request.revision = 1
        answer = await Calls.call(machine, name, request, **options)
        if name == "Maintenance/HashKV":
            answer.hash = machine.port
        return answer

    monkeypatch.setattr(Machine, "call", call)
    with pytest.RaisesGroup(pytest.RaisesExc(AssertionError, match=r"1 hash, \d+ linearizability")):
        survive(1, 0.0, monkeypatch)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(MANY))
def test_a_cluster_survives_many_seeds(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    survive(seed, LONG_SECONDS, monkeypatch)

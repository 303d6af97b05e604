"""Clusters of complete servers survive random faults, and an operator's random scripts."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from chaos.history import OK
from etcdpb import rpc_pb2
from tests.cluster.seeded.long_jobs.access import Access
from tests.cluster.seeded.long_jobs.oracle import first_difference
from tests.cluster.seeded.long_jobs.run import run_with_long_jobs
from tests.cluster.seeded.rights import ALL, HAS_ROLE, Change, Settings
from tests.cluster.seeded.run import play, run_with_administrator, run_with_faults, run_with_operator
from tests.support.access import READ, READWRITE, WRITE
from tests.support.calls import Calls
from tests.support.cluster import Machine

SHORT_SECONDS, LONG_SECONDS = 8.0, 20.0
FULL, LONG = pytest.mark.full, pytest.mark.long


def survive(seed: int, seconds: float):
    return play(run_with_faults, seed, 3 if seed % 4 else 5, seconds).history


@pytest.mark.parametrize("seed", [pytest.param(0, marks=FULL), 1, 2])
def test_a_cluster_survives(seed: int) -> None:
    assert sum(one.outcome == OK for one in survive(seed, SHORT_SECONDS).operations) > 50


@pytest.mark.parametrize("seed", [pytest.param(0, marks=FULL), 2, 3, 4, pytest.param(5, marks=FULL)])
def test_a_cluster_survives_an_operator(seed: int) -> None:
    play(run_with_operator, seed)


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=FULL if seed < 2 else LONG) for seed in range(100)]
)
def test_no_client_sees_a_partial_change_of_permissions(seed: int) -> None:
    play(run_with_administrator, seed)


@pytest.mark.parametrize("seed", [3, 5, 6])
def test_long_jobs_are_safe_in_a_few_short_seeds(seed: int) -> None:
    """These run in this process, so that they also face the mutants of ``scripts/mutants.py``.

    A lease's keys are in sets, so the exact run depends on ``PYTHONHASHSEED``.  Each such run must pass.
    """
    assert play(run_with_long_jobs, seed).pairs


def run_long_jobs(seeds: str, *options: str) -> str:
    """Run these seeds in a new process, which has a fixed hash seed, and return its output."""
    command = [sys.executable, "-m", "tests.cluster.seeded", "--long-jobs", seeds, *options]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, (
        f"{done.stdout}{done.stderr}To see a trace, run: {' '.join(command[:4])} SEED"
    )
    return done.stdout


@pytest.mark.full
@pytest.mark.hang_seconds(600)
@pytest.mark.parametrize("first", range(0, 48, 6))
def test_long_jobs_are_safe_together(first: int) -> None:
    assert "6 of 6 seeds pass" in run_long_jobs(f"{first}:{first + 6}")


@pytest.mark.full
@pytest.mark.hang_seconds(600)
def test_a_seed_of_long_jobs_replays_exactly() -> None:
    """The output has a fingerprint of each run.  With two processes, the seeds have other predecessors."""
    assert run_long_jobs("48:51") == run_long_jobs("48:51", "--processes", "2")


@pytest.mark.long
def test_long_jobs_are_safe_in_every_possible_pair() -> None:
    assert "\n0 possible pairs never occurred" in run_long_jobs("0:2000", "--processes", "2")


@pytest.mark.long
def test_a_seed_always_gives_the_same_run() -> None:
    first, again = (play(run_with_operator, 0) for _ in range(2))
    assert first.history == again.history


@pytest.mark.full
def test_stale_reads_and_different_hashes_fail_a_run(monkeypatch: pytest.MonkeyPatch) -> None:
    async def call(machine: Machine, name: str, request: Any, **options: Any) -> Any:
        if name == "KV/Range":
            request.revision = 1
        response = await Calls.call(machine, name, request, **options)
        if name == "Maintenance/HashKV":
            response.hash = machine.port
        return response

    monkeypatch.setattr(Machine, "call", call)
    wrong = pytest.RaisesExc(AssertionError, match=r"1 hash, \d+ linearizability")
    with pytest.RaisesGroup(wrong, flatten_subgroups=True):
        survive(1, 0.0)


def test_the_permission_oracle_allows_both_outcomes_only_during_a_change() -> None:
    settings = Settings()
    settings.changes[HAS_ROLE].append(Change(True, 0, 1))
    settings.changes[ALL] += [Change(READWRITE, 2, 3), Change(READ, 5, 6), Change(None, 8)]
    assert settings.allowed(b"r/a", READ, 4, 7) == {True}
    assert settings.allowed(b"r/a", WRITE, 4, 7) == {True, False}
    assert settings.allowed(b"r/a", WRITE, 7, 99) == {False}
    assert settings.allowed(b"r/a", READ, 98, 99) == {True, False}


def txn_response(*values: bytes):
    kvs = [{"key": b"k", "value": value} for value in values]
    return rpc_pb2.TxnResponse(responses=[{"response_put": {}}] * 50 + [{"response_range": {"kvs": kvs}}])


@pytest.mark.parametrize(
    ("got", "expected", "text"),
    [
        (
            txn_response(b"a"),
            txn_response(b"b"),
            "responses[50].response_range.kvs[0].value is b'a', not b'b'",
        ),
        (
            txn_response(),
            txn_response(b""),
            'responses[50].response_range.kvs[0] is None, not KeyValue(key: "k")',
        ),
        ([b"." * 400 + b"1"], [b"." * 400 + b"2"], "[0][400:] is b'1', not b'2'"),
        (Access(users={"u": 1}), Access(users={"u": 2}), "users['u'] is 1, not 2"),
        ("denied", rpc_pb2.PutResponse(), "the result is 'denied', not PutResponse()"),
    ],
)
def test_a_failure_shows_the_first_difference(got, expected, text) -> None:
    assert first_difference(got, expected) == text


@pytest.mark.long
@pytest.mark.parametrize("seed", range(200))
def test_a_cluster_survives_many_seeds(seed: int) -> None:
    survive(seed, LONG_SECONDS)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2000))
def test_a_cluster_survives_many_operators(seed: int) -> None:
    play(run_with_operator, seed)

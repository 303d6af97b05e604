"""Whole clusters under seeded faults: safety at every step, liveness once the faults stop.

``python -m tests.simulation --seeds 0:1000`` runs any number of seeds, and prints how to reproduce a failure.

See :mod:`tests.simulation.world` for how the simulation works.
"""

import os
import subprocess
import sys

import pytest

from tests.simulation.campaign import ADDITIONS, Kind
from tests.simulation.coverage import Coverage
from tests.simulation.schedule import PROFILES
from tests.simulation.world import World, simulate

FURTHER_SEEDS = [range(200, 202), pytest.param(range(202, 206), marks=pytest.mark.full)]


def run(seeds: range, profile: str, nodes: int, additions: str = "") -> Coverage:
    """Run all the seeds, and return their event counts."""
    kind = Kind(nodes, profile, additions)
    total = Coverage()
    for seed in seeds:
        try:
            total.update(kind.play(seed))
        except Exception as error:
            error.add_note(f"python -m tests.simulation --seeds {seed} {kind.options}")
            raise
    return total


@pytest.mark.parametrize("profile", PROFILES)
@pytest.mark.parametrize(
    ("nodes", "seeds"),
    [
        (3, range(2)),
        pytest.param(5, range(100, 101), marks=pytest.mark.full),
        pytest.param(3, range(2, 8), marks=pytest.mark.full),
        pytest.param(5, range(101, 102), marks=pytest.mark.full),
    ],
)
def test_clusters_are_safe_and_recover(profile: str, nodes: int, seeds: range) -> None:
    run(seeds, profile, nodes)


@pytest.mark.full
@pytest.mark.parametrize(("nodes", "seeds"), [(1, range(8)), (2, range(8)), (4, range(3))])
def test_clusters_of_other_sizes_are_safe_and_recover(nodes: int, seeds: range) -> None:
    run(seeds, "rough", nodes)


@pytest.mark.parametrize("seeds", FURTHER_SEEDS)
@pytest.mark.parametrize("profile", ["rough", "turning", "changing"])
def test_clusters_are_safe_without_the_thesis_additions(profile: str, seeds: range) -> None:
    """PreVote and CheckQuorum only make leaders more stable.  Safety must not depend on them."""
    run(seeds, profile, 3, " --plain")


@pytest.mark.parametrize("seeds", FURTHER_SEEDS)
@pytest.mark.parametrize("profile", ["rough", "turning", "changing"])
def test_clusters_are_safe_and_recover_without_pre_vote(profile: str, seeds: range) -> None:
    """With ``--pre-vote=false``, a server whose term ran ahead must still be able to rejoin."""
    run(seeds, profile, 3, " --no-pre-vote")


@pytest.mark.long
def test_the_schedules_reach_the_situations_in_which_bugs_occur() -> None:
    """A clean run means little if nothing happened in it."""
    rough = run(range(300, 330), "rough", 3)
    changing = run(range(300, 306), "changing", 3)
    shrinking = run(range(300, 306), "shrinking", 3)
    assert rough["elections"] > 3 * 30
    assert rough["crashes"] > 2 * 30
    assert rough["requests answered"] > 20 * 30
    for name in (
        "truncations",
        "snapshots installed",
        "torn disks",
        "crashes in recovery",
        "watches overtaken",
        "kills at raftBeforeSave",
        "commit indexes held",
        "leaders that gave way",
        "proposals passed on",
        "proposals kept after a pause",
        "requests withdrawn",
    ):
        assert rough[name] > 0, name
    for name in ("leases expired", "leases renewed", "progress notifications", "transfers"):
        assert rough[name] > 0, name
    assert changing["configuration changes"] > 6
    assert changing["changes answered"] > 6
    assert shrinking["clusters of one"] > 2
    assert shrinking["members gone for good"] > 0


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 2, 4])
def test_many_clusters_of_other_sizes_are_safe_and_recover(nodes: int) -> None:
    run(range(1000, 1150), "rough", nodes)


@pytest.mark.long
@pytest.mark.parametrize("profile", PROFILES)
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("additions", ADDITIONS)
def test_many_clusters_are_safe_and_recover(profile: str, nodes: int, additions: str) -> None:
    run(range(1000, 1150), profile, nodes, additions)


def test_the_same_seed_gives_the_same_run() -> None:
    def facts(world: World) -> object:
        return world.coverage, world.model.revisions, world.scheduler.events

    assert facts(simulate(3)) == facts(simulate(3))


@pytest.mark.full
def test_a_run_does_not_depend_on_the_hash_seed() -> None:
    """A seed that fails in one process must fail in the next."""
    script = (
        "from tests.simulation.world import simulate; w = simulate(5); print(w.scheduler.events, w.coverage)"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", script],
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.pathsep.join(sys.path)},
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(outputs) == 1

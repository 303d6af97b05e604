"""In generated worlds, a run on the user's cluster does no harm, and its verdict is correct."""

import pytest

from tests.chaos.external.worlds.oracle import errors
from tests.chaos.external.worlds.run import play_world

SEEDS = {
    "a replaced member's successor gets a fault": (150, "PASS"),
    "a weighted load balancer, with a login": (731, "PASS"),
    "one address, and another member is down": (457, "NOT TESTED"),
    "one address, and scripts that need a name": (10, "REFUSED"),
    "the scripts do nothing, behind a weighted load balancer that closes connections": (88, "NOT TESTED"),
    "the database is nearly full": (8, "NOT TESTED"),
    "the user interrupts": (43, "NOT TESTED"),
    "a member stays down": (57, "FAIL"),
    "another client compacts revisions that no watcher received": (121, "PASS"),
    "a restore with a bump loses writes before a fault": (49, "FAIL"),
    "a restore with a bump loses writes after the final read": (107, "FAIL"),
    "a small bump skips the first lost revisions": (948, "FAIL"),
}
"""Worlds with the tool's result.  If ``plan.choose`` changes, these seeds must be found again."""
HARD_TO_PROVE = (34, 304, 374, 653)
"""Worlds in which a load balancer nearly hides a member's second outage."""


def check(seed: int) -> str:
    """Return the tool's result, after checking all rules."""
    trace: list[str] = []
    truth = play_world(seed, trace)
    assert not errors(truth), "\n".join(trace)
    return truth.word


@pytest.mark.full
@pytest.mark.parametrize(("seed", "word"), SEEDS.values(), ids=SEEDS)
def test_a_world(seed: int, word: str) -> None:
    assert check(seed) == word


@pytest.mark.full
def test_a_world_whose_restore_loses_nothing_passes() -> None:
    truth = play_world(0, [])
    assert (errors(truth), len(truth.restores), truth.word) == ([], 1, "PASS")


@pytest.mark.long
def test_a_seed_always_gives_the_same_world() -> None:
    first: list[str] = []
    again: list[str] = []
    play_world(49, first)
    play_world(49, again)
    assert first == again


@pytest.mark.long
@pytest.mark.parametrize("seed", sorted({*range(100), *HARD_TO_PROVE}))
def test_many_worlds(seed: int) -> None:
    check(seed)

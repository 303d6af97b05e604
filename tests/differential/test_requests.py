"""Random requests get the same responses, errors and events as on a real etcd.

``python -m tests.differential`` runs more of them.
"""

from collections import Counter

import pytest

from tests.differential.campaign import play
from tests.differential.conftest import Pair
from tests.differential.known_differences import ROWS
from tests.support.processes import kind_under_test

FAST_SEEDS, FAST_STEPS = range(3), 300
LONG_SEEDS, LONG_STEPS = range(100, 105), 3_000


@pytest.mark.parametrize("seed", FAST_SEEDS)
def test_random_requests_are_answered_alike(pair: Pair, seed: int) -> None:
    with pair() as lockstep:
        play(lockstep, seed, FAST_STEPS)


@pytest.mark.long
def test_many_random_requests_are_answered_alike_and_every_known_difference_shows(pair: Pair) -> None:
    known_differences: Counter[str] = Counter()
    for seed in LONG_SEEDS:
        with pair() as lockstep:
            known_differences += play(lockstep, seed, LONG_STEPS)
    assert set(known_differences) == (set() if kind_under_test() == "etcd" else {row.name for row in ROWS})

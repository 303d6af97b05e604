"""A test that was written for one of the last two releases sees the same on this code."""

from __future__ import annotations

import pytest

from tests.support.release import RELEASES, python_of
from tests.testing.sequences.comparison import INTENDED, THIS_CODE, compare, play
from tests.testing.sequences.scripts import generate

SCRIPTS = [generate(seed) for seed in range(24)]


@pytest.fixture(scope="module")
def plays():
    return play(THIS_CODE, SCRIPTS)


@pytest.mark.full
@pytest.mark.parametrize("release", RELEASES[-2:])
def test_random_sequences_show_only_the_intended_differences(release, plays):
    unintended = [
        f"seed {script['seed']}, {difference}"
        for script, old, new in zip(SCRIPTS, play(python_of(release), SCRIPTS), plays, strict=True)
        for difference, reason in compare(release, script, old, new)
        if reason is None
    ]
    assert not unintended, "to see the steps, run: python -m tests.testing.sequences SEED"


@pytest.mark.full
def test_a_seed_gives_the_same_play_whatever_ran_before_it(plays):
    assert play(THIS_CODE, SCRIPTS[:-4:-1]) == plays[:-4:-1]


def test_differences_are_listed_only_for_the_last_two_releases():
    assert set(INTENDED) <= set(RELEASES[-2:])

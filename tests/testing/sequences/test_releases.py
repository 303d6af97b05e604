"""A test for an earlier release sees the same on this code, with that release's ``RUSD_WAIT_FOR_CALL``."""

from __future__ import annotations

import functools

import pytest

from tests.support.release import python_of
from tests.testing.sequences.comparison import SETTINGS, THIS_CODE, compare, play
from tests.testing.sequences.scripts import generate

pytestmark = pytest.mark.full

SCRIPTS = [generate(seed) for seed in range(12)]


@functools.cache
def plays(setting):
    return play(THIS_CODE, SCRIPTS, setting)


@functools.cache
def released_plays(release):
    return play(python_of(release), SCRIPTS)


def unintended(release, setting):
    return [
        f"seed {script['seed']}, {difference}"
        for script, old, new in zip(SCRIPTS, released_plays(release), plays(setting), strict=True)
        for difference, reason in compare(release, script, old, new)
        if reason is None
    ]


@pytest.mark.parametrize(("release", "setting"), SETTINGS.items())
def test_random_sequences_show_only_the_intended_differences(release, setting):
    assert not unintended(release, setting), "to see the steps, run: python -m tests.testing.sequences SEED"


@pytest.mark.parametrize("release", SETTINGS)
def test_the_sequences_tell_the_settings_apart(release):
    assert all(unintended(release, other) for other in SETTINGS.values() if other != SETTINGS[release])


def test_a_seed_gives_the_same_play_whatever_ran_before_it():
    assert play(THIS_CODE, SCRIPTS[:-4:-1]) == plays("")[:-4:-1]

"""Each server that breaks a rule is caught by the property that belongs to that rule."""

import pytest

from tests.simulation.hunt import FIRST_SEED, MAX_SEEDS, Catch, hunt
from tests.simulation.mutants import MUTANTS, Mutant

MARGIN = 60
"""How many seeds to try, starting at the one that is known to catch the mutant."""

each_mutant = pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.broken.__name__)


def require_caught(mutant: Mutant, seeds: range) -> Catch:
    catch = hunt(mutant, seeds)
    assert catch.seed is not None, f"{mutant} was not caught; other failures: {catch.others}"
    return catch


@each_mutant
def test_a_broken_rule_is_caught(mutant: Mutant) -> None:
    require_caught(mutant, range(mutant.seed, mutant.seed + MARGIN))


@pytest.mark.long
@each_mutant
def test_a_broken_rule_is_caught_with_fresh_seeds(mutant: Mutant) -> None:
    """Start at seeds that were not used for tuning, and print how many it took."""
    catch = require_caught(mutant, range(FIRST_SEED, FIRST_SEED + MAX_SEEDS))
    print(f"{mutant.broken.__name__}: {catch.seeds} seeds")


def test_every_class_that_breaks_a_rule_says_which() -> None:
    assert all(mutant.broken.__doc__ for mutant in MUTANTS)
    assert len({mutant.broken for mutant in MUTANTS}) == len(MUTANTS)

"""Measure how many seeds it takes to catch each mutant: ``python -m tests.simulation.hunt``.

The search starts at seeds that were not used to tune the simulation, and prints a Markdown table.  A mutant
counts as caught only when its expected property fails.  Other properties may fail on earlier seeds.
"""

import argparse
import inspect
import sys
from collections import Counter
from collections.abc import Iterable, Sequence

import attrs

from tests.simulation.mutants import MUTANTS, Mutant
from tests.simulation.properties import Violation
from tests.simulation.schedule import PROFILES
from tests.simulation.world import simulate

FIRST_SEED = 10_000
MAX_SEEDS = 2_000


@attrs.frozen
class Catch:
    """The result of a hunt: the seed that caught the mutant, if any, the seeds tried, and other failures."""

    seed: int | None
    seeds: int
    others: Counter[str]


def hunt(mutant: Mutant, seeds: Iterable[int]) -> Catch:
    """Run the mutant with one seed after another, until its expected property fails."""
    others: Counter[str] = Counter()
    count = 0
    for seed in seeds:
        count += 1
        try:
            simulate(seed, mutant.settings, mutant.profile)
        except Violation as violation:
            if violation.property == mutant.caught_by:
                return Catch(seed, count, others)
            others[violation.property] += 1
        except Exception as error:  # a mutant can break the assumptions of other code
            others[type(error).__name__] += 1
    return Catch(None, count, others)


def row(mutant: Mutant, catch: Catch) -> str:
    """Return one row of the table."""
    names = {id(profile): name for name, profile in PROFILES.items()}
    plain = ", plain" if not mutant.quiet else "" if mutant.pre_vote else ", no PreVote"
    cluster = f"{mutant.size}, {names[id(mutant.profile)]}{plain}"
    rule = " ".join((inspect.getdoc(mutant.broken) or "").split())
    rule = rule.removeprefix("Breaks ").removeprefix("this rule: ")
    rule = rule[:1].upper() + rule[1:]
    seeds = f"{catch.seeds}" if catch.seed is not None else f"not in {catch.seeds}"
    before = ", ".join(f"{name} ({count})" for name, count in catch.others.items()) or "-"
    return f"| `{mutant.broken.__name__}` | {rule} | {cluster} | {mutant.caught_by} | {seeds} | {before} |"


def main(arguments: Sequence[str] | None = None) -> int:
    """Return the exit status: 1 if a mutant was not caught."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.hunt", description=__doc__)
    parser.add_argument("--first", type=int, default=FIRST_SEED, help="the first seed")
    parser.add_argument("--most", type=int, default=MAX_SEEDS, help="the number of seeds to try per mutant")
    options = parser.parse_args(arguments)
    print(
        "| mutant | the correct rule, which the mutant breaks"
        " | cluster | caught by | seeds | other failures before |"
    )
    print("|---|---|---|---|--:|---|", flush=True)
    unnoticed = 0
    for mutant in MUTANTS:
        catch = hunt(mutant, range(options.first, options.first + options.most))
        unnoticed += catch.seed is None
        print(row(mutant, catch), flush=True)
    return 1 if unnoticed else 0


if __name__ == "__main__":
    sys.exit(main())

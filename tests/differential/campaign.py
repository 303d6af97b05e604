"""One differential run: the steps and watchers of a seed, on both servers."""

import random
from collections import Counter

from tests.differential.generator import Generator
from tests.differential.lockstep import Lockstep
from tests.differential.pair import DifferenceError
from tests.differential.steps import Step

WATCHERS = 40


def play(lockstep: Lockstep, seed: int, steps: int) -> Counter[str]:
    """Run a seed on a fresh pair of servers, and return how often each known difference occurred.

    Raises :class:`DifferenceError` at the first other difference, with a command that reproduces it.
    """
    generator = Generator(str(seed))
    chance = random.Random(f"watchers of {seed}")
    # A quarter of the watchers see everything.  The others start while the history grows.
    starts = Counter([0] * (WATCHERS // 4) + [chance.randrange(steps) for _ in range(WATCHERS * 3 // 4)])
    number = 0
    step: Step | None = None
    try:
        for number in range(steps):
            for _ in range(starts[number]):
                lockstep.run(step := generator.create_watch(lockstep.view))
            lockstep.run(step := generator.next(lockstep.view))
        step = None
        lockstep.check_watchers()
    except (DifferenceError, TimeoutError) as difference:
        where = "at the end" if step is None else f"step {number}: {str(step)[:1000]}"
        again = f"python -m tests.differential --seeds {seed} --steps {steps}"
        raise DifferenceError(f"seed {seed}, {where}\n{difference}\nto reproduce: {again}") from None
    return lockstep.known_differences

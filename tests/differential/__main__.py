"""Send the same random requests to rusd and to etcd, and show the first unknown difference of each seed.

``python -m tests.differential --seeds 0:20 --steps 3000`` makes 20 runs.  With ``--access``, the requests
come from random users with random permissions.  ``RUSD_TEST_SERVER=etcd`` compares etcd with itself, in which
case no difference at all is allowed.
"""

import argparse
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from chaos.etcd import find_etcd
from tests.differential.access import start_access
from tests.differential.campaign import play
from tests.differential.lockstep import start
from tests.differential.pair import DifferenceError


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the seeds, and return the exit status: 1 if the servers differed."""
    parser = argparse.ArgumentParser(prog="python -m tests.differential", description=__doc__)
    parser.add_argument("--seeds", default="0:20", help="one seed, or FIRST:LAST with LAST exclusive")
    parser.add_argument("--steps", type=int, default=3000, help="requests in each run")
    parser.add_argument("--access", action="store_true", help="also test users, roles and permissions")
    options = parser.parse_args(arguments)
    first, _, last = options.seeds.partition(":")
    seeds = range(int(first), int(last) if last else int(first) + 1)
    print(f"the reference is {find_etcd()}", flush=True)
    known_differences: Counter[str] = Counter()
    differing = []
    for seed in seeds:
        begin = time.monotonic()
        with tempfile.TemporaryDirectory(prefix="differential-") as folder:
            try:
                known_differences += _play(Path(folder), seed, options.steps, with_access=options.access)
            except DifferenceError as difference:
                differing.append(seed)
                print(f"{difference}\n", flush=True)
                continue
        print(f"seed {seed}: {options.steps} requests in {time.monotonic() - begin:.0f} s", flush=True)
    print(f"{len(seeds)} seeds, with unknown differences: {differing or 'none'}; with known ones:")
    for name, count in known_differences.most_common():
        print(f"{count:7} {name}")
    return 1 if differing else 0


def _play(folder: Path, seed: int, steps: int, *, with_access: bool) -> Counter[str]:
    if with_access:
        with start_access(folder, seed) as run:
            return run.play(steps)
    with start(folder) as lockstep:
        return play(lockstep, seed, steps)


if __name__ == "__main__":
    sys.exit(main())

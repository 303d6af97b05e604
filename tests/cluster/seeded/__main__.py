"""Run seeded cluster tests with a simulated operator: ``python -m tests.cluster.seeded 0:2000``.

Prints one line for each seed that fails.  With a single seed, it prints the error with the whole trace.
"""

from __future__ import annotations

import argparse
import traceback

from tests.cluster.seeded.run import play, run_with_administrator, run_with_operator


def first_cause(error: BaseException) -> BaseException:
    return first_cause(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.seeded", description=__doc__)
    parser.add_argument("seeds", help="a seed, or FIRST:END")
    parser.add_argument(
        "--rights", action="store_true", help="change only permissions, and test access during each change"
    )
    options = parser.parse_args()
    run = run_with_administrator if options.rights else run_with_operator
    first, _, end = options.seeds.partition(":")
    seeds = range(int(first), int(end or int(first) + 1))
    failed = 0
    for seed in seeds:
        try:
            play(run, seed)
        except Exception as error:
            failed += 1
            if len(seeds) == 1:
                traceback.print_exception(error)
            print(f"seed {seed}: {first_cause(error)!r}", flush=True)
    print(f"{len(seeds) - failed} of {len(seeds)} seeds pass")
    return 1 if failed else 0


if __name__ == "__main__":
    raise SystemExit(main())

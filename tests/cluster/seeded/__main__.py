"""Run seeded tests of complete servers: ``python -m tests.cluster.seeded 0:2000``.

Prints one line for each seed that fails.  With a single seed, it prints the error with the whole trace.
"""

import argparse
import gc
import multiprocessing
import os
import sys
import traceback
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from typing import Any

from rusd.base.groups import leaves
from rusd.testing.garbage import tune_collector
from tests.cluster.seeded.line_coverage import run_measured
from tests.cluster.seeded.long_jobs import reach
from tests.cluster.seeded.long_jobs.run import Result, run_with_long_jobs
from tests.cluster.seeded.run import play, run_with_administrator, run_with_operator

MIN_SEEDS_FOR_REACH = 1000
"""With this many seeds of long jobs, a possible pair that never occurred is a failure."""


def attempt(run: Callable[..., Any], seed: int, *, shows_trace: bool) -> Result | str | None:
    """Play one seed.  Return the text of its error, or else the result if it is a run of long jobs."""
    gc.collect()  # the previous seed's servers, which the tuned collector would keep for a long time
    try:
        result = play(run, seed)
    except Exception as error:
        cause = leaves(error)[0]
        if shows_trace:
            traceback.print_exception(cause, limit=-4, chain=False)
            if cause is not error:
                print(*error.__notes__, sep="\n", file=sys.stderr)
        return repr(cause)
    return result if isinstance(result, Result) else None


def summarise(results: list[Result]) -> bool:
    """Print what the runs of long jobs have reached, and return whether that is enough."""
    pairs = sum((result.pairs for result in results), Counter())
    print(reach.table(pairs))
    print(f"{sum(result.expired_leases for result in results)} leases expired")
    print(f"the longest wait took {max(result.max_steps for result in results)} steps")
    print(f"fingerprint {sum(result.fingerprint for result in results) % 2**32:08x}")
    missing = reach.unreached(pairs)
    print(f"{len(missing)} possible pairs never occurred")
    return not missing or len(results) < MIN_SEEDS_FOR_REACH


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.cluster.seeded", description=__doc__, allow_abbrev=False
    )
    parser.add_argument("seeds", help="a seed, or FIRST:END")
    parser.add_argument("--processes", type=int, default=1, help="how many seeds run at once")
    parser.add_argument("--coverage", action="store_true", help="measure which lines the seeds reach")
    parser.add_argument("-x", "--exitfirst", action="store_true", help="stop at the first seed that fails")
    kinds = parser.add_mutually_exclusive_group()
    for flag, run, text in (
        ("--rights", run_with_administrator, "change only permissions, and test access during each change"),
        ("--long-jobs", run_with_long_jobs, "run compactions, snapshots, backups and large calls together"),
    ):
        kinds.add_argument(flag, dest="run", action="store_const", const=run, help=text)
    options = parser.parse_args()
    if options.coverage:
        return run_measured([word for word in sys.argv[1:] if word != "--coverage"])
    first, _, end = options.seeds.partition(":")
    seeds = range(int(first), int(end or int(first) + 1))
    play_one = partial(attempt, options.run or run_with_operator, shows_trace=len(seeds) == 1)
    failed, results = 0, []
    gc.freeze()
    tune_collector()
    fork = multiprocessing.get_context("fork")  # so that the workers inherit the tuned collector
    with ProcessPoolExecutor(options.processes, fork) as pool:
        for seed, outcome in zip(seeds, pool.map(play_one, seeds), strict=True):
            if isinstance(outcome, str):
                failed += 1
                print(f"seed {seed}: {outcome}", flush=True)
                if options.exitfirst:
                    pool.shutdown(cancel_futures=True)
                    return 1
            elif outcome is not None:
                results.append(outcome)
    has_reach = summarise(results) if results else True
    print(f"{len(seeds) - failed} of {len(seeds)} seeds pass")
    return 0 if has_reach and not failed else 1


if __name__ == "__main__":
    # A lease's keys are in sets, whose order decides where a job's steps end.
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    raise SystemExit(main())

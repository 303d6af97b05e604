"""Run ``rusd chaos --endpoints`` in generated worlds: ``python -m tests.chaos.external.worlds 0:100``.

Prints one line for each error that the tool makes.  For a single seed, it prints the whole trace.
"""

import argparse
import gc
import traceback
from collections import Counter

from rusd.base.groups import leaves
from tests.chaos.external.worlds.oracle import errors
from tests.chaos.external.worlds.run import play_world


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.external.worlds", description=__doc__)
    parser.add_argument("seeds", help="a seed, or FIRST:END")
    first, _, end = parser.parse_args().seeds.partition(":")
    seeds = range(int(first), int(end or int(first) + 1))
    gc.set_threshold(50_000)  # saves a tenth of the time
    failed, words = 0, Counter[str]()
    for seed in seeds:
        trace: list[str] = []
        try:
            truth = play_world(seed, trace)
        except Exception as error:
            trace.append("".join(traceback.format_exception(error)))
            found = [repr(leaves(error)[0])]
        else:
            words[truth.word] += 1
            found = errors(truth)
        if len(seeds) == 1:
            print(*trace, sep="\n")
        for text in found:
            print(f"seed {seed}: {text}", flush=True)
        failed += bool(found)
    results = ", ".join(f"{count} {word}" for word, count in words.most_common())
    print(f"{len(seeds) - failed} of {len(seeds)} seeds pass; the tool's results: {results}")
    return 1 if failed else 0


if __name__ == "__main__":
    raise SystemExit(main())

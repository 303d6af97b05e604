"""Compares this code with earlier releases on many seeds, each with its ``RUSD_WAIT_FOR_CALL``.

    python -m tests.testing.sequences 0:300

It counts the sequences that show each intended difference, and prints the first other difference of each
sequence.  With a single seed, it prints the steps and all differences.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter

from tests.support.release import python_of
from tests.testing.sequences.comparison import SETTINGS, THIS_CODE, compare, play
from tests.testing.sequences.scripts import generate


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", help="a seed, or a range such as 0:300")
    first, _, end = parser.parse_args().seeds.partition(":")
    scripts = [generate(seed) for seed in range(int(first), int(end or int(first) + 1))]
    for number, step in enumerate([] if end else scripts[0]["steps"]):
        print(number, step)
    status = 0
    for release, setting in SETTINGS.items():
        counts: Counter[str] = Counter()
        plays = play(THIS_CODE, scripts, setting)
        for script, old, new in zip(scripts, play(python_of(release), scripts), plays, strict=True):
            reasons = set()
            for difference, reason in compare(release, script, old, new):
                name = reason.__name__ if reason else "NOT INTENDED"
                if not end or not (reason or name in reasons):
                    print(f"{release}, seed {script['seed']}, {difference} ({name})")
                reasons |= {name, "a wait differs"} if difference.what == "wait" else {name}
                status |= reason is None
            counts.update(reasons or ["no difference"])
        print(f"{release}, {len(scripts)} sequences: {dict(counts.most_common())}")
    return status


if __name__ == "__main__":
    sys.exit(main())

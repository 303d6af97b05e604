"""Count how many of 60 design mistakes `rusd course check` catches.

usage: python -m benchmarks.course_unseen [--thorough]

A language model wrote the mistakes in course_unseen.json without seeing the grader.  They measure the
grader only as long as it is not tuned on them, so don't read them if you work on it.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path

from benchmarks.course import check
from rusd.teaching.course import mistakes


def sources() -> Iterator[str]:
    """Yield the source of each wrong Raft."""
    file = Path(__file__).with_suffix(".json")
    for mistake in json.loads(file.read_text(encoding="utf-8")):
        base = (file.parent.parent / mistake["base"]).read_text(encoding="utf-8")
        yield mistakes.edited(mistakes.without_reasons(base), mistake["edits"])


def main(options: list[str]) -> None:
    """Print the stage in which each mistake fails."""
    caught = []
    for number, source in enumerate(sources(), 1):
        stage = check(source, *options).stage
        caught.append(bool(stage))
        print(f"{number:2}  {f'fails stage {stage}' if stage else 'passes'}", flush=True)
    print(f"\n{sum(caught)} of {len(caught)} mistakes are caught")


if __name__ == "__main__":
    if sys.argv[1:] not in ([], ["--thorough"]):
        sys.exit(__doc__)
    main(sys.argv[1:])

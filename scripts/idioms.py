"""Reject unidiomatic phrases in the source, the tests and the manual.

usage: idioms.py [FILE...]

The list has only phrases that are wrong in any context.  A line that must keep one, for example because
users' files contain its text, ends with the comment ``# frozen text``.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
FOLDERS = ("benchmarks", "chaos", "docs", "etcdpb", "examples", "rusd", "rusdtest", "scripts", "tests")
SUFFIXES = {".go", ".md", ".proto", ".py"}
INSTALLED = {"node_modules", "site-packages"}
"""The folders that hold other projects' code."""
QUOTING = {ROOT / "scripts/idioms.py", ROOT / "tests/scripts/test_idioms.py"}
"""The files that quote the phrases."""
ADVICE = {
    r"for ever": "forever",
    r"mend(?:s|ed)?(?![(`])": "fix",
    r"(?:has|have) got": "has, or has received",
    r"(?<!there )is no (?:bug|error|failure|folder|hang|proof)(?=[.,:])": "is not a ...",
    r"the present (?:test|run|call|process)": "the current ...",
    r"(?:after|for|up to|at most|at least) so many (?:seconds|bytes)(?! that)": "this many",
    r"gets so long to": "how long ... has to",
    r"(?:has|have) not got": "does not have, or has not received",
    r"another \w+ than": "a different ... than",
}
_PATTERN = re.compile(r"\b(?:" + "|".join(f"({phrase})" for phrase in ADVICE) + r")\b", re.IGNORECASE)


def problems(text: str) -> Iterator[str]:
    """Yield the line number, the phrase and a better wording for each match."""
    for number, line in enumerate(text.splitlines(), 1):
        if (found := _PATTERN.search(line)) and not line.endswith("# frozen text"):
            assert found.lastindex is not None
            yield f'{number}: instead of "{found[0]}", write: {list(ADVICE.values())[found.lastindex - 1]}'


def project_files() -> list[Path]:
    """Return the files that are checked by default."""
    paths = [*ROOT.glob("*.md"), *(path for folder in FOLDERS for path in (ROOT / folder).rglob("*"))]
    wanted = {path for path in paths if path.suffix in SUFFIXES and INSTALLED.isdisjoint(path.parts)}
    return sorted(wanted - QUOTING)


def main(arguments: list[str]) -> int:
    """Print all problems, and return the exit status."""
    paths = list(map(Path, arguments)) or project_files()
    lines = [f"{path}:{problem}" for path in paths for problem in problems(path.read_text(encoding="utf-8"))]
    for line in lines:
        print(line)
    return 1 if lines else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

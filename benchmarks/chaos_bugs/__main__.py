"""Runs ``rusd chaos`` on servers with one planted bug each, and counts how many it finds.

A run stops at its first violation.  To get there sooner, the scenario that usually finds the bug runs
first, and the rest of a plain run only if that passes.  ``--plain`` keeps the usual order.
"""

import argparse
import re
import shlex
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs

from .planting import Bug
from .server import BUGS

ROOT = Path(__file__).resolve().parents[2]


@attrs.frozen
class Result:
    """``finding`` is the line of the first violation, or empty.  ``error`` says why a run had no verdict."""

    bug: Bug
    seconds: float
    finding: str = ""
    error: str = ""

    def __str__(self) -> str:
        word = "error" if self.error else "found" if self.finding else "MISSED"
        text = (
            f"{word:7}{self.bug.name:37}{self.bug.area:8}{self.seconds:4.0f} s  {self.error or self.finding}"
        )
        return text[:180].rstrip()


def hunt(bug: Bug, seed: int, *, is_plain: bool = False) -> Result:
    """Run ``rusd chaos`` on a server with ``bug``, until the first violation."""
    began = time.monotonic()
    parts: list[list[str]] = [[]]
    if bug.scenario and not is_plain:
        parts = [[f"--scenarios={bug.scenario}"], [f"--scenarios=all,-{bug.scenario}", "--faults=all"]]
    finding = error = ""
    with tempfile.TemporaryDirectory(prefix="chaos-bug-") as folder:
        server = Path(folder, bug.name)
        command = shlex.join([sys.executable, "-P", "-m", f"{__package__}.server", bug.name])
        path = shlex.quote(str(ROOT))
        server.write_text(f'#!/bin/sh\nPYTHONPATH="$PYTHONPATH":{path} exec {command} "$@"\n')
        server.chmod(0o755)
        for part in parts:
            finding, error = _first_violation(
                [f"--etcd-binary={server}", f"--seed={seed}", f"--report={folder}", *part]
            )
            if finding:
                break
    return Result(bug, time.monotonic() - began, finding, error)


def _first_violation(arguments: list[str]) -> tuple[str, str]:
    """Return the first line with a violation.  Without one, return the last line if the run failed."""
    command, line = [sys.executable, "-X", "utf8", "-m", "chaos", *arguments], ""
    with subprocess.Popen(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, encoding="utf-8"
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            if line.startswith("  ✗ "):
                process.terminate()
                process.stdout.read()
                return re.sub("  +", ": ", line[4:].strip(), count=1), ""
    return "", line.strip() if process.returncode else ""


def main() -> int:
    """Return 0 if at least 90 % of the bugs were found."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.chaos_bugs", description=__doc__)
    parser.add_argument(
        "bugs", nargs="*", metavar="BUG", help=f"test only these bugs; choose from {', '.join(BUGS)}"
    )
    parser.add_argument("--seed", type=int, default=1, help="the seed of each run (default: 1)")
    parser.add_argument("--jobs", type=int, default=1, help="how many runs at a time (default: 1)")
    parser.add_argument("--plain", action="store_true", help="run the scenarios in their usual order")
    options = parser.parse_args()
    if unknown := [name for name in options.bugs if name not in BUGS]:
        parser.error(f"there is no bug {unknown[0]!r}")
    bugs, found = [BUGS[name] for name in options.bugs or BUGS], 0
    with ThreadPoolExecutor(options.jobs) as pool:
        for result in pool.map(lambda bug: hunt(bug, options.seed, is_plain=options.plain), bugs):
            print(result, flush=True)
            found += bool(result.finding)
    print(f"found {found} of {len(bugs)} bugs")
    return 0 if found >= 0.9 * len(bugs) else 1


if __name__ == "__main__":
    sys.exit(main())

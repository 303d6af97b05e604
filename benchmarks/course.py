"""Time `rusd course check` on the solution and on each of its mistakes, and count the steps of the traces.

usage: python -m benchmarks.course
"""

import re
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import attrs

from rusd.teaching.course import mistakes


@attrs.frozen
class Check:
    """One run of the command.  ``stage`` is the stage that failed, or 0."""

    stage: int
    steps: int
    seconds: float
    cpu_seconds: float


def check(source: str, *options: str) -> Check:
    """Grade a Raft starting at the first stage, in a new process."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "raft.py")
        file.write_text(source, encoding="utf-8")
        command = [sys.executable, "-X", "utf8", "-m", "rusd", "course", "check", str(file), *options]
        began, cpu_before = time.monotonic(), _cpu_seconds()
        done = subprocess.run(command, stdout=subprocess.PIPE, encoding="utf-8", check=False)
        seconds, cpu_seconds = time.monotonic() - began, _cpu_seconds() - cpu_before
    failed = re.search(r"^✗ Stage (\d)", done.stdout, re.MULTILINE)
    if done.returncode != bool(failed):
        sys.exit(f"rusd course check exited with status {done.returncode}:\n{done.stdout}")
    steps = re.findall(r"^ ?\d+\. ", done.stdout, re.MULTILINE)
    return Check(int(failed[1]) if failed else 0, len(steps), seconds, cpu_seconds)


def _cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main() -> int:
    """Print the results.  Return 1 if the solution fails, or a mistake does not fail in its stage."""
    print("mistake  stage  steps  seconds  of CPU")
    wrong = []
    for number, mistake in enumerate(mistakes.MISTAKES, 1):
        found = check(mistakes.source(number), *(["--stage", "8"] if mistake.stage == 8 else []))
        wrong.append(found)
        print(f"{number:7}  {found.stage:5}  {found.steps:5}  {found.seconds:7.1f}  {found.cpu_seconds:6.1f}")
    in_stage = sum(found.stage == each.stage for found, each in zip(wrong, mistakes.MISTAKES, strict=True))
    print(f"\n{in_stage} of {len(wrong)} mistakes fail in their stage")
    for name in ("steps", "seconds", "cpu_seconds"):
        values = [getattr(found, name) for found in wrong]
        print(f"{name}: median {statistics.median(values):.1f}, at most {max(values):.1f}")
    right = check(mistakes.source())
    verdict = f"fails stage {right.stage}" if right.stage else "passes"
    print(f"the solution {verdict} in {right.seconds:.1f} s, with {right.cpu_seconds:.1f} s of CPU")
    return int(bool(right.stage) or in_stage < len(wrong))


if __name__ == "__main__":
    sys.exit(__doc__ if sys.argv[1:] else main())

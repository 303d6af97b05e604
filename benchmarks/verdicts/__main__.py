"""Explore each program in a set several times, and replay each bug that is found."""

import argparse
import contextlib
import os
import re
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from chaos.etcd import find_etcd

HERE = Path(__file__).parent
_TOKEN = re.compile(r"^Repeat it:.* --replay (\S+)$", re.MULTILINE)


@dataclass(frozen=True)
class Program:
    """A program, and the `arguments` that a user would explore it with.  Without a `bug`, it is correct."""

    name: str
    arguments: Sequence[str]
    about: str
    bug: str = ""


@dataclass(frozen=True)
class Explorer:
    """Runs `rusd explore`, and keeps what it prints in the folder `outputs`."""

    environment: dict[str, str]
    outputs: Path

    def run(self, arguments: Sequence[str], name: str) -> tuple[int, str]:
        """Return the exit status and the result."""
        command = [sys.executable, "-m", "rusd", "explore", "--no-remember", *arguments]
        with tempfile.TemporaryDirectory() as folder:
            done = subprocess.run(
                command, cwd=folder, env=self.environment, capture_output=True, text=True, check=False
            )
        (self.outputs / f"{name}.txt").write_text(done.stderr + done.stdout)
        return done.returncode, done.stdout


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "rusd" / "verdicts"
    parser = argparse.ArgumentParser(prog="python -m benchmarks.verdicts", description=__doc__)
    add = parser.add_argument
    add("set", choices=["steady", "unseen"])
    add("--only", default="", metavar="NAMES", help="comma-separated program names, or prefixes of names")
    add("--times", type=int, default=1, metavar="N", help="searches of each program (default: 1)")
    add("--replays", type=int, default=1, metavar="N", help="replays of each token of a bug (default: 1)")
    add("--jobs", type=int, default=1, metavar="N", help="concurrent searches (default: 1)")
    add("--busy", action="store_true", help="keep each core busy with a loop during the searches")
    add(
        "--cache",
        type=Path,
        default=cache,
        metavar="FOLDER",
        help=f"for builds and outputs (default: {cache})",
    )
    options = parser.parse_args()
    if min(options.times, options.replays, options.jobs) < 1:
        parser.error("--times, --replays and --jobs must be at least 1")
    return options


def make_explorer(folder: Path, cache: Path) -> Explorer:
    """Build the set's Go programs, if it has any, and return the runner."""
    cache.mkdir(parents=True, exist_ok=True)
    if (folder / "go").is_dir():
        subprocess.run(["go", "build", "-C", folder / "go", "-o", cache / "programs"], check=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")}
    environment["PATH"] = os.pathsep.join([str(find_etcd("etcdctl").parent), *os.get_exec_path()])
    return Explorer(environment | {"PROGRAMS": str(folder), "PROGRAMS_GO": str(cache / "programs")}, cache)


@contextlib.contextmanager
def busy_cores(count: int) -> Iterator[None]:
    """Run ``count`` busy loops during the block."""
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            loop = stack.enter_context(subprocess.Popen(["sh", "-c", "while :; do :; done"]))
            stack.callback(loop.kill)
        yield


def tokens_of_bugs(result: str) -> set[str]:
    """Return the replay tokens of the findings that are not warnings."""
    findings = [each for each in result.split("\n\n") if not each.startswith("Warning")]
    return {token for finding in findings for token in _TOKEN.findall(finding)}


def main() -> int:
    """Return 0 if each search has the expected status, and each replay fails."""
    options = arguments()
    folder = HERE / f"{options.set}-set"
    tables = tomllib.loads((folder / "programs.toml").read_text())
    names = tuple(options.only.split(","))
    programs = [Program(name, **table) for name, table in tables.items() if name.startswith(names)]
    if not programs:
        sys.exit(f"no program is named {options.only}. Choose from: {', '.join(tables)}")
    explorer = make_explorer(folder, options.cache.absolute() / options.set)
    is_right = True
    with busy_cores((os.cpu_count() or 1) if options.busy else 0), ThreadPoolExecutor(options.jobs) as pool:
        searches = [
            [pool.submit(explorer.run, each.arguments, f"{each.name}-{i}") for i in range(options.times)]
            for each in programs
        ]
        for program, futures in zip(programs, searches, strict=True):
            statuses = Counter(future.result()[0] for future in futures)
            tokens = sorted({token for future in futures for token in tokens_of_bugs(future.result()[1])})
            replays = [
                pool.submit(
                    explorer.run, [*program.arguments, "--replay", token], f"{program.name}-replay-{i}"
                )
                for i, token in enumerate(tokens * options.replays)
            ]
            failed = sum(future.result()[0] == 1 for future in replays)
            is_right &= set(statuses) == {1 if program.bug else 0} and failed == len(replays)
            found = ", ".join(f"{times} x status {status}" for status, times in sorted(statuses.items()))
            replayed = f"; {failed} of {len(replays)} replays fail" if replays else ""
            print(
                f"{program.name} ({'has a bug' if program.bug else 'correct'}): {found}{replayed}", flush=True
            )
    print(f"\nThe output of each search is in {explorer.outputs}.")
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())

"""Run `rusd explore` on versions of libraries with a known bug, and on the versions that fix it."""

import argparse
import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from chaos.etcd import NoEtcdError, find_etcd

from .build import BuildError, build
from .pairs import Pair, load
from .score import Score, Search, totals

# A search repeats and shrinks its findings after its time is up. It counts as hanging after this extra time.
OVERTIME_S = 300


def arguments(words: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line. `pairs` in the result holds the chosen pairs."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "rusd" / "bugs"
    parser = argparse.ArgumentParser(prog="python -m benchmarks.bugs", description=__doc__)
    add = parser.add_argument
    add("--only", default="", metavar="NAMES", help="comma-separated pair names, or prefixes of names")
    add("--jobs", type=int, default=1, metavar="N", help="how many pairs to search at once (default: 1)")
    add("--time", type=int, default=180, metavar="SECONDS", help="time limit of each search (default: 180)")
    add("--build-only", action="store_true", help="build the programs, and print their commands")
    add(
        "--cache",
        type=Path,
        default=cache,
        metavar="FOLDER",
        help=f"for builds and outputs (default: {cache})",
    )
    options = parser.parse_args(words)
    if options.jobs < 1 or options.time < 1:
        parser.error("--jobs and --time must be at least 1")
    pairs, names = load(), tuple(options.only.split(","))
    for name in names:
        if not any(pair.name.startswith(name) for pair in pairs):
            parser.error(f"no pair is named {name}. Choose from: {', '.join(pair.name for pair in pairs)}")
    options.pairs = [pair for pair in pairs if pair.name.startswith(names)]
    options.cache = options.cache.absolute()
    return options


def explore(words: Sequence[str], seconds: int, etcdctl: Path, output: Path) -> Search:
    """Run one search, and keep its command and all that it prints in the file `output`."""
    command = [sys.executable, "-m", "rusd", "explore", *words, "--duration", str(seconds)]
    # The programs log in if they see a user, so the caller's own settings must not reach them.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")}
    environment["PATH"] = os.pathsep.join([str(etcdctl.parent), *os.get_exec_path()])
    output.parent.mkdir(exist_ok=True)
    # A new folder, because the explorer first tries the findings that it saved in its working folder.
    with tempfile.TemporaryDirectory() as folder, output.open("w") as file:
        print("$", shlex.join(command), file=file, flush=True)
        with subprocess.Popen(command, cwd=folder, env=environment, stdout=file, stderr=file) as process:
            try:
                process.wait(seconds + OVERTIME_S)
            except subprocess.TimeoutExpired:
                process.terminate()
    return Search.read(process.returncode, output.read_text(errors="replace"))


def main(words: Sequence[str] | None = None) -> int:
    """Return 0 after a complete measurement, and 2 if a program could not be built."""
    options = arguments(words)
    programs = {}
    # All builds come first, because they would slow the searches down.
    try:
        etcdctl = find_etcd("etcdctl")
        for pair in options.pairs:
            for version in (pair.bad, pair.fixed):
                programs[pair.name, version] = shlex.join(build(pair, version, options.cache))
                if options.build_only:
                    print(f"{pair.name} {version}: {programs[pair.name, version]}", flush=True)
    except (BuildError, NoEtcdError) as error:
        print(error, file=sys.stderr)
        return 2
    if options.build_only:
        return 0
    outputs = options.cache / "outputs"

    def search(pair: Pair, version: str) -> Search:
        filled = [word.replace("{program}", programs[pair.name, version]) for word in pair.arguments]
        return explore(filled, options.time, etcdctl, outputs / f"{pair.name}-{version}.txt")

    def measure(pair: Pair) -> Score:
        return Score(pair, search(pair, pair.bad), search(pair, pair.fixed))

    scores = []
    with ThreadPoolExecutor(options.jobs) as pool:
        for score in pool.map(measure, options.pairs):
            print(score, flush=True)
            scores.append(score)
    print(f"\n{totals(scores)}\nThe output of each search is in {outputs}.")
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""Find the loads that cost rusd more CPU time than etcd, and list the worst first."""

import argparse
import statistics
import sys
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import NamedTuple

from benchmarks.bench import Bench
from benchmarks.command import run_command, working_folder
from benchmarks.generated.calls import KINDS
from benchmarks.generated.choices import OPTIONS, Load, cover
from benchmarks.generated.data import Data
from benchmarks.generated.measuring import cpu_seconds, with_all_modules
from benchmarks.generator import build
from benchmarks.servers import BenchmarkError, Subject, compiled, etcd, rusd

ROOT = Path(__file__).resolve().parents[2]

HEADER = "| load | etcd | rusd | ratio | growth |\n|---|--:|--:|--:|--:|"


class Result(NamedTuple):
    """The CPU time of a load in seconds.  ``tenth`` is rusd's with a tenth of the data."""

    load: Load
    etcd: float
    rusd: float
    tenth: float

    @property
    def ratio(self) -> float:
        return self.etcd / self.rusd

    def __str__(self) -> str:
        times = f"{self.etcd * 1e3:,.0f} ms | {self.rusd * 1e3:,.0f} ms"
        return f"| `{self.load}` | {times} | {self.ratio:.2f} | {self.rusd / self.tenth:.1f} |"


def choose_loads(names: Sequence[str], seed: int) -> list[Load]:
    """Return the loads with these names.  A name that ends with ``+`` stands for that call's usual loads."""
    usual = cache(lambda: cover({call: kind.unsupported for call, kind in KINDS.items()}, seed))
    loads = []
    for name in names:
        load = Load.parse(name.removesuffix("+"))
        if load.call not in KINDS:
            raise BenchmarkError(f"unknown call {load.call!r}; the calls are {', '.join(KINDS)}")
        if not load.is_possible(KINDS[load.call].unsupported):
            raise BenchmarkError(f"{name}: this call can't have these options together")
        loads += [each for each in usual() if each.call == load.call] if name.endswith("+") else [load]
    return loads or usual()


def measure(bench: Bench, load: Load, reference: Subject, subject: Subject) -> Result | None:
    """Run ``load`` on both servers.  Return None if etcd fails it.  Raises :class:`BenchmarkError`."""
    times = []
    for server, is_tenth in ((reference, False), (subject, False), (subject, True)):
        try:
            times.append(cpu_seconds(bench, server, Data(load, is_tenth=is_tenth)))
        except BenchmarkError as error:
            if server is not reference:
                raise BenchmarkError(f"{load} on {server.label}: {error}") from error
            print(f"benchmarks: {load} is left out, because it fails on etcd: {error}", file=sys.stderr)
            return None
    return Result(load, *times)


def run(options: argparse.Namespace) -> int:
    """Measure the loads, print the table, and return the exit status."""
    loads = choose_loads(options.loads, options.seed)
    if options.list:
        print(*loads, sep="\n")
        return 0
    subject = with_all_modules(rusd(compiled(options.checkout) if options.compiled else options.checkout))
    reference, results, failed = etcd(), [], 0
    with working_folder(options.directory) as folder:
        bench = Bench(build(folder), folder)
        for number, load in enumerate(loads, 1):
            try:
                if result := measure(bench, load, reference, subject):
                    results.append(result)
                    print(f"{number}/{len(loads)} {result}", file=sys.stderr, flush=True)
            except BenchmarkError as error:
                failed += 1
                print(f"benchmarks: {error}", file=sys.stderr, flush=True)
    if results:
        print(HEADER, *sorted(results, key=lambda result: result.ratio), sep="\n")
        ratios = [result.ratio for result in results]
        print(f"\nThe worst of {len(ratios)} ratios is {min(ratios):.2f}.", end=" ")
        print(f"The median is {statistics.median(ratios):.2f}.")
    if len(results) < len(loads):
        print(f"{failed} of the loads failed on rusd, and {len(loads) - len(results) - failed} on etcd.")
    return 1 if failed else 0


def main(words: Sequence[str]) -> int:
    """Parse the command line, and run the benchmark."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.generated",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="options of a load:\n" + "\n".join(f"  {name:16}{text}" for name, text in OPTIONS.items()),
    )
    parser.add_argument(
        "loads",
        nargs="*",
        metavar="LOAD",
        help="a call with options, such as count+many-keys+json, or count+ for all loads of a call",
    )
    parser.add_argument("--list", action="store_true", help="only print the names of the loads")
    parser.add_argument("--seed", type=int, default=0, help="choose other loads that cover the same pairs")
    parser.add_argument("--compiled", action="store_true", help="measure the compiled build")
    parser.add_argument("--checkout", type=Path, default=ROOT, help="measure the rusd in this folder")
    parser.add_argument("--directory", type=Path, help="a folder for the data, which must be on a disk")
    options = parser.parse_args(words)
    return run_command(lambda: run(options))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

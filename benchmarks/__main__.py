"""Compare rusd with etcd: both do the same work on this machine, one after the other."""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from benchmarks import summary
from benchmarks.command import add_options, measure_and_show, parse, run_command
from benchmarks.machine import revision
from benchmarks.servers import Subject, compiled, etcd, rusd

ROOT = Path(__file__).resolve().parents[1]
SERVERS = ("etcd", "rusd")


def arguments(words: Sequence[str]) -> argparse.Namespace:
    """Parse the command line.  If it is invalid, print an error and exit."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    add_options(parser)
    parser.add_argument(
        "--servers", type=_servers, default=SERVERS, help="measure only this server: etcd or rusd"
    )
    parser.add_argument(
        "--pure", action="store_true", help="measure rusd in pure Python instead of the compiled build"
    )
    parser.add_argument(
        "--summary",
        action="store_true",
        help="measure etcd and both builds, and print the manual's tables",
    )
    if parser.parse_args(words).summary:
        parser.set_defaults(**summary.OPTIONS)
    options = parse(parser, words)
    if options.summary and (options.pure or options.servers != SERVERS):
        parser.error("--summary measures all servers, so leave out --pure and --servers")
    return options


def main(words: Sequence[str]) -> int:
    """Run the benchmarks, print the results, and return the exit status."""
    options = arguments(words)
    return run_command(
        lambda: measure_and_show(options, "Benchmarks", _subjects(options), is_summary=options.summary)
    )


def _subjects(options: argparse.Namespace) -> list[Subject]:
    if options.summary:
        return [etcd(), rusd(compiled(ROOT), "compiled", revision(ROOT)), rusd(ROOT, "pure", revision(ROOT))]
    rusd_folder = ROOT if options.pure else compiled(ROOT)
    return [
        etcd() if name == "etcd" else rusd(rusd_folder, revision=revision(ROOT)) for name in options.servers
    ]


def _servers(text: str) -> tuple[str, ...]:
    names = tuple(text.split(","))
    if not set(names) <= set(SERVERS):
        raise argparse.ArgumentTypeError(f"unknown server in {text!r}; choose from {' and '.join(SERVERS)}")
    return names


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

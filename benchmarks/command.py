"""The code that ``python -m benchmarks`` and ``benchmarks.compare`` share: options, running and output."""

import argparse
import contextlib
import re
import shlex
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from benchmarks import machine, plot, report, summary
from benchmarks.bench import FULL, QUICK, SHAPES, Bench, Measurement, Part, Shape, run
from benchmarks.generator import build
from benchmarks.readings import Series
from benchmarks.servers import BenchmarkError, Subject
from benchmarks.suite import GROUPS, PARTS

ALTERNATIONS = 5
HEAVY_ALTERNATIONS = 3


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that both commands have."""
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _parts_help()
    parser.add_argument(
        "--only", type=_parts, default=PARTS, metavar="PART,…", help="measure only these parts"
    )
    parser.add_argument("--skip", type=_parts, default=(), metavar="PART,…", help="leave out these parts")
    parser.add_argument(
        "--clients",
        type=_shapes,
        default=SHAPES,
        metavar="NxM,…",
        help="clients x calls in flight per client, for example 1x1,4x64",
    )
    parser.add_argument(
        "--alternations",
        type=_positive,
        metavar="N",
        help=f"measure each server N times (default: {ALTERNATIONS})",
    )
    parser.add_argument(
        "--heavy-alternations",
        type=_positive,
        metavar="N",
        help=f"the same for parts that take minutes (default: as above, but at most {HEAVY_ALTERNATIONS})",
    )
    parser.add_argument(
        "--quick", action="store_true", help="only check that everything works; the numbers mean nothing"
    )
    parser.add_argument(
        "--directory", type=Path, help="a folder for the servers' data, which must be on a disk"
    )
    parser.add_argument("--json", type=Path, help="write every measurement to this file, after each part")
    parser.add_argument("--markdown", type=Path, help="also write the tables to this file")
    parser.add_argument(
        "--plot", type=Path, help="plot the calls per second to this .svg or .png file (needs matplotlib)"
    )


def parse(parser: argparse.ArgumentParser, words: Sequence[str]) -> argparse.Namespace:
    """Parse the command line, and keep it as ``command`` for the results."""
    options = parser.parse_args(words)
    options.command = shlex.join(("python", "-m", *parser.prog.split()[-1:], *words))
    return options


def alternation_counts(options: argparse.Namespace) -> tuple[int, int]:
    """Return the number of alternations, and their number in heavy parts."""
    alternations: int = options.alternations or (1 if options.quick else ALTERNATIONS)
    return alternations, options.heavy_alternations or min(alternations, HEAVY_ALTERNATIONS)


def measure_and_show(
    options: argparse.Namespace, title: str, subjects: Sequence[Subject], *, is_summary: bool = False
) -> int:
    """Run the selected parts, print the results, write the requested files, and return the exit status.

    If a part fails, the others are still measured.  The results list the failure, and the exit status is 1.
    """
    picture: Path | None = options.plot if len(subjects) > 1 else None
    if picture:
        plot.require()
    labels = [subject.label for subject in subjects]
    failures: list[str] = []
    sizes = summary.SIZES if is_summary else FULL
    with working_folder(options.directory) as folder:
        bench = Bench(build(folder), folder, QUICK if options.quick else sizes, options.clients)
        alternations, heavy = alternation_counts(options)
        facts = {"command": options.command, **machine.facts(folder, subjects)}
        facts["alternations"] = f"{alternations}; {heavy} in the parts that take minutes"
        chosen = [part for part in options.only if part not in options.skip]
        began = time.monotonic()
        series: list[Series] = []

        def failed(measurement: Measurement, error: BenchmarkError) -> None:
            failures.append(f"{measurement.part.name}, {measurement.subject.label}: {error}")
            print(f"benchmarks: {failures[-1]}", file=sys.stderr)

        for series in run(bench, chosen, subjects, alternations, heavy, _announce, failed):
            facts["duration"] = f"{(time.monotonic() - began) / 60:.1f} minutes"
            if options.json:
                options.json.write_text(report.as_json(facts, labels, series))
    shown = summary.select(series) if is_summary else series
    page = report.page(title, facts, labels, shown, failures, picture.name if picture else "")
    print(page)
    if options.markdown:
        options.markdown.write_text(page)
    if picture:
        plot.draw(picture, facts, labels, series)
    return 1 if failures else 0


@contextlib.contextmanager
def working_folder(wanted: Path | None) -> Iterator[Path]:
    """Provide a new folder on a disk, which is deleted afterwards.

    Raises :class:`BenchmarkError` if the folder would be in memory, because a sync costs nothing
    there.
    """
    parent = wanted or Path(tempfile.gettempdir())
    parent.mkdir(parents=True, exist_ok=True)
    if wanted is None and machine.file_system(parent) in machine.MEMORY_FILE_SYSTEMS:
        parent = Path("/var/tmp")
    if machine.file_system(parent) in machine.MEMORY_FILE_SYSTEMS:
        raise BenchmarkError(f"{parent} is in memory; choose a folder on a disk with --directory")
    with tempfile.TemporaryDirectory(prefix="rusd-benchmarks-", dir=parent) as folder:
        yield Path(folder)


def run_command(command: Callable[[], int]) -> int:
    """Run ``command`` and return the exit status.

    Ctrl-C and SIGTERM also stop the servers and delete their data.  Errors are printed without a
    traceback.
    """

    def end(number: int, _frame: object) -> None:
        raise SystemExit(128 + number)

    before = signal.signal(signal.SIGTERM, end)
    try:
        return command()
    except BenchmarkError as error:
        print(f"benchmarks: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    finally:
        signal.signal(signal.SIGTERM, before)


def _announce(measurement: Measurement) -> None:
    words = (
        time.strftime("%H:%M:%S"),
        measurement.part.name,
        f"{measurement.number}/{measurement.of}",
        measurement.subject.label,
    )
    print(*words, file=sys.stderr, flush=True)


# -- option values --------------------------------------------------------------------------


def _parts(text: str) -> tuple[Part, ...]:
    known: dict[str, tuple[Part, ...]] = {part.name: (part,) for part in PARTS} | GROUPS
    names = text.split(",")
    if unknown := [name for name in names if name not in known]:
        raise argparse.ArgumentTypeError(f"unknown part {unknown[0]!r}; the parts are {', '.join(known)}")
    return tuple(part for name in names for part in known[name])


def _shapes(text: str) -> tuple[Shape, ...]:
    shapes = []
    for one in text.split(","):
        found = re.fullmatch(r"([1-9]\d*)x([1-9]\d*)", one)
        if found is None:
            raise argparse.ArgumentTypeError(f"{one!r} must be clients x calls, for example 4x64")
        shapes.append(Shape(int(found[1]), int(found[2])))
    return tuple(shapes)


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} must be a number above 0")
    return int(text)


def _parts_help() -> str:
    width = max(len(part.name) for part in PARTS)
    summaries = {part.name: part.summary for part in PARTS}
    summaries |= {name: ", ".join(part.name for part in parts) for name, parts in GROUPS.items()}
    return "parts:\n" + "\n".join(f"  {name:{width}}  {text}" for name, text in summaries.items())

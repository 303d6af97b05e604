"""Compare commits of rusd: all do the same work on this machine, one after the other."""

import argparse
import compileall
import io
import subprocess
import sys
import tarfile
from collections.abc import Sequence
from pathlib import Path

import attrs

from benchmarks.command import add_options, measure_and_show, parse, run_command, working_folder
from benchmarks.machine import revision
from benchmarks.servers import BenchmarkError, Subject, etcd, rusd

ROOT = Path(__file__).resolve().parents[1]
HERE = "."
"""Means the working tree instead of a commit."""
WITH_PAGE = "+page"


def arguments(words: Sequence[str]) -> argparse.Namespace:
    """Parse the command line.  If it is invalid, print an error and exit."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.compare", description=__doc__)
    parser.add_argument(
        "before",
        help=f"a commit, {HERE} for the working tree, or the absolute path of a checkout or a build",
    )
    parser.add_argument("after", help="the commit to compare with it")
    parser.add_argument(
        "others",
        nargs="*",
        default=(),
        help="more to compare with the first; any name may be etcd, or end in"
        f" {WITH_PAGE} for an open timeline page",
    )
    add_options(parser)
    return parse(parser, words)


def main(words: Sequence[str]) -> int:
    """Run the benchmarks, print the results, and return the exit status."""
    options = arguments(words)
    return run_command(lambda: _compare(options))


def _compare(options: argparse.Namespace) -> int:
    with working_folder(options.directory) as folder:
        subjects = named([options.before, options.after, *options.others], folder)
        return measure_and_show(options, "Benchmarks of commits", subjects)


def named(names: Sequence[str], folder: Path) -> list[Subject]:
    """Return a subject with its own label for each name.  The files of commits are written to ``folder``."""
    subjects: dict[str, Subject] = {}
    for number, name in enumerate(names):
        source = name.removesuffix(WITH_PAGE)
        subject = etcd() if name == "etcd" else checked_out(source, folder / str(number))
        label = name
        # Comparing a commit with itself shows how much the results vary by chance.
        while label in subjects and label != "etcd":
            label += " again"
        subjects[label] = attrs.evolve(subject, label=label, has_open_page=source != name)
    return list(subjects.values())


def checked_out(name: str, folder: Path) -> Subject:
    """Return the rusd of a commit, whose files are written to ``folder``.

    If ``name`` is an absolute path, return the rusd in that folder, which can be a compiled build.
    Raises :class:`BenchmarkError` if there is no such commit.
    """
    if name == HERE:
        return rusd(ROOT, name, revision(ROOT))
    if (path := Path(name)).is_absolute():
        return rusd(path, name)
    commit = _git("rev-parse", "--verify", "--quiet", f"{name}^{{commit}}").decode().strip()
    with tarfile.open(fileobj=io.BytesIO(_git("archive", "--format=tar", commit, "rusd", "etcdpb"))) as files:
        files.extractall(folder)
    # Otherwise the first start would include compiling all modules.
    compileall.compile_dir(folder, quiet=1)
    return rusd(folder, name, f"commit {commit[:12]}")


def _git(*arguments: str) -> bytes:
    done = subprocess.run(["git", "-C", str(ROOT), *arguments], capture_output=True, timeout=60, check=False)
    if done.returncode != 0:
        message = done.stderr.decode(errors="replace").strip() or "no such commit"
        raise BenchmarkError(f"git {' '.join(arguments)}: {message}")
    return done.stdout


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Plant one small mistake at a time in packages of rusd, and list those that the quick tests miss.

The mutants are those of mutmut and of benchmarks.course_mutants, and deleted statements.  Annotations,
docstrings, imports, assertions and methods that check invariants are not mutated.

A mutant exists only in the memory of a forked process, so a server that a test starts as a subprocess doesn't
have it.  It faces three rounds of tests, each fastest first:

1. the tests in its package's folder that cover the changed statement,
2. the tests in the server's other folders that cover it, including the simulations' quick seeds,
3. the remaining tests in its package's folder.

With ``--full``, it faces the tests with the mark ``full`` instead, but only those that cover the statement.

The mutant is killed if a test fails or hangs, or if it uses far more CPU time than the original.  A survivor
may be harmless, so each has to be read.
"""

import argparse
import ast
import gc
import hashlib
import importlib
import json
import multiprocessing
import os
import re
import resource
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from itertools import takewhile
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any

import attrs
import coverage
import hypothesis
import pytest
lazy import libcst
lazy from mutmut.mutation.mutators import mutation_operators

lazy from benchmarks.course_mutants import mutants, span

PACKAGES = ("rusd/store/auth", "rusd/store/lease", "rusd/store/state")
SERVER_TESTS = (
    "api cluster config control etcd_files fuzz member promises raft rpc rusdutl server simulation store "
    "testing"
)
"""The folders of ``tests`` for the second round.  The tests of the other tools are slow, and check less."""
QUICK, FULL = "not full and not long", "full and not long"
MEMORY_BYTES = 4 << 30
HANG_SECONDS = {QUICK: 30, FULL: 120}
"""A test that takes this long kills its mutant.  The quick tests take a few seconds at most."""
SECONDS_PER_FILE = 0.2
"""The estimated CPU time for importing a file of tests."""
PYTEST = ("--assert=plain", "--disable-plugin-autoload", "-p", "no:cacheprovider", "-p", "pytest_trio.plugin")

Edit = tuple[int, int, str]
"""The start and the end of a range of bytes in a file, and the text that replaces it."""


@attrs.frozen
class Mutant:
    """A file with one edit.  ``name`` has no line number, so it outlasts changes to other functions."""

    name: str
    path: str
    original: bytes
    edit: Edit
    statement_lines: range

    @property
    def source(self) -> bytes:
        start, end, text = self.edit
        return self.original[:start] + text.encode() + self.original[end:]

    def __str__(self) -> str:
        """Return the place and the change, in the notation of ``git diff --word-diff``."""
        old, new = (re.findall(r"\w+|\s+|[=!<>]+|.", each.decode()) for each in (self.original, self.source))
        first = _common_length(old, new)
        last = _common_length(old[first:][::-1], new[first:][::-1])
        while last and old[first:-last].count("(") > old[first:-last].count(")"):
            last -= 1
        removed, added = ("".join(words[first : len(words) - last]) for words in (old, new))
        *lines, before = "".join(old[:first]).split("\n")
        after = "".join(old[len(old) - last :]).partition("\n")[0].partition("  #")[0]
        change = f"{before}[-{removed}-]{{+{added}+}}{after}".replace("[--]", "").replace("{++}", "")
        return f"{self.path}:{len(lines) + 1}: {' '.join(change.split())}"


def _common_length(one: Sequence[str], other: Sequence[str]) -> int:
    return sum(takewhile(bool, map(str.__eq__, one, other, strict=False)))


# -- making mutants ------------------------------------------------------------------------------


def mutmut_edits(source: str) -> Iterator[Edit]:
    """Apply mutmut's operators.  Its own runner would skip constants and decorated functions."""
    wrapper = libcst.MetadataWrapper(libcst.parse_module(source))
    positions = wrapper.resolve(libcst.metadata.PositionProvider)
    for node, extent in wrapper.resolve(libcst.metadata.ByteSpanPositionProvider).items():
        for node_type, name, operator in mutation_operators:
            if isinstance(node, node_type) and name not in ("string.lower", "string.upper"):  # one is enough
                for new in operator(node):
                    text = wrapper.module.code_for_node(new).rstrip("\n")
                    indented = text.replace("\n", "\n" + " " * positions[node].start.column)
                    yield extent.start, extent.start + extent.length, indented


def own_edits(source: str) -> Iterator[Edit]:
    """Change conditions as for the course's grader, and delete statements."""
    yield from ((each.start, each.end, each.text) for each in mutants("", source))
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Expr | ast.Delete | ast.Raise | ast.Return | ast.Break | ast.Continue):
            yield (*span(source, node), "pass")


def _is_exempt(node: ast.AST) -> bool:
    match node:
        case ast.FunctionDef(name=name) if re.fullmatch("_?check(_.*)?", name):
            # Checks of permissions have such names too, but they take a request, and assert nothing.
            return len(node.args.args) == 1 or any(isinstance(each, ast.Assert) for each in ast.walk(node))
        case ast.Assign(targets=[ast.Name(id="__all__" | "__slots__")]) | ast.Expr(value=ast.Constant()):
            return True
        case ast.If(test=ast.Name(id="TYPE_CHECKING")) | ast.Import() | ast.ImportFrom() | ast.Assert():
            return True
    return False


def _regions(node: ast.AST, scope: str = "") -> Iterator[tuple[Any, str | None]]:
    """Yield statements with their function's name, and exempt nodes with None.  Outer ones come first."""
    annotations = getattr(node, "annotation", None), getattr(node, "returns", None)
    for child in ast.iter_child_nodes(node):
        if child in annotations or _is_exempt(child):
            yield child, None
            continue
        inner = f"{scope}.{child.name}" if isinstance(child, ast.FunctionDef | ast.ClassDef) else scope
        if isinstance(child, ast.stmt):
            yield child, inner
        yield from _regions(child, inner)


def mutants_of(path: Path, edits: Iterable[Edit]) -> Iterator[Mutant]:
    """Yield a mutant for each distinct edit of a file, unless the edit changes exempt code."""
    original = path.read_bytes()
    regions = [(*span(original.decode(), node), node, scope) for node, scope in _regions(ast.parse(original))]
    seen: set[bytes] = set()
    names: Counter[str] = Counter()
    for start, end, text in sorted(edits):
        around = [(node, scope) for first, last, node, scope in regions if first <= start and end <= last]
        if not around or (scope := around[-1][1]) is None:  # a decorator is before its statement
            continue
        statement = around[-1][0]
        name = " ".join(f"{path}:{scope}: {original[start:end].decode()} -> {text}".split())
        names[name] += 1
        lines = range(statement.lineno, statement.end_lineno + 1)
        mutant = Mutant(f"{name} #{names[name]}", str(path), original, (start, end, text), lines)
        if (essence := hashlib.sha256(mutant.source.translate(None, b" \n()")).digest()) not in seen:
            seen.add(essence)
            yield mutant


def shuffled(mutants: Iterable[Mutant], seed: int) -> list[Mutant]:
    """Return the mutants in a random order, which doesn't depend on what other mutants exist."""
    return sorted(mutants, key=lambda each: hashlib.sha256(f"{seed} {each.name}".encode()).digest())


# -- running tests -------------------------------------------------------------------------------


@attrs.frozen
class Baseline:
    """What the tests do without a mutant.  ``tests_by_line`` has an empty name for code run by an import."""

    seconds_by_test: dict[str, float]
    tests_by_line: dict[str, dict[int, list[str]]]
    libraries: list[str]

    def add(self, other: Baseline) -> None:
        """Include the tests of ``other``."""
        self.seconds_by_test.update(other.seconds_by_test)
        self.libraries.extend(other.libraries)
        for path, by_line in other.tests_by_line.items():
            for line, tests in by_line.items():
                self.tests_by_line.setdefault(path, {}).setdefault(line, []).extend(tests)

    def fastest_first(self) -> list[str]:
        """Return all tests."""
        return sorted(self.seconds_by_test, key=self.seconds_by_test.__getitem__)

    def seconds_for(self, tests: Sequence[str]) -> float:
        """Return the CPU time that ``tests`` need."""
        files = {test.partition("::")[0] for test in tests}
        return sum(map(self.seconds_by_test.__getitem__, tests)) + SECONDS_PER_FILE * len(files)

    def rounds_for(self, mutant: Mutant, folders: Sequence[str]) -> tuple[list[str], list[str], list[str]]:
        """Return the tests of each round, fastest first.  One of ``folders`` mirrors the mutant's package."""
        by_line = self.tests_by_line.get(mutant.path, {})
        covering = {test for line in mutant.statement_lines for test in by_line.get(line, ())}
        tests = self.fastest_first()
        if "" in covering:  # a constant matters to the tests of its file, or to all if it has no functions
            covering = {test for users in by_line.values() for test in users if test} or set(tests)
        mirrored = Path("tests", *Path(mutant.path).parts[1:])
        prefixes = tuple(f"{folder}/" for folder in folders if mirrored.is_relative_to(folder))
        own = {test for test in tests if test.startswith(prefixes)}
        return (
            [test for test in tests if test in covering and test in own],
            [test for test in tests if test in covering and test not in own],
            [test for test in tests if test not in covering and test in own],
        )


@attrs.define(eq=False)
class _Recorder:
    """A pytest plugin that records the CPU time and the coverage of each test."""

    measurement: coverage.Coverage
    seconds_by_test: dict[str, float] = attrs.Factory(dict)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Any:
        self.measurement.switch_context(item.nodeid)
        start = time.process_time()
        result = yield
        self.seconds_by_test[item.nodeid] = time.process_time() - start
        return result


def _record(folder: str, marks: str, paths: Sequence[str], pipe: Connection) -> None:
    measurement = coverage.Coverage(data_file=None, config_file=False, include=paths)
    measurement.set_option("run:core", "ctrace")  # the default of Python 3.14 has no contexts
    recorder = _Recorder(measurement)
    measurement.start()
    status = pytest.main([*PYTEST, "-q", "-m", marks, folder], [recorder])
    measurement.stop()
    data = measurement.get_data()
    lines = {path: data.contexts_by_lineno(os.path.realpath(path)) for path in paths}
    own = {name for name in sys.modules if Path(name.partition(".")[0]).is_dir()}
    if status in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
        pipe.send(
            Baseline(recorder.seconds_by_test, lines, [name for name in sys.modules if name not in own])
        )


class _Selection:
    """A pytest plugin that runs the given tests in their order, and exits at the first failure."""

    def __init__(self, tests: Sequence[str], pipe: Connection) -> None:
        self._tests, self._pipe = tests, pipe

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        by_name = {item.nodeid: item for item in items}
        items[:] = [by_name[test] for test in self._tests if test in by_name]

    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
            self._pipe.send(item.nodeid)
            os._exit(0)  # saves the time to format a traceback


def _test(
    mutant: Mutant, tests: Sequence[str], cpu_seconds: float, hang_seconds: float, pipe: Connection
) -> None:
    """Send what kills the mutant, or an empty string if it survives."""
    signal.setitimer(signal.ITIMER_PROF, cpu_seconds)
    with suppress(ValueError):  # macOS has no such limit
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
    for descriptor in (1, 2):
        os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
    get_code, path = SourceFileLoader.get_code, os.path.realpath(mutant.path)
    code = compile(mutant.source, path, "exec", dont_inherit=True)
    SourceFileLoader.get_code = lambda self, name: (
        code if os.path.realpath(self.path) == path else get_code(self, name)
    )
    files = sorted({test.partition("::")[0] for test in tests})
    failed = tests and pytest.main(
        [*PYTEST, f"--override-ini=hang_seconds={hang_seconds}", *files], [_Selection(tests, pipe)]
    )
    pipe.send("an import" if failed else "")


def _forked(calls: Sequence[tuple[Any, ...]], jobs: int) -> Iterator[tuple[int, Any]]:
    """Run each call in its own process.  Yield its number, and what it sent, or None if it sent nothing."""
    waiting = list(enumerate(calls))
    running: dict[Any, tuple[int, Any]] = {}
    try:
        while waiting or running:
            while waiting and len(running) < jobs:
                number, (function, *arguments) = waiting.pop(0)
                reader, writer = multiprocessing.Pipe(duplex=False)
                process = multiprocessing.get_context("fork").Process(
                    target=function, args=(*arguments, writer)
                )
                with writer:
                    process.start()
                running[reader] = number, process
            for reader in wait(list(running)):
                result = None
                with reader, suppress(EOFError):
                    result = reader.recv()
                number, process = running.pop(reader)
                process.kill()
                process.join()
                yield number, result
    finally:
        for _, process in running.values():
            process.kill()


def _measure(own_folders: Sequence[str], marks: str, paths: Sequence[str], jobs: int) -> Baseline:
    """Run the tests of all rounds without a mutant, and record which of them cover the files ``paths``."""
    wanted = {*own_folders, *(f"tests/{name}" for name in SERVER_TESTS.split())}
    folders = sorted(each for each in wanted if os.path.isdir(each) and os.path.dirname(each) not in wanted)
    baseline = Baseline({}, {}, [])
    for number, part in _forked([(_record, folder, marks, paths) for folder in folders], jobs):
        if part is None:
            sys.exit(f"The tests in {folders[number]} must pass without a mutant.")
        baseline.add(part)
    return baseline


def killers(
    mutants: Sequence[Mutant], folders: Sequence[str], marks: str, jobs: int, spare_seconds: float
) -> Iterator[tuple[Mutant, str]]:
    """Yield each mutant with what killed it, or with an empty string if it survived."""
    sys.dont_write_bytecode = False  # each process imports rusd again
    packages = {Path(each.path).parts[0] for each in mutants}
    for name in [name for name in sys.modules if name.partition(".")[0] in packages]:
        del sys.modules[name]  # or a process would inherit the original
    # No stored example may decide a verdict, and a failing example need not be shrunk.
    phases = [hypothesis.Phase.explicit, hypothesis.Phase.generate]
    hypothesis.settings.register_profile("mutants", derandomize=True, database=None, phases=phases)
    hypothesis.settings.load_profile("mutants")
    baseline = _measure(folders, marks, sorted({each.path for each in mutants}), jobs)
    for name in dict.fromkeys(baseline.libraries):
        with suppress(Exception):  # not every module can be imported by its name
            importlib.import_module(name)
    gc.freeze()

    def run(cases: Sequence[tuple[Mutant, list[str]]]) -> Iterator[tuple[Mutant, str]]:
        limits = [spare_seconds + 3 * baseline.seconds_for(tests) for _, tests in cases]
        calls = [(_test, *case, cpu, HANG_SECONDS[marks]) for case, cpu in zip(cases, limits, strict=True)]
        for number, killer in _forked(calls, jobs):
            yield cases[number][0], "a hang or a crash" if killer is None else killer

    unchanged = attrs.evolve(mutants[0], edit=(0, 0, ""), statement_lines=range(0))
    [(_, killer)] = run([(unchanged, baseline.fastest_first())])
    if killer:
        sys.exit(f"The tests must pass in any order without a mutant, but this failed: {killer}")
    # The last round is needed because coverage misses the code that a test runs with its own tracer, or whose
    # result an earlier test has cached.
    last = 2 if marks == QUICK else 1
    for number in range(last + 1):
        cases, mutants = [(each, baseline.rounds_for(each, folders)[number]) for each in mutants], []
        for mutant, killer in run(cases):
            if killer or number == last:
                yield mutant, killer
            else:
                mutants.append(mutant)


# -- the command ---------------------------------------------------------------------------------


def results_in(file: Path) -> dict[str, str]:
    """Return what killed each mutant of a results file, by the mutant's name."""
    return {line["name"]: line["killer"] for line in map(json.loads, file.read_text("utf-8").splitlines())}


def main(
    arguments: Sequence[str] | None = None,
    editors: Sequence[Callable[[str], Iterable[Edit]]] = (mutmut_edits, own_edits),
) -> None:
    """Print the survivors, and the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("results", type=Path, help="the results file; a later run resumes from it")
    add("packages", nargs="*", type=Path, help=f"folders to mutate (default: {' '.join(PACKAGES)})")
    add("--sample", type=int, default=600, help="the number of mutants (default: 600)")
    add("--seed", type=int, default=0, help="selects the sample (default: 0)")
    add("--without", type=Path, action="append", default=[], metavar="RESULTS", help="leave out its mutants")
    add("--survivors-of", type=Path, metavar="RESULTS", help="test its survivors instead of a sample")
    add("--full", action="store_true", help="run the tests with the mark `full`, instead of the quick ones")
    add("--jobs", type=int, default=os.cpu_count(), help="the number of processes (default: one per core)")
    add("--spare-seconds", type=float, default=5, help="CPU time beyond 3 times the original's (default: 5)")
    options = parser.parse_intermixed_args(arguments)
    packages = [Path(os.path.relpath(each)) for each in options.packages or PACKAGES]
    folders = [Path("tests", *package.parts[1:]) for package in packages]
    for folder in (*packages, *folders):
        if not folder.is_dir():
            parser.error(
                f"{folder} is not a folder. Run this in the checkout, with packages like {PACKAGES[0]}"
            )
    for earlier in filter(None, (*options.without, options.survivors_of)):
        if not earlier.is_file() or earlier.resolve() == options.results.resolve():
            parser.error(
                f"{earlier} must be the results of an earlier run, and the new results need a new file"
            )
    every = [
        mutant
        for path in sorted({path for package in packages for path in package.rglob("*.py")})
        for mutant in mutants_of(
            path, [edit for editor in editors for edit in editor(path.read_text("utf-8"))]
        )
    ]
    if options.survivors_of:
        names = {name for name, killer in results_in(options.survivors_of).items() if not killer}
        sample = [each for each in every if each.name in names]
        if len(sample) < len(names):
            print(f"{len(names) - len(sample)} survivors no longer exist, because their code has changed")
    else:
        used = {name for file in options.without for name in results_in(file)}
        sample = [each for each in shuffled(every, options.seed) if each.name not in used][: options.sample]
    with options.results.open("a", encoding="utf-8") as file:
        done = results_in(options.results)
        if todo := [each for each in sample if each.name not in done]:
            marks, own = FULL if options.full else QUICK, list(map(str, folders))
            for mutant, killer in killers(todo, own, marks, options.jobs, options.spare_seconds):
                done[mutant.name] = killer
                print(json.dumps({"name": mutant.name, "killer": killer}), file=file, flush=True)
    survivors = sorted((each for each in sample if not done[each.name]), key=lambda m: (m.path, m.edit))
    killed = len(sample) - len(survivors)
    print(*survivors, sep="\n")
    print(f"\n{len(sample)} of {len(every)} mutants: {killed} killed, {len(survivors)} survived")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)

"""Rules for the modules that mypyc compiles.

The compiler accepts code that breaks these rules, but the compiled code then fails when it runs.
"""

import ast
import re
import runpy
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from configparser import ConfigParser
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from rusd.base.logs import LEVELS

ROOT = Path(__file__).parent.parent


def compiled_modules() -> set[Path]:
    folders = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["rusd"]["compiled"]
    found: set[Path] = set()
    for pattern in [f"{folder}/{name}.py" for folder, names in folders.items() for name in names]:
        paths = set(ROOT.glob(pattern))
        assert paths, f"pyproject.toml lists {pattern}, which does not exist"
        found |= paths
    return found


def test_compiled_modules_follow_the_rules() -> None:
    paths = sorted(compiled_modules())
    assert [f"{path}:{fault}" for path in paths for fault in violations(path.read_text())] == []


def test_the_compiler_gets_all_libraries_and_their_types(monkeypatch: pytest.MonkeyPatch) -> None:
    setuptools = MagicMock()
    monkeypatch.setitem(sys.modules, "setuptools", setuptools)
    monkeypatch.setitem(sys.modules, "setuptools.command.build_ext", MagicMock(build_ext=object))
    monkeypatch.setenv("RUSD_COMPILE", "1")
    monkeypatch.chdir(ROOT)
    runpy.run_path("setup.py")
    configuration = ConfigParser()
    configuration.read("setup.cfg")
    libraries = configuration["options"]["install_requires"].strip().splitlines()
    tools = configuration["options.extras_require"]["dev"].splitlines()
    types = [tool for tool in tools if re.search(r"^mypy|^types-|-stubs$", tool)]
    assert sorted(setuptools.setup.call_args.kwargs["setup_requires"]) == sorted([*libraries, *types])


def test_classes_with_subclasses_in_python_allow_them() -> None:
    """Otherwise, the constructor of the compiled class refuses instances of the subclass."""
    compiled = compiled_modules()
    closed = {
        one.name
        for path in compiled
        for one in classes(path)
        if not any(
            "allow_interpreted_subclasses" in ast.unparse(decorator) for decorator in one.decorator_list
        )
    }
    subclasses = []
    for path in sorted(set(ROOT.glob("rusd/**/*.py")) - compiled):
        bases = " ".join(re.findall(r"\bclass \w+\(([^)]*)", path.read_text()))
        own = classes(path) if closed & set(re.findall(r"\w+", bases)) else []  # parsing all takes seconds
        foreign = closed - {one.name for one in own}
        subclasses += [
            f"{path}:{one.lineno}: {one.name}" for one in own if foreign & set(map(ast.unparse, one.bases))
        ]
    assert subclasses == []


def classes(path: Path) -> list[ast.ClassDef]:
    return [node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.ClassDef)]


COMPARISONS = """\
import attrs
from rusd.base.values import frozen
from rusd.raft import HardState

@frozen
class Point:
    x: int

@attrs.define(eq=False)
class Unique:
    x: int

@attrs.frozen
class OwnRule:
    def __eq__(self, other: object) -> bool:
        return True

def compare(a: Point, b: Point, maybe: Point | None, many: list[Point], two: tuple[Point, Point]) -> object:
    return [
        a == b,  # wrong
        a != many[0],  # wrong
        maybe is not None and maybe == a,  # wrong
        a in (b, None),  # wrong
        a not in [b],  # wrong
        a in two,  # wrong
        (1, a) == (1, b),  # wrong
        [each for each in many if each == attrs.evolve(a, x=1)],  # wrong
        HardState() == HardState(),  # wrong
        a.x == b.x,
        a is b,
        a == maybe,
        a in many,
        a in {b},
        [a] == many,
        Unique(1) == Unique(1),
        OwnRule() == OwnRule(),
    ]
"""


@pytest.mark.full
def test_compiled_modules_compare_no_attrs_instances(tmp_path: Path) -> None:
    """The sample shares the mypy run, which takes several seconds.  Only its bad lines may be reported."""
    pytest.importorskip("mypy")
    sample = tmp_path / "sample.py"
    sample.write_text(COMPARISONS)
    command = [sys.executable, "-m", "tests.support.comparisons", *sorted(compiled_modules()), sample]
    found = subprocess.check_output(command, cwd=ROOT, text=True, timeout=100).splitlines()
    assert [line for line in found if not line.startswith(str(sample))] == []
    wrong = [number for number, line in enumerate(COMPARISONS.splitlines(), 1) if line.endswith("# wrong")]
    assert sorted(int(line.split(":")[1]) for line in found) == wrong


def test_each_rule_finds_its_violation() -> None:
    source = """\
class Options:
    size: int = 1
    ticks: int = attrs.field(default=10)

def read(size: int = ...):
    try:
        return load()
    except ValueError as error:
        log(error)
    except OSError as error:
        def retry():
            pass

def fields(self):
    return self.__slots__

def start(self, context):
    self._own = context.log.of_module(__name__).bind(a=1)
    self._log = context.log
    self._own.info("right")
    self._log.info("wrong")
    context.log.warn("wrong")

class Observer:
    def cost(self) -> int | None:
        "Nothing."

lazy import json
"""
    assert sorted(fault.partition(":")[0] for fault in violations(source)) == [
        "10",
        "11",
        "15",
        "21",
        "22",
        "25",
        "28",
        "3",
        "5",
    ]


def violations(source: str) -> Iterator[str]:
    """Yield the line number and a description of each violation."""
    tree = ast.parse(source)
    yield from _loggers_of_other_modules(tree)
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom) and node.is_lazy:
            yield f"{node.lineno}: import it in the function that needs it, because mypyc ignores `lazy`"
        if isinstance(node, ast.Attribute) and node.attr == "__slots__":
            yield f"{node.lineno}: name the fields in a constant, because compiled classes have no __slots__"
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield from _names_with_two_types(node)
            yield from _nested_functions(node)
            if any(isinstance(one, ast.Constant) and one.value is ... for one in _defaults(node)):
                yield f"{node.lineno}: use the real default, because ... is not of the argument's type"
        elif isinstance(node, ast.Call) and ast.unparse(node.func) in {"attrs.field", "attr.ib"}:
            yield f"{node.lineno}: use a plain default, because the field would contain attrs' own object"
        elif isinstance(node, ast.ClassDef) and not _is_protocol(node):
            yield from _empty_methods_with_results(node)


def _is_protocol(owner: ast.ClassDef) -> bool:
    """A module that has its own class ``Protocol`` imports that of ``typing`` as ``Interface``."""
    return any(ast.unparse(base).startswith(("Protocol", "Interface")) for base in owner.bases)


def _empty_methods_with_results(owner: ast.ClassDef) -> Iterator[str]:
    for method in owner.body:
        if isinstance(method, ast.FunctionDef | ast.AsyncFunctionDef) and method.returns is not None:
            is_empty = len(method.body) == 1 and ast.get_docstring(method)
            if is_empty and ast.unparse(method.returns) != "None":
                yield f"{method.lineno}: add a return statement, because the compiled method would crash"


def _loggers_of_other_modules(tree: ast.AST) -> Iterator[str]:
    """Find log lines whose ``caller`` would be the nearest Python frame, which is often one of Trio."""
    own = "of_module(__name__)"
    named = {
        ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
        for node in ast.walk(tree)
        if isinstance(node, ast.Assign | ast.AnnAssign) and own in ast.unparse(node)
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr in LEVELS:
            logger = ast.unparse(node.value).partition(".bind(")[0]
            if logger.endswith(("log", "logger")) and logger not in named:
                yield f"{node.lineno}: use {logger}.{own}, because compiled functions have no frames"


def _defaults(function: ast.FunctionDef | ast.AsyncFunctionDef) -> list[ast.expr | None]:
    return [*function.args.defaults, *function.args.kw_defaults]


def _nested_functions(function: ast.FunctionDef | ast.AsyncFunctionDef) -> Iterator[str]:
    """Find functions in functions.

    A compiled function keeps a reference to itself in the variables that it shares with the outer one.
    :mod:`rusd.base.collector` may never free such a cycle.
    """
    for node in ast.walk(function):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node is not function:
            yield f"{node.lineno}: use a method, functools.partial or a lambda instead of {node.name}()"


def _names_with_two_types(function: ast.FunctionDef | ast.AsyncFunctionDef) -> Iterator[str]:
    """Find names that two ``except`` clauses use for different types.

    In compiled code, the first clause decides the type of the name.  An error of another type then raises
    ``TypeError``.
    """
    types: dict[str, str] = {}
    for node in ast.walk(function):
        if isinstance(node, ast.ExceptHandler) and node.name and node.type:
            kind = ast.unparse(node.type)
            if types.setdefault(node.name, kind) != kind:
                yield f"{node.lineno}: use another name, because {node.name!r} is a {types[node.name]} above"

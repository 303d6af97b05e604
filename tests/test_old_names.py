"""A name from an earlier release still refers to the object that has replaced it."""

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace

import pytest

from rusd.explore.history import History

ROOT = Path(__file__).parent.parent
_ROWS = Path(__file__).with_name("old_names.txt").read_text().splitlines()
OLD_NAMES = dict(row.split(" = ") for row in _ROWS if not row.startswith("#"))
_MARK = re.compile(r"# (its|[Tt]heir) names? in earlier releases|PLC0414")


@pytest.mark.parametrize(("old", "new"), OLD_NAMES.items(), ids=list(OLD_NAMES))
def test_an_old_name_is_an_alias_of_the_new_one(old: str, new: str) -> None:
    module = old.partition(":")[0]
    home, _, name = new.rpartition(":")
    replacement = attrgetter(name)(import_module(home or module, module.rpartition(".")[0]))
    assert resolve_name(old) is replacement


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("chaos.members.cluster:Cluster.gates", "interceptors"),
        ("rusd.teaching.course.grader:Case.broken", "violation"),
        ("rusd.teaching.course.rules:Violation.promise", "rule"),
    ],
)
def test_an_old_property_returns_the_new_attribute(old: str, new: str) -> None:
    value = object()
    assert resolve_name(old).fget(SimpleNamespace(**{new: value})) is value


def test_a_history_has_its_faults_under_their_old_name() -> None:
    history = History("")
    assert history.strikes is history.faults


def aliases(body: list[ast.stmt], lines: list[str], owner: str = "") -> Iterator[tuple[str, str]]:
    """Yield the old and the new name of each alias with a mark on its line, or above its block."""
    for node in body:
        above = node.lineno - 1
        while above and lines[above] and not lines[above].startswith("#"):
            above -= 1
        is_marked = _MARK.search(lines[node.lineno - 1]) or _MARK.match(lines[above])
        match node:
            case ast.ClassDef():
                yield from aliases(node.body, lines, f"{owner}{node.name}.")
            case ast.ImportFrom() if is_marked:
                yield from (
                    (each.name, f"{'.' * node.level}{node.module}:{each.name}") for each in node.names
                )
            case ast.Assign() if is_marked:
                olds, news = (getattr(side, "elts", [side]) for side in (node.targets[0], node.value))
                for old, new in zip(olds, news, strict=True):
                    yield owner + ast.unparse(old), owner + ast.unparse(new)


def marked_rows(root: Path) -> Iterator[str]:
    for path in sorted([*root.glob("rusd/**/*.py"), *root.glob("chaos/**/*.py")]):
        if _MARK.search(source := path.read_text()):
            module = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
            for old, new in aliases(ast.parse(source).body, source.split("\n")):
                yield f"{module}:{old} = {new}"


def test_each_marked_alias_is_listed() -> None:
    lacking = [row for row in marked_rows(ROOT) if row not in _ROWS]
    assert not lacking, "Add to tests/old_names.txt:\n" + "\n".join(lacking)

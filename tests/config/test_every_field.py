"""Each setting is used by the server, has no effect and says so, or is refused.  None is silently ignored.

These tests inspect the source to see whether a setting is used, so a new flag can't be forgotten.  A field is
used if a module outside :mod:`rusd.config` reads it from a ``config``, other than to log it.
"""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

import rusd
from rusd.config import FLAGS, Parsed, UsageError
from rusd.config.gates import GATES
from tests.config.conftest import Ask, Refuse

PACKAGE = Path(rusd.__file__).parent
LOG_METHODS = {"debug", "info", "warn", "error", "fatal"}


def reads(tree: ast.AST, owners: set[str]) -> Iterator[str]:
    """Yield each X of ``owner.X`` and ``anything.owner.X``, except in the arguments of a log line."""
    if isinstance(tree, ast.Call) and isinstance(tree.func, ast.Attribute) and tree.func.attr in LOG_METHODS:
        return
    if isinstance(tree, ast.Attribute):
        owner = tree.value
        if (isinstance(owner, ast.Name) and owner.id in owners) or (
            isinstance(owner, ast.Attribute) and owner.attr in owners
        ):
            yield tree.attr
    for child in ast.iter_child_nodes(tree):
        yield from reads(child, owners)


@cache
def used_attributes() -> set[str]:
    """Return all ``Config`` attributes that the server reads, including the fields behind its properties."""
    used = {
        name
        for path in PACKAGE.rglob("*.py")
        if PACKAGE / "config" not in path.parents
        for name in reads(ast.parse(path.read_text()), {"config", "_config"})
    }
    for node in ast.walk(ast.parse((PACKAGE / "config" / "config.py").read_text())):
        if isinstance(node, ast.FunctionDef) and node.name in used:
            used.update(reads(node, {"self"}))
    return used


def other_value(name: str) -> str:
    """Return a value for the flag that is not its default."""
    kind = FLAGS[name].kind
    shown = kind.show(FLAGS[name].default)
    match kind.go_type:
        case "bool":
            return "false" if shown == "true" else "true"
        case "time.Duration":
            return "7s"
        case "string" | "[]string":
            words = {
                "auth-token": "simple,x=y",
                "discovery-fallback": "proxy",
                "tls-max-version": "TLS1.3",
                "tls-min-version": "TLS1.3",
                "v2-deprecation": "gone",
            }
            return words.get(name, "http://127.0.0.1:9")
    return "17"


def is_refused(name: str, refuse: Refuse) -> bool:
    try:
        refuse(f"--{name}={other_value(name)}")
    except pytest.fail.Exception:  # it was accepted
        return False
    return True


@pytest.mark.parametrize("name", FLAGS)
def test_a_setting_is_used_or_refused_or_says_that_it_has_no_effect(name: str, refuse: Refuse) -> None:
    flag = FLAGS[name]
    marked = bool(flag.no_effect)
    if flag.attribute in used_attributes():
        assert not marked, f"--{name} is used: remove the mark from its declaration in rusd/config/config.py"
    else:
        assert marked or is_refused(name, refuse), f"nothing uses --{name}: use it, or mark it"


@pytest.mark.parametrize("name", [name for name, flag in FLAGS.items() if flag.no_effect])
def test_a_flag_without_effect_is_accepted_with_a_warning(name: str, ask: Ask) -> None:
    parsed: Parsed = ask(f"--{name}={other_value(name)}")

    assert f"--{name} has no effect: {FLAGS[name].no_effect}" in parsed.warnings


@pytest.mark.parametrize("name", GATES)
def test_a_feature_gate_is_used_or_says_that_it_has_no_effect(name: str) -> None:
    sources = [path for path in PACKAGE.rglob("*.py") if PACKAGE / "config" not in path.parents]
    used = any(re.search(f'"{name}" (not )?in ', path.read_text()) for path in sources)

    assert used != bool(GATES[name].no_effect)


def test_the_help_marks_flags_without_effect(ask: Ask) -> None:
    with pytest.raises(Exception) as caught:  # noqa: PT011  (an ExitRequest)
        ask("--help")

    text = " ".join(str(caught.value).split())
    assert "[no effect: " in text
    for flag in FLAGS.values():
        assert flag.no_effect in text
    assert not isinstance(caught.value, UsageError)

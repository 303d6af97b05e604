"""Tests that the rules that events name agree with the code and with docs/reference/raft-rules.md."""

import re
from pathlib import Path

import pytest

from rusd.teaching.events.rules import RULES, described_rules, find_method
from rusd.teaching.learn.lesson import all_mutants, lessons

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("name", RULES)
def test_the_line_of_a_rule_defines_its_method(name: str) -> None:
    described = described_rules()[name]
    line = (ROOT / described["file"]).read_text().splitlines()[described["line"] - 1]
    assert f"def {described['method'].partition('.')[2]}(" in line


def test_an_unknown_method_is_an_error() -> None:
    with pytest.raises(LookupError, match=r"no method Elections\.win"):
        find_method("Elections.win")


def test_each_mutant_breaks_one_rule_of_the_table() -> None:
    assert sorted(rule.breaks for rule in RULES.values()) == sorted(all_mutants())


def test_the_lessons_of_the_rules_exist() -> None:
    known = lessons()
    for rule in RULES.values():
        if rule.lesson:
            assert rule.lesson in known


def test_the_documentation_has_the_same_rules() -> None:
    rows = re.findall(
        r"^\| .* \| \[`(\w+\.\w+)`\].*\[`(\w+)`\]\(\.\./\.\./rusd/teaching/learn/mutants",
        _page(),
        re.MULTILINE,
    )
    assert sorted(rows) == sorted((rule.method, rule.breaks) for rule in RULES.values())


def _page() -> str:
    return (ROOT / "docs/reference/raft-rules.md").read_text(encoding="utf-8")

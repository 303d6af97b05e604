"""The sets of programs on which the explorer's verdicts are measured."""

import tomllib

import pytest

from benchmarks.verdicts.__main__ import HERE, Program, tokens_of_bugs
from rusd.explore.frontends.flags import parse_flags


@pytest.mark.parametrize("path", sorted(HERE.glob("*-set/programs.toml")), ids=lambda path: path.parent.name)
def test_half_of_a_set_is_correct_and_the_explorer_accepts_its_arguments(path):
    programs = [Program(name, **table) for name, table in tomllib.loads(path.read_text()).items()]
    assert 2 * sum(bool(each.bug) for each in programs) == len(programs)
    assert all(parse_flags(each.arguments) for each in programs)


def test_only_the_tokens_of_bugs_are_replayed():
    findings = [
        "hang: a\nRepeat it:  rusd explore --replay bug",
        "Warning, leak: a\nRepeat it:  x --replay other",
    ]
    assert tokens_of_bugs("\n\n".join(findings)) == {"bug"}

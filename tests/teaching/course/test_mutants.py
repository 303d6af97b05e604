"""The generator of the benchmark of mutants."""

from __future__ import annotations

from benchmarks.course_mutants import Mutant, fails, mutants
from rusd.teaching.course import mistakes


def test_each_mutant_has_one_change() -> None:
    found = {each.source for each in mutants("raft.py", "if é < 1:\n    save()\n")}
    conditions = {"(True)", "(False)", "(é <= 1)", "(é != 1)", "é < (0)", "é < (2)"}
    assert found == {f"if {each}:\n    save()\n" for each in conditions} | {"if é < 1:\n    pass\n"}


def test_a_harmful_mutant_fails() -> None:
    assert fails(Mutant("votes twice", mistakes.source(1)), range(1))

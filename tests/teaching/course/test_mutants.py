"""The benchmark of mutants."""

from __future__ import annotations

from benchmarks.course_mutants import first_failure, mutants, runs_of, runs_that_differ
from rusd.teaching.course import mistakes
from rusd.teaching.course.loading import Program
from rusd.teaching.course.stages import STAGES


def test_each_mutant_has_one_change() -> None:
    found = {each.source for each in mutants("raft.py", "if é < 1:\n    save()\n")}
    conditions = {"(True)", "(False)", "(é <= 1)", "(é != 1)", "é < (0)", "é < (2)"}
    assert found == {f"if {each}:\n    save()\n" for each in conditions} | {"if é < 1:\n    pass\n"}


def test_a_harmful_mutant_fails() -> None:
    assert "One vote per term" in first_failure(Program("raft.py", mistakes.source(1)), runs_of(0))


def test_each_round_has_new_seeds() -> None:
    assert len({*runs_of(1), *runs_of(2)}) == 2 * sum(stage.seeds for stage in STAGES)


def test_a_mutant_skips_only_the_runs_in_which_its_change_has_no_effect() -> None:
    every = list(mutants("raft.py", mistakes.source()))
    changes = (
        "len(self.votes) >= self.majority -> len(self.votes) == self.majority",
        "self.host.restore(self.snapshot) -> pass",
        "self.currentTerm += 1 -> pass",
    )
    group = [next(each for each in every if each.change.endswith(change)) for change in changes]
    runs = [(1, "first-election"), (6, "needs-snapshot")]
    assert runs_that_differ(group, runs) == [[], runs[1:], runs]

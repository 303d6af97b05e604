"""The mutation testing benchmark."""

import json
from pathlib import Path

import pytest

from benchmarks.course_mutants import (
    fingerprint,
    first_failure,
    main,
    mutants,
    runs_of,
    runs_that_differ,
    sample_of,
)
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


def test_a_mutant_that_writes_to_another_object_skips_no_run() -> None:
    source = mistakes.edited(
        mistakes.source(),
        {"        self.round = 0 ": "        self.nextIndex[0] = 0\n        self.round = 0 "},
    )
    mutant = next(each for each in mutants("raft.py", source) if "self.matchIndex)[0] = 0" in each.source)
    assert runs_that_differ([mutant], [(1, "first-election")]) == [[(1, "first-election")]]


@pytest.mark.long
def test_a_mutant_passes_the_runs_that_it_skips() -> None:
    sample, runs = sample_of(40), runs_of(0)
    for raft in {each.raft for each in sample}:
        group = [each for each in sample if each.raft == raft]
        for mutant, own in zip(group, runs_that_differ(group, runs), strict=True):
            skipped = [run for run in runs if run not in own]
            assert not first_failure(Program("raft.py", mutant.source), skipped), mutant.change


def results(folder: Path, grader: str) -> Path:
    """Return a file in which the first mutant fails in the longer search."""
    change = sample_of(1)[0].change
    lines = [{"change": change, "round": n, "failure": "x" * (n == 2), "grader": grader} for n in range(3)]
    (file := folder / "results.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return file


def test_results_from_another_grader_are_rejected(tmp_path: Path, capsys) -> None:
    arguments = [str(results(tmp_path, "another")), "--sample=1"]
    with pytest.raises(SystemExit):
        main(arguments)
    assert "has results from another grader" in capsys.readouterr().err
    main([*arguments, "--mix"])
    assert "1 fail only in the longer search" in capsys.readouterr().out


def test_a_torn_line_and_the_rounds_of_a_longer_search_are_left_out(tmp_path: Path, capsys) -> None:
    file = results(tmp_path, fingerprint())
    whole = file.read_text()
    file.write_text(whole + '{"change": ')
    main([str(file), "--sample=1", "--longer=1"])
    assert "1 pass" in capsys.readouterr().out
    assert file.read_text() == whole

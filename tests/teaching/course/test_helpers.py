"""Helper processes take on some of a check's runs, and never change its result."""

import multiprocessing
import os
from itertools import islice
from multiprocessing.connection import wait
from pathlib import Path

import pytest

from rusd.teaching.course import grader, mistakes
from rusd.teaching.course.foreign.adapter import Foreign
from rusd.teaching.course.foreign.languages import opened
from rusd.teaching.course.helpers import start_helpers
from rusd.teaching.course.loading import Code, Program
from rusd.teaching.course.stages import STAGES
from tests.teaching.course.test_foreign import as_process

STAGE, SEEDS = STAGES[0], range(1, 25)


def seeds_left_by_helper(program: Code, limit: int | None = None) -> list[int]:
    """Return the first seeds that are left for the main process after a helper has finished."""
    before = set(multiprocessing.active_children())
    with start_helpers(program, [STAGE], {STAGE.number: SEEDS}, helpers=1) as remaining:
        for helper in set(multiprocessing.active_children()) - before:
            wait([helper.sentinel])
        return list(islice(remaining(STAGE), limit))


def test_a_run_that_passed_in_a_helper_is_skipped() -> None:
    assert seeds_left_by_helper(Program("raft.py", mistakes.source())) == []


def test_the_main_process_repeats_a_failing_run_and_all_runs_before_it() -> None:
    program = Program("raft.py", mistakes.source(2))
    failing = [seed for seed in SEEDS if grader.search(program, STAGE, [seed])]
    assert seeds_left_by_helper(program, failing[-1]) == list(range(1, failing[-1] + 1))


def test_a_failure_that_only_a_helper_saw_fails_the_check() -> None:
    with pytest.raises(grader.FlakyError, match="ZeroDivisionError") as caught:
        seeds_left_by_helper(Program("raft.py", "1 / 0"))
    assert (caught.value.stage, caught.value.seed) == (STAGE, SEEDS[-1])


def test_a_helpers_failure_counts_even_after_the_main_process_passed_the_run() -> None:
    def check(reader: int, writer: int) -> None:
        before = set(multiprocessing.active_children())
        program = Program("raft.py", f"import os; os.read({reader}, 1); 1 / 0")
        with start_helpers(program, [STAGE], {STAGE.number: SEEDS}, helpers=1) as remaining:
            assert list(remaining(STAGE)) == list(SEEDS)
            os.write(writer, b"!")
            wait([helper.sentinel for helper in set(multiprocessing.active_children()) - before])

    reader, writer = os.pipe()
    with open(reader), open(writer), pytest.raises(grader.FlakyError, match="ZeroDivisionError"):
        check(reader, writer)


def test_the_runs_of_a_helper_that_dies_are_not_skipped() -> None:
    assert seeds_left_by_helper(Program("raft.py", "import os; os._exit(0)")) == list(SEEDS)


def test_a_helper_that_hangs_is_stopped() -> None:
    program = Program("raft.py", "import queue; queue.Queue().get()")
    before = set(multiprocessing.active_children())
    with start_helpers(program, [STAGE], {STAGE.number: SEEDS}, helpers=2) as remaining:
        assert len(set(multiprocessing.active_children()) - before) == 2
        assert list(remaining(STAGE)) == list(SEEDS)
    assert set(multiprocessing.active_children()) <= before


@pytest.mark.full
def test_a_helper_starts_its_own_instance_of_a_program(tmp_path: Path) -> None:
    with as_process(mistakes.source(), tmp_path) as program:
        assert isinstance(program, Foreign)
        program.can_be_forked = True
        assert grader.search(program, STAGE, [1]) is None
        assert seeds_left_by_helper(program) == []
        assert grader.search(program, STAGE, [2]) is None
        assert program.starts == 1


def test_a_command_is_started_only_once(tmp_path: Path) -> None:
    with opened(str(tmp_path), "cat") as program:
        assert seeds_left_by_helper(program) == list(SEEDS)
        assert not program.can_be_forked

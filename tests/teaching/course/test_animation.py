"""An animation's last frame says what went wrong, and highlights the server and the entry."""

import re
from typing import Any

import pytest

from rusd.teaching.course import animation, grader, mistakes, tracing
from rusd.teaching.course.loading import Program
from rusd.teaching.course.stages import STAGES, read


def recording_of(source: str, stage: int) -> dict[str, Any]:
    program = Program("raft.py", source)
    case = grader.grade(program, STAGES[stage - 1], grader.seeds_of(STAGES[stage - 1]))
    assert case is not None
    return animation.record(tracing.trace_of(program, case), "raft.py")


@pytest.mark.full
def test_an_animation_blames_the_leader_that_is_missing_an_entry() -> None:
    last = recording_of(mistakes.source(15), mistakes.MISTAKES[14].stage)["events"][-1]
    blames = last["blames"]
    assert last["level"] == "wrong" and re.match("The rule “.+” is violated: ", last["text"])
    assert f"{blames['label']} as entry {blames['index']}, but S{blames['member']}" in last["text"]


def test_an_animation_blames_no_server_for_a_lack_of_progress() -> None:
    last = recording_of(read("raft.py.txt"), 1)["events"][-1]
    assert "there is no leader" in last["text"] and last["blames"] == {}

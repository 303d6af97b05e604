"""Stage 8, in which servers are added and removed."""

from pathlib import Path

import attrs
import pytest

from rusd.teaching.course import configuration_of, grader, members_of, mistakes, rules, tracing
from rusd.teaching.course.loading import Program
from rusd.teaching.course.stages import EXTRA_STAGE, STAGES
from rusd.teaching.course.world import Kind, Step, WorldObserver

INDEPENDENT = Path(__file__).with_name("independent")
SOLUTION = mistakes.source(with_members=True)
BRIEF = attrs.evolve(EXTRA_STAGE, seeds=4, search_calls=1)


def raft(name: str) -> Program:
    if name == "solution":
        return Program("raft.py", SOLUTION)
    [file] = INDEPENDENT.glob(f"members/{name}.*")
    text = file.read_text(encoding="utf-8")
    if file.suffix == ".diff":
        text = mistakes.patched((INDEPENDENT / f"{name}.py.txt").read_text(encoding="utf-8"), text)
    return Program("raft.py", text)


@pytest.mark.full
@pytest.mark.parametrize(
    "stage", [BRIEF, pytest.param(EXTRA_STAGE, marks=pytest.mark.long)], ids=["brief", "all"]
)
@pytest.mark.parametrize("name", ["solution", "fresh", "pipelined", "lazy"])
def test_a_correct_raft_passes(name: str, stage) -> None:
    assert grader.search(raft(name), stage, grader.seeds_of(stage)) is None


@pytest.mark.full
def test_the_solution_passes_the_other_stages_scenarios() -> None:
    for stage in STAGES:
        assert grader.search(raft("solution"), stage, stage.situations) is None


@pytest.mark.full
@pytest.mark.parametrize(
    ("mistake", "seed", "expected"),
    [
        (49, "two-changes", "its previous change 1:{1,2,3,4} is not committed"),
        (50, "change-of-a-new-leader", "has not committed an entry from its own term"),
        (52, "overwritten-change", "The members are S1, S2, S3 and S4"),
        (55, "removed-servers", "which has been removed"),
    ],
)
def test_a_trace_names_the_mistake(mistake: int, seed: str, expected: str) -> None:
    program = Program("raft.py", mistakes.source(mistake))
    trace = tracing.trace_of(program, grader.grade(program, EXTRA_STAGE, [seed]))
    assert expected in str(trace.case.violation)
    assert trace.opening.title.endswith("The members are S1, S2 and S3.")


def test_a_change_that_no_operator_requested_fails() -> None:
    source = mistakes.edited(SOLUTION, {"self.members | {server}": "self.members | {server, 5}"})
    assert (
        grader.play(Program("raft.py", source), EXTRA_STAGE, "two-changes").violation.rule is rules.ONE_CHANGE
    )


def test_a_leader_that_removes_all_others_without_a_message_fails() -> None:
    edits = {
        " and len(members) >= 2": "",
        "to answer\n": "to answer\n            self.peers or self.commit(self.last_index)\n",
    }
    program = Program("raft.py", mistakes.edited(SOLUTION, edits))
    steps = [Step(Kind.SETTLE), Step(Kind.CHANGE, 3), Step(Kind.REMOVE, 1, 2), Step(Kind.REMOVE, 2, 1)]
    violation = grader.replay(program, grader.Case(EXTRA_STAGE, 1, steps), WorldObserver(), None).violation
    assert "leave at least 2 members" in str(violation)


def test_a_fault_free_period_connects_all_servers_while_a_change_may_be_pending() -> None:
    before = grader.play(raft("solution"), EXTRA_STAGE, "new-servers")
    request = [Step(Kind.REMOVE, server, 3) for server in range(1, 6)]
    for steps, away in (([], (4, 5)), (request, ())):
        case = attrs.evolve(before, steps=[*before.steps, *steps, Step(Kind.SETTLE, group=(4, 5))])
        after = grader.replay(raft("solution"), case, WorldObserver(), None)
        assert (after.violation, after.steps[-1].group) == (None, away)


def test_the_stage_runs_only_if_it_is_selected(course) -> None:
    Path("raft.py").write_text(course("solution")[1], encoding="utf-8")
    assert "Stage 8" not in course("check --seed 1")[1]
    assert "has no method on_add" in course("check --seed new-servers")[1]
    Path("raft.py").write_text(course("solution --stage members")[1], encoding="utf-8")
    assert course("check --stage 8 --seed 1") == (0, "✓ Stage 8: Adding and removing a server (seed 1)\n")


def test_only_a_configuration_has_members() -> None:
    assert configuration_of([4, 1, 2]) == "{1,2,4}"
    assert members_of("{1,2,4} the state after entry 7") == {1, 2, 4}
    assert not any(map(members_of, ["x", "{}", "{1,", None, 7]))

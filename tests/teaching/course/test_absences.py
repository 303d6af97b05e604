"""Absence runs find mistakes that need several rare events on one server."""

from pathlib import Path

import pytest

from rusd.teaching.course import grader, mistakes, rules
from rusd.teaching.course.loading import Program
from rusd.teaching.course.stages import STAGES
from rusd.teaching.course.world import Kind, Step, World, WorldObserver

INDEPENDENT = Path(__file__).with_name("independent")
ABSENCES = STAGES[6].absence_names
SLOW_STATE_MACHINE = {"self.commitIndex if knows_commit": "self.lastApplied if knows_commit"}
RARE = {
    "a read does not wait for the leader's backlog": ("lazy", SLOW_STATE_MACHINE, rules.FRESH_READS),
    "a deposed leader answers its reads from a snapshot": (
        "plain",
        {
            "self.reads = {}\n        self.persist()": "self.persist()",
            "self.commitIndex = self.lastApplied = index\n": "self.commitIndex = self.lastApplied = index\n"
            "            for key in [key for key in self.reads if key[0] <= index]:\n"
            "                self.host.answer(self.reads.pop(key))\n",
        },
        None,
    ),
}


def edited(base: str, edits: dict[str, str]) -> str:
    return mistakes.edited((INDEPENDENT / f"{base}.py.txt").read_text(encoding="utf-8"), edits)


@pytest.mark.long
@pytest.mark.parametrize("mistake", RARE)
def test_a_rare_mistake_is_found_and_the_printed_command_reproduces_it(course, mistake: str) -> None:
    base, edits, rule = RARE[mistake]
    Path("raft.py").write_text(edited(base, edits), encoding="utf-8")
    case = grader.search(Program.read("raft.py"), STAGES[6], ABSENCES)
    assert case and case.violation and rule in (None, case.violation.rule)
    status, output = course(f"check --stage 7 --seed {case.seed}")
    assert status == 1
    assert f"({str(case.seed).replace('-', ' run ')})" in output
    assert f"!! {case.violation.rule.name}" in output
    assert f"rusd course check raft.py --stage 7 --seed {case.seed}\n" in output


def test_an_absence_run_does_not_inspect_custom_messages() -> None:
    own = """
class Own:
    term = property(lambda _: {}[0])

class Raft(Raft):
    def on_message(self, sender, message):
        if not isinstance(message, Own):
            self.host.send(sender, Own())
            super().on_message(sender, message)
"""
    assert grader.search(Program("raft.py", mistakes.source() + own), STAGES[1], ABSENCES[:8]) is None


def test_an_absence_run_injects_only_its_stages_faults() -> None:
    program = Program("raft.py", mistakes.source())
    early, late = (
        {step.kind for seed in ABSENCES[:12] for step in grader.play(program, stage, seed).steps}
        for stage in (STAGES[1], STAGES[6])
    )
    assert Kind.AGAIN in early
    assert {Kind.CRASH, Kind.FAIL_SAVE, Kind.SNAPSHOT, Kind.READ} <= late - early


@pytest.mark.parametrize("seed", ["absence-0", "absence-x", "absence-1 --stage 1"])
def test_an_unknown_absence_run_is_rejected(course, seed: str) -> None:
    Path("raft.py").write_text(mistakes.source(), encoding="utf-8")
    status, output = course(f"check --seed {seed}")
    assert status == 2
    assert "--seed takes a number or one of these names" in output


def test_a_message_is_redelivered_unchanged_and_across_a_partition() -> None:
    reply = "        self.host.send(request.leaderId, reply)\n"
    edits = {reply: f"{reply}        request.entries.clear()\n"}
    world = World(Program("raft.py", mistakes.edited(mistakes.source(), edits)), 3, WorldObserver())
    world.start("any")
    deliver = Step(Kind.DELIVER)
    steps = [
        Step(Kind.TIMEOUT, 1),
        *[deliver] * 4,
        Step(Kind.WRITE, 1, 1, number=7),
        deliver,
        Step(Kind.LOSE),
    ]
    for step in (*steps, Step(Kind.DISCONNECT, group=(2,)), Step(Kind.AGAIN, 1, 2, (7, 0))):
        world.do(step)
    assert [each.message.matchIndex for each in world.network.in_flight] == [1]


def test_a_voter_whose_disk_still_accepts_the_old_leader_fails() -> None:
    loyal = """
class Raft(Raft):
    def on_message(self, sender, message):
        if isinstance(message, AppendEntries) and self.votedFor and message.term == self.currentTerm - 1:
            self.host.send(sender, AppendEntriesReply(message.term, success=not message.prevLogIndex))
        else:
            super().on_message(sender, message)
"""
    violation = grader.search(
        Program("raft.py", mistakes.source() + loyal), STAGES[2], STAGES[2].situations
    ).violation
    assert violation.rule is rules.SAVE_FIRST
    assert " votes for " in str(violation) and "accepts an AppendEntries from term" in str(violation)

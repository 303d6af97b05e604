"""Each mistake fails in its stage, and no correct Raft fails."""

import re
import statistics
from pathlib import Path

import attrs
import pytest

from rusd.teaching.course import grader, mistakes, rules, tracing
from rusd.teaching.course.loading import Program
from rusd.teaching.course.stages import ALL_STAGES, STAGES, Stage, read
from rusd.teaching.course.world import Kind, Step, World, WorldObserver
from tests.teaching.course import variants

NUMBERS = [number for number, each in enumerate(mistakes.MISTAKES, 1) if each.stage <= len(STAGES)]
FEATURES = [
    *variants.EDITS,
    *variants.SUBCLASSES,
    "one-entry pipelining",
    "one-entry pipelining back-by-halves",
    "one-entry only-with-heartbeats no-op back-by-halves pre-vote everything-at-the-tick",
    "plain",
    "plain one-entry only-with-heartbeats everything-at-the-tick",
]
INDEPENDENT = sorted(Path(__file__).with_name("independent").glob("*.txt"))
ALL_SEEDS = pytest.param(None, marks=pytest.mark.long)
FEW_OR_ALL = pytest.mark.parametrize("seeds", [pytest.param(2, marks=pytest.mark.full), ALL_SEEDS])


def sampled(values: list, every: int) -> list:
    """Return the parameters of a calibration.  One in ``every`` always runs, and the others are ``long``."""
    return [
        pytest.param(each, marks=pytest.mark.long if at % every else ()) for at, each in enumerate(values)
    ]


def first_failure(source: str, seeds: int | None, stages: int = len(STAGES)) -> grader.Case | None:
    """Grade each stage's scenarios, plus ``seeds`` random runs and absence runs, or all runs for None."""
    program = Program("raft.py", source)
    for stage in ALL_STAGES[:stages]:
        runs = grader.seeds_of(stage)[: seeds and len(stage.situations) + seeds]
        runs += [f"absence-{stage.number * 10 + number}" for number in range(min(seeds or 0, stage.absences))]
        if case := grader.grade(program, stage, runs):
            return case
    return None


@pytest.mark.parametrize("seeds", [5, pytest.param(20, marks=pytest.mark.full), ALL_SEEDS])
def test_the_solution_passes(seeds: int | None) -> None:
    assert first_failure(mistakes.source(), seeds) is None


def test_the_solution_is_short() -> None:
    assert len(mistakes.source().splitlines()) < 380


@pytest.mark.full
def test_each_mistake_fails_in_its_stage() -> None:
    for number, mistake in enumerate(mistakes.MISTAKES, 1):
        program, stage = Program("raft.py", mistakes.source(number)), ALL_STAGES[mistake.stage - 1]
        assert any(grader.play(program, stage, seed).violation for seed in grader.seeds_of(stage)), number
    assert len(NUMBERS) >= 30


@FEW_OR_ALL
@pytest.mark.parametrize(
    "numbers", sampled([NUMBERS[first::4] for first in range(4)], 4), ids=lambda numbers: numbers[0]
)
def test_each_mistake_passes_the_earlier_stages_and_has_a_short_trace(
    numbers: list[int], seeds: int | None
) -> None:
    stages, lengths = {}, []
    for number in numbers:
        source = mistakes.source(number)
        case = first_failure(source, seeds)
        assert case is not None, f"mistake {number} passes"
        trace = tracing.trace_of(Program("raft.py", source), case)
        assert str(trace.case.violation) == str(case.violation)
        stages[number] = case.stage.number
        lengths.append(len(trace.scenes))
    assert stages == {number: mistakes.MISTAKES[number - 1].stage for number in numbers}
    assert statistics.median(lengths) <= 25


@FEW_OR_ALL
@pytest.mark.parametrize("features", sampled(FEATURES, 9))
def test_a_raft_that_is_organised_in_another_way_passes(features: str, seeds: int | None) -> None:
    stages = 4 if "plain" in features else len(STAGES)
    assert first_failure(variants.source(features.split()), seeds, stages) is None


@pytest.mark.full
@pytest.mark.parametrize("seeds", [2, ALL_SEEDS])
@pytest.mark.parametrize("file", sampled(INDEPENDENT, 3), ids=lambda file: file.name)
def test_a_raft_that_a_model_wrote_from_the_text_alone_passes(file: Path, seeds: int | None) -> None:
    assert first_failure(file.read_text(encoding="utf-8"), seeds) is None


@pytest.mark.long
@pytest.mark.parametrize("first", range(1000, 1300, 50))
@pytest.mark.parametrize("raft", [*FEATURES, *INDEPENDENT], ids=lambda raft: getattr(raft, "name", raft))
def test_no_correct_raft_fails_with_further_seeds(raft: str | Path, first: int) -> None:
    source = raft.read_text(encoding="utf-8") if isinstance(raft, Path) else variants.source(raft.split())
    for stage in STAGES[: 4 if isinstance(raft, str) and "plain" in raft else None]:
        assert grader.search(Program("raft.py", source), stage, range(first, first + 50)) is None


@pytest.mark.parametrize(
    ("stage", "rule"), [(5, rules.FAST_REPAIR), (6, rules.COMPACTION), (7, rules.PROGRESS)]
)
def test_figure_2_alone_is_not_enough_for_the_later_stages(stage: int, rule: rules.Rule) -> None:
    idle = "\n    def on_snapshot(self, snapshot): pass\n    def on_read(self, read): pass\n"
    program = Program("raft.py", variants.source(["plain"]) + idle)
    case = grader.grade(program, STAGES[stage - 1], STAGES[stage - 1].situations)
    assert case and case.violation and case.violation.rule is rule


@pytest.mark.full
@pytest.mark.parametrize("heartbeat", [1, 2])
def test_more_heartbeats_do_not_make_up_for_going_back_by_one(heartbeat: int) -> None:
    hasty = {"self.ticks_left = HEARTBEAT_TICKS": f"self.ticks_left = {heartbeat}"}
    program = Program("raft.py", mistakes.edited(variants.source(["plain"]), hasty))
    for situation in ("short-log", "long-conflict"):
        violation = grader.play(program, STAGES[4], situation).violation
        assert violation and violation.rule is rules.FAST_REPAIR
        assert "lowered prevLogIndex" in str(violation)


@pytest.mark.parametrize("stage", ALL_STAGES, ids=lambda stage: stage.name)
def test_a_raft_that_does_nothing_fails(stage: Stage) -> None:
    case = grader.grade(Program("raft.py", read("raft.py.txt")), stage, [1])
    assert case and case.violation and case.violation.rule is rules.PROGRESS
    assert len(case.steps) == 1


@pytest.mark.full
def test_the_figure_8_mistake_does_not_count_before_its_stage() -> None:
    number = next(number for number in NUMBERS if mistakes.MISTAKES[number - 1].stage == 4)
    program = Program("raft.py", mistakes.source(number))
    early = attrs.evolve(STAGES[2], situations=STAGES[3].situations)
    assert grader.play(program, early, "figure-8").violation is not None
    assert grader.grade(program, early, ["figure-8"]) is None
    assert grader.grade(program, STAGES[3], ["figure-8"]) is not None


@pytest.mark.full
@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (
            "for peer in self.peers:\n            self.host.send(peer,",
            "self.host.send(self.me,",
            "another server",
        ),
        ("prevLogTerm=self.term_at(previous)", "prevLogTerm=None", "prevLogTerm must be an int, not None"),
        ("self.log[previous - self.base :]", "None", "entries must be a list"),
        ("self.log[previous - self.base :]", "[(1, 'x')]", "must be an Entry"),
        ("Entry(self.last_index + 1,", "Entry(self.last_index,", "as the entry after index 0"),
        ("self.currentTerm, command)", "self.currentTerm, [command])", "which no client sent"),
        ("self.host.apply(self.entry_at(self.lastApplied))", "self.host.apply('x')", "must be an Entry"),
        (
            "self.host.answer(self.reads.pop(number))",
            "self.host.answer([])",
            "on_read() never received",
        ),
        (
            "self.host.restore(self.snapshot)",
            "self.host.restore(self.snapshot.data)",
            "no server received",
        ),
        ("def on_command", "def on_write", "has no method on_command"),
    ],
)
def test_misuse_of_the_host_is_explained(old: str, new: str, expected: str) -> None:
    source = mistakes.edited(mistakes.source(), {old: new})
    case = first_failure(source, 1)
    assert case and case.violation and case.violation.rule is rules.INTERFACE
    assert expected in str(case.violation)
    assert tracing.trace_of(Program("raft.py", source), case).scenes


@pytest.mark.parametrize(
    ("features", "mistake"),
    [("pre-vote", 21), ("pre-vote", 22), ("no-op one-entry", 26), ("only-with-heartbeats", 27)],
)
def test_the_scenarios_find_a_mistake_in_other_rafts_too(features: str, mistake: int) -> None:
    wrong = mistakes.MISTAKES[mistake - 1]
    program = Program("raft.py", mistakes.edited(variants.source(features.split()), wrong.edits))
    stage = STAGES[wrong.stage - 1]
    assert any(grader.play(program, stage, name).violation for name in stage.situations)


@pytest.mark.parametrize(
    ("edits", "rule", "expected"),
    [
        (
            mistakes.MISTAKES[20].edits,
            rules.SAVE_FIRST,
            "voted for S\\d in term .* copy .* in the same term",
        ),
        (mistakes.MISTAKES[24].edits, rules.SAVE_FIRST, "acts as the leader of term .* copy"),
        (mistakes.MISTAKES[44].edits, rules.SAVE_FIRST, "copy .* accepts an AppendEntries from term"),
        (mistakes.MISTAKES[23].edits, rules.COMMITMENT, "not on a majority of the disks"),
        (
            {
                "        if new:\n": "        before = self.last_index\n        if new:\n",
                "] = new\n": "] = new\n        if self.last_index != before:\n",
            },
            rules.SAVE_FIRST,
            "acknowledges the entries up to",
        ),
        (
            {
                "self.on_snapshot(request.snapshot)": (
                    "self.persist = lambda: None; self.on_snapshot(request.snapshot); del self.persist"
                )
            },
            rules.SAVE_FIRST,
            "acknowledges the snapshot up to",
        ),
        (
            {"self.reached_by_majority(self.round, self.answered)": "max(self.answered.values())"},
            rules.CONFIRMED_READS,
            "has heard only from S\\d\\.",
        ),
    ],
)
def test_random_runs_report_a_violation_before_it_causes_damage(
    edits, rule: rules.Rule, expected: str
) -> None:
    program = Program("raft.py", mistakes.edited(mistakes.source(), edits))
    found = (grader.play(program, STAGES[6], seed).violation for seed in range(1, 60, 2))
    assert any(each and each.rule is rule and re.search(expected, str(each)) for each in found)


@pytest.mark.parametrize("mistake", [15, 26, 30, 42, 46, 48])
def test_the_scenarios_work_for_a_raft_that_acts_only_on_ticks(mistake: int) -> None:
    source = mistakes.source(mistake) + variants.SUBCLASSES["everything-at-the-tick"]
    stage = STAGES[mistakes.MISTAKES[mistake - 1].stage - 1]
    assert grader.search(Program("raft.py", source), stage, stage.situations)


BATCHES = {"self.log[previous - self.base :]": "self.log[previous - self.base :][:64]"}
SNAPSHOT_REPLY = "self.host.send(request.leaderId, InstallSnapshotReply("


@pytest.mark.parametrize(
    ("situation", "edits", "expected"),
    [
        (
            "forgotten-vote",
            {"= term, None\n": "= term, None\n        self.host.save(votedFor=None)\n"},
            "copy .* votes for S2 in the same term",
        ),
        (
            "power-failure",
            {"        if new:\n": "        if new:\n            self.host.save(log=[])\n"},
            "(acknowledged the entries up to|saved the entry)",
        ),
        ("first-read", {"self.append(None)": "pass"}, "must answer reads even if no new command arrives"),
        ("first-read", {"self.reads[self.round] = read": "self.reads = {self.round: read}"}, "not answered"),
        (
            "late-reply",
            {  # heartbeats carry no entries
                "LEADER:\n            self.broadcast()": "LEADER: self.n = 0; self.broadcast(); del self.n",
                "self.log[previous - self.base :]": "self.log[previous - self.base :][: vars(self).get('n')]",
            },
            "the leader's entry .* has not been applied",
        ),
        ("long-agreement", BATCHES | {"leaderCommit, match)": "leaderCommit, self.last_index)"}, "committed"),
        ("figure-8-many-entries", BATCHES | variants.EDITS["no-op"] | mistakes.MISTAKES[25].edits, "applied"),
        (
            "only-snapshots",
            {"self.host.send(peer, InstallSnapshot(self.currentTerm, self.me, self.snapshot))": "pass"},
            "ticks without a fault",
        ),
        ("lost-snapshot-reply", {SNAPSHOT_REPLY: f"    {SNAPSHOT_REPLY}"}, "has not been applied on S3"),
        (
            "leftovers-after-leaders-snapshot",
            {"matchIndex=index": "matchIndex=self.last_index"},
            "not on a majority",
        ),
    ],
)
def test_a_rare_mistake_is_found_without_luck(situation: str, edits: dict[str, str], expected: str) -> None:
    stage = next(stage for stage in STAGES if situation in stage.situations)
    program = Program("raft.py", mistakes.edited(mistakes.source(), edits))
    assert re.search(expected, str(grader.play(program, stage, situation).violation))


@pytest.mark.parametrize(
    ("raft", "old", "new"),
    [
        ("solution", "max(self.commitIndex, index)", "index"),
        ("solution", "self.commitIndex = self.lastApplied = self.base", "self.lastApplied = self.base"),
        ("pipelined", "max(raft.commitIndex, min(", "max(0, min("),
        ("pipelined", "raft.commitIndex = snapshot.lastIncludedIndex", "pass"),
        ("pipelined", "snapshot.lastIncludedIndex > raft.commitIndex", "True"),
    ],
)
def test_a_follower_that_goes_back_to_an_older_snapshot_fails(raft: str, old: str, new: str) -> None:
    file = INDEPENDENT[0].with_name(f"{raft}.py.txt")
    source = mistakes.source() if raft == "solution" else file.read_text(encoding="utf-8")
    program = Program("raft.py", mistakes.edited(source, {old: new}))
    violation = grader.play(program, STAGES[5], "overtaken-snapshot").violation
    assert violation and violation.rule in {rules.LOG_ORDER, rules.SAVE_FIRST}


@pytest.mark.parametrize(("reset", "is_blamed"), [("pass", True), ("self.reset_election_timer()", False)])
def test_endless_elections_point_to_a_former_leaders_timer(reset: str, is_blamed: bool) -> None:
    heartbeat = "            self.broadcast()\n        else:"
    resigning = f"            self.broadcast(); self.role = FOLLOWER; {reset}\n        else:"
    program = Program("raft.py", mistakes.edited(mistakes.source(), {heartbeat: resigning}))
    text = str(grader.play(program, STAGES[0], "first-election").violation)
    assert "no leader has lasted" in text
    assert ("resets its election timer when it steps down" in text) == is_blamed


def test_a_new_leader_may_ignore_reads_until_it_has_committed_an_entry() -> None:
    ignoring = "if self.role != LEADER or self.term_at(self.commitIndex) != self.currentTerm:"
    source = mistakes.edited(variants.source(["no-op"]), {"if self.role != LEADER:": ignoring})
    assert grader.search(Program("raft.py", source), STAGES[6], STAGES[6].situations) is None


def test_a_copy_may_raise_an_exception_and_its_prints_are_left_out() -> None:
    docstring = '''which hold for all messages, and then handle this one."""\n'''
    picky = "        if message.term > 1000: print('a copy'); raise ValueError\n"
    program = Program("raft.py", mistakes.edited(mistakes.source(), {docstring: docstring + picky}))
    case = grader.play(program, STAGES[2], "power-failure")
    assert case.violation is None
    assert "a copy" not in str([scene.events() for scene in tracing.trace_of(program, case).scenes])


def test_a_copy_gets_only_a_request_that_a_real_candidate_could_send() -> None:
    program = Program("raft.py", variants.source(["no-op", "an-entry-replaces-the-vote"]))
    assert grader.search(program, STAGES[2], STAGES[2].situations) is None


@pytest.mark.full
def test_the_first_two_stages_need_no_disk() -> None:
    assert first_failure(mistakes.source() + "\n    def persist(self): pass\n", 20, stages=2) is None


def test_a_raft_cannot_hide_a_violation_by_catching_exceptions() -> None:
    catching = "try: self.handle_request_vote(message)\n                except BaseException: pass"
    case = first_failure(
        mistakes.edited(mistakes.source(1), {"self.handle_request_vote(message)": catching}), 1
    )
    assert case and case.violation and case.violation.rule is rules.ONE_VOTE


def test_repeated_steps_are_shown_once() -> None:
    steps = [Step(Kind.TIMEOUT, 1), Step(Kind.LOSE)] * 10 + [Step(Kind.DELIVER)]
    trace = tracing.trace_of(Program("raft.py", mistakes.source()), grader.Case(STAGES[0], 1, steps))
    assert trace.scenes[2].title == "These 2 steps repeat 9 more times, with different numbers."
    assert [scene.rows[0].term for scene in trace.scenes] == [1, 1, 10, 10]


@pytest.mark.long
def test_a_raft_that_resends_each_message_forever_fails() -> None:
    source = mistakes.source() + variants.SUBCLASSES["everything-at-the-tick"]
    source = mistakes.edited(
        source, {"self.state, self.calls = {}, []": "self.calls = (self.calls * 2)[:20_000]"}
    )
    assert "floods the network" in str(
        grader.play(Program("raft.py", source), STAGES[0], "lost-leader").violation
    )


def test_a_flood_of_messages_is_capped_by_the_link_capacity() -> None:
    flood = "    def on_message(self, sender, message):\n        for _ in 'ab': self.host.send(sender, 0)\n"
    begin = "    def on_tick(self):\n        self.host.send(self.peers[0], 0)\n"
    world = World(Program("raft.py", read("raft.py.txt") + flood + begin), 3, WorldObserver())
    world.start("any")
    world.do(Step(Kind.TIMEOUT, 1))
    for _ in range(20):
        world.do(Step(Kind.DELIVER))
    assert len(world.network.in_flight) == 100

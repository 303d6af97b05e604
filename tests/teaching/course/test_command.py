"""``rusd course``, as a learner uses it."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from rusd.teaching.course import mistakes, progress, world
from rusd.teaching.course.stages import ALL_STAGES, read

ROOT = Path(__file__).parents[3]
Course = Callable[[str], tuple[int, str]]
VOTE = '"""Decide whether a candidate gets this server\'s vote."""\n'
full = partial(pytest.param, marks=pytest.mark.full)


def write(mistake: int | None, when_voting: str = "pass") -> None:
    source = mistakes.edited(mistakes.source(mistake), {VOTE: f"{VOTE}        {when_voting}\n"})
    Path("raft.py").write_text(source, encoding="utf-8")


def in_a_process(line: str, typed: str = "", **variables: str) -> str:
    command = [sys.executable, "-m", "rusd", "course", *line.split()]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTHONUTF8": "1"} | variables
    done = subprocess.run(
        command, input=typed, env=environment, capture_output=True, encoding="utf-8", check=False, timeout=100
    )
    assert (done.returncode, done.stderr) == (1, "")
    return done.stdout


def test_start_writes_a_skeleton_that_fails_the_first_stage(course: Course) -> None:
    assert course("start a/mine")[0] == 0
    assert sorted(os.listdir("a/mine")) == [*(stage.file for stage in ALL_STAGES), "README.md", "raft.py"]
    status, output = course("check a/mine/raft.py")
    assert status == 1
    assert "✗ Stage 1" in output and "there is no leader" in output


def test_start_never_overwrites(course: Course) -> None:
    course("start mine")
    Path("mine/raft.py").write_text("my work")
    os.remove("mine/README.md")
    status, output = course("start mine")
    assert (status, Path("mine/raft.py").read_text()) == (0, "my work")
    assert "kept   mine/raft.py" in output and "wrote  mine/README.md" in output


def test_hints_are_printed_one_at_a_time_and_are_not_on_the_page(course: Course) -> None:
    for stage in ALL_STAGES:
        hints, page = stage.hints(), " ".join(stage.page().split())
        assert all(part in page for part in ("§", "## Messages", "## Rules", "## Progress"))
        assert len(hints) >= 3
        for number, hint in enumerate(hints, 1):
            text = " ".join(course(f"hint {stage.name} {number}")[1].split())
            assert [each for each in hints if each in text] == [hint]
            assert hint not in page


def test_the_pages_state_the_graders_limits() -> None:
    bounds, text = progress.Bounds(), read("README.md") + "".join(stage.page() for stage in ALL_STAGES)
    assert f"{bounds.ticks} ticks, plus {bounds.ticks_per_command} for each command" in text
    assert f"stays for {bounds.quiet_ticks} ticks" in text
    assert f"Within **{bounds.repair_ticks} ticks**" in text
    assert f"goes back **at most {bounds.repair_steps} times**" in text
    assert f"at most {bounds.kept_entries} of the" in text
    assert f"asks again every {bounds.operator_ticks} ticks" in text
    assert f"At most {world.LINK_CAPACITY} messages" in text


def test_the_printed_solution_passes_and_can_be_animated(course: Course) -> None:
    Path("raft.py").write_text(course("solution")[1], encoding="utf-8")
    status, output = course("check raft.py --seed 3 --page run.html")
    assert (status, output.count("✓ Stage")) == (0, 7)
    assert "No rule was violated" in Path("run.html").read_text(encoding="utf-8")


def test_a_range_of_seeds_is_tried(course: Course) -> None:
    write(None)
    assert course("check raft.py --stage 1 --seed 500-503") == (
        0,
        "✓ Stage 1: Elections (seeds 500 to 503)\n",
    )
    write(1)
    status, output = course("check raft.py --stage 1 --seed 500-600")
    assert status == 1 and re.search(r"--seed 5\d\d\n", output)


def test_a_mistake_is_only_revealed_on_request(course: Course) -> None:
    assert "mistake" not in course("solution --mistake 21")[1].lower()
    assert "does not save the vote" in course("hint --mistake 21")[1]


def test_the_printed_command_reproduces_the_trace(course: Course) -> None:
    write(9)
    status, output = course("check raft.py")
    (command,) = re.findall("Repeat it: +rusd course (.*)", output)
    assert (status, output) == course(command)


@pytest.mark.parametrize(
    ("mistake", "clue"),
    [
        (10, "S2 has 2:y, but votes for S1, which doesn't have it."),
        (15, "1:y disappears from the log on S2."),
        (26, "1:x is applied by a leader that has not committed an entry from its own term"),
        full(
            42,
            "S1, the leader of term 3, records matchIndex 2 for S2 after receiving AppendEntriesReply term=1",
        ),
        full(43, "S1 becomes the leader of term 3 with matchIndex 3 for S2. But S2 does not have 3:"),
    ],
)
def test_the_trace_names_the_step_that_loses_an_entry(course: Course, mistake: int, clue: str) -> None:
    write(mistake)
    assert clue in " ".join(
        course(f"check raft.py --stage {mistakes.MISTAKES[mistake - 1].stage}")[1].split()
    )


@pytest.mark.full
def test_a_message_whose_copy_arrives_is_not_reported_as_lost(course: Course) -> None:
    write(42)
    output = course("check raft.py --seed second-reign")[1]
    assert "keeps copies" in output and "matchIndex=2 (never arrives)" not in output


@pytest.mark.full
def test_a_trace_with_long_logs_stays_short(course: Course) -> None:
    write(29)
    output = course("check raft.py --stage 5")[1]
    assert "(ends at 1)" in output and "ticks omitted" in output
    assert "goes back one entry at a time" in " ".join(output.splitlines()[:8]).replace("    ", " ")
    assert len(output.splitlines()) < 110


def test_a_trace_starts_with_the_violation_and_gives_the_wrong_commit_its_own_step(course: Course) -> None:
    write(26)
    output = course("check raft.py --seed figure-8-small")[1]
    head, _, steps = output.partition("3 servers start")
    assert "Violated in step" in head and "are written with their term first" in head
    (number,) = re.findall(r"Step (\d+): 1:x is applied", head)
    step = steps.partition(f"\n{number}. ")[2].partition(f"\n{int(number) + 1}. ")[0]
    assert step.startswith("S1 receives the AppendEntriesReply from S2.")
    assert "(arrives) AppendEntriesReply term=3 success=True" in step
    assert re.search(r"S1 +leader +3 +S1 +\[1:x\]", step)
    assert "prevLog=2:#1" in steps


@pytest.mark.parametrize("text", ["1 / 0", "import missing", "if", ""])
def test_a_file_that_cannot_be_loaded_gets_no_trace(course: Course, text: str) -> None:
    Path("raft.py").write_text(text)
    status, output = course("check")
    assert status == 1 and output.startswith("✗ raft.py cannot be loaded\n")
    assert "Stage" not in output and "hint" not in output


def test_the_trace_shows_the_snapshot_that_was_ignored(course: Course) -> None:
    Path("raft.py").write_text(mistakes.source() + "    def on_snapshot(self, _): pass\n", encoding="utf-8")
    output = course("check raft.py --seed compaction")[1]
    assert re.search(
        r"S1 receives a snapshot up to entry \d+ in on_snapshot\(\).\n +S1 +saves nothing", output
    )


def test_prints_appear_once_at_their_step(course: Course) -> None:
    write(1, "print('asked by', request.candidateId, self)")
    output = course("check raft.py")[1]
    last_step = output.rpartition("\n 3. ")[2]
    assert output.count("prints: ") == last_step.count("prints: ") == 2
    assert re.search(
        "S3 +prints: asked by 1 <learners_raft.Raft object>\n +S3 → S1 +RequestVoteReply", output
    )


@pytest.mark.full
@pytest.mark.usefixtures("course")
@pytest.mark.parametrize(
    ("setup", "code"),
    [
        ("sys.stdout.reconfigure(encoding='utf-8')", "print('é')"),
        ("pass", "sys.stdout.buffer.write('é\\n'.encode())"),
        ("sys.stdout = io.TextIOWrapper(sys.stdout.detach(), 'utf-8')", "print('é')"),
        ("logging.basicConfig(level='INFO', format='%(message)s')", "logging.info('é')"),
        ("log = logging.getLogger('raft'); log.addHandler(logging.StreamHandler())", "log.error('é')"),
    ],
)
def test_other_ways_to_print_appear_once_too(setup: str, code: str) -> None:
    write(1, code)
    with open("raft.py", "a", encoding="utf-8") as file:
        file.write(f"import io, logging, sys\n{setup}\n")
    assert re.findall("prints: (.*)", in_a_process("check raft.py")) == ["é", "é"]


@pytest.mark.parametrize(
    "code",
    [
        "print(STEER)",
        "raise ValueError(STEER)",
        "1 / 0  # \x1b[2J\x9b\u202e",
        "self.host.send(1, type('Odd', (), {'__repr__': lambda _: STEER})())",
        "self.host.apply(Entry(5, 1, STEER))",
        "self.host.save(**{STEER: 1})",
    ],
)
def test_the_learners_text_cannot_control_the_terminal(course: Course, code: str) -> None:
    write(21, f"STEER = '\\x1b[2J\\x9b\\u202e'; {code}")
    output = course("check raft.py --seed forgotten-vote --page trace.html")[1]
    page = Path("trace.html").read_text(encoding="utf-8")
    events = json.JSONDecoder().raw_decode(page, page.index('{"format":1'))[0]["events"]
    for text in (output, " ".join(event.get("text", "") for event in events)):
        assert text.replace("\n", "").isprintable()
    assert r"\x1b[2J\x9b\u202e" in output


def test_the_trace_shows_a_message_as_it_was_sent(course: Course) -> None:
    write(20)
    trace = course("check raft.py --stage 2")
    reply = "        self.host.send(request.leaderId, reply)\n"
    source = Path("raft.py").read_text(encoding="utf-8")
    emptying = mistakes.edited(source, {reply: f"{reply}        request.entries.clear()\n"})
    Path("raft.py").write_text(emptying, encoding="utf-8")
    assert "entries=[1:x" in trace[1]
    assert course("check raft.py --stage 2") == trace


@pytest.mark.parametrize("command", ["check", "serve"])
def test_a_folder_argument_selects_the_raft_in_it(course: Course, command: str) -> None:
    os.mkdir("mine")
    Path("mine/raft.py").write_text("if")
    status, output = course(f"{command} mine")
    assert status == 1 and "mine/raft.py:1: SyntaxError" in output


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("raise ValueError(self)", "ValueError: <learners_raft.Raft object>"),
        ("import sys; next(sys.stdin)", "StopIteration"),
        ("1 / 0", "ZeroDivisionError"),
        pytest.param("while True: print('again')", "this loop does not end", marks=pytest.mark.long),
        ("while True: self.host.send(self.peers[0], request)", "this loop does not end"),
        ("if", "SyntaxError"),
    ],
)
def test_an_error_in_the_code_is_reported_with_its_line(course: Course, code: str, expected: str) -> None:
    write(None, code)
    line = Path("raft.py").read_text(encoding="utf-8").splitlines().index(f"        {code}") + 1
    status, output = course("check raft.py")
    assert status == 1
    assert f"raft.py:{line}: {expected}" in " ".join(output.split())
    assert len(output.splitlines()) < 100
    assert "a different result" not in " ".join(output.split())


@pytest.mark.full
@pytest.mark.parametrize("mistake", [7, 26, 28, 31])
def test_the_animation_has_the_steps_of_the_trace(course: Course, mistake: int) -> None:
    write(mistake)
    output = course(f"check raft.py --stage {mistakes.MISTAKES[mistake - 1].stage} --page trace.html")[1]
    page = Path("trace.html").read_text(encoding="utf-8")
    recording = json.JSONDecoder().raw_decode(page, page.index('{"format":1'))[0]
    assert recording["source"] == "course"
    events = recording["events"]
    notes = [event for event in events if event["kind"] == "note"]
    assert sum(note["text"].startswith("Step ") for note in notes) == len(re.findall(r"\n ?\d+\. ", output))
    assert [note["level"] for note in notes].count("wrong") == 1
    assert [event["at"] for event in events] == sorted(event["at"] for event in events)
    sent = {event["id"] for event in events if event["kind"] == "send"}
    assert {event["id"] for event in events if event["kind"] in {"arrive", "drop"}} <= sent


@pytest.mark.full
@pytest.mark.usefixtures("course")
def test_the_trace_does_not_depend_on_the_hash_seed() -> None:
    write(1, "print(*{'a', 'b', 'c', 'd', 'e', 'f'}, random.SystemRandom().random())")
    one, other = (in_a_process("check raft.py", PYTHONHASHSEED=seed) for seed in ("1", "2"))
    assert "prints: " in one
    assert one == other


@pytest.mark.usefixtures("course")
def test_the_debugger_stops_in_the_last_call() -> None:
    write(1)
    output = in_a_process(
        "check raft.py --debug", "p self.me, self.votedFor, message.candidateId\ncontinue\n"
    )
    assert "on_message()" in output and "(Pdb) (3, 1, 2)" in output


def test_a_raft_that_depends_on_external_state_is_reported(course: Course) -> None:
    write(None, "import os; os.path.exists('seen') or (os.mkdir('seen'), 1 / 0)")
    status, output = course("check raft.py")
    assert status == 1
    assert "ZeroDivisionError" in output and "a different result" in " ".join(output.split())


@pytest.mark.parametrize(
    "flags", ["--stage 1 --seed 1 --page trace.html", "--seed steady-load"], ids=["animation", "costs"]
)
@pytest.mark.parametrize("failing_load", [3, 4])  # the first one only imports, and the second one is graded
def test_a_failure_in_a_repeated_run_fails_the_check(course: Course, flags: str, failing_load: int) -> None:
    counting = "import os; LOADS = len(os.listdir()); os.mkdir(str(LOADS))\n"
    write(None, f"assert LOADS < {failing_load}")
    Path("raft.py").write_text(Path("raft.py").read_text(encoding="utf-8") + counting, encoding="utf-8")
    status, output = course(f"check raft.py {flags}")
    assert status == 1
    assert "AssertionError" in output and "a different result" in " ".join(output.split())


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("check missing.py", "cannot read missing.py"),
        ("check raft.py --stage 9", "there is no stage '9'"),
        ("solution --mistake 3 --stage 8", "omit --stage"),
        ("check raft.py --stage 1 --seed figure-8", "split-vote"),
        ("check raft.py --page raft.py", "would overwrite"),
        ("check raft.py --page no/trace.html", "no/trace.html"),
        ("check raft.py --seed 9-3", "lower number first"),
        ("serve raft.py --port 65536", "not a number from 0 to 65535"),
        ("start raft.py", "is not a folder"),
        ("solution --mistake 0", "not a number from 1 to"),
        ("hint", "specify a stage"),
        ("hint 1 99", "has only hints 1 to"),
    ],
)
def test_an_invalid_command_line_is_explained(course: Course, line: str, expected: str) -> None:
    write(1)
    status, output = course(line)
    assert status == 2
    assert expected in output


def test_the_manual_has_the_right_numbers_of_mistakes_and_lines() -> None:
    manual, tour = ((ROOT / "docs" / name).read_text(encoding="utf-8") for name in ("course.md", "raft.md"))
    count = len(mistakes.MISTAKES)
    assert f"one of {count} bugs" in manual
    assert f"| {count} of {count} |" in (ROOT / "benchmarks" / "README.md").read_text(encoding="utf-8")
    assert f"which has {len(mistakes.source().splitlines())} lines." in tour


def test_the_trace_in_the_manual_is_what_the_grader_prints(course: Course) -> None:
    Path("bug.py").write_text(mistakes.source(22), encoding="utf-8")
    manual = (ROOT / "docs" / "course.md").read_text(encoding="utf-8")
    (shown,) = re.findall(r"```text\n(.*?)```", manual, re.DOTALL)
    assert shown in course("check bug.py --stage 3")[1]

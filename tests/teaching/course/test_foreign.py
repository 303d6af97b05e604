"""A Raft in another language gets the same verdicts, and a program that misbehaves gets a clear message."""

import json
import os
import re
import select
import shlex
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import pytest

from rusd.teaching.course import configuration_of, grader, members_of, mistakes, rules, tracing
from rusd.teaching.course.foreign.adapter import Foreign
from rusd.teaching.course.foreign.encoding import Encoding
from rusd.teaching.course.foreign.languages import LANGUAGES, opened
from rusd.teaching.course.foreign.process import Limits
from rusd.teaching.course.interface import AppendEntries, AppendEntriesReply, Entry, RequestVoteReply, copied
from rusd.teaching.course.loading import Program
from rusd.teaching.course.stages import ALL_STAGES, EXTRA_STAGE, STAGES, read
from rusd.teaching.course.world import Kind, Step, World, WorldObserver
from rusd.teaching.learn.terminal import Painter
from tests.support.tools import program as installed
from tests.teaching.course.test_command import ROOT, Course

SPEAKER = ["env", f"PYTHONPATH={ROOT}", sys.executable, str(Path(__file__).with_name("speaker.py"))]
PATIENT = Limits(seconds=100, first_seconds=100)
DONE = """echo '{"action":"done"}'"""
# Only the long tests may need Cargo.
COMPILED = pytest.mark.parametrize("language", ["go", pytest.param("rust", marks=pytest.mark.long)])


@contextmanager
def as_process(source: str, folder: Path) -> Iterator[Foreign]:
    (folder / "raft.py").write_text(source, encoding="utf-8")
    with closing(Foreign("raft.py", [*SPEAKER, "raft.py"], str(folder), PATIENT)) as program:
        yield program


def trace_text(script: str, limits: Limits = PATIENT) -> str:
    """Grade a shell script that violates the protocol, and return its trace on one line."""
    with closing(Foreign("./mine", ["sh", "-c", script], limits=limits)) as program:
        case = grader.grade(program, STAGES[0], ["first-election"])
        assert case and case.violation and case.violation.rule is rules.PROTOCOL
        text = "\n".join(tracing.lines(tracing.trace_of(program, case), Painter(colours=False)))
    assert len(text.splitlines()) < 50 and text.replace("\n", "").isprintable()
    return " ".join(text.split())


def verdicts(program, stage, seeds) -> list[object]:
    violation = (grader.play(program, stage, seed).violation for seed in seeds)
    return [each and each.rule for each in violation]


@pytest.mark.full
@pytest.mark.parametrize("stages", [[3, 6], pytest.param(range(7), marks=pytest.mark.long)], ids=str)
def test_the_solution_passes_in_one_process(stages, tmp_path: Path) -> None:
    with as_process(mistakes.source(), tmp_path) as program:
        for stage in (STAGES[at] for at in stages):
            assert grader.grade(program, stage, [*stage.situations, 1]) is None
        assert program.starts == 1


@pytest.mark.parametrize(
    "numbers",
    [
        [22, 31, 37],
        pytest.param(range(1, len(mistakes.MISTAKES) + 1), marks=pytest.mark.long),
    ],
    ids=str,
)
def test_a_mistake_violates_the_same_rule_as_in_python(numbers, tmp_path: Path) -> None:
    for number in numbers:
        source, stage = mistakes.source(number), ALL_STAGES[mistakes.MISTAKES[number - 1].stage - 1]
        inside = Program("raft.py", source)
        seed = next(seed for seed in grader.seeds_of(stage) if grader.play(inside, stage, seed).violation)
        with as_process(source, tmp_path) as outside:
            assert verdicts(outside, stage, [seed]) == verdicts(inside, stage, [seed]), number


def test_a_trace_shows_the_programs_output_and_state(course: Course) -> None:
    vote = "        granted = "
    source = mistakes.edited(mistakes.source(1), {vote: f"        print('asked\\x1b')\n{vote}"})
    Path("raft.py").write_text(source, encoding="utf-8")
    command = shlex.quote(shlex.join([*SPEAKER, "raft.py"]))
    status, output = course(f"check --command {command} --seed split-vote --page trace.html --debug")
    calls = Path(output.split()[-1])
    lines = calls.read_text().splitlines()
    calls.unlink()
    assert status == 1 and "One vote per term" in output and "from a recording" not in output
    assert output.count(r"prints: asked\x1b") == 2 and re.search(r"S1 +candidate +1 +S1", output)
    assert f"rusd course check --command {command} --stage 1 --seed split-vote\n" in output
    assert "Step 3 of" in Path("trace.html").read_text(encoding="utf-8")
    assert json.loads(lines[-1])["message"]["type"] == "RequestVote"


def test_a_program_that_fails_only_once_gets_its_trace_from_the_recording(course: Course) -> None:
    once = "(self.votedFor in (None, request.candidateId) or not ONCE and not ONCE.append(1))"
    source = mistakes.edited(mistakes.source(), {"self.votedFor in (None, request.candidateId)": once})
    source = mistakes.edited(source, {"or not ONCE": "or self.votedFor != self.me and not ONCE"})
    Path("raft.py").write_text(f"{source}ONCE = []\n", encoding="utf-8")
    status, output = course(
        f"check --seed split-vote --command {shlex.quote(shlex.join([*SPEAKER, 'raft.py']))}"
    )
    assert status == 1
    assert "!! One vote per term: S3 votes for S2" in output and "S3 → S2  RequestVoteReply" in output
    assert "comes from a recording" in " ".join(output.split())


def responding(line: str) -> str:
    return f"read call; echo {shlex.quote(line)}; {DONE}; read call"


def sending(message: str) -> str:
    return responding(f'{{"action":"send","to":2,"message":{message}}}')


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        (r"printf 'no \033[2J luck\n' >&2; exit 3", r"./mine exited with status 3. | no \x1b[2J luck"),
        (
            f"read call; {DONE}; read call; kill -9 $$",
            'on S2, in the call "start", ./mine was killed by signal 9',
        ),
        ("printf half", "exited with status 0 after writing `half`"),
        (
            responding("Hello"),
            'not a JSON object with an "action": `Hello`. Print your own text to standard error',
        ),
        (responding("[1]"), "not a JSON object"),
        (r"printf '\377\n'; read call; read call", "not a JSON object"),
        ("""printf '{"action":"done"}\n{"action":"done"}\n'; cat >&2""", "wrote more output after the line"),
        ("yes", "`y`"),
        ("yes again >&2", "printed too much to standard error. | again"),
        ("""yes '{"action":"answer","read":1}'""", "wrote too much to standard output"),
        ("yes | tr -d '\n'", "wrote too much to standard output: `yyy"),
        (responding('{"action":"jump"}'), "the valid actions are send"),
        (responding('{"action":"apply","entry":"x"}'), 'an entry must look like {"index":1'),
        (responding('{"action":"restore","snapshot":{}}'), "a snapshot must have"),
        (sending("3"), 'a message must be an object with a "type", not 3'),
        (sending('{"type":"RequestVoteReply","term":1}'), 'is missing the field "voteGranted"'),
        (sending('{"type":"RequestVoteReply","term":"1"}'), 'term must be an integer, not "1"'),
        (sending('{"type":"RequestVoteReply","granted":true}'), 'has no field "granted"'),
    ],
)
def test_a_program_that_misbehaves_is_explained(script: str, expected: str) -> None:
    small = Limits(seconds=100, first_seconds=100, actions=100, response_bytes=100_000, printed_bytes=100_000)
    assert expected in trace_text(script, small)


def test_a_line_that_ends_the_call_can_be_too_long() -> None:
    tiny = Limits(seconds=100, first_seconds=100, response_bytes=17)  # all of the line but its newline
    assert "wrote too much to standard output" in trace_text(f"read call; {DONE}; read call", tiny)


def test_a_program_that_hangs_is_killed_with_its_children(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    script = f"exec 3>{pipe}; sleep 1000 & read call; {DONE}; wait"
    try:
        text = trace_text(script, Limits(seconds=0.05, first_seconds=100))
        assert re.search(r"did not finish the call within 0\.\d s", text)
        assert select.select([reader], [], [], 100)[0] and os.read(reader, 1) == b""  # no writer is left
    finally:
        os.close(reader)


def test_a_busy_machine_gives_a_program_more_time_up_to_a_limit() -> None:
    assert [Limits().stretch(load) for load in (0.1, 2.5, 1000)] == [1, 2.5, 6]


def test_a_timeout_reports_the_time_that_really_passed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.getloadavg", lambda: (1e12, 0, 0))
    text = trace_text(f"read call; {DONE}; read call; read call", Limits(seconds=0.05, first_seconds=100))
    assert re.search(r"did not finish the call within 0\.[3-6] s", text)


def test_a_program_may_run_many_ticks_in_one_call() -> None:
    script = """while read call; do echo '{"action":"done","ticks":15}'; done"""
    with closing(Foreign("./mine", ["sh", "-c", script], limits=PATIENT)) as program:
        world = World(program, 3, WorldObserver())
        world.start("any")
        with pytest.raises(rules.Violation, match='"ticks":15, but the value must be 1 to 10'):
            world.do(Step(Kind.TIMEOUT, 1))
        assert [json.loads(call).get("ticks") for call in program.record.calls[3:]] == [40, 25, 10]


@pytest.mark.parametrize(
    "message",
    [
        RequestVoteReply(1, True),
        AppendEntriesReply(2, False, 3, 4, 5, 6),
        AppendEntriesReply(2, True, extra=[":True"]),
        AppendEntries(2, 1, 0, 0, [Entry(1, 1), Entry(2, 2, '":True%s')], 0),
    ],
)
def test_a_message_survives_a_json_round_trip(message: object) -> None:
    assert Encoding().message(json.loads(Encoding().message_text(message))) == message


def test_a_call_larger_than_a_pipe_arrives(tmp_path: Path) -> None:
    source = mistakes.source() + "    def on_command(self, command): self.host.save(size=len(command))\n"
    with as_process(source, tmp_path) as program:
        world = World(program, 3, WorldObserver())
        world.start("any")
        world.machines[1].raft.on_command("x" * 300_000)
        assert world.machines[1].saved == {"size": 300_000}


def test_a_custom_message_arrives_as_it_was_sent() -> None:
    encoding, sent = Encoding(), {"type": "PreVote", "term": 3, "log": [1, {"a": None}]}
    assert encoding.encode_message(copied(encoding.message(sent))) == sent


def test_the_protocols_example_matches_the_solution(tmp_path: Path) -> None:
    page = read("protocol.md")
    with as_process(mistakes.source(), tmp_path) as program:
        program.start()
        responses = [program.ask(call, 1) for call in re.findall("    > (.*)", page)]
    (*_, save, send) = responses[-1].actions
    shown = [json.loads(line) for line in re.findall("    < (.*)", page)]
    assert shown[1]["values"].items() <= save["values"].items()
    assert send == shown[2] | {"message": shown[2]["message"] | {"extra": None}}
    limits = Limits()
    assert f"may take {limits.seconds:g} seconds, and the first one {limits.first_seconds:g}" in page
    assert f"{limits.actions:,} actions with {limits.response_bytes >> 20} MiB" in page


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("check --command ./missing", "cannot run ./missing: No such file"),
        ("serve --command ./missing", "cannot run ./missing: No such file"),
        ("check --command ''", "is not a valid command"),
        ("check raft.go --command true", "specify the folder to run it in"),
        ("check", "more than one Raft: specify raft.go or raft.rs"),
        ("check raft.go", "the command go is not on the PATH"),
        ("check missing.rs", "cannot read missing.rs"),
        ("solution --language go --mistake 1", "only with the Python solution"),
    ],
)
def test_an_invalid_command_line_is_explained(course: Course, line: str, expected: str, monkeypatch) -> None:
    monkeypatch.setenv("PATH", os.getcwd())
    Path("raft.go").touch()
    Path("raft.rs").touch()
    status, output = course(line)
    assert status == 2 and expected in output


@pytest.mark.parametrize(
    ("language", "file"), [("go", "go.mod"), ("rust", "raft.rs"), ("other", "README.md")]
)
def test_start_writes_the_protocol_for_other_languages(course: Course, language: str, file: str) -> None:
    assert course(f"start mine --language {language}")[0] == 0
    assert {file, "protocol.md", "1-elections.md"} <= set(os.listdir("mine"))
    assert not os.path.exists("mine/raft.py")


def start(course: Course, language: str, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Write the skeleton, and stop builds from downloading anything."""
    installed(LANGUAGES[language].build[0])
    monkeypatch.setenv("GOPROXY", "off")
    monkeypatch.setenv("CARGO_NET_OFFLINE", "true")
    course(f"start mine --language {language}")
    return Path("mine", LANGUAGES[language].file)


@pytest.mark.full
@COMPILED
def test_a_skeleton_builds_and_its_errors_are_shown(course: Course, language: str, monkeypatch) -> None:
    file = start(course, language, monkeypatch)
    status, output = course("check mine")
    assert status == 1 and "✗ Stage 1" in output and "there is no leader" in output
    skeleton = file.read_text(encoding="utf-8")
    todo = "// Stage 1: start an election"
    line = skeleton[: skeleton.index(todo)].count("\n") + 1
    code = {"go": 'println("hello"); _ = r.Log[7]', "rust": 'println!("hello"); let _ = &self.state.log[7];'}
    file.write_text(skeleton.replace(todo, f"{code[language]} //"), encoding="utf-8")
    status, output = course("check mine")
    assert status == 1 and f"{file.name}:{line}" in output and "prints: hello" in output
    file.write_text(skeleton.replace(todo, "missing() //"), encoding="utf-8")
    status, output = course("check mine")
    assert status == 1 and "build` failed" in output and f"{file.name}:{line}" in output


def check_with(code: str, course: Course, language: str, monkeypatch) -> tuple[str, str]:
    """Check the skeleton with ``code`` in its tick.  Return the code's location, and the trace."""
    file = start(course, language, monkeypatch)
    before, todo, after = file.read_text(encoding="utf-8").partition("// Stage 1: start an election")
    file.write_text(f"{before}{code} {todo}{after}", encoding="utf-8")
    status, output = course("check mine --stage 1 --seed first-election")
    assert status == 1 and "✗ Stage 1" in output, output
    return f"{file.name}:{len(before.splitlines())}", " ".join(output.split())


@pytest.mark.full
@pytest.mark.parametrize("own", ["", "func min(a, b int) int { return a }"])
def test_go_has_min_and_max_and_allows_the_learners_own(course: Course, own: str, monkeypatch) -> None:
    Path("mine").mkdir()
    Path("mine/util.go").write_text(f"package main\n{own}\n", encoding="utf-8")
    assert "prints: 3" in check_with("println(min(1, 2) + max(1, 2))", course, "go", monkeypatch)[1]


@pytest.mark.full
@pytest.mark.parametrize("file", ["a.go", "z.go"])  # Go initializes the files in alphabetical order
def test_a_go_logger_in_a_package_variable_prints_into_the_trace(
    course: Course, file: str, monkeypatch
) -> None:
    Path("mine").mkdir()
    logger = (
        'import ("log"; "os"); var logger = log.New(os.Stdout, "", 0); func init() { logger.Print("up") }'
    )
    Path("mine", file).write_text(f"package main; {logger}", encoding="utf-8")
    _, text = check_with('logger.Print("tick")', course, "go", monkeypatch)
    assert "prints: tick" in text and "there is no leader" in text


@pytest.mark.parametrize(
    ("language", "code", "problem"),
    [
        pytest.param(*each, marks=pytest.mark.full if each[0] == "go" else pytest.mark.long)
        for each in [
            ("go", "for { r.host.Answer(1) }", "wrote too much to standard output"),
            ("go", "<-make(chan int)", "deadlock"),
            ("go", "go func() { panic(7) }()", "panic: 7"),
            (
                "rust",
                'loop { println!("again, and again, and again"); }',
                "printed too much to standard error",
            ),
        ]
    ],
)
def test_a_call_that_does_not_return_is_located(
    course: Course, language: str, code: str, problem: str, monkeypatch
) -> None:
    location, text = check_with(code, course, language, monkeypatch)
    assert problem in text and f"It was at {location}." in text
    assert re.search(rf"{location}, in \S+: {re.escape(code)}", text)


@pytest.mark.full
def test_a_silent_loop_in_go_is_located(course: Course, monkeypatch) -> None:
    file = start(course, "go", monkeypatch)
    before, found, after = file.read_text(encoding="utf-8").partition("return &Raft{")
    file.write_text(f"{before}for me == 2 {{}}; {found}{after}", encoding="utf-8")
    limits = Limits(seconds=1, first_seconds=100)
    monkeypatch.setattr("rusd.teaching.course.foreign.languages.Foreign", partial(Foreign, limits=limits))
    with opened("mine") as program:
        violation = grader.play(program, STAGES[0], "first-election").violation
    assert (
        violation and f"raft.go:{len(before.splitlines())}, in NewRaft: for me" in violation.stack_trace[-1]
    )


@pytest.mark.full
@pytest.mark.parametrize("code", ["go r.host.Answer(1)", "go func() { r.host.Save(r.Persistent) }()"])
def test_a_late_call_to_the_host_from_a_goroutine_is_reported(course: Course, code: str, monkeypatch) -> None:
    location, text = check_with(code, course, "go", monkeypatch)
    assert f"{location}: a goroutine calls the host" in text and "hash map" not in text


@pytest.mark.full
def test_go_reads_usual_and_unusual_messages_alike(course: Course, monkeypatch) -> None:
    file = start(course, "go", monkeypatch)
    todo = "// Stage 1: first the rules"
    echo = file.read_text(encoding="utf-8").replace(todo, f"r.host.Send(sender, message) {todo}")
    file.write_text(echo, encoding="utf-8")
    messages = [
        *(AppendEntries(2, 1, 0, 0, [Entry(1, 1), Entry(2, 2, text)], 10) for text in ("x", "}{", '"é\\')),
        AppendEntries(2, 1, 3, 4, [], 0, 7),
        AppendEntriesReply(2, False, -1, 4, 5, 6, extra=8),
        RequestVoteReply(1, True),
    ]
    with opened("mine") as program:
        assert isinstance(program, Foreign)
        program.ask('{"call":"start","server":1,"me":1,"peers":[2,3],"disk":{},"seed":1,"new":[]}', 1)
        for message in messages:
            text = program.encoding.message_text(message)
            (sent,) = program.ask(f'{{"call":"message","server":1,"sender":2,"message":{text}}}', 1).actions
            assert (sent["to"], program.encoding.message(sent["message"])) == (2, message)


@COMPILED
@pytest.mark.parametrize(
    "seeds", [pytest.param("--seed 1-3", marks=pytest.mark.full), pytest.param("", marks=pytest.mark.long)]
)
def test_a_solution_passes(course: Course, language: str, seeds: str, monkeypatch) -> None:
    name = f"solved{start(course, language, monkeypatch).suffix}"
    Path(name).write_text(course(f"solution --language {language}")[1], encoding="utf-8")
    status, output = course(f"check {name} {seeds}")
    assert (status, output.count("✓ Stage")) == (0, 7), output


@COMPILED
@pytest.mark.parametrize(
    "is_whole", [pytest.param(False, marks=pytest.mark.full), pytest.param(True, marks=pytest.mark.long)]
)
def test_a_solution_with_members_passes(course: Course, language: str, is_whole: bool, monkeypatch) -> None:
    file = start(course, language, monkeypatch)
    file.write_text(course(f"solution --language {language} --stage 8")[1], encoding="utf-8")
    with opened("mine") as program:
        for stage in ALL_STAGES if is_whole else [EXTRA_STAGE]:
            seeds = grader.seeds_of(stage) if is_whole else [*stage.situations, 1, 2]
            assert grader.grade(program, stage, seeds) is None, stage.name


@pytest.mark.parametrize("language", LANGUAGES)
def test_the_stage_8_diff_applies_to_the_solution(language: str) -> None:
    assert "Members (chapter 4" in LANGUAGES[language].solution(with_members=True)


@pytest.mark.full
@COMPILED
def test_a_raft_without_stage_8_is_told_which_method_is_missing(
    course: Course, language: str, monkeypatch
) -> None:
    start(course, language, monkeypatch).write_text(LANGUAGES[language].solution(), encoding="utf-8")
    add, remove = {"go": ("OnAdd(", "OnRemove("), "rust": ("on_add(", "on_remove(")}[language]
    with opened("mine") as program:
        assert isinstance(program, Foreign)
        text = str(grader.play(program, EXTRA_STAGE, "new-servers").violation)
        assert "stage 8 needs a method that your Raft lacks" in text and add in text
        end = program.ask('{"call":"remove","server":1,"member":2}', 1).end
        assert end and remove in end["error"]


@pytest.mark.full
@COMPILED
def test_a_configuration_is_read_and_written_as_in_python(course: Course, language: str, monkeypatch) -> None:
    file = start(course, language, monkeypatch)
    code = {
        "go": "r.host.Restore(Snapshot{Data: ConfigurationOf(append(MembersOf(command), 2))})",
        "rust": "let data = configuration_of(&[members_of(&command), vec![2]].concat());"
        " self.host.restore(&Snapshot { data, ..Default::default() });",
    }
    echo = mistakes.edited(file.read_text(encoding="utf-8"), {"// Stage 2": code[language]})
    file.write_text(echo, encoding="utf-8")
    with opened("mine") as program:
        assert isinstance(program, Foreign)
        program.ask('{"call":"start","server":1,"me":1,"peers":[],"disk":{},"seed":1}', 1)
        for text in (
            "{1,2,4}",
            "{10,3,3,09} {5}",
            "x{1}",
            "{}",
            "{1,}",
            "{1, 3}",
            "{+1}",
            "{1",
            "{1234567890}",
        ):
            (action,) = program.ask(f'{{"call":"command","server":1,"command":"{text}"}}', 1).actions
            assert action["snapshot"]["data"] == configuration_of(members_of(text) | {2}), text


@pytest.mark.parametrize("verb", ["check", "serve"])
def test_ctrl_c_during_a_build_exits_quietly(course: Course, verb: str, monkeypatch) -> None:
    def interrupted(*_, **__):
        raise KeyboardInterrupt

    Path("raft.go").touch()
    monkeypatch.setattr("shutil.which", lambda tool: tool)
    monkeypatch.setattr("subprocess.run", interrupted)
    assert course(verb) == (130, "")

"""The ``rusd learn`` command."""

import io
import os
import pty
import re
import select
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from rusd.raft import Node
from rusd.teaching.learn.command import TOPICS, main
from rusd.teaching.learn.lesson import LessonError, all_mutants, lessons, parse
from rusd.teaching.learn.mutants import CommitsOldTerms, VotesTwice
from rusd.teaching.learn.prompt import Prompt
from rusd.teaching.learn.terminal import Painter, has_colours
from tests.support.processes import started

ROOT = Path(__file__).resolve().parents[3]
DEADLINE = 120.0
PLAIN = Painter(colours=False)


def test_the_lessons_are_listed(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([]) == 0
    output = capsys.readouterr().out
    for lesson in lessons().values():
        assert lesson.title in output


def test_a_lesson_is_played_with_and_without_its_rule(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["figure-8"]) == 0
    output = capsys.readouterr().out
    assert "Raft is broken" not in output
    assert "rusd learn figure-8 --without may_commit" in output
    for arguments in (
        ["figure-8", "--without", "may_commit"],
        ["figure-8", "--without"],
        ["--without", "figure-8"],
    ):
        assert main(arguments) == 0
        assert "Raft is broken" in capsys.readouterr().out


def test_the_rules_are_listed(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--rules"]) == 0
    assert "CommitsOldTerms or may_commit" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["figur8"], "Did you mean figure-8?"),
        (["nothing.txt"], "No such file"),
        (["--step"], "`rusd learn figure-8`"),
        (["figure-8", "--without", "x"], "`--without may_commit`"),
        (["--new", "--without"], "`--without may_commit`"),
    ],
)
def test_an_invalid_command_line_says_what_would_be_right(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(arguments) == 2
    assert message in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize(
    ("word", "meant"),
    [
        ("replication", ["disk", "commit", "log-repair", "figure-8"]),
        ("replicaton", ["disk", "commit", "log-repair", "figure-8"]),
        ("logs", ["disk", "commit", "log-repair", "figure-8"]),
        ("AppendEntries", ["disk", "commit", "log-repair", "figure-8"]),
        ("read", ["reads", "first-read"]),
        ("compaction", ["snapshot"]),
        ("config", ["membership"]),
        ("transaction", []),
        ("learner", []),
    ],
)
def test_a_topic_leads_to_its_lessons_without_a_wrong_guess(word, meant, capsys) -> None:
    assert main([word]) == 2
    errors = capsys.readouterr().err
    assert re.findall(r"`rusd learn ([\w-]+)`", errors) == meant
    assert "Did you mean" not in errors


def test_topics_name_only_lessons_that_exist() -> None:
    assert {name for names in TOPICS.values() for name in names} <= set(lessons())


def test_a_users_own_script_is_a_test(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    script = tmp_path / "mine.txt"
    header = "Mine\n\nRule: One.\nSource: §5\nMethod: Replication.may_commit\nMutant: CommitsOldTerms\n\n"
    script.write_text(header + "    servers a\n    timeout a\n    expect a leads\n")
    assert main([str(script)]) == 0
    script.write_bytes(b"\xff")
    assert main([str(script)]) == 2
    assert "UTF-8" in capsys.readouterr().err
    script.write_text(header + "    servers a\n    expect a leads\n")
    assert main([str(script)]) == 1
    assert "not true: a leads" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("script", "report"),
    [
        ("servers a b; timeout a; deliver; expect b leads", "not true: b leads"),
        ("servers a; expect z leads", "there is no server z"),
        ("servers a; write x to z", "there is no server z"),
        ("servers a; crash a; crash a", "a is down"),
        ("servers a; go back", "use `remember` first"),
        ("timeout a", "there are no servers yet"),
    ],
)
def test_a_lesson_that_goes_wrong_is_reported_with_and_without_a_page(
    script: str, report: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    lesson, page = tmp_path / "mine.txt", tmp_path / "lesson.html"
    lesson.write_text("My lesson\n\n" + "".join(f"    {line}\n" for line in script.split("; ")))
    for flags in ([], ["--page", str(page)]):
        assert main([str(lesson), *flags]) == 1
        assert report in capsys.readouterr().out
        assert main([str(lesson), *flags, "--without", "may_commit"]) == 0
        assert report in capsys.readouterr().out
    assert "My lesson" in page.read_text(encoding="utf-8")


EVERY_FORM = (
    "servers a b c; given a b c log 1:x; start; timeout a; deliver until a leads; deliver; remember; "
    "disconnect b c; reconnect; disconnect a from b; go back; write y to a; deliver; "
    "expect a has 1:x; expect a has committed 1:x; expect a b have the same log"
)
WITH_HASHES = (
    "servers a; timeout a; deliver; write # to a; write #1 as p1 to a; write #2 to a; "
    "deliver until #2 is committed; read from a; add #b at a; deliver; disconnect a #b; timeout #b; "
    "expect # is committed; expect a answers #2; expect a lacks #3; expect a has not committed #3; "
    "expect a has 1:#; expect a #b have the same log"
)


@pytest.mark.parametrize("script", [EVERY_FORM, WITH_HASHES], ids=["every form", "# in values and names"])
@pytest.mark.parametrize("comment", ["  # a comment", " #comment # b", "\t#", "\n    # on its own line"])
def test_a_comment_changes_nothing(
    script: str, comment: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    lines, outputs = script.split("; "), []
    for ending in ("", comment):
        text = "My lesson\n\nText keeps its # sign.\n\n" + "".join(f"    {line}{ending}\n" for line in lines)
        (lesson := tmp_path / "mine.txt").write_text(f"{text}\n    {ending}\n")
        assert main([str(lesson)]) == 0
        prompt = Prompt(Node, PLAIN)
        typed = "\n".join(line + ending for line in lines if not line.startswith("expect "))
        outputs.append((capsys.readouterr().out, "".join(map(prompt.run, typed.splitlines()))))
    assert outputs[0] == outputs[1]
    assert "Text keeps its # sign." in outputs[0][0]
    assert all(f" {line.removeprefix('expect ')}\n" in outputs[0][0] for line in lines)


def test_lines_with_only_a_comment_count_in_the_line_number() -> None:
    with pytest.raises(LessonError, match="line 5: `wakeup a` is not a command"):
        parse("mine", "My lesson\n\n    # first\n    servers a\n    wakeup a  # a typo\n")


def test_a_failed_expectation_counts_if_the_reader_stops_early(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lesson = tmp_path / "mine.txt"
    lesson.write_text("Mine\n\n    servers a\n    expect a leads\n\n    timeout a\n")
    monkeypatch.setattr("sys.stdin", io.StringIO())
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("rusd.teaching.learn.command.read_key", lambda: "q")
    assert main([str(lesson), "--step"]) == 1


def test_colours_are_for_terminals_that_want_them() -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    assert has_colours(Terminal(), {"TERM": "xterm"})
    assert not has_colours(Terminal(), {"TERM": "xterm", "NO_COLOR": "1"})
    assert not has_colours(Terminal(), {"TERM": "dumb"})
    assert not has_colours(io.StringIO(), {"TERM": "xterm"})


def test_with_step_it_waits_for_keys() -> None:
    """On a terminal, each key shows the next step, and q ends the lesson."""
    ours, theirs = pty.openpty()
    environment = {**os.environ, "TERM": "xterm", "PYTHONPATH": str(ROOT)}
    environment.pop("NO_COLOR", None)
    command = [sys.executable, "-m", "rusd", "learn", "election", "--step"]
    with started(command, stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as process:
        os.close(theirs)
        output = _read_until(ours, b"or q to stop")
        assert b"\x1b[" in output
        assert b"leads term 1" not in output
        os.write(ours, b" ")
        assert b"leads term 1" in _read_until(ours, b"or q to stop")
        os.write(ours, b"q")
        assert process.wait(DEADLINE) == 0
        os.close(ours)


def _read_until(terminal: int, text: bytes) -> bytes:
    output = b""
    while text not in output:
        assert select.select([terminal], [], [], DEADLINE)[0], output
        output += os.read(terminal, 4096)
    return output


# -- the prompt -----------------------------------------------------------------------------------


def test_the_prompt_shows_the_messages_in_flight() -> None:
    prompt = Prompt(Node, PLAIN)
    assert "2  a → c  vote request for term 1" in prompt.run("timeout a")
    assert "in flight" not in prompt.run("deliver")


def test_the_prompt_undoes_commands() -> None:
    prompt = Prompt(Node, PLAIN)
    assert "no command" in prompt.run("undo")
    before = prompt.run("timeout a").splitlines()
    prompt.run("deliver")
    assert prompt.run("undo").splitlines()[-len(before) :] == before


def test_a_command_that_fails_at_the_prompt_changes_nothing() -> None:
    prompt = Prompt(Node, PLAIN)
    prompt.run("timeout a")
    before = prompt.run("reconnect")
    assert "not true that b leads" in prompt.run("deliver until b leads")
    assert prompt.run("reconnect") == before


def test_the_prompt_goes_back_to_a_remembered_state() -> None:
    prompt = Prompt(Node, PLAIN)
    assert "use `remember` first" in prompt.run("go back")
    prompt.run("timeout a")
    before = prompt.run("remember")
    prompt.run("deliver")
    assert prompt.run("go back") == before
    assert "Undid `timeout a`" in prompt.run("undo")


@pytest.mark.parametrize(
    ("line", "output"),
    [
        ("write x", "Try something like `write x to c`"),
        ("kill a", "Try something like `crash c`\n"),
        ("cut off a", "`disconnect a from b c`, `disconnect b c`"),
        ("write 123456789 to a", "at most 8"),
        ("deliver until a leeds", "`c leads`"),
        ("crash z", "the servers are a, b and c"),
        ("servers 1", "`servers a b c`"),
        ("help", "undo"),
        ("help conditions", "SERVER leads"),
        ("", ""),
    ],
)
def test_the_prompt_helps(line: str, output: str) -> None:
    prompt = Prompt(Node, PLAIN)
    assert output in prompt.run(line)
    assert not prompt.is_over


def test_the_prompt_says_why_a_candidate_becomes_a_follower() -> None:
    prompt = Prompt(Node, PLAIN, ["timeout a", "timeout b", "timeout c"])
    assert prompt.run("deliver").count("figure 2 keeps it a candidate") == 3


def test_a_saved_game_is_a_lesson(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "my game.txt"
    prompt = Prompt(Node, PLAIN)
    for line in ("timeout b", "undo", "timeout a", f"save {file}", "deliver", "crush a", "write x to a"):
        prompt.run(line)
    assert "Saved" in prompt.run(f"save {file}")
    assert main([str(file)]) == 0
    output = capsys.readouterr().out
    assert [line for line in output.splitlines() if line.startswith(">")] == [
        "> servers a b c",
        "> timeout a",
        "> deliver",
        "> write x to a",
    ]
    assert "✓ a leads term 1" in output
    assert main([str(file), "--without"]) == 2
    assert main([str(file), "--without", "may_commit"]) == 0


def test_a_saved_game_keeps_its_broken_rule(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "game.txt"
    prompt = Prompt(VotesTwice, PLAIN, lessons()["election"].first_commands)
    assert "--without`" in prompt.run(f"save {file}")
    assert main([str(file), "--without"]) == 0
    assert "✓ a promise is broken" in capsys.readouterr().out
    for broken in all_mutants().values():
        assert parse("game", Prompt(broken, PLAIN).script).rule.broken is broken


def test_saving_a_game_replaces_no_other_file(tmp_path: Path) -> None:
    file = tmp_path / "mine.txt"
    file.write_text("mine")
    prompt = Prompt(Node, PLAIN)
    assert "already exists" in " ".join(prompt.run(f"save {file}").split())
    assert file.read_text() == "mine"
    assert "not saved" in prompt.run(f"save {tmp_path}/missing/game.txt")
    assert "`save game.txt`" in prompt.run("save")


def test_quit_exits_the_prompt() -> None:
    prompt = Prompt(CommitsOldTerms, PLAIN)
    assert "earlier terms" in prompt.welcome()
    prompt.run("quit")
    assert prompt.is_over


def test_commands_can_come_from_a_pipe(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("timeout a\ndeliver\n"))
    assert main(["--new"]) == 0
    assert "becomes leader of term 1" in capsys.readouterr().out


def test_the_prompt_can_start_in_the_middle_of_a_lesson(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("deliver until x is committed\n"))
    assert main(["figure-8", "--new"]) == 0
    output = capsys.readouterr().out
    assert "a  leader       4  a     [1:·]  2:·   2:x   4:·" in output
    assert "a  leader       4  a     [1:·] [2:·] [2:x] [4:·]" in output


@pytest.mark.parametrize("owner", ["Transfer", "Node", "Elections"])
def test_a_lessons_method_is_found_in_the_chapter_that_defines_it(owner, tmp_path, capsys):
    script = tmp_path / "mine.txt"
    script.write_text(OWN.replace("Elections.may_vote_for", f"{owner}._hand_over_if_ready"))
    assert main([str(script)]) == 0
    assert "Transfer._hand_over_if_ready in rusd/raft/transfer.py" in capsys.readouterr().out


@pytest.mark.parametrize("method", ["Bogus.may_commit", ".may_commit", "Node.slice", "Log.may_commit"])
def test_a_lesson_with_an_unknown_method_is_refused(method, tmp_path, capsys):
    script = tmp_path / "mine.txt"
    script.write_text(OWN.replace("Elections.may_vote_for", method))
    assert main([str(script)]) == 2
    assert f"has no method {method}" in capsys.readouterr().err


HEADER = "Mine\n\nRule: r\nSource: §5\nMethod: Elections.may_vote_for\nMutant: VotesTwice\n\n"
OWN = HEADER + "Text.\n\n    servers a b c\n    timeout a\n    deliver\n\n    expect a leads\n"
AS_SAVED: dict[str, Callable[[str], bytes]] = {
    "tab": lambda text: text.replace("    ", "\t").encode(),
    "two spaces": lambda text: text.replace("    ", "  ").encode(),
    "no-break spaces": lambda text: text.replace("    ", "\xa0\xa0").encode(),
    "uneven": lambda text: text.replace("    timeout", " timeout").encode(),
    "tab between words": lambda text: text.replace("expect ", "expect\t").encode(),
    "no empty lines": lambda text: text.replace("\n\n", "\n").encode(),
    "all indented": lambda text: textwrap.indent(text, "    ").encode(),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "BOM": lambda text: text.encode("utf-8-sig"),
    "UTF-16": lambda text: text.encode("utf-16"),
}


@pytest.mark.parametrize("form", AS_SAVED)
def test_a_lesson_runs_however_it_is_indented_and_saved(
    form: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "mine.txt"
    path.write_bytes(AS_SAVED[form](OWN))
    assert main([str(path)]) == 0
    output = capsys.readouterr().out
    assert output.startswith("Mine\n")
    assert "✓ a leads" in output

    path.write_bytes(AS_SAVED[form](OWN.replace("a leads", "b leads")))
    assert main([str(path)]) == 1


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("", "has no commands to run"),
        ("Only text.\n", "has no commands to run"),
        ("    servers a a\n", "line 8: each server needs its own name"),
        ("Text.\n== Without the rule ==\n\n    servers a\n", "has no commands to run"),
        ("servers a\ntimeout a\n", "line 8: `servers a` is a command, so indent it"),
        ("    servers a\n\nText.\nexpect a leads\n", "line 11: `expect a leads` is a command, so indent it"),
    ],
)
def test_a_lesson_whose_commands_would_not_run_is_rejected(
    body: str, message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "mine.txt").write_text(HEADER + body, encoding="utf-8")

    assert main([str(tmp_path / "mine.txt")]) == 2
    assert message in " ".join(capsys.readouterr().err.split())


def test_a_terminal_needs_no_readline(monkeypatch, capsys) -> None:
    class Typed(io.StringIO):
        def isatty(self) -> bool:
            return True

    monkeypatch.setitem(sys.modules, "readline", None)
    monkeypatch.setattr(sys, "stdin", Typed())
    assert main(["--new"]) == 0
    assert "> " in capsys.readouterr().out

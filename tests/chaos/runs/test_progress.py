"""The progress output during a run, on a terminal and elsewhere."""

import sys

import pytest

from chaos.runs.progress import Progress


def test_a_file_gets_a_line_now_and_then(capsys: pytest.CaptureFixture[str]) -> None:
    now = 0.0
    progress = Progress(clock=lambda: now)
    progress.begin("running", 60)
    with progress.fault("kill"):
        for now in (1.0, 5.0, 6.0):  # noqa: B007 - the clock reads it
            progress.draw("9 requests")
    now = 10.0
    progress.draw()
    assert capsys.readouterr().out == "  running 5 of 60 s, fault: kill, 9 requests\n  running 10 of 60 s\n"


def test_untrusted_text_cannot_control_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    Progress().say("\x1b[1;31mred\x1b[0m\tä\x1b]0;title\x07\x1b[2J\x9bA\u202e\rPASS\r\nnext\r")
    assert capsys.readouterr().out == "red\tä" + r"\x1b]0;title\x07\x1b[2J\x9bA\u202e\rPASS" + "\nnext\n"


def test_a_terminal_gets_one_line_that_makes_way_for_others(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "25")
    progress = Progress(clock=lambda: 0.0)
    progress.begin("running")
    with progress.fault("kill"):
        progress.draw("more than fits")
    progress.say("hello")
    assert capsys.readouterr().out.split("\r\x1b[K") == [
        "",
        "running 0 s",
        "running 0 s, fault: kill",
        "hello\n",
    ]

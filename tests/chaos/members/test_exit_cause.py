"""The cause of a member's exit is extracted from its log, in full and without unrelated lines."""

import json

import pytest

from chaos.members.exit_cause import find_cause

LONG = "the segment is damaged; " * 40


def record(level: str, msg: str, **fields: object) -> str:
    return json.dumps({"level": level, "ts": "14:40:00", "caller": "a.go:1", "msg": msg, **fields}) + "\n"


INFO_LINES = record("info", "starting") * 20
STACKS = "\n\ngoroutine 1 [running]:\n" + "main.main()\n\t/main.go:1\n" * 20


@pytest.mark.parametrize(
    ("log", "cause"),
    [
        (INFO_LINES + record("fatal", "failed", error=LONG) + INFO_LINES, f"failed: {LONG}"),
        (record("panic", "lost", index=7, stacktrace="…") + f"panic: lost{STACKS}", "lost (index=7)"),
        (f"{INFO_LINES}panic: nil pointer\n[signal SIGSEGV]{STACKS}", "panic: nil pointer\n[signal SIGSEGV]"),
        (f"{INFO_LINES}Traceback:\n  x = y\nNameError: y\n{INFO_LINES}", "Traceback:\n  x = y\nNameError: y"),
        ("flag provided but not defined: -x\n" + "help\n" * 99, "flag provided but not defined: -x"),
        (record("error", "no space") + INFO_LINES, "the last error in its log is: no space"),
        (INFO_LINES, "its log has no error, and ends with: starting"),
        ('17\n{"level": []}\n{"cut', '17\n{"level": []}\n{"cut'),
        ("", "its log is empty"),
        ("line\n" * 16, "… (earlier lines are left out)" + "\nline" * 15),
        ("panic: x" + "\nline" * 15, "panic: x" + "\nline" * 14 + "\n…"),
    ],
    ids=["fatal", "panic", "Go", "Python", "flag", "error", "routine", "odd", "empty", "long", "long panic"],
)
def test_the_cause_is_found(log: str, cause: str) -> None:
    assert find_cause(log) == cause

"""The cause of a member's end is found in its log, whole and without the routine lines."""

from __future__ import annotations

import json

import pytest

from chaos.members.exit_cause import find_cause

LONG = "the segment is damaged; " * 40


def record(level: str, msg: str, **fields: object) -> str:
    return json.dumps({"level": level, "ts": "14:40:00", "caller": "a.go:1", "msg": msg, **fields}) + "\n"


ROUTINE = record("info", "starting") * 20
STACKS = "\n\ngoroutine 1 [running]:\n" + "main.main()\n\t/main.go:1\n" * 20


@pytest.mark.parametrize(
    ("log", "cause"),
    [
        (ROUTINE + record("fatal", "failed", error=LONG) + ROUTINE, f"failed: {LONG}"),
        (record("panic", "lost", index=7, stacktrace="…") + f"panic: lost{STACKS}", "lost (index=7)"),
        (f"{ROUTINE}panic: nil pointer\n[signal SIGSEGV]{STACKS}", "panic: nil pointer\n[signal SIGSEGV]"),
        (f"{ROUTINE}Traceback:\n  x = y\nNameError: y\n{ROUTINE}", "Traceback:\n  x = y\nNameError: y"),
        ("flag provided but not defined: -x\n" + "help\n" * 99, "flag provided but not defined: -x"),
        (record("error", "no space") + ROUTINE, "the last error in its log is: no space"),
        (ROUTINE, "its log has no error, and ends with: starting"),
        ('17\n{"level": []}\n{"cut', '17\n{"level": []}\n{"cut'),
        ("", "its log is empty"),
    ],
    ids=["fatal", "panic", "Go", "Python", "flag", "error", "routine", "odd", "empty"],
)
def test_the_cause_is_found(log: str, cause: str) -> None:
    assert find_cause(log) == cause

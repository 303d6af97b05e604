"""Find out from a member's log why it exited."""

import itertools
import json
from typing import Any

from rusd.base.words import last_lines
from rusd.testing.process import UNKNOWN_FLAG

MAX_LINES = 15
_FATAL_LEVELS = ("fatal", "panic", "dpanic")
_GO_CRASHES = ("panic: ", "fatal error: ")
_NOT_CAUSES = ("level", "ts", "caller", "logger", "stacktrace", "msg", "error")


def find_cause(log: str) -> str:
    """Extract the full error from one process's ``log``, without timestamps or unrelated lines.

    If the log has no error, report its last line.
    """
    records, others = [], []
    for line in log.split("\n"):
        if record := _parse(line):
            records.append(record)
        else:
            others.append(line.rstrip())
    if fatal := [record for record in records if record["level"] in _FATAL_LEVELS]:
        return _describe(fatal[-1])
    for index, line in enumerate(others):
        if line.startswith(UNKNOWN_FLAG):  # a long usage message follows
            return line
        if line.startswith(_GO_CRASHES):  # the stacks follow after an empty line
            crash = list(itertools.takewhile(bool, others[index:]))
            return "\n".join(crash[:MAX_LINES] + ["…"] * (len(crash) > MAX_LINES))
    if text := [line for line in others if line]:  # such as a Python traceback
        return "\n".join(last_lines(text, MAX_LINES))
    if errors := [record for record in records if record["level"] == "error"]:
        return f"the last error in its log is: {_describe(errors[-1])}"
    return f"its log has no error, and ends with: {records[-1]['msg']}" if records else "its log is empty"


def _parse(line: str) -> dict[str, Any] | None:
    try:
        record = json.loads(line)
    except ValueError, RecursionError:
        return None
    return record if isinstance(record, dict) and {"level", "msg"} <= record.keys() else None


def _describe(record: dict[str, Any]) -> str:
    text = ": ".join(str(record[name]) for name in ("msg", "error") if name in record)
    fields = ", ".join(f"{name}={value}" for name, value in record.items() if name not in _NOT_CAUSES)
    return f"{text} ({fields})" if fields else text

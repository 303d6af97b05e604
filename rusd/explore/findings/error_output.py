"""Chooses the error output that a trace shows, because it often names the faulty line.  Sans-IO."""

import re

from rusd.base.words import cut
from rusd.explore.history import History, Printed

_MAX_LINES = 24
_LINES_AT_EACH_END = 9
"""How much of a long stack is kept.  Python puts the innermost call last, and most languages first."""
_MAX_CHARACTERS = 300
_CRASH = re.compile(r"Exception in thread |Traceback \(most recent|panic: |thread '.*panicked|.*\n\s+at \S")
_MESSAGE = re.compile(r"^.*\S.*(?:\n[ \t].*)*", re.MULTILINE)  # a line, and the indented ones after it
_STANDARD_FRAMES = re.compile(r'(?:\n  File ".*/lib/python3[.\d]*/(?!\w+-packages/).*(?:\n    .*)*)+')
_NUMBER = re.compile(r"[\da-f-]{8,}|\d+")


def errors_after_fault(history: History) -> dict[str, list[str]]:
    """Return the end of what each program wrote to stderr after the first fault.

    A stack trace counts wherever it was written, because an actor's streams are merged.
    """
    if not history.faults:
        return {}
    printed = list(history.of(Printed))
    later = list(history.of(Printed, history.records.index(history.faults[0])))
    earlier, found = printed[: len(printed) - len(later)], {}
    for name in sorted({each.actor for each in later}):
        parts = [[each for each in part if each.actor == name] for part in (earlier, later)]
        errors = _new_messages(*("".join(each.errors for each in part) for part in parts))
        output = _new_messages(*("\n".join(line for each in part for line in each.lines) for part in parts))
        if messages := output if _has_crash(output) and not _has_crash(errors) else errors:
            found[name] = _end_of(messages)
    return found


def _new_messages(before: str, after: str) -> list[str]:
    """Return the messages in ``after`` without repetitions, so that a periodic log line hides nothing."""
    usual = {_NUMBER.sub("", each) for each in _MESSAGE.findall(before)}
    first: dict[str, str] = {}
    for message in _MESSAGE.findall(after):
        first.setdefault(_NUMBER.sub("", message), message)
    return [message for shape, message in first.items() if shape not in usual]


def _has_crash(messages: list[str]) -> bool:
    return any(map(_CRASH.match, messages))


def _end_of(messages: list[str]) -> list[str]:
    """Return the last lines, or if there are too many, those from the last stack trace."""
    lines: list[str] = []
    crashes = []
    for message in messages:
        is_long = message.count("\n") > 2 * _LINES_AT_EACH_END
        text = _STANDARD_FRAMES.sub("\n  …", message) if is_long else message
        own = [cut(line, _MAX_CHARACTERS) for line in text.splitlines() if line.strip(" ^~")]
        if len(own) > 2 * _LINES_AT_EACH_END + 1:
            own[_LINES_AT_EACH_END:-_LINES_AT_EACH_END] = ["  …"]
        if _CRASH.match(message):
            crashes.append(len(lines))
        lines += own
    start = max(crashes, default=len(lines) - _MAX_LINES) if len(lines) > _MAX_LINES else 0
    end = start + _MAX_LINES
    return ["…"] * (start > 0) + lines[start:end] + ["…"] * (end < len(lines))

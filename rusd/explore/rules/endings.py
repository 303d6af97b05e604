"""The rules for an actor that exits with an error: ``assertion``, ``error`` and ``bad-error-path``."""

import re

from rusd.explore.history import Call, End, History
from rusd.explore.rules.failure import Failure

PROGRAMMING_ERRORS = (NameError, TypeError, AttributeError)
"""Exceptions that indicate a bug, because no program raises them deliberately to give up."""

_PYTHON = re.compile(r"(NameError|UnboundLocalError|TypeError|AttributeError): ")
_FATAL = re.compile(
    r"panic: (runtime error: |assignment to entry in nil map|(close of|send on) (closed|nil) channel)"  # Go
    r"|fatal error: (concurrent map|sync: )"
    r'|Exception in thread "main" java\.lang\.(NullPointer|ClassCast|\w*IndexOutOfBounds)Exception'
    r"|.*\((NoMethodError|NameError)\)$"  # Ruby
)
# Node's fetch also throws TypeError for network errors.
_NODE = re.compile(r"(TypeError|ReferenceError): (?!fetch failed|terminated)")
_RUST = re.compile(r"called `Option::unwrap\(\)` on a `None` value|index out of bounds: ")
_SHELL = re.compile(r".*: (command )?not found$")
_SIGNALS = {11: "a segmentation fault", 8: "an arithmetic error", 7: "a bus error"}
_LAST_LINES = 3
"""How close to the end of the output a crash report of Node, Rust or a shell must be.

A runtime may print a hint after its report.
"""

_SIGNAL_BASE_STATUS = 128
"""A shell exits with this status plus the number of the signal that killed its command."""
_RUST_PANIC_STATUS = 101
"""A Rust program exits with this status when its main thread panics."""
_NOT_FOUND_STATUS = 127
"""A shell exits with this status when it can't find a command."""


def programming_error(status: int, lines: list[str]) -> str:
    """Return the output line showing that a command crashed because of a programming error, or "".

    Only a runtime's own crash report counts, because a program may log an exception that it handled.
    ``status`` is the exit status, which is negative for a signal.
    """
    if found := _SIGNALS.get(-status) or _SIGNALS.get(status - _SIGNAL_BASE_STATUS):
        return found
    last = lines[-_LAST_LINES:]
    candidates = [
        *(
            line
            for line in lines[-1:]
            if _PYTHON.match(line) and "Traceback (most recent call last):" in lines
        ),
        *filter(_FATAL.match, lines),
        *(filter(_NODE.match, lines) if any(line.startswith("Node.js v") for line in last) else ()),
        *(filter(_RUST.match, last) if status == _RUST_PANIC_STATUS else ()),
        *(filter(_SHELL.match, last) if status == _NOT_FOUND_STATUS else ()),
    ]
    return candidates[-1] if candidates else ""


def judge_end(history: History, end: End) -> Failure | None:
    """Return the failure that an actor's exit represents, or None if the exit is acceptable in this run."""
    name = end.actor
    if end.how == "asserted":
        return Failure("assertion", end.summary, end.details, end.location, name, end.summary)
    if end.how != "failed":
        return None
    if not history.faults:
        if end.is_restarted:  # a service that has not connected yet
            return None
        headline = f"{name} fails without any fault: {end.summary}"
        # Users' baselines contain this text, so never reword it.
        entry = f"{name} fails without any fault: {end.summary}"  # frozen text
        return Failure("error", headline, end.details, end.location, name, end.summary, baseline_text=entry)
    if end.tests or _only_sends_requests(history, name):  # it got etcd's error indirectly
        return None
    what = end.bug or end.summary
    location = end.location or re.sub(r"0x[0-9a-f]+|\d+", "", what)
    if not _has_reason_to_give_up(history, name):
        headline = f"{name} fails although the fault only hit another actor: {what}"
        return Failure("bad-error-path", headline, end.details, location, name, what, is_warning=True)
    if end.bug:
        headline = f"{name} crashes with a programming error after a fault: {what}"
        return Failure("bad-error-path", headline, end.details, location, name, what)
    return None


def _has_reason_to_give_up(history: History, name: str) -> bool:
    """Return whether a fault affected this actor, or another actor that it may depend on gave up."""
    if any(name in fault.victims for fault in history.faults):
        return True
    return any(other.actor != name and other.how in ("failed", "killed") for other in history.of(End))


def _only_sends_requests(history: History, name: str) -> bool:
    """Return whether a program runs alongside a service, never called etcd, and was not a fault's target."""
    return (
        any(service != name for service in history.services)
        and not any(fault.actor == name for fault in history.faults)
        and not any(call.actor == name for call in history.of(Call))
    )

"""Extracts the learner's frames from the stack dump that a Go or Rust program prints when it exits."""

import os
import re
import signal
from contextlib import suppress

import attrs

from rusd.teaching.course.loading import Frame

_SHOWN_FRAMES = 6


@attrs.frozen
class Stack:
    """The format of the stack dumps that one language's programs print to standard error.

    The signal ``request`` makes a program dump its stack and exit.  ``dump`` matches the start of the dump,
    and ``frame`` matches one frame, innermost first.  ``support`` lists the course's own files, which are
    skipped.
    """

    request: signal.Signals
    dump: re.Pattern[str]
    frame: re.Pattern[str]
    support: tuple[str, ...]

    def stack_trace(self, printed: bytes, folder: str) -> list[Frame]:
        """Return the stack frames in files under ``folder``, innermost last."""
        text, folder = printed.decode(errors="replace"), os.path.realpath(folder)
        found = self.dump.search(text)
        for thread in text[found.end() :].split("\n\n") if found else ():
            frames = []
            for frame in self.frame.finditer(thread):
                path = os.path.realpath(os.path.join(folder, frame["file"]))
                name = os.path.relpath(path, folder)
                # The paths of the C library are relative too, but there are no such files.
                if not name.startswith("..") and name not in self.support and os.path.isfile(path):
                    line = int(frame["line"])
                    frames.append(Frame.of(name, line, frame["function"], _code(path, line)))
            if frames:
                return frames[:_SHOWN_FRAMES][::-1]
        return []

    def before(self, printed: bytes) -> list[str]:
        """Return the lines that a program printed before its stack dump."""
        return self.dump.split(printed.decode(errors="replace"), 1)[0].rstrip().splitlines()


def _code(path: str, line: int) -> str:
    with suppress(OSError, IndexError), open(path, encoding="utf-8", errors="replace") as file:
        return file.readlines()[line - 1].strip()[:200]
    return ""


# Go's runtime prints the stacks on SIGQUIT, so course.go needs no code for that.
_GO = Stack(
    signal.SIGQUIT,
    re.compile(r"^(?:goroutine \d+ .*|runtime stack):$", re.MULTILINE),
    re.compile(r"^(?:main\.)?(?P<function>\S+)\(.*\)\n\t(?P<file>.+):(?P<line>\d+)(?: |$)", re.MULTILINE),
    ("course.go",),
)
_RUST = Stack(
    signal.SIGTERM,
    re.compile(r"The stack of this call:$", re.MULTILINE),
    re.compile(r"(?P<function>\S+)\n +at (?P<file>.+?):(?P<line>\d+)(?::\d+)?$", re.MULTILINE),
    ("course.rs", "json.rs"),
)


def stack_of(folder: str) -> Stack | None:
    """Return the stack format for the skeleton in ``folder``, or None unless exactly one language matches."""
    found = [each for each in (_GO, _RUST) if os.path.exists(os.path.join(folder, each.support[0]))]
    return found[0] if len(found) == 1 else None

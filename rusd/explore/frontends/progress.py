"""Tells the user how far an exploration is."""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, Any, Self

from rusd.base.printable import printable
from rusd.explore.options import ProgramError

if TYPE_CHECKING:
    from rusd.explore.findings.story import Finding
    from rusd.explore.runs.outcome import Outcome

_SAVE_CURSOR, _RESTORE_CURSOR, _ERASE_REST = "\x1b7", "\x1b8", "\x1b[K"
_NO_WRAP, _WRAP = "\x1b[?7l", "\x1b[?7h"

_LONG_SECONDS = 20
_SLEEPY = 0.5
"""Runs that use less of a core than this mostly sleep."""


class Progress:
    """Keeps a note on ``stream`` if that is a terminal, and erases it at the end of the ``with`` block.

    The note stands after the cursor, so that it doesn't disturb the line that pytest is writing.

    With ``writes_lines``, there are also lines that stay: the estimate, each finding, and without a terminal
    the note after each ``interval`` seconds.  ``jobs`` runs are made at once, or as many as fit if that is 0.
    """

    def __init__(
        self, stream: Any, *, writes_lines: bool = False, jobs: int = 1, interval: float = 10.0
    ) -> None:
        self._stream = stream
        self._is_terminal = stream is not None and stream.isatty() and os.environ.get("TERM") != "dumb"
        self._writes_lines = writes_lines
        self._jobs = jobs
        self._interval = interval
        self._process = os.getpid()
        self._began = self._written_at = time.monotonic()
        self._note = ""
        self._shown: set[str] = set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.erase()

    def erase(self) -> None:
        """Erase the note, before other output."""
        self._replace_note("")

    def show(self, text: str) -> None:
        """Replace the note."""
        if os.getpid() != self._process:  # a worker of --jobs
            return
        if self._is_terminal:
            self._replace_note(f" exploring: {printable(text)}")
        elif time.monotonic() - self._written_at >= self._interval:
            self._say(f"exploring: {text} (after {time.monotonic() - self._began:.0f} s)")

    def estimate(self, first: Outcome, runs: int, budget: float | None) -> None:
        """Say how long the search will take, and what would shorten it."""
        seconds = runs * first.seconds / (self._jobs or os.cpu_count() or 1)
        text = (
            f"The first run took {first.seconds:.2g} s."
            if first.seconds < 10
            else f"The first run took {first.seconds:.0f} s."
        )
        if budget is not None and (seconds > budget or first.has_services):
            text += f" The search will stop after {duration(budget)}; --duration sets that."
        else:
            text += f" The search will take about {duration(seconds)}, for up to {runs} runs."
        options = first.options
        is_sleepy = first.cpu_seconds < _SLEEPY * first.seconds
        ways = (
            self._jobs == 1
            and not options.port
            and (is_sleepy or (os.cpu_count() or 1) > 1)
            and "--jobs auto",
            options.depth > 1 and "--depth 1",
            budget is None and "--duration 1m",
            len(options.faults) > 1 and "fewer --faults",
        )
        if (seconds > _LONG_SECONDS or first.has_services) and (advice := [way for way in ways if way]):
            text += f" To shorten it: {', '.join(advice)}."
        self._say(text)

    def found(self, finding: Finding) -> None:
        """Name a finding at once, because its story comes only at the end."""
        what = f"{'Warning, ' * finding.is_warning}{finding.kind}: {finding.headline}"
        self._say(f"found after {time.monotonic() - self._began:.0f} s: {what}")

    def explain(self, error: ProgramError, start: str = "") -> None:
        """Show the output of a program that can't start, and then the error.  Each is shown only once."""
        if os.getpid() != self._process or error.headline in self._shown:
            return
        if (output := "\n".join(error.output)) not in self._shown:
            for line in error.output:
                self._say(line)
        self._shown |= {output, error.headline}
        self._say(f"{start}{error.headline}. {error.advice}".rstrip())

    def _say(self, text: str) -> None:
        if self._writes_lines:
            self._replace_note("")
            self._written_at = time.monotonic()
            self._write(f"{printable(text)}\n")

    def _replace_note(self, text: str) -> None:
        if self._is_terminal and text != self._note:
            self._note = text
            self._write(f"{_SAVE_CURSOR}{_NO_WRAP}{_ERASE_REST}{text}{_WRAP}{_RESTORE_CURSOR}")

    def _write(self, text: str) -> None:
        try:
            self._stream.write(text)
            self._stream.flush()
        except OSError:  # the reader has gone, which is no reason to end the search
            self._writes_lines = self._is_terminal = False


def duration(seconds: float) -> str:
    """Return for example "40 s" or "3 min"."""
    return f"{max(1, round(seconds))} s" if seconds < 120 else f"{seconds / 60:.0f} min"

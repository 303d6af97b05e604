"""The messages that a run prints while it lasts.

A terminal gets one line at the bottom that keeps changing.  Files and pipes get a line now and then.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from typing import TextIO

import trio

from rusd.base.printable import printable

DRAW_SECONDS = 0.2
BAR_CHARACTERS = 20
_ERASE_LINE = "\r\x1b[K"
_COLOURS = re.compile(r"\x1b\[[0-9;:]*m")


class Progress:
    """Shows the phase of a run and its current faults.  All other output must pass through :meth:`say`.

    Without a terminal, there are at least ``line_seconds`` between two lines, and more in a long run.
    ``label`` begins each of them.
    """

    def __init__(self, *, line_seconds: float = 5.0, clock: Callable[[], float] = time.monotonic) -> None:
        self.label = ""
        self._line_seconds = line_seconds
        self._clock = clock
        self.is_terminal = sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
        self._phase = ""
        self._seconds = 0.0
        self._began = self._last_line = clock()
        self._faults: list[str] = []
        self._is_drawn = False

    def begin(self, phase: str, seconds: float = 0.0) -> None:
        """Enter the next phase.  ``seconds`` is its length, if that is known."""
        self._phase, self._seconds, self._began = phase, seconds, self._clock()
        if self.is_terminal:
            self.draw()

    @contextlib.contextmanager
    def fault(self, name: str) -> Iterator[None]:
        """Show a fault for the time of the ``with`` block."""
        self._faults.append(name)
        try:
            yield
        finally:
            self._faults.remove(name)

    async def follow(self, detail: Callable[[], str]) -> None:
        """Keep the display up to date until cancelled.  ``detail`` returns the latest figures."""
        while True:
            await trio.sleep(DRAW_SECONDS)
            self.draw(detail())

    def draw(self, detail: str = "") -> None:
        """Show the current state, if it is time for that."""
        now = self._clock()
        elapsed = now - self._began
        times = f"{elapsed:.0f} of {self._seconds:g} s" if self._seconds else f"{elapsed:.0f} s"
        faults = f"fault: {' and '.join(self._faults)}" if self._faults else ""
        text = self.label + ", ".join(filter(None, (f"{self._phase} {times}", faults, detail)))
        if self.is_terminal:
            width = shutil.get_terminal_size().columns - 1  # a line that wraps could not be erased
            if self._seconds and width >= 79:
                done = round(BAR_CHARACTERS * min(1.0, elapsed / self._seconds))
                text = f"{'━' * done:·<{BAR_CHARACTERS}} {text}"
            _write(sys.stdout, _ERASE_LINE + text[:width])
            self._is_drawn = True
        elif now - self._last_line >= max(self._line_seconds, elapsed / 10):
            self._last_line = now
            self.say(f"  {text}")

    def say(self, line: str, *, is_error: bool = False) -> None:
        """Print a line that stays, on standard output or standard error.

        It may come from a member or from the user's command.  So colours are removed, and other characters
        that a terminal would obey are escaped, except for newlines and tabs.
        """
        self.erase()
        plain = _COLOURS.sub("", line + "\n").replace("\r\n", "\n")
        text = re.sub(r"[^\n\t]+", lambda part: printable(part[0]), plain)
        _write(sys.stderr if is_error else sys.stdout, text)

    def erase(self) -> None:
        """Remove the changing line from the terminal."""
        if self._is_drawn:
            _write(sys.stdout, _ERASE_LINE)
            self._is_drawn = False


class Silent(Progress):
    """Shows no phases.  This is for runs that happen side by side."""

    def draw(self, detail: str = "") -> None:
        """Do nothing."""


def _write(file: TextIO, text: str) -> None:
    encoding = file.encoding or "utf-8"
    if "utf" not in encoding.lower():
        text = text.replace("✓", "+").replace("✗", "x")  # or both would become the sign for "not reached"
    try:
        file.write(text.encode(encoding, errors="replace").decode(encoding))
        file.flush()
    except OSError:
        # As in `rusd chaos | head -1`, or if the terminal is closed.  The run must be able to go on or to
        # clean up, and Python's flush at exit must not fail either.
        with open(os.devnull, "w") as nowhere:
            os.dup2(nowhere.fileno(), file.fileno())

"""Progress output during a run.

A terminal gets a status line that is updated in place.  Files and pipes get an occasional new line.
"""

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
    """Shows a run's phase and active faults.  All other output must go through :meth:`say`.

    Without a terminal, progress lines are at least ``line_seconds`` apart, and further apart in a long run.
    Each line starts with ``label``.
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
        """Show a fault as active for the duration of the ``with`` block."""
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
        """Redraw the status line or, without a terminal, print a progress line if one is due."""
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
        """Print a permanent line to standard output or standard error.

        The text may come from a member or the user's command, so colours are removed, and control characters
        other than newlines and tabs are escaped.
        """
        self.erase()
        plain = _COLOURS.sub("", line + "\n").replace("\r\n", "\n")
        text = re.sub(r"[^\n\t]+", lambda part: printable(part[0]), plain)
        _write(sys.stderr if is_error else sys.stdout, text)

    def erase(self) -> None:
        """Erase the status line from the terminal."""
        if self._is_drawn:
            _write(sys.stdout, _ERASE_LINE)
            self._is_drawn = False


class Silent(Progress):
    """A progress display without a status line, for runs that execute concurrently."""

    def draw(self, detail: str = "") -> None:
        """Do nothing."""


def _write(file: TextIO, text: str) -> None:
    encoding = file.encoding or "utf-8"
    if "utf" not in encoding.lower():
        text = text.replace("✓", "+").replace("✗", "x")  # or both would become "?", meaning "not reached"
    try:
        file.write(text.encode(encoding, errors="replace").decode(encoding))
        file.flush()
    except OSError:
        # This happens with `rusd chaos | head -1`, or if the terminal is closed.  The run must be able to
        # continue or clean up, and Python's flush at exit must not fail either.
        with open(os.devnull, "w") as nowhere:
            os.dup2(nowhere.fileno(), file.fileno())

"""Terminal helpers: text wrapping, colours and key presses."""

import os
import re
import sys
import termios
import textwrap
import tty
from collections.abc import Mapping
from typing import TextIO

TEXT_WIDTH = 78
_TERM_COLOURS = (34, 33, 35, 36, 32, 31)  # blue, yellow, magenta, cyan, green, red


def has_colours(output: TextIO, environment: Mapping[str, str]) -> bool:
    """Return whether to use colours: only on a terminal, and not if ``NO_COLOR`` is set."""
    return output.isatty() and not environment.get("NO_COLOR") and environment.get("TERM") != "dumb"


def wrap(text: str, width: int = TEXT_WIDTH) -> list[str]:
    """Wrap ``text`` to lines of at most ``width`` characters, without splitting commands in backquotes."""
    kept = re.sub("`[^`]+`", lambda command: command[0].replace(" ", "\0"), text)
    return [line.replace("\0", " ") for line in textwrap.wrap(kept, width, break_on_hyphens=False)]


class Painter:
    """Adds ANSI colours to text, or leaves it unchanged if ``colours`` is false.

    Colour is never the only cue, so every diagram is also readable without it.
    """

    def __init__(self, *, colours: bool) -> None:
        self._colours = colours

    def strong(self, text: str) -> str:
        """Return ``text`` in bold, for emphasis."""
        return self._paint("1", text)

    def faint(self, text: str) -> str:
        """Return ``text`` dimmed, for parts that readers may skip."""
        return self._paint("2", text)

    def command(self, text: str) -> str:
        """Return ``text`` styled as a command that the reader could type."""
        return self._paint("36", text)

    def good(self, text: str) -> str:
        """Return ``text`` in green, for an expectation that was met."""
        return self._paint("32", text)

    def bad(self, text: str) -> str:
        """Return ``text`` in bold red, for a safety violation or a failed expectation."""
        return self._paint("1;31", text)

    def term(self, term: int, text: str, *, strong: bool) -> str:
        """Return an entry in the colour of its term."""
        return self._paint(f"{'1;' if strong else ''}{_TERM_COLOURS[(term - 1) % len(_TERM_COLOURS)]}", text)

    def _paint(self, code: str, text: str) -> str:
        return f"\x1b[{code}m{text}\x1b[0m" if self._colours and text else text


def read_key() -> str:
    """Wait for a key on standard input, which must be a terminal.  Return the characters read."""
    descriptor = sys.stdin.fileno()
    before = termios.tcgetattr(descriptor)
    try:
        tty.setcbreak(descriptor, termios.TCSADRAIN)  # keeps keys that were pressed a moment too early
        return os.read(descriptor, 32).decode(errors="replace")
    finally:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, before)

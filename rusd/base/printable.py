"""Text from outside, made safe to print."""

from __future__ import annotations


def printable(text: str) -> str:
    """Return ``text`` with escapes for the characters that a terminal would obey, or would not show.

    Clients choose names, and files can come from anywhere.  For example, a newline could forge a line, U+009B
    begins a command, and U+202E reverses the text.
    """
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)

"""Commands that a user can copy into a shell."""

import os
import shlex
from collections.abc import Iterable

_ESCAPES = {"\\": r"\\", "'": r"\'", "\n": r"\n", "\t": r"\t", "!": r"\041"}


def shell_line(words: Iterable[str]) -> str:
    """Quote ``words`` as a single shell command line that contains only printable characters.

    A tab or no-break space would not survive a terminal or a report, so a word containing one is written as
    ``$'…'``.
    """
    return " ".join(
        shlex.quote(word) if word.isprintable() else f"$'{''.join(map(_escaped, word))}'" for word in words
    )


def _escaped(character: str) -> str:
    if character in _ESCAPES or character.isprintable():
        return _ESCAPES.get(character, character)
    return "".join(f"\\{byte:03o}" for byte in os.fsencode(character))

"""Detects invisible characters in a configuration file.

Text copied from a web page often contains non-breaking spaces, which YAML treats as ordinary characters, in
etcd too.  The result is an unknown key, a changed value or a syntax error, in a file that looks correct.
"""

import re
import unicodedata

from rusd.base.text import decode_text

_COMMENT = re.compile(r"(^|[ \t])#.*")
_LINE_END = re.compile(r"\r\n?|\n")

_NAMES = {
    "\u00a0": "a non-breaking space (U+00A0)",
    "\udca0": "a non-breaking space (the byte A0 of Latin-1)",
    "\ufeff": "a byte order mark (U+FEFF)",
}

_BLANK_CHARACTERS = "\u034f\u115f\u1160\u2800\u3164\ufe0e\ufe0f\uffa0"
"""Characters that render as blank, although Python considers them printable."""


def describe_invisible(content: str | bytes, path: str) -> str:
    """Return a hint about the first invisible character outside comments, or "" if there is none.

    Raises :class:`UnicodeDecodeError` for damaged UTF-16.
    """
    text = (
        decode_text(content, "surrogateescape")
        if isinstance(content, bytes)
        else content.removeprefix("\ufeff")
    )
    found = [
        (number, column, character)
        for number, line in enumerate(_LINE_END.split(text), 1)
        for column, character in enumerate(_COMMENT.sub("", line), 1)
        if _is_invisible(character)
    ]
    if not found:
        return ""
    number, column, character = found[0]
    name = _NAMES.get(character) or (
        f"an invisible character (U+{ord(character):04X} {unicodedata.name(character, 'CONTROL')})"
    )
    more = f" (the file has {len(found)} invisible characters)" if len(found) > 1 else ""
    return f"{path}, line {number}, column {column} has {name}: delete it, or type a plain space{more}"


def _is_invisible(character: str) -> bool:
    if character in _NAMES or character in _BLANK_CHARACTERS:
        return True
    return character not in " \t" and unicodedata.category(character) in ("Cc", "Cf", "Zl", "Zp", "Zs")

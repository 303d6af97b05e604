"""Rewrites the Python names in a message for the helpers in Go, Node and Java.

A helper names its language in the header ``Rusd-Language``.  No replacement has a quote, so JSON stays valid.
"""

import re

from rusd.control.commands import COMMANDS
from rusd.control.snippets import LANGUAGES

_NAMES = {command.name for command in COMMANDS}

# A name without an underscore, such as "fail", is also an ordinary word, so it needs its parenthesis.
_COMMAND = "|".join(name if "_" in name else rf"{name}(?=\()" for name in sorted(_NAMES))
_PYTHON = re.compile(rf"(?<![\w/-])(?:(?P<command>{_COMMAND})|(?P<flag>\w+)=True|times=None)(?![\w/-])")


def respell(message: str, language: str) -> str:
    """Return ``message`` with the commands and options that it names as ``language`` writes them."""
    if (syntax := LANGUAGES.get(language)) is None:
        return message

    def replacement(found: re.Match[str]) -> str:
        if found["command"]:
            return syntax.method_name(found["command"])
        return syntax.option(found["flag"], True) if found["flag"] else syntax.option("times", None)

    return _PYTHON.sub(replacement, message)

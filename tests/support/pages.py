"""Read the documentation's code samples, and compare the output that a page shows with the real output."""

import re

_FENCE = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def fences(text: str) -> list[tuple[str, str]]:
    """Return the language and the content of each fenced block in Markdown."""
    return _FENCE.findall(text)


def is_printed(shown: str, output: str) -> bool:
    """Return whether ``output`` contains ``shown``, in which "…" stands for any text."""
    position = 0
    for piece in shown.split("…"):
        position = output.find(piece, position)
        if position < 0:
            return False
        position += len(piece)
    return True

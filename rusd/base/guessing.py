"""Suggests corrections for mistyped names."""

from collections.abc import Iterable
from difflib import get_close_matches


def closest(word: str, names: Iterable[str], cutoff: float = 0.7) -> str | None:
    """Return the name most similar to ``word``, or None if none is close.

    Case and leading dashes are ignored.  ``cutoff`` is the minimum similarity, from 0 to 1.  A name also
    matches if either string is a prefix of the other, as with "py" and "python", or "golang" and "go".
    """
    typed = _plain(word)
    known = {_plain(name): name for name in names}
    if len(typed) <= 3:  # one wrong letter is a third of the word
        cutoff = min(cutoff, 0.6)
    begun = [
        name
        for name in known
        if min(len(name), len(typed)) > 1 and (name.startswith(typed) or typed.startswith(name))
    ]
    found = get_close_matches(typed, known, 1, cutoff) or get_close_matches(typed, begun, 1, 0)
    return known[found[0]] if found else None


def did_you_mean(word: object, names: Iterable[str]) -> str:
    """Return an error message suffix, such as ". Did you mean kill?", or "" if no name is similar."""
    name = closest(str(word), names)
    return "" if name is None else f". Did you mean {name}?"


def _plain(name: str) -> str:
    return name.lstrip("-").lower().replace("_", "-")

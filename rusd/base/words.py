"""Formats counts, lists and long texts for messages."""

from collections.abc import Iterable, Sequence


def counted(number: int, noun: str) -> str:
    """Format a count with its noun: ``1 sync``, ``2 syncs``."""
    return f"{number} {noun}{'' if number == 1 else 's'}"


def listed(words: Iterable[object]) -> str:
    """Return ``a``, ``a and b`` or ``a, b and c``."""
    texts = [str(word) for word in words]
    return " and ".join(filter(None, (", ".join(texts[:-1]), *texts[-1:])))


def cut(text: str, limit: int) -> str:
    """Truncate ``text`` to at most ``limit`` characters, ending with an ellipsis if it was too long."""
    return text if len(text) <= limit else text[: limit - 1] + "…"


def first_few(texts: Sequence[str], limit: int) -> list[str]:
    """Return the first ``limit`` texts, followed by one such as "2 more" if there are others."""
    return [*texts[:limit], f"{len(texts) - limit} more"] if len(texts) > limit else [*texts]


def last_lines(lines: Sequence[str], limit: int) -> list[str]:
    """Return the last ``limit`` lines.  If there are more, a first line says so."""
    return ["… (earlier lines are left out)"] * (len(lines) > limit) + list(lines[-limit:])

"""Shortens lists for messages, and says that something was left out."""

from __future__ import annotations

from collections.abc import Sequence


def first_few(texts: Sequence[str], limit: int) -> list[str]:
    """Return the first ``limit`` texts, followed by one such as "2 more" if there are others."""
    return [*texts[:limit], f"{len(texts) - limit} more"] if len(texts) > limit else [*texts]


def last_few(lines: Sequence[str], limit: int) -> list[str]:
    """Return the last ``limit`` lines of some output, after an ellipsis if there are earlier ones."""
    return ["…", *lines[-limit:]] if len(lines) > limit else [*lines]

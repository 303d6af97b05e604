"""The limits of a run on a cluster of the user: the properties that it can't check."""

from __future__ import annotations

from ..history import History, Note
from .log import Log

_LEFT_OUT = (
    "left out: the checks access, certificate, election, exit, hash, past and state, and late ends of leases,"
    " because they need a cluster that rusd has started"
)


def notes(history: History, log: Log) -> tuple[str, ...]:
    """Return what the result must say besides its verdict."""
    texts = [_LEFT_OUT] * history.is_external
    if log.hidden_from:
        texts.append(
            f"left out from revision {log.hidden_from} on: the checks completeness, durability, lease,"
            " lock and watch, and a part of linearizability, because another client compacted that revision"
            " before any watcher got it"
        )
    return tuple(dict.fromkeys([*texts, *(note.text for note in history.of(Note))]))

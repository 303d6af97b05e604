"""What a run on a cluster of the user can't show."""

from __future__ import annotations

from ..history import History, Note, Run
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


def why_untested(history: History) -> str:
    """Return why the user's scripts have tested nothing, or an empty text."""
    if history.is_external and history.of(Run)[0].faults and not history.faults:
        return "no script had a visible effect: no member stopped answering, and the leader did not change"
    return ""

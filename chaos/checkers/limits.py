"""What a run on a cluster of the user can't show."""

from __future__ import annotations

from ..history import FAILED, History, Note, Run
from ..model import Range
from .log import Log

_AT_ONCE_SECONDS = 0.5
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


def has_woken(history: History, at: float, seconds: float) -> bool:
    """Return whether a fault of the user that may have been a pause ended within ``seconds`` of ``at``.

    A pause silences a member, but unlike after a kill, no read is refused at once.
    """
    closed = [
        one.invoked
        for one in history.operations
        if isinstance(one.request, Range)
        and one.outcome == FAILED
        and (one.returned or 0.0) - one.invoked < _AT_ONCE_SECONDS
    ]
    return history.is_external and any(
        abs(at - fault.ended) < seconds and not any(fault.begun < one < fault.ended for one in closed)
        for fault in history.faults
    )

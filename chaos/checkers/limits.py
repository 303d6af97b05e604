"""Report the properties that a run can't check, for example on the user's own cluster."""

from __future__ import annotations

from collections.abc import Sequence

from ..history import History, Note
from ..words import counted

_LEFT_OUT = (
    "left out: the checks access, certificate, election, exit, hash, past and state, and the check for"
    " leases that expire late, because they need a cluster started by rusd"
)


def notes(history: History, gaps: Sequence[range]) -> tuple[str, ...]:
    """Return the notes to print with the verdict, such as which checks were skipped."""
    texts = [_LEFT_OUT] * history.is_external
    if gaps:
        more = f" and in {counted(len(gaps) - 1, 'later gap')}" if gaps[1:] else ""
        texts.append(
            f"left out: any events in revisions {gaps[0][0]} to {gaps[0][-1]}{more}, because all watchers"
            " skipped them after a compaction"
        )
    return tuple(dict.fromkeys([*texts, *(note.text for note in history.of(Note))]))

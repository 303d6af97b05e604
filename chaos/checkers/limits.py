"""Report the properties that a run can't check, for example on the user's own cluster."""

from collections.abc import Sequence

from rusd.base.words import counted

from ..history import History, Note, Status, Traffic, Unfinished
from . import election, hashes, usage, watch

_LEFT_OUT = (
    "left out: the checks access, certificate, election, exit, hash, past and state, and the check for"
    " leases that expire late, because they need a cluster started by rusd"
)


def notes(history: History, gaps: Sequence[range]) -> tuple[str, ...]:
    """Return the notes to print with the verdict, such as which checks were skipped."""
    texts = [_LEFT_OUT] * history.is_external
    if history.has_application:
        texts.append(
            "left out: the checks of requests (access, completeness, lease, linearizability, lock, past and"
            " totals), because they need the tool's own clients"
        )
    if not gaps and usage.has_kept_its_leases(history):
        none = "none that had a key" if any(one.hidden for one in history.each(Traffic)) else "none"
        texts.append(
            f"left out: the loss of a lease, because the command held leases and {none} expired; to test"
            " that, use 'rusd explore --faults isolate' with --service twice and a --check"
        )
    if not history.is_external and not election.applies_to(history) and any(history.each(Status)):
        texts.append("left out: the election check, because etcd can report a new leader with an old term")
    if not hashes.are_comparable(history):
        texts.append("left out: the hash check between members that were compacted at different revisions")
    if history.has_unknown_compactions and not watch.has_application_never_compacted(history):
        texts.append(
            "left out: the check that a revision was really compacted when a member says so, because the"
            " tool can't see all compactions"
        )
    if history.of(Unfinished) and (history.has_application or history.count_operations()):
        texts.append(
            "left out: any violation that a missing record could explain, because the run ended early"
        )
    if gaps:
        more = f" and in {counted(len(gaps) - 1, 'later gap')}" if gaps[1:] else ""
        texts.append(
            f"left out: any events in revisions {gaps[0][0]} to {gaps[0][-1]}{more}, because all watchers"
            " skipped them after a compaction"
        )
    if gaps and not history.has_application:
        texts.append("left out: the checks by revision for keys whose state was unknown after such a gap")
    return tuple(dict.fromkeys([*texts, *(note.text for note in history.of(Note))]))

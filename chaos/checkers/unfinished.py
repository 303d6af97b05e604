"""Prevent false alarms when the tool itself was killed, or was starved of CPU time.

Both can make a correct cluster look wrong.  A killed run lacks the record of a put that a watcher has already
seen.  A starved tool misses the responses of a member that has recovered.  Such a history is therefore
checked as an unfinished run, which can fail but can't pass.
"""

import attrs

from ..history import RECOVERY, End, History, Operation, Trouble, Unfinished
from .proof import is_summary
from .verdict import Violation

LAST_WAIT_SECONDS = 30.0
"""The minimum time that a run waits at its end before reporting that a member did not recover.

It equals ``DRAIN_SECONDS`` in :mod:`chaos.runs.recovery`.  With twice that time or more, a tool that was
stalled for that whole wait could still blame the cluster.
"""
STARVED = "the tool itself got too little CPU time, so it could not tell whether the cluster recovered"
KILLED = "the run was interrupted, so its history is incomplete"


def has_given_up(history: History) -> bool:
    """Return whether the run recorded a fatal problem that is not a known etcd bug."""
    return any(trouble.fatal and not trouble.etcd_bug for trouble in history.of(Trouble))


def was_killed(history: History) -> bool:
    """Return whether the history just stops, as it does after SIGKILL or a second Ctrl-C."""
    has_ended = any(isinstance(one, End | Unfinished) for one in history.records)
    return not (has_ended or has_given_up(history) or is_summary(history))


def proven_despite_kill(history: History, violations: list[Violation]) -> list[Violation]:
    """Return the violations that no missing record could explain.

    Requests and faults are recorded when they end, so a killed run lacks those that were in progress.  Such a
    request could explain anything after it was sent, and such a fault could explain a late lease.
    """
    if history.has_application:  # its requests and leases are not checked
        return violations
    complete_until = _complete_until(history)
    early = [one for one in violations if one.at is not None and one.at < complete_until]
    return [one for one in early if one.rule != "lease" or one.is_early_expiry]


def _complete_until(history: History) -> float:
    """Return the time up to which every request that was sent has a record.

    Requests are numbered in the order they are sent.  So if the history has the requests 1, 2 and 4, this is
    when request 2 was sent.
    """
    complete_until, next_id = 0.0, 1
    sent_at: dict[int, float] = {}  # only for the ids from `next_id` on, because a history can be long
    for operation in history.each(Operation):
        sent_at[operation.id] = operation.invoked
        while next_id in sent_at:
            complete_until = sent_at.pop(next_id)
            next_id += 1
    return complete_until


def without_starved_end(history: History) -> History | None:
    """Return an unfinished copy of the history, if the tool was stalled for most of its final wait.

    The copy lacks the records that say that this wait ran out.  Returns None if the tool was not stalled.
    """
    timeouts = [one for one in history.of(Trouble) if one.fatal and one.rule == RECOVERY]
    deadlines: list[End | Trouble] = [*history.of(End), *timeouts]
    if not any(history.was_starved(one.at - LAST_WAIT_SECONDS, one.at) for one in deadlines):
        return None
    records = [one for one in history.records if one not in deadlines]
    return attrs.evolve(history, records=[*records, Unfinished(STARVED)])

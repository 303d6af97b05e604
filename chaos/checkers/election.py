"""Check that each term has only one leader.

This works only for rusd.  etcd's ``Status`` takes the term from the last applied entry, so
after an election it returns the new leader with the old term for a while.
"""

from ..history import History, Run, Status
from .verdict import Violation


def applies_to(history: History) -> bool:
    """Return whether the members' statuses are exact enough for this check."""
    return all(run.server == "rusd" or run.is_rusd for run in history.of(Run))


def check(history: History) -> list[Violation]:
    """Check that all members reported the same leader for each term."""
    if not applies_to(history):
        return []
    leaders: dict[int, Status] = {}
    violations = []
    for status in history.of(Status):
        if status.leader < 0:
            continue
        first = leaders.setdefault(status.term, status)
        if first.leader != status.leader:
            violations.append(
                Violation(
                    "election",
                    f"n{first.member} reported n{first.leader} as the leader of term {status.term}, but"
                    f" n{status.member} reported n{status.leader}",
                    max(first.at, status.at),
                )
            )
    return violations

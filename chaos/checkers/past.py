"""Check that a read of an old revision returns the state at that revision, unless it was compacted."""

import sys

from ..history import History, Operation
from ..model import Compact, OldRange
from ..words import describe_results
from .log import Cursor, Log
from .verdict import Violation

RULE = "past"
_COMPACTED = "required revision has been compacted"


def check(history: History, log: Log) -> list[Violation]:
    """Compare each read of an old revision with the log's state at that revision."""
    operations = history.operations
    reads = [(one.request, one) for one in operations if isinstance(one.request, OldRange)]
    compactions = [
        (one.invoked, one.request.revision) for one in operations if isinstance(one.request, Compact)
    ]
    if history.has_unknown_compactions:
        compactions = [(0.0, sys.maxsize)]
    store, revision, violations = Cursor(log), log.base, []

    def add(one: Operation, text: str) -> None:
        at = max(one.returned or one.invoked, log.known(revision))
        violations.append(
            Violation(RULE, f"operation {one.id} read revision {revision}, and {text}", at, (one.id,))
        )

    for request, one in sorted(reads, key=lambda read: read[0].revision):
        while revision < request.revision and (revision + 1 in log.changes or log.hides(revision + 1)):
            revision += 1
        store.move_to(revision)
        if revision != request.revision or one.returned is None or not store.knows(request.key, request.end):
            continue  # another check reports a missing revision
        right = (tuple(store.select(request.key, request.end)),)
        if one.answer is not None and one.answer.results != right:
            got = describe_results(one.answer.results)
            add(one, f"got {got}, but the correct result is {describe_results(right)}")
        elif _COMPACTED in one.error and not any(
            at <= one.returned and up_to > revision for at, up_to in compactions
        ):
            add(one, "was refused because of a compaction that no client requested")
    return violations

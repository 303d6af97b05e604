"""Check access control: requests were refused if, and only if, the user lacked permission.

A forbidden request with an unknown outcome must not have changed anything either.
:mod:`chaos.checkers.replay` checks this, because it does not accept such a request as the cause of a change.
"""

from ..history import ALLOWED, FORBIDDEN, OK, History, Operation
from .verdict import Violation


def check(history: History) -> list[Violation]:
    """Check all requests whose note marks them as allowed or forbidden."""
    violations = []
    for one in history.operations:
        if one.note == FORBIDDEN and one.outcome == OK:
            violations.append(_violation(one, "was executed, although its user did not have permission"))
        elif one.note == ALLOWED and "permission denied" in one.error:
            violations.append(_violation(one, "was refused, although its user had permission"))
    return violations


def _violation(one: Operation, what: str) -> Violation:
    text = f"operation {one.id} by client {one.process} {what}: {one.request}"
    return Violation("access", text, one.returned, (one.id,))

"""The result of a check."""

from collections.abc import Iterable

import attrs

from ..history import Operation


@attrs.frozen
class Violation:
    """A violated guarantee.

    ``rule`` is the name of the check.  ``operations`` are the ids of the requests that show the problem.
    ``at`` is when the violation became provable, in seconds: the time of the latest response or event that
    the proof needs.  An earlier time would wrongly rule out a fault in between as the cause.  ``headline``
    says what happened, if the rule's name does not make that clear.  ``is_early_expiry`` marks a lease that
    ended before its TTL ran out.
    """

    rule: str
    text: str
    at: float | None = None
    operations: tuple[int, ...] = ()
    headline: str = ""
    is_early_expiry: bool = False


def settled(operations: Iterable[Operation], at: float) -> float:
    """Return when the last of the ``operations`` that were in flight at the time ``at`` returned.

    Operations that never returned are ignored.  If no others were in flight, the result is ``at``.
    """
    return max([at, *(one.returned for one in operations if one.returned is not None and one.invoked <= at)])

"""The result of a check."""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from ..history import Operation


@attrs.frozen
class Violation:
    """A broken promise.

    ``rule`` is the name of the check.  ``operations`` are the ids of the requests that show the problem.
    ``at`` is the time in seconds at which it became provable: that of the latest answer or event that the
    proof needs.  An earlier time would clear a fault that came in between.  ``headline`` says what has
    happened, if the name of the rule leaves that open.
    """

    rule: str
    text: str
    at: float | None = None
    operations: tuple[int, ...] = ()
    headline: str = ""


def settled(operations: Iterable[Operation], at: float) -> float:
    """Return when those of ``operations`` had returned that were sent by ``at``, but at least ``at``."""
    return max([at, *(one.returned for one in operations if one.returned is not None and one.invoked <= at)])

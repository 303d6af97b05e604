"""Estimates until when a service may be backing off after a long outage."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise

from rusd.explore.history import Call, History, Obstacle
from rusd.explore.schedules.keys import label
from rusd.explore.schedules.names import Label

_MAX_GROWTH = 4
"""How many times longer the next pause may be.  Most services double it, and add a random part."""

_STEADY_PAUSES, _STEADY_SHARE = 3, 0.9
"""Pauses have stopped growing if this many of them reach this fraction of the longest."""


def backs_off_until(history: History, name: str) -> float:
    """Return when a service's next attempt is due at the latest, or 0 if there was no long outage.

    Example: a service doubles its pause, and fails after 15, 31 and 63 s of the outage.  Its silence until
    127 s does not show that it has given up.
    """
    if not any(fault.kind.lasts_minutes for fault in history.faults):
        return 0.0
    attempts: defaultdict[Label, list[float]] = defaultdict(list)
    for call in history.of(Call, history.window):
        if call.actor == name and call.obstacle is Obstacle.OUTAGE:
            attempts[label(call.call)].append(call.at)
    return max(map(_next_attempt, attempts.values()), default=0.0)


def _next_attempt(times: Sequence[float]) -> float:
    pauses = [later - earlier for earlier, later in pairwise(times)]
    longest = max(pauses, default=0.0)
    is_steady = sum(pause >= _STEADY_SHARE * longest for pause in pauses) >= _STEADY_PAUSES
    return times[-1] + (longest if is_steady else _MAX_GROWTH * longest)

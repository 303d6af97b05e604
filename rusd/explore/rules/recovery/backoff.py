"""Tells a service that has given up in a long outage from one that may still be backing off."""

from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise

import attrs

from rusd.explore.history import History, Obstacle
from rusd.explore.rules.failure import UnconfirmedFailure
from rusd.explore.rules.recovery.state import disturbed_at
from rusd.explore.schedules.keys import label
from rusd.explore.schedules.names import Label
from rusd.explore.waits import OUTAGE, PROLONGED_OUTAGE

_MAX_GROWTH = 12
"""How many times longer the next pause may be.  With jitter, the last few may have been unusually short."""

_STEADY_PAUSES, _STEADY_SHARE = 4, 0.96
"""Pauses have stopped growing if this many of them, or all, reach this fraction of the longest.

With lower values, a backoff with jitter can look steady by chance, and the service is blamed while it still
pauses.
"""

_MAX_WAIT = 1.5
"""How long a run waits for the next attempt, as a multiple of the outage's length.

A service that doubles its pause makes its next attempt at most about one outage's length after the outage
ends.
"""


def allow_for_backoff(history: History, unconfirmed: UnconfirmedFailure) -> UnconfirmedFailure:
    """After a long outage, postpone a failure until the service's next attempt is overdue.

    Example: a service doubles its pause, and fails after 15, 31 and 63 s of the outage.  Its silence until
    127 s does not show that it has given up.  If its pause is unknown or too long to wait for, the failure
    becomes a warning.
    """
    outage, failure = history.long_outage, unconfirmed.failure
    if outage is None or failure.keeps_exiting:
        return unconfirmed
    seconds = disturbed_at(history) - outage.at
    attempts: defaultdict[Label, list[float]] = defaultdict(list)
    resumed = set()
    for call in history.calls_of(failure.actor):
        if call.obstacle is Obstacle.OUTAGE:
            attempts[label(call.call)].append(call.at)
        elif label(call.call) in attempts:
            resumed.add(label(call.call))
    # A quick burst of retries may come from the client library, and says nothing about the service's pause.
    burst = seconds * OUTAGE / PROLONGED_OUTAGE
    due = {kind: _next_attempt(times) for kind, times in attempts.items() if times[-1] - times[0] > burst}
    until, limit = max(due.values(), default=0.0), outage.at + (1 + _MAX_WAIT) * seconds
    if failure.is_missing_activity and (due.keys() <= resumed or until > limit):
        details = (*failure.details, "It may only be pausing before its next attempt.")
        failure = attrs.evolve(failure, is_warning=True, details=details)
    return attrs.evolve(unconfirmed, failure=failure, since=max(unconfirmed.since, min(until, limit)))


def _next_attempt(times: Sequence[float]) -> float:
    pauses = [later - earlier for earlier, later in pairwise(times)]
    longest = max(pauses)
    alike = sum(pause >= _STEADY_SHARE * longest for pause in pauses)
    is_steady = alike >= _STEADY_PAUSES or alike == len(pauses) > 1
    return times[-1] + longest * (2 if is_steady else _MAX_GROWTH)

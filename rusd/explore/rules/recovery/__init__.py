"""The ``no-recovery`` rule: after a fault, a service must resume every activity of its steady state.

* :mod:`.watches`, :mod:`.keys` and :mod:`.calls` each detect one kind of missing activity.
* :mod:`.abandoned` detects a failed call that is never retried.
* :mod:`.duration` measures how long a recovery took.
* :mod:`.renewals` keeps a run going until the service runs into the fault at its next renewal.
* :mod:`.state` computes the facts that they share, and :mod:`.repairs` chooses the advice.

Theory of operation
-------------------

The explorer has no specification of a service, so it uses the service's own fault-free behaviour instead: the
ranges it watches, the keys it keeps alive with a lease, and the reads and writes it repeats.  Whenever the
services are idle after a fault, the judge (:mod:`rusd.explore.runs.judge`) calls
:func:`missing_steady_states` to compare them with that steady state.

No finite run can prove that a service *never* recovers.  So the checks return *concerns* with deadlines, and
the judge decides how long to wait.  The concerns describe the service's state::

    state       concern                    meaning
    recovered   none                       everything is back or excused, so the run may pass
    pending     Pending(until)             the service may not have noticed the fault yet
    suspected   UnconfirmedFailure(since)  an activity is missing, and is overdue from ``since``
    unprovable  Unprovable(since)          the next renewal is too far away to wait for

A service can have several concerns, and can move between these states in any direction.  ``Pending`` simply
lapses at ``until``.  If an ``UnconfirmedFailure`` outlasts the judge's wait, it becomes a failure or a
warning.  If ``Unprovable`` does, the run ends without a verdict.  A missing activity is excused if the
history explains it, for example because a standby took over the leader's work.

The deadlines are built from three times in :class:`.RecoveryState`: ``over_at``, when the last fault ended;
``noticed_at``, when the service ran into it; and ``due()``, which adds two of the activity's usual intervals.

Invariants
----------

* The checks keep no state and never read the clock.  Each review recomputes the concerns from the history, so
  a concern disappears as soon as the service recovers.
* A service is compared with its steady state only if a fault in the current fault window affected it.
* No activity is overdue before ``over_at``.
* Every failure for a missing activity carries *claims*, its assumptions about the steady state, so that a
  longer control run can refute it.

:func:`keeps_exiting` is separate from these checks, because a service in a crash loop may never become idle.

Example
-------

A worker keeps ``workers/1`` alive with a 6 s lease, which it renews every 2 s.  When a renewal fails, it logs
the error and stops renewing.  With the default patience::

    0 s  The fault expires the lease, which deletes the key, so over_at = 0.
         unnoticed_losses: Pending(until=4), to see the next renewal.
         missing_keys: UnconfirmedFailure(since=3), expecting a renewal within half the TTL.
    2 s  The renewal tells the worker that the lease is gone.
         unnoticed_losses: Pending(until=2.5).  missing_keys: UnconfirmedFailure(since=2).
    5 s  The search's 3 s wait is over and the key is still missing, so the run fails.

A confirmation run then replays the schedule and waits 45 s instead of 3 s.  If the worker registers again in
that time, the schedule passes.  Otherwise the bug is reported, provided that the control run confirms that
the worker normally keeps this key.
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise

from rusd.explore.history import End, History
from rusd.explore.rules.failure import Advice, Concern, Failure, UnconfirmedFailure
from rusd.explore.rules.recovery.abandoned import abandoned_calls
from rusd.explore.rules.recovery.calls import missing_calls
from rusd.explore.rules.recovery.keys import missing_keys
from rusd.explore.rules.recovery.renewals import (
    missing_renewals,
    outdated_leases,
    possible_renewals,
    unnoticed_losses,
)
from rusd.explore.rules.recovery.state import RULE, RecoveryState, disturbed_at
from rusd.explore.rules.recovery.watches import leaderless_watches, missing_watches
from rusd.explore.rules.steady_states import SteadyState

_SUSPICIOUS_EXITS = 3
"""How many times a service must exit after the last fault before it may be in a crash loop.

A correct service may exit once because of the fault, and once more because its old key still exists.
"""


_CHECKS: tuple[Callable[[RecoveryState], Iterator[Concern]], ...] = (
    missing_watches,
    leaderless_watches,
    missing_keys,
    unnoticed_losses,
    possible_renewals,
    outdated_leases,
    missing_renewals,
    missing_calls,
)


def missing_steady_states(
    history: History, steady_states: Mapping[str, SteadyState], *, has_check: bool = False
) -> Iterator[Concern]:
    """Yield a concern for each steady-state activity that a service has not resumed after a fault.

    If the user supplied a check, that check decides whether never retrying a call did any harm.
    """
    for name in steady_states:
        service = RecoveryState(history, name, steady_states)
        if not service.faults:
            continue
        concerns = [*check(service) for check in _CHECKS]
        unconfirmed = [each for each in concerns if isinstance(each, UnconfirmedFailure)]
        assert all(each.since >= service.over_at for each in unconfirmed)
        assert all(each.failure.claims for each in unconfirmed)  # a control run must be able to refute them
        yield from concerns
        # An unconfirmed failure is more informative than an abandoned call.
        if not has_check and not unconfirmed:
            yield from abandoned_calls(service)


def keeps_exiting(history: History, now: float) -> Iterator[UnconfirmedFailure]:
    """Yield an unconfirmed failure for each service that keeps exiting after the last fault has ended.

    Example: a service was killed, and each new process refuses to start because the old one's key exists.
    """
    if not history.faults:
        return
    since = disturbed_at(history)
    for name in history.services:
        ends = [end for end in history.of(End, history.window) if end.actor == name and end.at > since]
        if len(ends) >= _SUSPICIOUS_EXITS and _is_ongoing(ends, now):
            failure = _crash_loop_failure(ends, history.faults[-1].kind.advice or Advice.RESTART)
            yield UnconfirmedFailure(failure, ends[0].at, last=ends[-1].at)


def _is_ongoing(ends: list[End], now: float) -> bool:
    longest_incarnation = max(later.at - earlier.at for earlier, later in pairwise(ends))
    # The added seconds cover the delay before a restart, which grows to LONGEST_RESTART_SECONDS.
    return now - ends[-1].at <= 2 * longest_incarnation + 2


def _crash_loop_failure(ends: list[End], advice: Advice) -> Failure:
    last = ends[-1]
    brief = f"keeps exiting: {last.summary or 'exit status 0'}"
    details = (f"It was restarted {len(ends)} times.", *last.details)
    location = f"{last.actor} exits"
    return Failure.of(RULE, last.actor, brief, *details, location=location, advice=advice, keeps_exiting=True)

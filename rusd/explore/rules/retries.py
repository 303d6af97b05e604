"""The rules for calls that fail: ``endless-retry``, ``no-backoff`` and ``no-timeout``."""

from collections import defaultdict
from collections.abc import Hashable, Iterator
from itertools import pairwise
from statistics import median
from typing import NamedTuple

import attrs

from rusd.api.services import errors
from rusd.control.calls import SeenCall
from rusd.control.methods import RENEWAL, WATCH
from rusd.explore.history import Call, Event, History, Obstacle, Record, Unanswered
from rusd.explore.rules.failure import Advice, Failure, UnconfirmedFailure
from rusd.explore.rules.steady_states import ttls_of
from rusd.explore.schedules.keys import describe, label
from rusd.explore.waits import LONGEST_NOTICE_SECONDS, RENEWALS_PER_TTL, SLACK_SECONDS

SUSPICIOUS_REPEATS = 3
"""The number of identical failures of a call that suggests an endless retry.

From then on, the run waits to see whether they stop, even if nothing else is happening.
"""

FAST_REPEATS = 20
"""The number of repetitions after which a retry or a loop no longer looks like a few attempts.

From then on, ``no-backoff`` and ``busy-loop`` can fire, and a shorter wait confirms ``endless-retry``.
"""

MAX_CALLS_PER_SECOND = 100
"""The retry rate threshold for the ``no-backoff`` warning.

etcd's Go client, with its default 25 ms pause, stays well below it.
"""

_OLD_LOGIN = ("invalid auth token", "revision of auth store is old")


class _Hopeless(NamedTuple):
    """A call that can never succeed, because it keeps using ``resource``, such as an expired lease.

    Calls with the same ``location`` share a cause.  If ``location`` is empty, the call's label is used
    instead.
    """

    resource: Hashable
    location: str
    text: str
    advice: Advice


@attrs.define
class _Streak:
    """The timestamps of a call's consecutive identical failures."""

    actor: str
    location: str
    text: str
    advice: Advice
    leases: tuple[int, ...]
    times: list[float] = attrs.Factory(list)

    def is_ongoing(self, now: float) -> bool:
        longest = max(later - earlier for earlier, later in pairwise(self.times))
        # The factor is above 2, because a client may double its pause.
        return now - self.times[-1] <= 3 * longest + SLACK_SECONDS


def endless_retries(history: History, now: float) -> list[UnconfirmedFailure]:
    """Return an unconfirmed failure for each call that keeps failing with an error retrying can't fix."""
    return [
        UnconfirmedFailure(
            _failure(streak),
            _could_know_at(streak, history),
            is_fast=len(streak.times) >= FAST_REPEATS,
            last=streak.times[-1],
        )
        for streak in _streaks(history)
        if len(streak.times) >= SUSPICIOUS_REPEATS and streak.is_ongoing(now)
    ]


def _streaks(history: History) -> list[_Streak]:
    """Return the failure streaks in this fault window that have not been ended by a success."""
    streaks: defaultdict[Hashable, dict[Hashable, _Streak]] = defaultdict(dict)
    for record in history.records[history.window :]:
        if not isinstance(record, Call | Event) or (call := record.entry.call) is None:
            continue
        of_call = streaks[record.actor, label(call)]
        if hopeless := _hopeless(record):
            leases = call.access.leases if hopeless.advice is Advice.LEASE else ()
            location = hopeless.location or str(label(call))
            streak = _Streak(record.actor, location, hopeless.text, hopeless.advice, leases)
            of_call.setdefault(hopeless.resource, streak).times.append(record.at)
        elif _has_succeeded(record):
            for resource in [each for each in of_call if _is_resolved(each, record)]:
                del of_call[resource]
    return [*of_call.values() for of_call in streaks.values()]


def _is_resolved(resource: Hashable, success: Call | Event) -> bool:
    """Return whether a successful call shows that the client has stopped using ``resource``.

    Opening a watch doesn't, because that succeeds before the revision turns out to be compacted.  Likewise,
    renewing one lease says nothing about another.
    """
    is_revision_or_lease = isinstance(resource, int)
    return not (is_revision_or_lease and isinstance(success, Call) and success.call in (WATCH, RENEWAL))


def _could_know_at(streak: _Streak, history: History) -> float:
    """Return the earliest time the actor could have known the cause.

    Many actors only notice a lost lease when they try to renew it.
    """
    first_failure = streak.times[0]
    if not streak.leases:
        return first_failure
    calls = history.calls_of(streak.actor)
    for call in calls:
        if call.call == RENEWAL and call.call.request.ID in streak.leases and is_hopeless(call):
            return max(first_failure, call.at)
    ttls = ttls_of(calls)
    longest = max(ttls.get(lease, 0) for lease in streak.leases)
    return first_failure + min(longest / RENEWALS_PER_TTL, LONGEST_NOTICE_SECONDS)


def is_hopeless(record: Record) -> bool:
    """Return whether a call or a watch failed with an error that retrying can't fix."""
    return isinstance(record, Call | Event) and _hopeless(record) is not None


def _hopeless(record: Call | Event) -> _Hopeless | None:
    if isinstance(record, Event):
        return _hopeless_watch(record)
    call, error = record.call, _error_of(record)
    if record.obstacle is not None and record.obstacle.is_member:
        text = f"sends {describe(call)} to the member that is failing"
        return _Hopeless("member", _location("member", call), text, Advice.MEMBER)
    if any(text in error for text in _OLD_LOGIN):
        text = f"sends {describe(call)} with a login that has expired"
        return _Hopeless("login", _location("login", call), text, Advice.LOGIN)
    if error == errors.COMPACTED.text and call.is_range:
        return _compacted(call.request.revision)
    if error == errors.LEASE_NOT_FOUND.text:
        text = f"sends {describe(call)} with a lease that is gone"
        return _Hopeless(call.access.leases, "lease", text, Advice.LEASE)
    if call == RENEWAL and record.entry.applied and record.entry.response.TTL <= 0:
        return _Hopeless(call.request.ID, "lease", "renews a lease that is gone", Advice.LEASE)
    return None


def _hopeless_watch(event: Event) -> _Hopeless | None:
    """Detect a watch from a compacted revision.  The watch that the fault itself ended doesn't count."""
    call = event.entry.call
    assert call is not None
    if event.fault or not event.entry.response.compact_revision:
        return None
    return _compacted(call.request.create_request.start_revision)


def _error_of(record: Call) -> str:
    entry = record.entry
    if record.call == WATCH and entry.applied:
        return str(entry.response.cancel_reason)
    return entry.error.message if entry.error else ""


def _location(resource: str, call: SeenCall) -> str:
    """Return a label for the client code that should have handled the error.

    A client library usually has one error handler for all ordinary requests, and a separate one for each type
    of stream.
    """
    return f"{resource} for {call}" if call in (WATCH, RENEWAL) else resource


def _compacted(revision: int) -> _Hopeless:
    return _Hopeless(revision, "", f"asks for the compacted revision {revision}", Advice.COMPACTED)


def _has_succeeded(record: Call | Event) -> bool:
    return record.is_answered if isinstance(record, Call) else bool(record.entry.response.events)


def _failure(streak: _Streak) -> Failure:
    seconds = streak.times[-1] - streak.times[0]
    brief = f"{streak.text}, again and again"
    detail = f"It failed in the same way {len(streak.times)} times in {seconds:.1f} s."
    location = f"{streak.actor} {streak.location}"
    return Failure.of("endless-retry", streak.actor, brief, detail, location=location, advice=streak.advice)


def missing_backoff(history: History) -> list[Failure]:
    """Return a warning for each actor that repeats a call without a pause during an outage."""
    if history.long_outage:  # it fails the calls in batches
        return []
    times: defaultdict[tuple[str, Hashable], list[float]] = defaultdict(list)
    for record in history.of(Call, history.window):
        if record.obstacle is Obstacle.OUTAGE:
            times[record.actor, (record.call, record.call.access)].append(record.at)
    rates: dict[str, float] = {}
    for (actor, _), failures in times.items():
        if len(failures) >= FAST_REPEATS:
            pause = median(later - earlier for earlier, later in pairwise(failures))
            rates[actor] = max(rates.get(actor, 0.0), 1 / max(pause, 1e-4))
    warnings = []
    for actor, rate in rates.items():
        if rate > MAX_CALLS_PER_SECOND:
            headline = f"{actor} repeats a call {rate:.0f} times per second while etcd is down"
            brief = f"{rate:.0f} calls per second"
            warnings.append(Failure("no-backoff", headline, (), actor, actor, brief, is_warning=True))
    return warnings


def missing_timeouts(history: History) -> Iterator[Failure]:
    """Yield a warning for each actor that kept waiting for a response until a silent outage ended."""
    for record in history.of(Unanswered, history.window):
        name, brief = record.actor, f"waits for the response to {describe(record.call)} without a timeout"
        detail = f"It was still waiting after {record.seconds:.0f} s; --patience lengthens that wait."
        yield Failure.of("no-timeout", name, brief, detail, is_warning=True)

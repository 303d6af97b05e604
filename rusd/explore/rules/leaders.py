"""The ``two-leaders`` rule: work that one service normally does alone must not be done by two at a time.

The explorer has no concept of an election.  It infers a leader when a service with a leased key writes some
key, while another service waits and never writes that key.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

from rusd.control.calls import KeyRange, show
from rusd.control.methods import RENEWAL
from rusd.explore.history import Call, History, Incident
from rusd.explore.rules.failure import Claim, Concern, Failure, Pending, UnconfirmedFailure, Unprovable
from rusd.explore.rules.hangs import names
from rusd.explore.rules.recovery.state import disturbed_at
from rusd.explore.rules.steady_states import (
    SteadyState,
    covers,
    have_own_steady_states,
    is_long_lease,
    last_holding,
    name_of,
    ttls_of,
)
from rusd.explore.schedules.keys import without_ids
from rusd.explore.waits import CHANGING_ROLES_SECONDS, NEW_WORK_SECONDS, RENEWALS_PER_TTL, SLACK_SECONDS

_MIN_ALTERNATING_WRITES = 4
"""The minimum number of alternating writes.  Fewer can be a handover, where one of the old leader's writes
lands after its successor's first.
"""


def two_leaders(history: History, steady_states: Mapping[str, SteadyState], now: float) -> Iterator[Concern]:
    """Yield an unconfirmed failure for each leader-only key that two services keep writing alternately."""
    keys = keys_of_leaders(steady_states)
    if not keys or not history.faults:
        return
    since = disturbed_at(history)
    if not have_own_steady_states(history, steady_states):
        yield _wait_for_new_leader(history, steady_states, keys, since)
    for key, alternating in _alternating_writes(history, keys, since).items():
        if len(alternating) >= _MIN_ALTERNATING_WRITES and _is_ongoing(alternating, now):
            # A former leader can't know that its lease has expired until it tries to renew it.
            noticed_at = max(alternating[1].at, _can_notice_at(history, steady_states, since))
            failure = _failure(key, alternating, steady_states)
            if noticed_at < math.inf:
                yield UnconfirmedFailure(failure, noticed_at, last=alternating[-1].at)
            else:
                reason = "the old leader would notice only at its next renewal; give it a shorter lease"
                yield Unprovable(alternating[1].at, f"{failure.headline}, but {reason}")


def _wait_for_new_leader(
    history: History, steady_states: Mapping[str, SteadyState], keys: set[bytes], since: float
) -> Pending:
    """Keep the run going after a role change, in case the old and the new leader both keep writing.

    The wait is long enough to see several alternating writes.
    """
    changed_at = max(since, *(last_holding(history, name).at for name in steady_states))
    work = {name_of("write", KeyRange(key)) for key in keys}
    pauses = [
        each.pause
        for steady_state in steady_states.values()
        for each in steady_state.activities
        if each.name in work
    ]
    # One pause is added, because a new leader may pause before its first write.
    seconds = max(NEW_WORK_SECONDS, (_MIN_ALTERNATING_WRITES / 2 + 1) * max(pauses, default=0.0))
    return Pending(min(changed_at, since + CHANGING_ROLES_SECONDS) + seconds)


def _is_ongoing(alternating: Sequence[Call], now: float) -> bool:
    longest_pause = max(later.at - earlier.at for earlier, later in pairwise(alternating))
    return now - alternating[-1].at <= 2 * longest_pause + SLACK_SECONDS


def _failure(key: bytes, alternating: Sequence[Call], steady_states: Mapping[str, SteadyState]) -> Failure:
    name, writers = without_ids(show(key)), names({call.actor for call in alternating})
    brief = f"{writers} keep taking turns writing {name}, which only the leader should write"
    detail = (
        f"The writer changed {len(alternating) - 1} times in {alternating[-1].at - alternating[0].at:.1f} s."
    )
    is_warning, claims = not _is_queue(steady_states, key), (Claim("lead", KeyRange(key)),)
    return Failure("two-leaders", brief, (detail,), name, alternating[-1].actor, brief, is_warning, claims)


def keys_of_leaders(steady_states: Mapping[str, SteadyState]) -> set[bytes]:
    """Return the keys whose only writer is a service that holds a leased key while another service waits."""
    if not any((each.awaits or each.of("read")) and not each.writes for each in steady_states.values()):
        return set()
    writers = Counter(key for each in steady_states.values() for key in each.writes)
    return {key for each in steady_states.values() if each.keys for key in each.writes if writers[key] == 1}


def _is_queue(steady_states: Mapping[str, SteadyState], key: bytes) -> bool:
    """Return whether the service that writes ``key`` has a standby.

    A standby watches or reads that service's leased key, but not the other way around.  This excludes worker
    pools, which may legitimately share work: their members all watch each other, or none do.
    """

    def awaits(one: SteadyState, other: SteadyState) -> bool:
        followed = [each.keys for each in one.of("watch", "read")]
        return any(covers(followed, KeyRange(each)) for each in other.keys)

    (leader,) = (each for each in steady_states.values() if key in each.writes)
    others = [each for each in steady_states.values() if not each.writes]
    return any(awaits(each, leader) and not awaits(leader, each) for each in others)


def _alternating_writes(history: History, keys: set[bytes], since: float) -> Mapping[bytes, Sequence[Call]]:
    """Return, for each key, the writes that came from a different service than the write before.

    A deletion or a guarded write clears the result so far, because a lock may have changed hands.
    """
    alternating: defaultdict[bytes, list[Call]] = defaultdict(list)
    for call in history.of(Call, history.window):
        if call.at <= since or call.actor not in history.services:
            continue
        is_guarded = bool(getattr(call.call.request, "compare", ()))
        for change in call.changes:
            if change.is_deletion or is_guarded:  # a lock may have changed hands
                alternating.clear()
            elif change.key in keys and [each.actor for each in alternating[change.key][-1:]] != [call.actor]:
                alternating[change.key].append(call)
    return alternating


def _can_notice_at(history: History, steady_states: Mapping[str, SteadyState], since: float) -> float:
    """Return when the services should know of their expired leases, which they learn at their next renewal.

    Return infinity if no run can wait that long.  A long lease is ignored if its service also lost a short
    one that it renews, unless a service watches or reads one of its keys, which may then be the leader's key.
    """
    incidents, ttls = list(history.of(Incident, history.window)), ttls_of(history.of(Call))
    ended = {lease for incident in incidents for lease in incident.leases if lease in ttls}
    short = {lease for lease in ended if not is_long_lease(ttls[lease])}
    renewers = {it.actor for it in history.of(Call) if it.call == RENEWAL and it.call.request.ID in short}
    followed = [each.keys for state in steady_states.values() for each in state.of("watch", "read")]
    awaited = {each.lease for it in incidents for each in it.changes if covers(followed, KeyRange(each.key))}
    ended -= ttls_of(each for each in history.of(Call) if each.actor in renewers).keys() - short - awaited
    told_at: dict[int, float] = {}
    for call in history.of(Call, history.window):
        if call.call == RENEWAL and call.is_answered and call.entry.response.TTL <= 0:
            told_at.setdefault(call.call.request.ID, call.at)
    times = [since + ttls[lease] / RENEWALS_PER_TTL for lease in short]
    return max(times + [told_at.get(lease, math.inf) for lease in ended - short], default=since)

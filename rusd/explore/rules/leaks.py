"""The ``leak`` rule: a service must not keep the watches, leases and locks that it no longer needs."""

from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

from rusd.control.calls import KeyRange, SeenCall, inner_call
from rusd.control.methods import RENEWAL
from rusd.explore.history import Call, FaultBegan, History, Holding, Record, Start
from rusd.explore.rules.failure import Advice, Claim, Concern, Failure, Pending, UnconfirmedFailure
from rusd.explore.rules.recovery.state import disturbed_at
from rusd.explore.rules.steady_states import SteadyState, last_holding, listed, live_leases, name_of, ttls_of
from rusd.explore.waits import LINGER_SECONDS, LONGEST_NOTICE_SECONDS, OLD_LEASE_SECONDS, RENEWALS_PER_TTL

_MIN_LEAKED = 5
"""How many watches or leases a service must have before their growth without a fault is a leak."""

_MIN_GROWTH_TIMES = 1.25
"""The factor by which the number of watches or leases must grow from each third of the run to the next.

A steady leak grows by a factor of 2 and then of 1.5, so the factor must be below 1.5.
"""


def leaks_after_faults(history: History, steady_states: Mapping[str, SteadyState]) -> Iterator[Concern]:
    """Yield a concern for each service that has too many watches or leases after a fault.

    That means more than it had before the fault, and more than it ever had in a fault-free run.
    """
    fault = next(history.of(FaultBegan, history.window), None)
    if fault is None:
        return
    for name, steady_state in steady_states.items():
        incarnation = _incarnation(history, name)
        # A restarted service no longer has anything from before the fault.
        if before := [each for each in incarnation if each.at <= fault.at]:
            yield from _extra_watches(name, steady_state, before, incarnation, history)
            yield from _extra_leases(name, steady_state, before, incarnation, history)


def _extra_watches(
    name: str,
    steady_state: SteadyState,
    before: Sequence[Record],
    incarnation: Sequence[Record],
    history: History,
) -> Iterator[UnconfirmedFailure]:
    """Detect leaked watches.

    Example: after each error, a service opens a new watch and keeps the old one.
    """
    earlier, holdings = _watches(before), [each for each in incarnation if isinstance(each, Holding)]
    for keys, number in _watches(incarnation).items():
        usual = max(earlier[keys], steady_state.max_watches.get(keys, number))
        if not number > usual > 0:
            continue
        if keys in steady_state.temporary_watches:
            since = _end_of_queueing(history, [(it.at, it.awaits.count(keys) > usual) for it in holdings])
        else:
            since = min(holdings[-1].at, next(history.of(FaultBegan, history.window)).at + OLD_LEASE_SECONDS)
        yield UnconfirmedFailure(_watch_leak(name, keys, number), since)


def _end_of_queueing(history: History, has_surplus: Sequence[tuple[float, bool]]) -> float:
    """Return when a surplus of short-lived watches should be gone, given whether there was one at each time.

    Example: more clients than usual wait for a lock, until the leases that a fault left behind expire.
    """
    over_at = disturbed_at(history)
    ttl = min(max(ttls_of(history.of(Call)).values(), default=0), LONGEST_NOTICE_SECONDS)
    began = [at for (_, earlier), (at, later) in pairwise(has_surplus) if later and not earlier]
    # Without a limit, a service that leaks one watch and keeps reopening another would keep the run waiting.
    return min(max([over_at, *began]), over_at + ttl) + ttl


def _extra_leases(
    name: str,
    steady_state: SteadyState,
    before: Sequence[Record],
    incarnation: Sequence[Record],
    history: History,
) -> Iterator[Concern]:
    """Detect leaked leases.

    Example: after each error, a service grants a new lease while its library keeps renewing the old one.
    """
    calls = [each for each in incarnation if isinstance(each, Call)]
    ttls = ttls_of(calls)
    kept_ttls = {ttls.get(lease) for lease in _renewed(incarnation, 0.0)}  # other leases are meant to run out
    kept = {lease for lease, ttl in ttls.items() if ttl in kept_ttls}
    leases, usual = _leases(incarnation) & kept, max(len(_leases(before) & kept), steady_state.max_leases)
    if len(leases) <= usual:
        return
    live_ttls = {lease: ttl for lease, ttl in ttls.items() if lease in leases}
    temporary = leases - _permanent_leases(steady_state, last_holding(history, name).keys, live_ttls)
    if steady_state.has_temporary_leases and temporary.isdisjoint(_leases_hit_by_fault(name, calls, history)):
        return  # for example, more jobs overlap than in the control run
    granted_at = max(each.at for each in calls if each.call == "Lease/LeaseGrant")
    # Without a limit, a service that keeps granting leases would keep the run waiting.
    granted_at = min(granted_at, disturbed_at(history) + 2 * OLD_LEASE_SECONDS)
    # Renewals that were queued during an outage arrive just after it, even if the client has since stopped.
    if any(fault.kind.hits_all for fault in history.faults[-1:]):
        granted_at = max(granted_at, disturbed_at(history) + LINGER_SECONDS)
    renewed = _renewed(incarnation, granted_at) & leases
    if len(renewed) > usual:
        yield UnconfirmedFailure(_lease_leak(name, len(renewed)), granted_at)
    else:  # the old lease may yet be renewed
        yield Pending(
            granted_at + min(max(ttls[lease] for lease in leases) / RENEWALS_PER_TTL, OLD_LEASE_SECONDS)
        )


def _permanent_leases(steady_state: SteadyState, held: Mapping[bytes, int], ttls: dict[int, int]) -> set[int]:
    """Return the leases that a service always needs, such as its session, unless it has replaced them."""
    names = {key: name_of("write", KeyRange(key)) for key in (*held, *steady_state.keys)}
    surplus = Counter(map(names.get, held)) - Counter(map(names.get, steady_state.keys))
    newest = {ttl: lease for lease, ttl in ttls.items() if ttl in steady_state.keyless_ttls}
    # If jobs have the session's TTL, a newer lease doesn't show that the session was replaced.
    oldest = {ttl: lease for lease, ttl in reversed(ttls.items()) if ttl in steady_state.shared_ttls}
    keyless = (newest | oldest).values()
    return {lease for key, lease in held.items() if names[key] not in surplus}.union(keyless)


def _leases_hit_by_fault(name: str, calls: Sequence[Call], history: History) -> set[int]:
    """Return the leases granted before the fault ended, except those that :func:`unreleased_keys` judges."""
    over_at, held = disturbed_at(history) + LINGER_SECONDS, last_holding(history, name).keys
    unreleased = {lease for key, lease in held.items() if _failed_release(calls, key, lease)}
    return ttls_of(each for each in calls if each.at <= over_at).keys() - unreleased


def unreleased_keys(
    history: History, steady_states: Mapping[str, SteadyState], now: float
) -> Iterator[Concern]:
    """Yield a concern for each key whose lease a service keeps renewing after it failed to release the key.

    Example: deleting a lock's key times out, and the error skips the code that stops the renewals.

    A key's age alone proves nothing, because a correct service may need a lock for longer than it did in the
    control run.  The attempt to release the key shows that the service is done with it.
    """
    for name, steady_state in steady_states.items():
        if not (history.faults and steady_state.longest_holds):
            continue
        calls = [each for each in _incarnation(history, name) if isinstance(each, Call)]
        ttls, began, over_at = ttls_of(calls), history.records[history.window].at, disturbed_at(history)
        for key, lease in last_holding(history, name).keys.items():
            hold = steady_state.longest_holds.get(name_of("write", KeyRange(key)))
            if hold is None or lease not in ttls or not (release := _failed_release(calls, key, lease)):
                continue
            if not began <= release.at <= over_at + LONGEST_NOTICE_SECONDS:  # endless retries have a rule
                continue
            failed_at = max(release.at, over_at)
            renewals = (each for each in calls if each.call == RENEWAL and lease == each.call.request.ID)
            renewed_at = max((each.at for each in renewals), default=0.0)
            if renewed_at <= failed_at + LINGER_SECONDS:  # such a renewal may have been under way already
                seconds = max(steady_state.renewal_wait(ttls[lease]), min(ttls[lease], 2 * OLD_LEASE_SECONDS))
                yield Pending(failed_at + LINGER_SECONDS + seconds)
            elif now < renewed_at + min(ttls[lease], LONGEST_NOTICE_SECONDS):
                since = failed_at + 2 * hold  # it may use the key for another turn, which may be longer
                yield UnconfirmedFailure(_key_leak(name, KeyRange(key), hold), since, last=renewed_at)


def _failed_release(calls: Sequence[Call], key: bytes, lease: int) -> Call | None:
    """Return a service's last attempt to change a leased key, if that was a release, and got an error."""
    for each in reversed(calls):
        if each.call == "Lease/LeaseRevoke" and lease == each.call.request.ID:
            return None if each.is_answered else each
        if any(keys.contains(key) for keys in each.call.access.writes):
            return each if not each.is_answered and _deletes(each.call, key) else None
    return None


def _deletes(call: SeenCall, key: bytes) -> bool:
    if call == "KV/Txn":
        return any(_deletes(SeenCall(*inner_call(each)), key) for each in call.request.success)
    is_deletion = call in ("KV/DeleteRange", "Lock/Unlock", "Election/Resign")
    return is_deletion and any(keys.contains(key) for keys in call.access.writes)


def leaks_without_faults(history: History, now: float) -> Iterator[Failure]:
    """Yield a warning for each service whose number of watches or leases keeps growing without a fault.

    The number is compared at the end of each third of a long run.
    """
    for name in history.services:
        incarnation = _incarnation(history, name)
        third = (now - incarnation[0].at) / 3
        ends = [incarnation[0].at + number * third for number in (1, 2, 3)]
        histories_so_far = [[each for each in incarnation if each.at <= end] for end in ends]
        watches = list(map(_watches, histories_so_far))
        for keys, number in watches[-1].items():
            if _grows([each[keys] for each in watches]):
                yield _watch_leak(name, keys, number)
        leases = [
            len(_leases(records) & _renewed(records, end - third))
            for records, end in zip(histories_so_far, ends, strict=True)
        ]
        if _grows(leases):
            yield _lease_leak(name, leases[-1])


def _grows(numbers: Sequence[int]) -> bool:
    return numbers[-1] >= _MIN_LEAKED and all(
        _MIN_GROWTH_TIMES * earlier < later for earlier, later in pairwise(numbers)
    )


def _incarnation(history: History, name: str) -> list[Record]:
    """Return a service's records since its last start, along with etcd's own records."""
    own = [each for each in history.records if each.actor in (name, "")]
    return own[max((index for index, each in enumerate(own) if isinstance(each, Start)), default=0) :]


def _watches(records: Sequence[Record]) -> Counter[KeyRange]:
    return Counter(next((each.awaits for each in reversed(records) if isinstance(each, Holding)), ()))


def _leases(records: Sequence[Record]) -> frozenset[int]:
    return next(iter(deque(live_leases(records), maxlen=1)), frozenset())


def _renewed(records: Sequence[Record], since: float) -> set[int]:
    calls = (each for each in records if isinstance(each, Call) and each.at > since)
    return {each.call.request.ID for each in calls if each.call == RENEWAL}


def _watch_leak(name: str, keys: KeyRange, number: int) -> Failure:
    return _leak(name, f"watches of {listed([keys])}", f"It has {number} of them open.")


def _lease_leak(name: str, number: int) -> Failure:
    return _leak(name, "leases", f"It keeps renewing {number} of them.")


def _key_leak(name: str, keys: KeyRange, hold: float) -> Failure:
    brief = f"keeps renewing {listed([keys])} after it failed to release that key"
    detail = f"Without faults, it holds such a key for at most {hold + 0.05:.1f} s."
    where, claims = f"{name} keeps {name_of('write', keys).pattern.decode()}", (Claim("release", keys, hold),)
    return Failure.of(
        "leak", name, brief, detail, location=where, is_warning=True, claims=claims, advice=Advice.RELEASE
    )


def _leak(name: str, what: str, detail: str) -> Failure:
    return Failure.of(
        "leak", name, f"piles up {what}", detail, location=f"{name} piles up {what}", is_warning=True
    )

"""The rule ``no-recovery``: after a fault, a service must come back to its routine."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

import attrs

from rusd.control.calls import KeyRange
from rusd.control.methods import RENEWAL
from rusd.explore.history import Call, End, History, Holding, Incident, Start, Strike
from rusd.explore.rules.failure import Failure, Suspicion
from rusd.explore.schedules.keys import pattern, without_ids

LONGEST_NOTICE_SECONDS = 60.0
"""A client learns of a lost lease at its next renewal.  The explorer waits no longer than this for it."""

EXITS = " exits"

_FAULTS_OF_RENEWALS = ("break-renewals", "token", "bad-member.partitioned")
"""These have nothing to hit before the first renewal, so a run waits for it."""

_SUSPICIOUS_EXITS = 3
_POLLS = 3
_LATE_READ_SECONDS = 5.0
"""A read so long after a fault is taken for polling, and not for a reaction to the error."""


@attrs.frozen
class Routine:
    """What a service has at the end of an undisturbed run: the ranges that it awaits, and its leased keys.

    ``start_seconds`` is how long it has taken until its first call.  With ``renews``, it renews a lease.
    ``writes`` are the keys that it has put without a lease.
    """

    awaits: tuple[KeyRange, ...] = ()
    keys: tuple[bytes, ...] = ()
    start_seconds: float = 0.0
    renews: bool = False
    writes: frozenset[bytes] = frozenset()

    def shared_with(self, other: Routine) -> Routine:
        """Return the part of this routine that ``other`` has too, with the writes of both."""
        patterns, watches = set(map(pattern, other.keys)), set(other.awaits)
        return Routine(
            tuple(keys for keys in self.awaits if keys in watches or covers(other.awaits, keys)),
            tuple(key for key in self.keys if pattern(key) in patterns),
            self.start_seconds,
            self.renews,
            self.writes | other.writes,
        )

    def __str__(self) -> str:
        watches = f"watches {_listed(self.awaits)}" if self.awaits else ""
        keeps = f"keeps {_listed([KeyRange(key) for key in self.keys])} with a lease" if self.keys else ""
        return (
            ", and ".join(filter(None, (watches, keeps))) or "watches nothing, and keeps no key with a lease"
        )


def routines_of(history: History) -> dict[str, Routine]:
    """Return the routine of each service that still runs at the end of an undisturbed run."""
    routines = {}
    for name in history.services:
        own = [record for record in history.records if record.actor == name]
        lives = [record for record in own if isinstance(record, Start | End)]
        holding = last_holding(history, name)
        uses_etcd = holding.awaits or holding.keys or any(isinstance(each, Call) for each in own)
        if lives and isinstance(lives[-1], Start) and uses_etcd:
            called_at = next((record.at for record in own if isinstance(record, Call)), lives[-1].at)
            renews = any(isinstance(record, Call) and record.call == RENEWAL for record in own)
            changes = [change for record in own if isinstance(record, Call) for change in record.changes]
            writes = frozenset(each.key for each in changes if not each.lease and not each.is_deletion)
            keys = _kept_keys(holding, [record for record in own if isinstance(record, Call)])
            routines[name] = Routine(holding.awaits, keys, max(0.0, called_at - lives[-1].at), renews, writes)
    return routines


def _kept_keys(holding: Holding, calls: Sequence[Call]) -> tuple[bytes, ...]:
    """Return the leased keys of a service, without those that seem to be meant to expire, such as a log's.

    Their lease is long and was not renewed.  If it has no others, they count, so that no run passes unjudged.
    """
    renewed = {call.call.request.ID for call in calls if call.call == RENEWAL}
    long = {lease for lease, ttl in _ttls(calls).items() if ttl > 2 * LONGEST_NOTICE_SECONDS} - renewed
    return tuple(key for key, lease in holding.keys.items() if lease not in long) or tuple(holding.keys)


def _ttls(calls: Sequence[Call]) -> dict[int, int]:
    grants = [call.entry.response for call in calls if call.call == "Lease/LeaseGrant"]
    return {grant.ID: grant.TTL for grant in grants if grant is not None}


def have_own_routines(history: History, routines: Mapping[str, Routine]) -> bool:
    """Return whether each service has its own routine, and has not changed places with another one."""
    for name, routine in routines.items():
        holding = last_holding(history, name)
        if routine.shared_with(Routine(holding.awaits, tuple(holding.keys))) != routine:
            return False
    return True


def keeps_exiting(history: History, now: float) -> Iterator[Suspicion]:
    """Yield a suspicion for each service that ends again and again, although the last fault is over."""
    if not history.strikes:
        return
    since = disturbed_at(history)
    for name in history.services:
        ends = [end for end in history.of(End, history.episode) if end.actor == name and end.at > since]
        if len(ends) >= _SUSPICIOUS_EXITS:
            longest = max(later.at - earlier.at for earlier, later in pairwise(ends))
            if now - ends[-1].at <= 2 * longest + 2:
                last = ends[-1]
                brief = f"keeps exiting: {last.summary or 'exit status 0'}"
                details = (f"It was started again {len(ends)} times.", *last.details)
                failure = Failure("no-recovery", f"{name} {brief}", details, name + EXITS, name, brief)
                yield Suspicion(failure, ends[0].at, last=last.at)


def missing_routines(history: History, routines: Mapping[str, Routine]) -> Iterator[Suspicion]:
    """Yield a suspicion for each part of a routine that a service lacks after a fault."""
    holdings = {name: last_holding(history, name) for name in routines}
    episode = list(history.of(Strike, history.episode))
    for name, routine in routines.items():
        if strikes := [strike for strike in episode if name in strike.victims]:
            service = _Service(history, name, strikes, routines, holdings)
            yield from service.missing_watches(routine)
            yield from service.missing_keys(routine)
            yield from service.missing_renewals(routine)


class _Service:
    """What the history says about one service that ``strikes`` have hit."""

    def __init__(
        self,
        history: History,
        name: str,
        strikes: Sequence[Strike],
        routines: Mapping[str, Routine],
        holdings: Mapping[str, Holding],
    ) -> None:
        self._history = history
        self._name = name
        self._strikes = strikes
        self._holding = holdings[name]
        self._others = [(routines[other], holdings[other]) for other in routines if other != name]
        self._calls = [record for record in history.of(Call) if record.actor == name]
        changes = [c for each in history.records if isinstance(each, Call | Incident) for c in each.changes]
        self._last_changes = {change.key: change for change in changes}
        episode = [each for each in history.records[history.episode :] if isinstance(each, Call | Incident)]
        self._deleted = {pattern(c.key) for each in episode for c in each.changes if c.is_deletion}
        self._since = disturbed_at(history)
        for start in history.of(Start, history.episode):
            if start.actor == name and start.at > strikes[0].at:
                self._since = max(self._since, start.at + 1.5 * routines[name].start_seconds)
                break
        self._renewals = [call for call in self._calls if call.call == RENEWAL]
        self._ttls = _ttls(self._calls)

    def missing_watches(self, routine: Routine) -> Iterator[Suspicion]:
        is_ended = any(strike.kind.ends_watches for strike in self._strikes)
        own = set(map(pattern, routine.keys))
        won = [key for key in self._holding.keys if pattern(key) not in own]
        open_watches = set(self._holding.awaits)
        missing = [
            keys
            for keys in routine.awaits
            if keys not in open_watches
            and not covers(self._holding.awaits, keys)
            and not (not keys.end and self._is_gone(keys.key))
            and not any(map(keys.contains, won))  # a standby has become the leader
            and not any(
                covers(now.awaits, keys) and not covers(then.awaits, keys) for then, now in self._others
            )
            and not self._polls(keys)
        ]
        if missing and (is_ended or not self._others):
            what = _listed(missing)
            brief = f"never watches {what} again" if is_ended else f"never comes to watch {what}"
            yield Suspicion(self._failure(brief, f"watches {what}", is_ended), self._since)

    def missing_keys(self, routine: Routine) -> Iterator[Suspicion]:
        held = set(map(pattern, self._holding.keys))
        for then, now in self._others:  # another service has taken over
            held |= set(map(pattern, now.keys)) - set(map(pattern, then.keys))
        missing = [key for key in routine.keys if pattern(key) not in held and not self._queues_for(key)]
        if not missing:
            return
        what = _listed([KeyRange(key) for key in missing])
        ended = [
            lease
            for incident in self._history.of(Incident, self._history.episode)
            for lease in incident.leases
            if lease in self._ttls
        ]
        if not ended or not any(strike.kind.ends_leases for strike in self._strikes):
            if not self._others and (routine.renews or self._renewals):
                failure = self._failure(f"never comes to write {what}", f"keeps {what}", is_proven=False)
                yield Suspicion(failure, self._since)
            return
        # A key that is meant to expire, such as an entry of a cache, has a lease that is never renewed.
        renewed = {call.call.request.ID for call in self._renewals}
        leases = {pattern(key): change.lease for key, change in self._last_changes.items()}
        is_clear = bool(renewed & set(ended))
        kept = [key for key in missing if renewed and (leases.get(pattern(key)) in renewed or not is_clear)]
        for keys, is_kept in ((kept, True), (sorted(set(missing) - set(kept)), False)):
            if keys:
                own = list({leases.get(pattern(key), 0) for key in keys} & set(ended))
                yield self._lost_keys(keys, own or ended, is_kept=is_kept)

    def _lost_keys(self, keys: Sequence[bytes], ended: Sequence[int], *, is_kept: bool) -> Suspicion:
        what = _listed([KeyRange(key) for key in keys])
        brief = f"never writes {what} again" + ("" if is_kept else ", and never renews its lease")
        failure = self._failure(brief, f"keeps {what}", is_kept)
        failure = attrs.evolve(failure, expiring_keys=() if is_kept else tuple(keys))
        if told := [call.at for call in self._renewals if call.call.request.ID in ended and _is_gone(call)]:
            return Suspicion(failure, max(self._since, told[0]))
        if (notice := max(self._ttls[lease] for lease in ended) / 2) <= LONGEST_NOTICE_SECONDS:
            return Suspicion(failure, self._since + notice)
        doubt = f"{self._name} would miss {what} only at its next renewal; give it a shorter lease"
        return Suspicion(None, self._since, doubt=doubt)

    def missing_renewals(self, routine: Routine) -> Iterator[Suspicion]:
        """Yield the leases that were not renewed since their stream has broken, so that they expire."""
        last = self._strikes[-1]
        if not last.kind.ends_leases or last.kind.name == "expire":
            return
        if last.kind.name == "token" and not last.is_at_rest:
            return  # it was aimed at a call, and the same fault at the idle service tests the renewals
        own = set(map(pattern, routine.keys))
        for lease in {lease for key, lease in self._holding.keys.items() if pattern(key) in own}:
            renewals = [call for call in self._renewals if lease == call.call.request.ID]
            is_new = any(
                call.at > last.at and call.call == "Lease/LeaseGrant" and lease == call.entry.response.ID
                for call in self._calls
                if call.is_answered
            )
            if is_new or any(call.at > last.at and call.is_answered for call in renewals):
                continue
            ttl = self._ttls.get(lease, 0)
            if ttl > 2 * LONGEST_NOTICE_SECONDS and last.fault in _FAULTS_OF_RENEWALS:
                doubt = f"the lease of {self._name} lives for {ttl} s; give it a shorter one"
                yield Suspicion(None, self._since, doubt=doubt)
            elif 0 < ttl <= 2 * LONGEST_NOTICE_SECONDS and renewals:
                yield Suspicion(None, self._since + ttl, leases=(lease,))
            elif 0 < ttl <= 2 * LONGEST_NOTICE_SECONDS and last.fault in _FAULTS_OF_RENEWALS:
                yield Suspicion(None, self._since + ttl / 2)

    def _is_gone(self, key: bytes) -> bool:
        """Return whether the key was deleted lately.  One with an id has another name in each run."""
        if change := self._last_changes.get(key):
            return change.is_deletion
        return pattern(key) in self._deleted and pattern(key) != key

    def _queues_for(self, key: bytes) -> bool:
        """Return whether another client has the key now, and this service waits for it."""
        change = self._last_changes.get(key)
        if change is None or change.is_deletion or change.actor == self._name:
            return False
        return covers(self._holding.awaits, KeyRange(key)) or self._polls(KeyRange(key))

    def _polls(self, keys: KeyRange) -> bool:
        reads = [
            call.at
            for call in self._calls
            if call.at > self._strikes[-1].at and call.is_answered and call.call.startswith("KV/")
            if covers(call.call.access.reads, keys)
        ]
        is_steady = len(reads) >= _POLLS and reads[-1] - reads[0] >= 1
        return is_steady or (bool(reads) and reads[-1] - self._since >= _LATE_READ_SECONDS)

    def _failure(self, brief: str, place: str, is_proven: bool) -> Failure:
        name = self._name
        return Failure("no-recovery", f"{name} {brief}", (), f"{name} {place}", name, brief, not is_proven)


def disturbed_at(history: History) -> float:
    """Return when the last fault was over.

    Leases that run out afterwards count once, because a service that keeps exiting leaves new ones each time.
    """
    at, has_expired = 0.0, False
    for record in history.records[history.episode :]:
        if isinstance(record, Strike):
            at, has_expired = record.at, False
        elif isinstance(record, Incident) and not (has_expired and record.leases):
            at, has_expired = record.at, has_expired or bool(record.leases and not record.fault)
    return at


def _is_gone(renewal: Call) -> bool:
    return renewal.entry.applied and renewal.entry.response.TTL <= 0


def last_holding(history: History, name: str) -> Holding:
    """Return what a service watches and keeps now."""
    holdings = (
        each for each in reversed(history.records) if isinstance(each, Holding) and each.actor == name
    )
    return next(holdings, Holding(name, 0.0, (), {}))


def covers(ranges: Sequence[KeyRange], keys: KeyRange) -> bool:
    """Return whether one of ``ranges`` overlaps ``keys``, or differs from it only in ids."""
    return keys in ranges or any(
        each.overlaps(keys) or pattern(each.key) == pattern(keys.key) for each in ranges
    )


def _listed(ranges: Sequence[KeyRange], most: int = 3) -> str:
    texts = list(dict.fromkeys(without_ids(str(keys)) for keys in sorted(ranges, key=lambda each: each.key)))
    return ", ".join(texts[:most]) + (f" and {len(texts) - most} more" if texts[most:] else "")

"""The rule ``no-recovery``: after a fault, a service must come back to each activity of its routine."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise

import attrs

from rusd.control.calls import KeyRange
from rusd.control.methods import RENEWAL, WATCH
from rusd.explore.fault_kinds import Leases
from rusd.explore.history import Call, End, FaultBegan, History, Holding, Incident, Start
from rusd.explore.rules.failure import Advice, Claim, Failure, Suspicion
from rusd.explore.rules.retries import is_hopeless
from rusd.explore.rules.routines import (
    Activity,
    Name,
    Routine,
    covers,
    done_by,
    have_own_routines,
    last_holding,
    listed,
    name_of,
    ttls_of,
)
from rusd.explore.schedules.keys import label, label_of, pattern
from rusd.explore.waits import LATE_READ_SECONDS, LONGEST_NOTICE_SECONDS

_SUSPICIOUS_EXITS = 3
_POLLS = 3


def keeps_exiting(history: History, now: float) -> Iterator[Suspicion]:
    """Yield a suspicion for each service that ends again and again, although the last fault is over."""
    if not history.faults:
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
                place, advice = f"{name} exits", history.faults[-1].kind.advice or Advice.RESTART
                failure = Failure.of("no-recovery", name, brief, *details, place=place, advice=advice)
                yield Suspicion(attrs.evolve(failure, keeps_exiting=True), ends[0].at, last=last.at)


def missing_routines(history: History, routines: Mapping[str, Routine]) -> Iterator[Suspicion]:
    """Yield a suspicion for each part of a routine that a service lacks after a fault."""
    holdings = {name: last_holding(history, name) for name in routines}
    episode = list(history.of(FaultBegan, history.episode))
    for name in routines:
        if faults := [fault for fault in episode if name in fault.victims]:
            service = _Service(history, name, faults, routines, holdings)
            yield from service.missing_watches()
            yield from service.missing_keys()
            yield from service.missing_renewals()
            yield from service.missing_calls()


class _Service:
    """The history of one service that ``faults`` have hit."""

    def __init__(
        self,
        history: History,
        name: str,
        faults: Sequence[FaultBegan],
        routines: Mapping[str, Routine],
        holdings: Mapping[str, Holding],
    ) -> None:
        self._history = history
        self._name = name
        self._faults = faults
        self._routines = routines
        self._routine = routines[name]
        self._holding = holdings[name]
        self._others = [(routines[other], holdings[other]) for other in routines if other != name]
        self._calls = [record for record in history.of(Call) if record.actor == name]
        changes = [c for each in history.records if isinstance(each, Call | Incident) for c in each.changes]
        self._last_changes = {change.key: change for change in changes}
        episode = [each for each in history.records[history.episode :] if isinstance(each, Call | Incident)]
        self._deleted = {pattern(c.key) for each in episode for c in each.changes if c.is_deletion}
        self._since = disturbed_at(history)
        starts = [each.at for each in history.of(Start) if each.actor == name]
        self._start = next((at for at in starts if at > faults[0].at), starts[-1])
        self._renewals = [call for call in self._calls if call.call == RENEWAL]
        self._ttls = ttls_of(self._calls)

    def _due(self, activities: Iterable[Activity]) -> float:
        """Return by when these activities would have come back if the fault had done no harm."""
        return max(max(self._since, self._start + 1.5 * each.begin) + 2 * each.pause for each in activities)

    # -- watches

    def missing_watches(self) -> Iterator[Suspicion]:
        is_ended = any(fault.kind.ends_watches for fault in self._faults)
        own = set(map(pattern, self._routine.keys))
        won = [key for key in self._holding.keys if pattern(key) not in own]
        open_watches = set(self._holding.awaits)
        missing = [
            activity
            for activity in self._routine.of("watch")
            if (keys := activity.keys) not in open_watches
            and (activity.is_frequent or is_ended)
            and not covers(self._holding.awaits, keys)
            and not (not keys.end and self._is_gone(keys.key))
            and not any(map(keys.contains, won))  # a standby has become the leader
            and not any(
                covers(now.awaits, keys) and not covers(then.awaits, keys) for then, now in self._others
            )
            and not self._polls(keys)
        ]
        if missing and (is_ended or not self._others):
            what = listed(each.keys for each in missing)
            brief = f"never watches {what} again" if is_ended else f"never comes to watch {what}"
            yield Suspicion(self._failure(brief, f"watches {what}", missing, is_ended), self._due(missing))

    def _is_gone(self, key: bytes) -> bool:
        """Return whether the key was deleted lately.  One with an id has another name in each run."""
        if change := self._last_changes.get(key):
            return change.is_deletion
        return pattern(key) in self._deleted and pattern(key) != key

    def _polls(self, keys: KeyRange) -> bool:
        reads = [
            call.at
            for call in self._calls
            if call.at > self._faults[-1].at and call.is_answered and call.call.startswith("KV/")
            if covers(call.call.access.reads, keys)
        ]
        is_steady = len(reads) >= _POLLS and reads[-1] - reads[0] >= 1
        return is_steady or (bool(reads) and reads[-1] - self._since >= LATE_READ_SECONDS)

    # -- keys with leases

    def missing_keys(self) -> Iterator[Suspicion]:
        held = set(map(pattern, self._holding.keys))
        for then, now in self._others:  # another service has taken over
            held |= set(map(pattern, now.keys)) - set(map(pattern, then.keys))
        missing = [
            each
            for each in self._routine.of("keep")
            if pattern(each.keys.key) not in held and not self._queues_for(each.keys.key)
        ]
        incidents = self._history.of(Incident, self._history.episode) if missing else ()
        ended = [lease for incident in incidents for lease in incident.leases if lease in self._ttls]
        if missing and (not ended or self._start > self._faults[0].at):
            is_proven = bool(ended) and any(fault.kind.leases is not Leases.KEPT for fault in self._faults)
            if not is_proven:
                if not self._others and (self._routine.renews or self._renewals):
                    what = listed(each.keys for each in missing)
                    failure = self._failure(f"never comes to write {what}", f"keeps {what}", missing, False)
                    yield Suspicion(failure, self._due(missing))
                return
        for may_expire in (False, True):
            if lost := [each for each in missing if each.may_expire == may_expire]:
                yield self._lost_keys(lost, ended)

    def _lost_keys(self, lost: Sequence[Activity], ended: Sequence[int]) -> Suspicion:
        leases = {pattern(key): change.lease for key, change in self._last_changes.items()}
        ended = list({leases.get(pattern(each.keys.key), 0) for each in lost} & set(ended)) or ended
        what, may_expire = listed(each.keys for each in lost), lost[0].may_expire
        brief = f"never writes {what} again" + ", and never renews its lease" * may_expire
        # A standby that still waits in a queue may notice its loss when its turn comes.
        is_standby = len(lost) == 1 and any(
            pattern(key) == pattern(lost[0].keys.key) and KeyRange(key) in self._holding.awaits
            for _, now in self._others
            for key in now.keys
        )
        failure = self._failure(brief, f"keeps {what}", lost, not (may_expire or is_standby))
        due = self._due(lost)
        if told := [
            call.at for call in self._renewals if call.call.request.ID in ended and is_hopeless(call)
        ]:
            return Suspicion(failure, max(due, told[0]))
        if (notice := max(self._ttls[lease] for lease in ended) / 2) <= LONGEST_NOTICE_SECONDS:
            return Suspicion(failure, max(due, self._since + notice))
        doubt = f"{self._name} would miss {what} only at its next renewal; give it a shorter lease"
        return Suspicion(None, self._since, doubt=doubt)

    def _queues_for(self, key: bytes) -> bool:
        """Return whether another client has the key now, and this service waits for it."""
        change = self._last_changes.get(key)
        if change is None or change.is_deletion or change.actor == self._name:
            return False
        return covers(self._holding.awaits, KeyRange(key)) or self._polls(KeyRange(key))

    def missing_renewals(self) -> Iterator[Suspicion]:
        """Wait until each lease of a kept key is renewed again, or else until it has run out."""
        last = self._faults[-1]
        # A login that has expired for a call says little, and the same fault strikes the idle service too.
        is_aimed = last.kind.leases is not Leases.KEPT and (last.is_at_rest or not last.kind.ends_login)
        if not is_aimed and self._routine.renewal_pause is None:
            return
        own = set(map(pattern, self._routine.keys))
        granted = ttls_of(call for call in self._calls if call.at > last.at)
        for lease in {lease for key, lease in self._holding.keys.items() if pattern(key) in own}:
            renewals = [call for call in self._renewals if lease == call.call.request.ID]
            if any(call.at > last.at and call.is_answered for call in renewals):
                continue
            if lease in granted and self._routine.renewal_pause is None:
                continue
            ttl = self._ttls.get(lease, 0)
            if ttl > 2 * LONGEST_NOTICE_SECONDS and last.kind.leases is Leases.UNRENEWED:
                doubt = f"the lease of {self._name} lives for {ttl} s; give it a shorter one"
                yield Suspicion(None, self._since, doubt=doubt)
            elif 0 < ttl <= 2 * LONGEST_NOTICE_SECONDS and (renewals or self._routine.renewal_pause):
                yield Suspicion(None, self._since + 1.5 * ttl + 1)
            elif 0 < ttl <= 2 * LONGEST_NOTICE_SECONDS and last.kind.leases is Leases.UNRENEWED:
                yield Suspicion(None, self._since + ttl / 2)

    # -- calls that keep coming

    def missing_calls(self) -> Iterator[Suspicion]:
        """Yield a suspicion for the calls that have not succeeded since the fault.

        A rare call takes long to wait for, so it counts only if the fault has failed it.
        """
        if not (activities := self._routine.of("read", "write")):
            return
        recent = [call for call in self._calls if call.at >= self._faults[0].at]
        failed = {label(call.call) for call in recent if not call.is_answered}
        # A service may stop its work only when it learns that its lease is gone.
        since = max(self._since, next((call.at for call in recent if is_hopeless(call)), 0.0))
        later = [call for call in recent if call.at > since and call.is_answered]
        seen, before = _names(later), _names(call for call in self._calls if call.is_answered)
        read = list({keys for call in later for keys in call.call.access.reads if call.call.access.kind})
        read += [keys for keys in self._holding.awaits if not covers(self._routine.awaits, keys)]
        missing = {
            each: is_hit or each.name in before
            for each in activities
            if each.name not in seen
            and ((is_hit := any(label_of(*call) in failed for call in each.calls)) or each.is_frequent)
            and not (each.verb == "read" and (name_of("write", each.keys) in seen or covers(read, each.keys)))
        }
        for each in self._lost_to_others(list(missing), read, since):
            del missing[each]
        if missing and not self._has_other_work():
            verb = max(each.verb for each in missing)
            lost = [each for each in missing if each.verb == verb]
            what, is_proven = listed(each.keys for each in lost), any(missing[each] for each in lost)
            brief = f"never {verb}s {what} again" if is_proven else f"never comes to {verb} {what}"
            yield Suspicion(self._failure(brief, f"{verb}s {what}", lost, is_proven), self._due(lost))

    def _lost_to_others(self, missing: list[Activity], read: list[KeyRange], since: float) -> list[Activity]:
        """Return the writes that another service makes first, if this one still asks for such a key."""
        others = self._routines.keys() - {self._name}
        calls = [call for call in self._history.of(Call) if call.actor in others and call.at > since]
        written = {keys for call in calls for verb, keys in done_by(call) if verb == "write"}
        lost = [each for each in missing if each.verb == "write" and each.keys in written]
        return lost if any(each.keys in read for each in lost) else []

    def _has_other_work(self) -> bool:
        """Return whether the fault has rightly changed who does what, or has taken an actor's work away."""
        history = self._history
        if any(end.how != "returned" and end.actor not in self._routines for end in history.of(End)):
            return True
        if not self._others:
            return False
        for name, routine in self._routines.items():
            usual = {name_of(*each) for each in routine.tried}
            done = _names(call for call in history.of(Call) if call.actor == name != self._name)
            if any(verb == "write" for verb, *_ in done - usual):
                return True
        return not have_own_routines(history, self._routines)

    def _failure(self, brief: str, place: str, missing: Sequence[Activity], is_proven: bool) -> Failure:
        name = self._name
        claims = tuple(Claim(each.verb, each.keys, each.pause, each.may_expire) for each in missing)
        failure = Failure.of("no-recovery", name, brief, place=f"{name} {place}", is_warning=not is_proven)
        return attrs.evolve(failure, claims=claims, advice=self._advice(missing[0]))

    def _advice(self, missing: Activity) -> Advice:
        fault = self._faults[-1].kind
        met = [call for call in self._calls if call.met and call.at >= self._faults[-1].at]
        # A service that gives up at the first error of its member needs a retry before another address.
        if fault.advice and (not fault.is_at_member or met[1:]):
            return fault.advice
        if missing.verb != "keep":
            return Advice.WATCH if missing.verb == "watch" else Advice.WORK
        key = pattern(missing.keys.key)
        writes = [call for call in self._calls if any(pattern(each.key) == key for each in call.changes)]
        if writes[1:] and writes[-1].is_late:
            return Advice.LATE_WRITE
        if fault.times_out:
            return Advice.REGISTER
        return Advice.LEASE if fault.leases is Leases.EXPIRED else Advice.RENEWALS


def _names(calls: Iterable[Call]) -> set[Name]:
    return {name_of(*each) for call in calls for each in done_by(call)}


def disturbed_at(history: History) -> float:
    """Return when the last fault was over.

    Leases that run out afterwards count once, because a service that keeps exiting leaves new ones each time.
    So does the timeout of a request at a member without a leader, because it comes seconds after the fault.
    """
    at, has_expired, may_time_out = 0.0, False, False
    for record in history.records[history.episode :]:
        if isinstance(record, FaultBegan):
            at, has_expired, may_time_out = record.at, False, record.kind.times_out_later
        elif isinstance(record, Call) and may_time_out and record.met and record.call not in (RENEWAL, WATCH):
            at, may_time_out = record.at, False
        elif isinstance(record, Incident) and record.leases and not (record.fault or record.changes):
            continue  # a lease without keys has run out
        elif isinstance(record, Incident) and not (has_expired and record.leases):
            at, has_expired = record.at, has_expired or bool(record.leases and not record.fault)
    return at

"""Tracks what has happened to a service since it was hit by the faults in the current fault window."""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

from rusd.control.calls import KeyRange
from rusd.control.methods import RENEWAL, TIME_TO_LIVE, WATCH
from rusd.explore.fault_kinds import traits_of
from rusd.explore.history import Call, Change, End, FaultBegan, History, Holding, Incident, Obstacle, Start
from rusd.explore.rules.failure import Advice, Claim, Failure
from rusd.explore.rules.retries import is_hopeless
from rusd.explore.rules.steady_states import (
    Activity,
    SteadyState,
    Verb,
    covers,
    done_by,
    have_own_steady_states,
    last_holding,
    listed,
    name_of,
    renewal_periods,
    ttls_of,
)
from rusd.explore.waits import BEGIN_TIMES, LATE_READ_SECONDS, RESUME_PAUSES

RULE = "no-recovery"

_POLLS = 3
"""How many reads soon after a fault show that a service polls."""

_MIN_POLLING_SECONDS = 1
"""The minimum time that those reads span, so that a burst of reads in an error handler doesn't count."""

_LISTING_PERIODS = 1.5
"""For how many renewal periods after a lease's end a list of all leases may be what reveals the loss.

A service that lists leases only for its metrics notices the loss at its next renewal, so the value must
exceed 1.  Without a limit, each later list would postpone the verdict.
"""


class Peer(NamedTuple):
    """Another service's steady state, and its current watches and leased keys."""

    steady_state: SteadyState
    holding: Holding


class RecoveryState:
    """Facts about the recovery of the service ``name``.  ``steady_states`` covers all services."""

    def __init__(self, history: History, name: str, steady_states: Mapping[str, SteadyState]) -> None:
        self.history = history
        self.name = name
        self.steady_states = steady_states
        self.steady_state = steady_states[name]
        self.faults = [each for each in history.of(FaultBegan, history.window) if name in each.victims]
        """The faults in the current fault window that affected the service."""

    @cached_property
    def holding(self) -> Holding:
        """The service's current watches and leased keys."""
        return last_holding(self.history, self.name)

    @cached_property
    def peers(self) -> list[Peer]:
        """The other services."""
        others = [name for name in self.steady_states if name != self.name]
        return [Peer(self.steady_states[name], last_holding(self.history, name)) for name in others]

    @cached_property
    def calls(self) -> list[Call]:
        """All of the service's calls in this run."""
        return self.history.calls_of(self.name)

    @cached_property
    def renewals(self) -> list[Call]:
        """The service's lease renewal calls."""
        return [call for call in self.calls if call.call == RENEWAL]

    @cached_property
    def ttls(self) -> dict[int, int]:
        """The granted TTL of each of the service's leases in seconds, by lease id."""
        return ttls_of(self.calls)

    @cached_property
    def ended_leases(self) -> list[int]:
        """The service's leases that ended in this fault window without being revoked by a call."""
        return [lease for incident in self._incidents for lease in incident.leases if lease in self.ttls]

    @cached_property
    def renewal_periods(self) -> dict[int, float]:
        """The seconds between renewals of a lease, indexed by its TTL."""
        return {**renewal_periods(self.calls, self.over_at), **self.steady_state.renewal_periods}

    @cached_property
    def lost_leases(self) -> list[int]:
        """The leases that the service lost in this fault window while it was renewing them.

        Only the first event that ended any of its leases is considered, and only the newest ``max_leases`` of
        those leases.  The service normally holds no more than that, so it must have abandoned any older ones.
        """
        ended = next((each.leases for each in self._incidents if self.ttls.keys() & each.leases), ())
        renewed = [lease for lease in ended if self.ttls.get(lease) in self.renewal_periods]
        return renewed[-max(1, self.steady_state.max_leases) :]

    def learned_of_loss_at(self, lease: int) -> float | None:
        """Return when a renewal or TTL query first told the service that ``lease`` is gone, or None."""
        for call in self.calls:
            is_about_it = call.call in (RENEWAL, TIME_TO_LIVE) and lease == call.call.request.ID
            if is_about_it and (is_hopeless(call) or (call.entry.applied and call.entry.response.TTL < 0)):
                return call.at
        return None

    def _listed_without(self, lease: int) -> float:
        """Return when the service may have noticed that ``lease`` is gone by listing all leases.

        This is its last such call between the end of the lease and shortly after the next renewal was due.
        Return 0 if there was no such call.
        """
        ended_at = next(each.at for each in self._incidents if lease in each.leases)
        until = ended_at + _LISTING_PERIODS * self.renewal_periods[self.ttls[lease]]
        lists = [call.at for call in self.calls if call.call == "Lease/LeaseLeases" and call.is_answered]
        return max((at for at in lists if ended_at <= at <= until), default=0.0)

    @cached_property
    def noticed_at(self) -> float:
        """When the service ran into the faults, which can be long after they ended.

        Example: it keeps working until its next renewal fails, and stops only then.
        """
        first, last = self.faults[0].at, self.faults[-1].at
        hopeless = (call.at for call in self.calls if call.at >= first and is_hopeless(call))
        failed = (call.at for call in self.renewals if call.at >= last and not call.is_answered)
        lapses = (each.at for each in self._incidents if set(self.lost_leases) & set(each.leases))
        learned_times = [
            self.learned_of_loss_at(lease) or self._listed_without(lease) for lease in self.lost_leases
        ]
        # Only the first of each counts, or a service that keeps failing would never become overdue.
        return max(self.over_at, *learned_times, *(next(times, 0.0) for times in (hopeless, failed, lapses)))

    @cached_property
    def _incidents(self) -> list[Incident]:
        return list(self.history.of(Incident, self.history.window))

    @cached_property
    def last_changes(self) -> dict[bytes, Change]:
        """The latest change to each key, by any client."""
        return {change.key: change for change in changes_since(self.history, 0)}

    @cached_property
    def over_at(self) -> float:
        """When the last fault ended."""
        return disturbed_at(self.history)

    @cached_property
    def started_at(self) -> float:
        """When the service first restarted after a fault, or when it last started if it has not restarted."""
        starts = [each.at for each in self.history.of(Start) if each.actor == self.name]
        return next((at for at in starts if at > self.faults[0].at), starts[-1])

    @cached_property
    def running_since(self) -> float:
        """When the service's current process started."""
        return max(each.at for each in self.history.of(Start) if each.actor == self.name)

    @property
    def has_other_work(self) -> bool:
        """Whether the service's workload may have changed, because an actor failed or roles changed."""
        if self.has_lost_actor or self.has_peer_with_new_writes:
            return True
        return bool(self.peers) and not have_own_steady_states(self.history, self.steady_states)

    @property
    def has_lost_actor(self) -> bool:
        """Whether a program that may have been sending work to the service has failed."""
        return any(
            end.how != "returned" and end.actor not in self.steady_states for end in self.history.of(End)
        )

    @cached_property
    def has_peer_with_new_writes(self) -> bool:
        """Whether another service writes keys that it never writes without a fault, as a new leader does."""
        for peer in self.steady_states.keys() - {self.name}:
            done = {name_of(*each) for call in self.history.calls_of(peer) for each in done_by(call)}
            new = done - {name_of(*each) for each in self.steady_states[peer].tried}
            if any(name.verb == "write" for name in new):
                return True
        return False

    @property
    def was_restarted(self) -> bool:
        """Whether the service has restarted since the first fault in this window."""
        return self.started_at > self.faults[0].at

    def due(self, activities: Sequence[Activity], since: float) -> float:
        """Return the time by which a healthy service would have resumed all of ``activities``.

        Each activity is allowed two of its usual intervals, counted from the time ``since``.  A newly started
        service also gets the time that it needs to begin the activity.
        """
        return max(
            max(since, self.started_at + BEGIN_TIMES * each.begin) + RESUME_PAUSES * each.pause
            for each in activities
        )

    def polls(self, keys: KeyRange) -> bool:
        """Return whether the service has been polling ``keys`` since the last fault.

        A single read right after the fault may just be a reaction to the error.  So this requires either
        three reads, or one read that comes well after the fault.
        """
        answered = [call for call in self.calls if call.at > self.faults[-1].at and call.is_answered]
        reads = [call.at for call in answered if call.is_kv_call and covers(call.call.access.reads, keys)]
        if not reads:
            return False
        is_steady = len(reads) >= _POLLS and reads[-1] - reads[0] >= _MIN_POLLING_SECONDS
        return is_steady or reads[-1] - self.over_at >= LATE_READ_SECONDS

    def names_in_this_run(self, activities: Sequence[Activity]) -> str:
        """List the activities' keys as the trace shows them, because a key may contain a random port.

        Keys that this run never used are named as in the control run.
        """
        verbs = {each.verb for each in activities}
        used = dict.fromkeys(
            (verb, keys) for verb in verbs for call in self.calls for keys in _used(call, verb)
        )
        own = {name_of(verb, keys): keys for verb, keys in used}
        return listed(
            each.keys if (each.verb, each.keys) in used else own.get(each.name, each.keys)
            for each in activities
        )

    def failure(
        self, brief: str, location: str, missing: Sequence[Activity], advice: Advice, *, is_warning: bool
    ) -> Failure:
        """Build the failure for activities that the service has not resumed.

        The failure claims that they are part of the service's normal behaviour, which a control run must
        confirm.
        """
        claims = tuple(Claim(each.verb, each.keys, each.pause, each.may_expire) for each in missing)
        location = f"{self.name} {location}"
        return Failure.of(
            RULE, self.name, brief, location=location, is_warning=is_warning, claims=claims, advice=advice
        )


def _used(call: Call, verb: Verb) -> Sequence[KeyRange]:
    """Return the keys that a call watched, read, wrote or kept with a lease, or tried to."""
    access = call.call.access
    if verb in ("watch", "read"):
        return access.reads if (call.call == WATCH) == (verb == "watch") else ()
    if verb == "keep" and not access.leases:
        return ()
    if not call.changes:
        return access.writes
    return [KeyRange(each.key) for each in call.changes if not each.is_deletion]


def changes_since(history: History, index: int) -> Iterator[Change]:
    """Yield all changes to keys, starting at history position ``index``."""
    for record in history.records[index:]:
        if isinstance(record, Call | Incident):
            yield from record.changes


def disturbed_at(history: History) -> float:
    """Return when the last fault ended, including its delayed effects."""
    at, has_expired, has_timed_out = 0.0, False, False
    for record in history.records[history.window :]:
        match record:
            case FaultBegan():
                at, has_expired = record.at, False
            case Call() if _is_request_without_leader(record) and not has_timed_out:
                at, has_timed_out = record.at, True  # the first request takes seconds to fail
            case Call() if (record.is_late and record.changes) or traits_of(record.fault).awaits_deadline:
                at = record.at
            case Incident() if not record.leases or record.fault:
                at = record.at
            case Incident() if record.changes and not has_expired:
                # Only the first lease expiry counts, because a crash-looping service keeps leaving more.
                at, has_expired = record.at, True
    return at


def _is_request_without_leader(record: Call) -> bool:
    return record.obstacle is Obstacle.LEADERLESS_MEMBER and record.call not in (RENEWAL, WATCH)

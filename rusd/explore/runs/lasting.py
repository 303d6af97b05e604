"""Faults that keep failing an actor's calls after the move that injected them."""

from typing import NamedTuple

import attrs
import trio

from rusd.api.services import errors
from rusd.control.calls import KeyRange, SeenCall
from rusd.control.faults import Faults
from rusd.control.holds import HeldCall
from rusd.control.leaderless import as_told, is_local, requires_leader, timeout_of
from rusd.control.methods import RENEWAL
from rusd.control.outages import Outage
from rusd.explore.history import Obstacle
from rusd.rpc.grpc import StatusError
from rusd.rpc.grpc.status import deadline_exceeded


class Refusal(NamedTuple):
    """The error that a call gets because of an ongoing fault, and the obstacle that causes it.

    ``fault`` is the fault's name if this call is the first that it affects, and otherwise "".
    """

    error: StatusError
    obstacle: Obstacle
    fault: str = ""


@attrs.define
class Cut:
    """The silent outage of one service.  All times are Trio times."""

    outage: Outage
    overlap: float
    """For how many seconds the cut continues after a takeover."""
    ends_at: float
    """The earliest end of the cut."""
    takeover_deadline: float


def needs_log(call: SeenCall) -> bool:
    """Return whether a member must apply its log before it can answer ``call``."""
    return not is_local(call) and call not in (RENEWAL, "Lease/LeaseTimeToLive")  # the leader answers these


def stuck_error(call: SeenCall) -> StatusError:
    """Return the error that ``call`` gets from a member that can't apply its log because its disk hangs."""
    return timeout_of(call) if call == "Election/Observe" else as_told(call, errors.TIMEOUT())


class LastingFaults:
    """The faults that are currently active for one actor."""

    def __init__(self, faults: Faults) -> None:
        self.bad_member: Outage | None = None
        """The outage at one of the actor's addresses, if any."""
        self.stuck_endpoint: int | None = None
        """The index of the address where every call that needs the member's log times out."""
        self.loses_renewal = False
        """Whether the actor's next renewal will fail."""
        self.cut: Cut | None = None
        """Set while the actor can't reach etcd, although the others can."""
        self._faults = faults
        self._timeout_seconds = 0.0
        self._times_out_at: float | None = None
        self._unanswered: dict[HeldCall, tuple[float, str]] = {}

    def leave_unanswered(self, held: HeldCall, seconds: float, fault: str) -> None:
        """Hold a call until its client gives up.  If that takes over ``seconds``, the call times out."""
        self._unanswered[held] = trio.current_time() + seconds, fault

    @property
    def abandoned(self) -> list[HeldCall]:
        """The calls from :meth:`leave_unanswered` whose client has given up."""
        return [held for held in self._unanswered if held.entry.gave_up]

    def begin_bad_member(self, outage: Outage, timeout_seconds: float) -> None:
        """Track an outage at one address.  The first request there times out after ``timeout_seconds``."""
        self.bad_member, self._timeout_seconds, self._times_out_at = outage, timeout_seconds, None

    @property
    def leaderless_watches(self) -> tuple[KeyRange, ...]:
        """The ranges that the actor watches at the member without a leader, and at no other."""
        if (outage := self.bad_member) is None:
            return ()
        own = [entry for _, entry in self._faults.watches_with_calls() if entry.client == outage.client]
        watches = [(entry.call.access.reads[0], entry.endpoint) for entry in own if entry.call]
        healthy = {keys for keys, endpoint in watches if endpoint != outage.endpoint}
        return tuple(keys for keys, _ in watches if keys not in healthy)

    def keeps_waiting(self, held: HeldCall) -> bool:
        """Return whether a request should stay held, because it has yet to time out.

        At a leaderless member, the first request takes about as long to time out as on etcd, because a client
        may switch members after a shorter timeout of its own.  Concurrent requests time out together with the
        first, and later ones fail immediately to save time.
        """
        if self.cut is not None:
            return not held.entry.gave_up
        if held in self._unanswered:
            return not held.entry.gave_up and trio.current_time() < self._unanswered[held][0]
        if self.bad_member is None or not self.bad_member.refusal(held.entry) or held.entry.gave_up:
            return False
        if not needs_log(held.call) or requires_leader(held.entry.source):
            return False
        if self._times_out_at is None:
            self._times_out_at = trio.current_time() + self._timeout_seconds
        return trio.current_time() < self._times_out_at

    def take_refusal(self, held: HeldCall) -> Refusal | None:
        """Return why a new call must fail, or None if it may proceed."""
        if held in self._unanswered:
            _, fault = self._unanswered.pop(held)
            error = deadline_exceeded() if held.entry.gave_up else as_told(held.call, errors.TIMEOUT())
            return Refusal(error, Obstacle.NO_RESPONSE, fault)
        if self.cut is not None:
            return Refusal(deadline_exceeded(), Obstacle.OUTAGE)
        if self.bad_member is not None and (refusal := self.bad_member.refusal(held.entry)):
            return Refusal(refusal[0], Obstacle.LEADERLESS_MEMBER)
        if held.entry.endpoint == self.stuck_endpoint and needs_log(held.call):
            return Refusal(stuck_error(held.call), Obstacle.STUCK_MEMBER)
        if held.call == RENEWAL and self.loses_renewal:
            self.loses_renewal = False
            return Refusal(errors.NO_LEADER(), Obstacle.BROKEN_RENEWAL, "break-renewals")
        return None

    def end_cut(self) -> None:
        """Let the actor reach etcd again."""
        if self.cut is not None:  # the renewals that have piled up would look like an endless retry
            self._faults.break_streams(RENEWAL, errors.STOPPED(), client=self.cut.outage.client)
            self._faults.lift_outage(self.cut.outage)
        self.cut = None

    def end_bad_member(self) -> None:
        """Make the failing member healthy again."""
        if self.bad_member is not None:
            self._faults.lift_outage(self.bad_member)
        self.bad_member = self.stuck_endpoint = None

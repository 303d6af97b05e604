"""The faults that go on failing the calls of one actor after their move."""

from __future__ import annotations

from typing import NamedTuple

import trio

from rusd.api.services import errors
from rusd.control.calls import SeenCall
from rusd.control.faults import Faults
from rusd.control.holds import HeldCall
from rusd.control.leaderless import as_told, is_local, requires_leader, timeout_of
from rusd.control.methods import RENEWAL
from rusd.control.outages import Outage
from rusd.explore.history import Obstacle
from rusd.rpc.grpc import StatusError


class Refusal(NamedTuple):
    """The ``error`` for a call that meets an ``obstacle``.  A ``fault`` that is named hits only now."""

    error: StatusError
    obstacle: Obstacle
    fault: str = ""


def needs_log(call: SeenCall) -> bool:
    """Return whether a member must apply its log before it can answer ``call``."""
    return not is_local(call) and call not in (RENEWAL, "Lease/LeaseTimeToLive")  # the leader answers these


def stuck_error(call: SeenCall) -> StatusError:
    """Return how a call that needs the log ends at a member whose disk hangs."""
    return timeout_of(call) if call == "Election/Observe" else as_told(call, errors.TIMEOUT())


class LastingFaults:
    """The lasting faults of one actor."""

    def __init__(self, faults: Faults) -> None:
        self.bad_member: Outage | None = None
        """The outage at one of its addresses."""
        self.stuck_endpoint: int | None = None
        """The address at which all calls time out that need the member's log."""
        self.loses_renewal = False
        """Whether its next renewal fails."""
        self._faults = faults
        self._timeout_seconds = 0.0
        self._times_out_at: float | None = None

    def begin_bad_member(self, outage: Outage, timeout_seconds: float) -> None:
        """Take the outage at one address.  Its first request times out after so many seconds."""
        self.bad_member, self._timeout_seconds, self._times_out_at = outage, timeout_seconds, None

    def keeps_waiting(self, held: HeldCall) -> bool:
        """Return whether a request to the member without a leader has yet to time out.

        The first timeout takes about as long as on etcd, because a client may leave the member after a
        shorter timeout of its own.  Other requests wait with it, and later ones fail at once, to save time.
        """
        if self.bad_member is None or not self.bad_member.refusal(held.entry) or held.entry.gave_up:
            return False
        if not needs_log(held.call) or requires_leader(held.entry.source):
            return False
        if self._times_out_at is None:
            self._times_out_at = trio.current_time() + self._timeout_seconds
        return trio.current_time() < self._times_out_at

    def take_refusal(self, held: HeldCall) -> Refusal | None:
        """Return why a new call fails, or None if it may go on."""
        if self.bad_member is not None and (refusal := self.bad_member.refusal(held.entry)):
            return Refusal(refusal[0], Obstacle.LEADERLESS_MEMBER)
        if held.entry.endpoint == self.stuck_endpoint and needs_log(held.call):
            return Refusal(stuck_error(held.call), Obstacle.STUCK_MEMBER)
        if held.call == RENEWAL and self.loses_renewal:
            self.loses_renewal = False
            return Refusal(errors.NO_LEADER(), Obstacle.BROKEN_RENEWAL, "break-renewals")
        return None

    def end_bad_member(self) -> None:
        """Let the member that has kept failing work again."""
        if self.bad_member is not None:
            self._faults.lift_outage(self.bad_member)
        self.bad_member = self.stuck_endpoint = None

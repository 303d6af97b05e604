"""Lease expiry: the leader revokes leases that have expired.

Revocations go through the log like every other state change.  They carry the term in which they were decided,
because a new leader may have renewed the lease.
"""

import math
from collections.abc import Callable
from functools import partial

from etcdpb import rpc_pb2
from rusd.member.replica import ReplicaError
from rusd.server.slow_requests import error_text
from rusd.store.auth.store import ROOT
from rusd.store.auth.tokens import Identity
from rusd.store.state import RequestKind
lazy from rusd.base.logs import Logger
lazy from rusd.base.tasks.long_work import LongWork
lazy from rusd.environment import Clock
lazy from rusd.member.replica import Replica
lazy from rusd.store.lease import Lessor

LEASE_INTERVAL_SECONDS = 0.5
"""How often the leader checks for expired leases, as in etcd.  A lease can last this much longer."""

MAX_REVOKES_IN_FLIGHT = 16

_ROOT = Identity(ROOT, 0)
"""The identity for revoking expired leases when auth is enabled.  Root may do so at any auth revision."""


class LeaseExpiry:
    """Revokes expired leases while this member is the leader.

    A new leader extends every lease by ``extension`` seconds.  ``on_elected`` is called when this member
    has become the leader and has applied its backlog.
    """

    def __init__(
        self,
        replica: Replica,
        lessor: Lessor,
        clock: Clock,
        *,
        work: LongWork,
        extension: float,
        on_elected: Callable[[], None] = lambda: None,
        log: Logger | None = None,
    ) -> None:
        self._log = log
        self._replica = replica
        self._lessor = lessor
        self._clock = clock
        self._work = work
        self._extension = extension
        self._on_elected = on_elected
        self._promoted_in_term = 0
        self._in_flight = 0
        self._checked_at = -math.inf  # the leases that expire later wait for the next check

    def follow_leadership(self) -> None:
        """Start the timers if this member has become the leader, or stop them if it has lost leadership.

        A new leader first applies its backlog, because that may take longer than a lease, and may change the
        leases' checkpoints.  This is cheap, because it is called after each batch of applied entries.
        """
        replica = self._replica
        if not replica.is_leader or replica.core.applied_term != replica.term:
            if self._promoted_in_term:
                self._promoted_in_term = 0
                self._lessor.demote()
            return
        if replica.term == self._promoted_in_term:
            return
        self._promoted_in_term = replica.term
        self._lessor.promote(self._clock.monotonic(), self._extension, in_steps=True)
        self._on_elected()

    async def run(self) -> None:
        """Revoke the expired leases at regular intervals.  Runs until cancelled."""
        next_check = self._clock.monotonic() + LEASE_INTERVAL_SECONDS
        while True:
            if self._lessor.is_promoting:
                async with self._work.turn():
                    self._lessor.continue_promotion()
            else:
                await self._clock.sleep_until(self._checked_at if self._is_behind() else next_check)
            if (now := self._clock.monotonic()) >= next_check:
                self._checked_at = now
                next_check += LEASE_INTERVAL_SECONDS * (1 + (now - next_check) // LEASE_INTERVAL_SECONDS)
            self.follow_leadership()
            if self._promoted_in_term:
                self._revoke_expired()
                self._propose_checkpoints()

    def _is_behind(self) -> bool:
        """Return whether the last check is unfinished.  One step covers only a page of renewed leases."""
        if self._in_flight >= MAX_REVOKES_IN_FLIGHT or not self._replica.leadership.is_certain():
            return False
        deadline = self._lessor.next_deadline()
        return deadline is not None and deadline <= self._checked_at

    def _revoke_expired(self) -> None:
        if not self._replica.leadership.is_certain():
            return  # if the process was suspended, for example, a new leader may have renewed the leases
        room = MAX_REVOKES_IN_FLIGHT - self._in_flight
        for lease_id in self._lessor.expired(self._checked_at, room):
            request = rpc_pb2.LeaseRevokeRequest(ID=lease_id)
            self._propose(RequestKind.LEASE_REVOKE, request, partial(self._revoked, lease_id))

    def _propose_checkpoints(self) -> None:
        due = self._lessor.due_checkpoints(self._clock.monotonic())
        if not due:
            return
        checkpoints = [rpc_pb2.LeaseCheckpoint(ID=lease_id, remaining_TTL=left) for lease_id, left in due]
        request = rpc_pb2.LeaseCheckpointRequest(checkpoints=checkpoints)
        self._propose(RequestKind.LEASE_CHECKPOINT, request, self._done)

    def _propose(
        self,
        kind: RequestKind,
        request: rpc_pb2.LeaseRevokeRequest | rpc_pb2.LeaseCheckpointRequest,
        done: Callable[[object, Exception | None], None],
    ) -> None:
        try:
            self._replica.propose(kind, request, done, term=self._promoted_in_term, identity=_ROOT)
        except ReplicaError:
            return  # the lessor returns the lease again later
        self._in_flight += 1

    def _revoked(self, lease_id: int, result: object, error: Exception | None) -> None:
        self._lessor.expirations += error is None
        if error is not None and self._log is not None:
            self._log.warn("failed to revoke lease", lease_id=f"{lease_id:016x}", error=error_text(error))
        self._done(result, error)

    def _done(self, _result: object, error: Exception | None) -> None:
        """Free a finished proposal's slot, and revoke more leases.

        It doesn't matter if a client revoked the lease first, because the lease is gone either way.
        """
        self._in_flight -= 1
        if self._promoted_in_term and not isinstance(error, ReplicaError):
            self._revoke_expired()

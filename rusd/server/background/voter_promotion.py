"""Promotes waiting members to voters, for example once they have caught up with the log.

:mod:`rusd.api.services.votes` explains why a new member waits.  This task also completes membership changes
left unfinished by a leader that crashed, or by earlier releases, in which any number of members could wait.
"""

from rusd.api.services import errors
from rusd.api.services.member_changes import MemberChanges
from rusd.rpc.grpc import StatusError
lazy from rusd.api.services.context import Context

POLL_SECONDS = 0.05
"""How often the leader checks whether a waiting member has caught up."""


class VoterPromotion:
    """Promotes waiting members to voters while this member is the leader.

    ``changes`` is shared with the Cluster service.
    """

    def __init__(self, context: Context, changes: MemberChanges | None = None) -> None:
        self._changes = changes or MemberChanges(context)
        self._replica = context.replica
        self._clock = context.clock
        self._log = context.log

    async def run(self) -> None:
        """Poll the waiting members, and promote them when they are ready.  Runs until cancelled."""
        replica, changes = self._replica, self._changes
        while True:
            while not (replica.is_leader and changes.votes().waiting):
                await replica.leadership.wait_for_change()
            if not replica.change_under_way and changes.votes().to_admit():
                try:
                    await changes.admit()
                except (StatusError, *errors.REFUSALS) as error:  # tried again soon
                    self._log.warn("failed to admit a member", error=error)
            await self._clock.sleep_until(self._clock.monotonic() + POLL_SECONDS)

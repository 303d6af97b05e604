"""Ends calls that require a leader when the cluster has had none for a while."""

from collections.abc import Callable

lazy from rusd.environment import Clock
lazy from rusd.member.replica import Replica

MAX_LEADERLESS_TIMEOUTS = 3
"""How many election timeouts to wait for a leader before aborting the calls that require one.

It is more than one because reopening the calls is expensive.  etcd uses the same value.
"""


class LeaderWatch:
    """Calls ``end_calls`` whenever the cluster has been without a leader for three election timeouts.

    ``election_timeout`` is in seconds.
    """

    def __init__(
        self, replica: Replica, clock: Clock, end_calls: Callable[[], None], *, election_timeout: float
    ) -> None:
        self._replica = replica
        self._clock = clock
        self._end_calls = end_calls
        self._election_timeout = election_timeout

    async def run(self) -> None:
        """Check once per election timeout.  Runs until cancelled."""
        without = 0
        while True:
            await self._clock.sleep_until(self._clock.monotonic() + self._election_timeout)
            without = 0 if self._replica.leader_id else without + 1
            if without >= MAX_LEADERLESS_TIMEOUTS:
                self._end_calls()

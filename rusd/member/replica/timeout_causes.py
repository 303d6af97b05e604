"""Why a proposal has timed out.

Like etcd, the server may add a possible cause to the error message "request timed out":

* "possibly due to previous leader failure", if the request was made shortly before this member became the
  leader.
* "possibly due to connection lost", if a connection has broken since the request was made.  On a follower,
  only the connection to the leader counts.  On the leader, a broken connection does not matter as long as the
  leader is connected to a majority.
"""

from rusd.member.replica.errors import ConnectionLostError, LeaderFailedError, RequestTimeoutError
from rusd.raft import Node, Role, has_majority


class TimeoutCauses:
    """Tracks elections and broken connections.  All times are monotonic, in seconds."""

    def __init__(self, node: Node, election_timeout: float) -> None:
        self._node = node
        self._election_timeout = election_timeout
        self._led_term = 0
        self._elected_at = float("-inf")
        self._last_tick = float("-inf")
        self._unreachable_at: dict[int, float] = {}  # by peer

    def tick(self, now: float) -> None:
        """Called at every tick.  Checks whether this member has become the leader."""
        node = self._node
        if node.role is Role.LEADER and node.term != self._led_term:
            # The exact time of the election is unknown.  Use the previous tick, the earliest possible time.
            self._led_term, self._elected_at = node.term, self._last_tick
        self._last_tick = now

    def unreachable(self, peer: int, when: float) -> None:
        """Record that the connection to ``peer`` was broken at time ``when``."""
        self._unreachable_at[peer] = max(when, self._unreachable_at.get(peer, when))

    def error(self, since: float) -> RequestTimeoutError:
        """Return the timeout error for a proposal made at time ``since``."""
        if self._elected_at - 2 * self._election_timeout < since < self._elected_at:
            return LeaderFailedError()
        if not self._connected_since(since):
            return ConnectionLostError()
        return RequestTimeoutError()

    def _connected_since(self, since: float) -> bool:
        node = self._node
        if node.role is not Role.LEADER:
            return node.leader_id == 0 or self._reachable_since(node.leader_id, since)
        voters = node.configuration.voters
        connected = {voter for voter in voters if voter == node.id or self._reachable_since(voter, since)}
        return has_majority(voters, connected)

    def _reachable_since(self, peer: int, since: float) -> bool:
        return self._unreachable_at.get(peer, float("-inf")) < since

"""Membership change checks: ``--strict-reconfig-check``, and whether a learner may be promoted.

Raft alone would accept changes that make the cluster lose its quorum.  For example, one of three members is
down, and a fourth is added that isn't running yet.  The quorum is now three of four, but only two members are
running.  Nothing more can be committed, not even the removal of the fourth member.

The rules and messages match etcd's (``server/etcdserver/server.go`` and ``api/membership/cluster.go``).
"""

from collections.abc import Callable, Sequence

from rusd.api.services import errors
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Clock
lazy from rusd.member.replica import Replica
lazy from rusd.store.state import Member, Members

HEALTHY_SECONDS = 5.0
"""How long a member must have been continuously reachable to count as connected."""

READY_FRACTION = 0.9
"""How much of the leader's log a learner must have before it can be promoted."""


def quorum(members: int) -> int:
    """Return the size of a majority among ``members`` voters."""
    return members // 2 + 1


class StrictCheck:
    """Checks whether a membership change endangers the quorum.  Allows everything if ``strict`` is false.

    ``active_since(member)`` returns the monotonic time, in seconds, when a member last became reachable, or
    None if it is currently unreachable.  Methods raise :class:`~rusd.rpc.grpc.StatusError`.
    """

    def __init__(
        self,
        own_id: int,
        active_since: Callable[[int], float | None],
        clock: Clock,
        log: Logger,
        *,
        strict: bool,
    ) -> None:
        self._own_id = own_id
        self._active_since = active_since
        self._clock = clock
        self._log = log
        self._strict = strict

    def may_add(self, members: Members, *, learner: bool) -> None:
        """Raise an error if a new member would endanger the quorum.  The new member counts as not started."""
        if not self._strict:
            return
        voters = members.voters()
        started = _started(voters)
        # A single-member cluster may grow, because that is how a cluster is restored from one member's data.
        only_one = started == 1 and len(voters) == 1
        if not learner and not only_one and started < quorum(len(voters) + 1):
            self._reject("add", started, len(voters) + 1)
            raise errors.NOT_ENOUGH_STARTED()
        if len(voters) > 1 and self._connected(voters) < quorum(len(voters) + 1):
            self._log.warn(
                "rejecting member add request; local member has not been connected to majority peers, "
                "reconfigure breaks active quorum",
                local_member_id=f"{self._own_id:x}",
            )
            raise errors.UNHEALTHY()

    def may_remove(self, members: Members, identity: int) -> None:
        """Raise an error if the cluster would lose its quorum without member ``identity``."""
        if not self._strict or members.is_learner(identity):
            return
        voters = members.voters()
        others = [voter for voter in voters if voter.id != identity]
        if _started(others) < quorum(len(others)):
            self._reject("remove", _started(others), len(others))
            raise errors.NOT_ENOUGH_STARTED()
        if identity != self._own_id and self._active_since(identity) is None:
            return  # it is down, so the quorum doesn't depend on it
        active = self._connected(voters)
        if active - 1 < 1 + (len(voters) - 1) // 2:
            self._log.warn(
                "rejecting member remove request; local member has not been connected to all peers, "
                "reconfigure breaks active quorum",
                local_member_id=f"{self._own_id:x}",
                requested_member_remove=f"{identity:x}",
                active_peers=active,
            )
            raise errors.UNHEALTHY()

    def may_promote(self, members: Members) -> None:
        """Raise an error if another voter would endanger the quorum.  The learner counts as started."""
        voters = members.voters()
        if self._strict and _started(voters) + 1 < quorum(len(voters) + 1):
            self._reject("promote", _started(voters) + 1, len(voters) + 1)
            raise errors.NOT_ENOUGH_STARTED()

    def _connected(self, voters: Sequence[Member]) -> int:
        """Return how many of ``voters`` have been connected for long enough, including this member."""
        since = self._clock.monotonic() - HEALTHY_SECONDS
        times = (self._active_since(voter.id) for voter in voters if voter.id != self._own_id)
        connected = sum(time is not None and time < since for time in times)
        return connected + any(voter.id == self._own_id for voter in voters)

    def _reject(self, what: str, started: int, members: int) -> None:
        self._log.warn(
            f"rejecting member {what}; started member will be less than quorum",
            number_of_started_member=started,
            quorum=quorum(members),
            local_member_id=f"{self._own_id:x}",
        )


def check_in_sync(replica: Replica, member: int, log: Logger) -> None:
    """Raise an error unless ``member`` has most of the log.  ``replica`` must be the leader.

    This doesn't check that the member is a learner.  Promoting a voter is refused later.
    """
    if member == replica.member_id:
        return
    if member not in replica.progress:
        raise errors.MEMBER_NOT_FOUND()
    fraction = replica.fraction_in_sync(member)
    if fraction < READY_FRACTION:
        log.error(
            "rejecting promote learner: learner is not ready",
            learner_ready_percent=fraction,
            ready_percent_threshold=READY_FRACTION,
        )
        raise errors.LEARNER_NOT_READY()


def _started(members: Sequence[Member]) -> int:
    return sum(member.has_started for member in members)

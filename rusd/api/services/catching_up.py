"""Decides when a member must catch up with the leader before it authorizes a call.

A lagging member has stale users and permissions.  To catch up, it asks the leader for a read index, and
applies its log up to that index.  That costs a round trip between members, so :data:`RULES` lists the calls
that need it.

Most calls need no rule.  A write to keys is checked when it is applied, and a linearizable read when its own
read index is reached.  A call that asks for the member's local state, such as a serializable read, gets only
old data that its user was allowed to read.

Calls that wait at the same time share one read index.  A call never uses an index that was requested before
the call arrived, because that index could miss a change that the client has already seen
(:mod:`rusd.member.replica.reads`).
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from enum import Enum, auto
from typing import Final

import trio

from rusd.api.services import errors
from rusd.base.values import frozen
from rusd.member.replica import LeaderChangedError, ReplicaError, RequestTimeoutError
from rusd.rpc.grpc import StatusError
lazy from rusd.member.replica import Replica
lazy from rusd.store.state import StateMachine


class When(Enum):
    """The condition under which a call waits for the member to catch up."""

    BEFORE_HANDLER = auto()
    """Wait before any checks, but only if the root user exists, because access control requires that user."""
    IF_ROOT_EXISTS = auto()
    """Wait when the handler or the login check requests it, but only if the root user exists.

    The handler's own errors take precedence, as in etcd.
    """
    ALWAYS = auto()
    """Wait whenever the handler requests it, even if this member has no root user.

    The member may have missed the creation of that user.
    """


@frozen
class Rule:
    """When a call waits for the member to catch up, and how it fails if there is no leader.

    ``without_leader`` creates the error.  If it is None, the call works without a quorum, as in etcd.  It
    then waits for at most an election timeout, or not at all if the member knows of no leader.  After that,
    the member uses its local copy of the permissions.

    ``is_write`` says that etcd proposes the call at once, and so loses it if the leader has just failed.
    """

    when: When
    without_leader: Callable[[], StatusError] | None
    is_write: bool = False


DENIAL: Final = "denial"
NEWER_TOKEN: Final = "newer token"  # noqa: S105 - not a secret
UNKNOWN_LOGIN: Final = "unknown login"
OUTDATED_RENEWAL: Final = "outdated renewal"
WATCH: Final = "/etcdserverpb.Watch/Watch"

_LIKE_A_WRITE: Final = errors.TIMEOUT_LEADERLESS
_WRITE_WITH_LOGIN: Final = Rule(When.BEFORE_HANDLER, _LIKE_A_WRITE, is_write=True)
_ADMIN_WRITE: Final = Rule(When.ALWAYS, _LIKE_A_WRITE, is_write=True)


def _methods(service: str, names: str, rule: Rule) -> dict[str, Rule]:
    return {f"/etcdserverpb.{service}/{name}": rule for name in names.split()}


RULES: Final[Mapping[str, Rule]] = {
    # Applying these checks for the "root" role, but doesn't check that the token is still valid.
    **_methods("Auth", "AuthEnable AuthDisable", _WRITE_WITH_LOGIN),
    **_methods("Auth", "RoleAdd RoleDelete", _WRITE_WITH_LOGIN),
    **_methods("Auth", "RoleGrantPermission RoleRevokePermission", _WRITE_WITH_LOGIN),
    **_methods("Auth", "UserAdd UserDelete UserChangePassword", _WRITE_WITH_LOGIN),
    **_methods("Auth", "UserGrantRole UserRevokeRole", _WRITE_WITH_LOGIN),
    # For these, only the member that receives the call checks the login.
    **_methods("Lease", "LeaseGrant LeaseRevoke", _WRITE_WITH_LOGIN),
    **_methods("Lease", "LeaseTimeToLive", Rule(When.BEFORE_HANDLER, errors.NO_LEADER)),
    # These changes aren't authorized again when they are applied, and they can't be undone.
    **_methods("Cluster", "MemberAdd MemberRemove", Rule(When.ALWAYS, errors.TIMEOUT, is_write=True)),
    **_methods("Cluster", "MemberPromote", Rule(When.ALWAYS, errors.NO_LEADER)),
    **_methods("Cluster", "MemberUpdate", _ADMIN_WRITE),
    **_methods("KV", "Compact", _ADMIN_WRITE),
    **_methods("Maintenance", "Alarm", _ADMIN_WRITE),  # except for listing alarms
    # These change no data, and read only local data.  Without a quorum, a transfer fails anyway.
    **_methods("Maintenance", "Defragment Hash HashKV Snapshot MoveLeader", Rule(When.IF_ROOT_EXISTS, None)),
    # Only the first watch on a stream waits (rusd.api.services.watch_checks).
    WATCH: Rule(When.IF_ROOT_EXISTS, None),
    # Any call that would be denied, because its user may have just been granted the permission.
    DENIAL: Rule(When.IF_ROOT_EXISTS, None),
    # Any call whose token is newer than this member's state.  The member may even have missed `auth enable`.
    # rusd.api.services.login_checks lists the calls that never look at a token while access control is off.
    NEWER_TOKEN: Rule(When.IF_ROOT_EXISTS, None),
    # Likewise for a simple token with access control on: its user is unknown until the login is applied.
    UNKNOWN_LOGIN: Rule(When.IF_ROOT_EXISTS, _LIKE_A_WRITE),
    # A renewal that the leader refused because it was checked against stale permissions.
    OUTDATED_RENEWAL: Rule(When.ALWAYS, _LIKE_A_WRITE),
}
"""The rule for each *reason* to wait, which is either a method path or a condition on an individual call."""


class CatchingUp:
    """Brings a member's permissions up to date when :data:`RULES` requires it."""

    def __init__(self, machine: StateMachine, replica: Replica) -> None:
        self._machine = machine
        self._replica = replica

    def is_needed(self, reason: str) -> bool:
        """Return whether :meth:`wait` has to ask the leader.  A single-member cluster never has to."""
        if RULES[reason].when is not When.ALWAYS and not self._machine.auth.is_prepared:
            return False
        try:
            return not self._replica.may_read_now()
        except ReplicaError:  # the server is stopping
            return True

    async def wait(self, reason: str) -> bool:
        """Catch up if the rule for ``reason`` requires it.  Return False if permissions may still be stale.

        Raises :class:`StatusError` instead if the rule doesn't let the call proceed with stale permissions.
        """
        if not self.is_needed(reason):
            return True
        rule = RULES[reason]
        if rule.without_leader is not None:
            await self._ask_leader(rule.without_leader, is_write=rule.is_write)
            return True
        if self._replica.leader_id:
            # Use Trio's clock, because the call must be answered even while a test's clock is frozen.
            with trio.move_on_after(self._replica.core.election_timeout), suppress(StatusError):
                await self._ask_leader(_LIKE_A_WRITE)
                return True
        return False

    async def _ask_leader(self, without_leader: Callable[[], StatusError], *, is_write: bool = False) -> None:
        """Wait until this member has applied all acknowledged changes.

        A leader asks too, because it may have been deposed.  Unlike a read, this keeps waiting through an
        election.  But a write that arrived under a failed leader times out.
        """
        replica = self._replica
        wait = replica.wait_linearizable_for_write if is_write else replica.wait_linearizable
        had_leader = bool(replica.leader_id)
        while True:
            try:
                await wait()
            except LeaderChangedError:
                had_leader = True
                continue
            except ReplicaError as error:
                if isinstance(error, RequestTimeoutError) and not had_leader:
                    raise without_leader() from error
                raise errors.from_state(error) from error
            return

"""Runs membership changes on the leader.

One requested change can take several log entries, because it may also make a waiting member a voter.
:mod:`rusd.api.services.votes` decides when.  The client gets its response after the last of these entries.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import cast

import trio

from etcdpb import rusd_pb2
from rusd.api.services import errors
from rusd.api.services.context import Context
from rusd.api.services.reconfiguration import READY_FRACTION
from rusd.api.services.remote import NotLeaderHereError
from rusd.api.services.votes import Votes
from rusd.base.tasks.timeouts import rest
from rusd.member.replica import ChangeRefusedError
from rusd.raft import Flow
from rusd.store.state import Member

_Change = rusd_pb2.ConfigurationChange

RETRY_SECONDS = 0.02
"""How often a blocked membership change checks whether it can proceed."""

VOTER_WAIT_SECONDS = 1.0
"""How long a change waits for a voter that is connected, but has not confirmed the previous change."""


class MemberChanges:
    """Runs membership changes one at a time while this member is the leader.

    The methods raise :class:`~rusd.rpc.grpc.StatusError` and :data:`~rusd.api.services.errors.REFUSALS`.
    :class:`NotLeaderHereError` means that the requested change was not proposed.
    """

    def __init__(self, context: Context) -> None:
        self._replica = context.replica
        self._machine = context.machine
        self._remote = context.remote
        self._clock = context.clock
        self._log = context.log
        self._request_timeout = context.request_timeout
        self._is_busy = False

    def votes(self) -> Votes:
        """Return this member's view of the voters.  Only a leader knows which ones are responsive."""
        configuration = self._replica.configuration
        listed = self._machine.members.voters()
        return Votes(
            voting=configuration.voters,
            waiting=configuration.learners & {member.id for member in listed},
            present=frozenset(filter(self._is_present, configuration.members)),
            unstarted=frozenset(member.id for member in listed if not member.has_started),
        )

    async def make(self, change: rusd_pb2.ConfigurationChange) -> Sequence[Member]:
        """Add, promote or remove a member, and return the new member list."""
        async with self._exclusive():
            # Check first, so that a refused change doesn't alter who votes.
            self._machine.check_configuration(change.SerializeToString())
            await self._admit_those_due()
            if change.type == _Change.REMOVE_MEMBER:
                await self._prepare_removal(change.member.id)
            elif change.type == _Change.ADD_CANDIDATE and self.votes().next_vote_is_free:
                change = _Change(type=_Change.ADD_MEMBER, member=change.member)
            members = await self._propose(change)
            # A leader that removed itself can't admit voters, and must respond before its server stops.
            if self._replica.member_id in self._replica.configuration.members:
                try:
                    await self._restore_rule()
                except errors.REFUSALS:
                    raise errors.TIMEOUT() from None  # a refusal would imply that the change was not made
        return members

    async def admit(self) -> None:
        """Give a vote to any waiting members that are now eligible."""
        async with self._exclusive():
            await self._admit_those_due()

    @asynccontextmanager
    async def _exclusive(self) -> AsyncIterator[None]:
        """Wait until the previous change is complete, because Raft allows only one at a time."""
        deadline = self._clock.monotonic() + self._request_timeout
        while self._replica.is_leader and (self._is_busy or not self._may_propose()):
            if self._clock.monotonic() >= deadline:
                raise errors.TIMEOUT()
            await self._pause()
        if not self._replica.is_leader:
            raise NotLeaderHereError
        self._is_busy = True
        try:
            yield
        finally:
            self._is_busy = False

    def _may_propose(self) -> bool:
        """Return whether a change would go into this member's log instead of being forwarded to a leader."""
        replica = self._replica
        return replica.is_leader and not replica.change_under_way and not replica.core.node.transfer_target

    async def _admit_those_due(self) -> None:
        while self._may_propose() and (member := self.votes().to_admit()):
            await self._admit(member)

    async def _admit(self, member: int) -> None:
        await self._propose(_Change(type=_Change.ADMIT_CANDIDATE, member=rusd_pb2.Member(id=member)))
        self._log.info("gave a new member its vote", member_id=f"{member:x}")

    async def _restore_rule(self) -> None:
        """Admit voters until every majority can elect a leader, unless too few members are responding.

        If this member is transferring leadership, the next leader admits them.
        """
        deadline = self._clock.monotonic() + VOTER_WAIT_SECONDS
        await self._admit_those_due()
        while not self.votes().every_majority_can_elect and self._clock.monotonic() < deadline:
            if self._may_propose() and not self._is_waiting_for_voters():
                return
            await self._pause()
            await self._admit_those_due()

    async def _prepare_removal(self, leaving: int) -> None:
        votes = self.votes()
        if not votes.waiting and not votes.unstarted:
            return
        deadline = self._clock.monotonic() + VOTER_WAIT_SECONDS
        while self._is_waiting_for_voters() and self._clock.monotonic() < deadline:
            await self._pause()
        while member := self.votes().to_withdraw_before_removing(leaving):
            urls = self._machine.members.require(member).peer_urls
            waiting = rusd_pb2.Member(id=member, peer_urls=urls, is_learner=True)
            await self._propose(_Change(type=_Change.ADD_CANDIDATE, member=waiting))
            self._log.info("a new member has no vote until it is started", member_id=f"{member:x}")
        if leaving == self._replica.member_id and (member := self.votes().to_admit_before_leaving(leaving)):
            await self._admit(member)

    async def _propose(self, change: rusd_pb2.ConfigurationChange) -> Sequence[Member]:
        if not self._may_propose():
            raise NotLeaderHereError
        try:
            return cast("Sequence[Member]", await self._replica.change_configuration(change))
        except ChangeRefusedError:
            raise errors.NOT_ENOUGH_STARTED() from None  # no voter would be left

    # -- responsive members -----------------------------------------------------------------

    def _is_present(self, member: int) -> bool:
        """Return whether ``member`` is responding and has most of the log.

        It must have confirmed the latest change, because a connection can look fine after its peer has died.
        """
        replica = self._replica
        if member == replica.member_id:
            return True
        progress = replica.progress.get(member)
        return (
            progress is not None
            and self._is_connected(member)
            and progress.flow is Flow.REPLICATE
            and progress.match >= replica.core.node.configuration_index
            and replica.fraction_in_sync(member) >= READY_FRACTION
        )

    def _is_connected(self, member: int) -> bool:
        progress = self._replica.progress.get(member)
        has_answered = progress is not None and (progress.active or progress.was_active)
        return has_answered and self._remote.active_since(member) is not None

    def _is_waiting_for_voters(self) -> bool:
        """Return whether any connected voter has yet to catch up.

        This can happen even after a change is committed, because a commit needs only a majority.
        """
        votes = self.votes()
        return any(map(self._is_connected, votes.voting - votes.present))

    async def _pause(self) -> None:
        await rest(self._clock, RETRY_SECONDS)
        await trio.lowlevel.checkpoint()

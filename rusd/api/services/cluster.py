"""The Cluster service, which lists, adds, removes, moves and promotes members.

A change is checked twice.  The member that received the request checks whether the change would endanger the
quorum.  The leader then checks whether the change is possible, because only the leader knows about all
earlier changes.
"""

from collections.abc import Sequence
from typing import cast

from etcdpb import rpc_pb2, rusd_pb2
from rusd.api.services import errors
from rusd.api.services.context import Context
from rusd.api.services.member_changes import MemberChanges
from rusd.api.services.reconfiguration import StrictCheck, check_in_sync
from rusd.api.services.remote import Handler, NotLeaderHereError
from rusd.config.urls import parse_url
from rusd.rpc.grpc import Call, Code, PendingAnswer, Registry, StatusError
from rusd.store.state import Member, Members, RequestKind, member_id

CHANGE = "member_change"
PROMOTE = "member_promote"

MAX_PEER_URLS = 100
"""The maximum number of peer URLs per member.

As in etcd, the URLs are parsed before the user is checked.  Without a limit, one request could contain enough
URLs to block the server for seconds.
"""


class ClusterService:
    """etcdserverpb.Cluster.  Its headers carry no revision.

    ``strict`` is ``--strict-reconfig-check``.
    """

    def __init__(self, context: Context, *, strict: bool) -> None:
        self._context = context
        self.changes = MemberChanges(context)
        self._check = StrictCheck(
            context.header.member_id,
            context.remote.active_since,
            context.clock,
            context.log,
            strict=strict,
        )
        # For the metrics, while this member is the leader:
        self.promotions = 0
        self.failed_promotions: dict[str, int] = {}  # keyed by error

    @property
    def _members(self) -> Members:
        return self._context.machine.members

    def register(self, registry: Registry) -> None:
        """Add the service's methods to ``registry``."""
        service = "/etcdserverpb.Cluster/"
        registry.inline(service + "MemberList", rpc_pb2.MemberListRequest, self.member_list)
        registry.task(service + "MemberAdd", rpc_pb2.MemberAddRequest, self.member_add)
        registry.task(service + "MemberRemove", rpc_pb2.MemberRemoveRequest, self.member_remove)
        registry.task(service + "MemberUpdate", rpc_pb2.MemberUpdateRequest, self.member_update)
        registry.task(service + "MemberPromote", rpc_pb2.MemberPromoteRequest, self.member_promote)

    def peer_methods(self) -> dict[str, Handler]:
        """Return the methods that other members call while this one is the leader."""
        return {CHANGE: self._change_for_peer, PROMOTE: self._promote_for_peer}

    def member_list(self, call: Call, request: rpc_pb2.MemberListRequest) -> bytes | PendingAnswer:
        """List the members, sorted by id.  The read is linearizable if ``request.linearizable`` is set."""
        if request.linearizable:
            return self._context.read(lambda: self._list(call))
        return self._list(call)

    def _list(self, call: Call) -> bytes:
        self._context.access.require_user(call)
        members = as_messages(self._members.all())
        return self._header() + rpc_pb2.MemberListResponse(members=members).SerializeToString()

    async def member_add(self, call: Call, request: rpc_pb2.MemberAddRequest) -> bytes:
        """Add a member to the cluster, before that member is started.

        The leader decides whether the member can vote immediately (:mod:`rusd.api.services.votes`).
        """
        urls = _peer_urls(request.peerURLs)
        self._context.access.require_admin(call)
        self._check.may_add(self._members, learner=request.isLearner)
        await self._context.confirm_admin(call)
        return self._header() + (await self.add(urls, is_learner=request.isLearner)).SerializeToString()

    async def add(self, urls: Sequence[str], *, is_learner: bool = False) -> rpc_pb2.MemberAddResponse:
        """Have the leader add a member, skipping the checks that apply to client calls."""
        # Including the time keeps the id unique even if a removed member had the same URLs.
        identity = member_id(urls, "", int(self._context.clock.time()))
        kinds = rusd_pb2.ConfigurationChange
        members = await self._change(
            kinds.ADD_LEARNER if is_learner else kinds.ADD_CANDIDATE,
            rusd_pb2.Member(id=identity, peer_urls=urls),
        )
        added = rpc_pb2.Member(ID=identity, peerURLs=urls, isLearner=is_learner)
        return rpc_pb2.MemberAddResponse(member=added, members=members)

    async def member_remove(self, call: Call, request: rpc_pb2.MemberRemoveRequest) -> bytes:
        """Remove a member.  Its id can never be reused."""
        self._context.access.require_admin(call)
        self._check.may_remove(self._members, request.ID)
        await self._context.confirm_admin(call)
        response = rpc_pb2.MemberRemoveResponse(members=await self.remove(request.ID))
        return self._header() + response.SerializeToString()

    async def remove(self, identity: int) -> Sequence[rpc_pb2.Member]:
        """Have the leader remove a member, skipping the client checks.  Return the remaining members."""
        try:
            return await self._change(
                rusd_pb2.ConfigurationChange.REMOVE_MEMBER, rusd_pb2.Member(id=identity)
            )
        except StatusError:
            # The others reject a removed member immediately.  If this member removed itself, that can happen
            # before the leader's response arrives.
            if self._context.header.member_id != identity or not self._context.replica.removed.is_set():
                raise
            return as_messages([member for member in self._members.all() if member.id != identity])

    async def member_update(self, call: Call, request: rpc_pb2.MemberUpdateRequest) -> bytes:
        """Change a member's peer URLs.  As in etcd, they aren't validated."""
        await self._context.confirm_admin(call)
        update = rusd_pb2.Member(id=request.ID, peer_urls=request.peerURLs)
        try:
            members = await self._context.replica.propose_and_wait(RequestKind.MEMBER_UPDATE, update)
        except errors.REFUSALS as error:
            raise errors.from_state(error) from error
        response = rpc_pb2.MemberUpdateResponse(members=as_messages(cast("Sequence[Member]", members)))
        return self._header() + response.SerializeToString()

    async def member_promote(self, call: Call, request: rpc_pb2.MemberPromoteRequest) -> bytes:
        """Promote a learner to a voter."""
        await self._context.confirm_admin(call)
        return self._header() + await self.promote(request.ID)

    async def promote(self, learner: int) -> bytes:
        """Have the leader promote a learner, and return the response without its header.

        Only the leader knows how much of the log the learner has.
        """
        payload = rpc_pb2.MemberPromoteRequest(ID=learner).SerializeToString()
        return await self._context.leader.answer(PROMOTE, payload, self._promote_for_peer)

    async def _promote_for_peer(self, payload: bytes) -> bytes:
        """Promote a learner.  This member must be the leader.

        The response has no header, because the header must identify the member that the client contacted.
        """
        request = rpc_pb2.MemberPromoteRequest.FromString(payload)
        await self._context.wait_applied()
        if not self._context.leader.is_here:
            raise NotLeaderHereError
        try:
            encoded = await self._promote(request)
        except StatusError as error:
            failures = self.failed_promotions
            failures[error.message] = failures.get(error.message, 0) + 1
            raise
        self.promotions += 1
        return encoded

    async def _promote(self, request: rpc_pb2.MemberPromoteRequest) -> bytes:
        context = self._context
        check_in_sync(context.replica, request.ID, context.log)
        self._check.may_promote(self._members)
        members = await self._change(
            rusd_pb2.ConfigurationChange.PROMOTE_LEARNER, rusd_pb2.Member(id=request.ID)
        )
        return rpc_pb2.MemberPromoteResponse(members=members).SerializeToString()

    # -- making a change ------------------------------------------------------------------

    async def _change(
        self, kind: rusd_pb2.ConfigurationChange.Type, member: rusd_pb2.Member
    ) -> Sequence[rpc_pb2.Member]:
        """Have the leader make a change, and return the new member list.  Raises :class:`StatusError`.

        The change is forwarded rather than proposed here, because a member that proposed its own removal
        would never learn that the removal was committed.
        """
        change = rusd_pb2.ConfigurationChange(type=kind, member=member).SerializeToString()
        encoded = await self._context.leader.answer(CHANGE, change, self._change_for_peer, once=True)
        return rpc_pb2.MemberListResponse.FromString(encoded).members

    async def _change_for_peer(self, payload: bytes) -> bytes:
        """Make a membership change on this member, which must be the leader."""
        change = rusd_pb2.ConfigurationChange.FromString(payload)
        try:
            members = await self.changes.make(change)
        except errors.REFUSALS as error:
            raise errors.from_state(error) from error
        self._context.log.info(
            "applied a configuration change through raft",
            local_member_id=f"{self._context.header.member_id:x}",
            raft_conf_change=rusd_pb2.ConfigurationChange.Type.Name(change.type),
            raft_conf_change_node_id=f"{change.member.id:x}",
        )
        return rpc_pb2.MemberListResponse(members=as_messages(members)).SerializeToString()

    def _header(self) -> bytes:
        return self._context.header.at(0)


def as_messages(members: Sequence[Member]) -> list[rpc_pb2.Member]:
    """Convert ``members`` to the protobuf messages that are sent to clients."""
    return [
        rpc_pb2.Member(
            ID=member.id,
            name=member.name,
            peerURLs=member.peer_urls,
            clientURLs=member.client_urls,
            isLearner=member.is_learner,
        )
        for member in members
    ]


def _peer_urls(texts: Sequence[str]) -> list[str]:
    """Validate peer URLs and sort them.  Raises :class:`~rusd.rpc.grpc.StatusError`."""
    if not texts:
        raise errors.BAD_MEMBER_URLS()
    if len(texts) > MAX_PEER_URLS:
        text = f"etcdserver: a member can have at most {MAX_PEER_URLS} peer URLs, got {len(texts)}"
        raise StatusError(Code.INVALID_ARGUMENT, text)
    try:
        return sorted(str(parse_url(text)) for text in texts)
    except ValueError:
        raise errors.BAD_MEMBER_URLS() from None

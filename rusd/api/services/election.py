"""The Election service, which lets clients elect one leader per name and observe the leader's value."""

import contextlib

from etcdpb import kv_pb2, rpc_pb2, v3election_pb2
from rusd.api.services.lock import as_unknown
from rusd.api.services.recipes import (
    Followed,
    QueueEntry,
    Recipes,
    delete_op,
    detached,
    hold_while_waiting,
    if_create_revision,
    put_op,
)
from rusd.rpc.grpc import Call, Code, Registry, Requests, Responses, StatusError
from rusd.store.mvcc.index import prefix_end


def _not_leader() -> StatusError:
    return StatusError(Code.UNKNOWN, "election: not leader")


def _no_leader() -> StatusError:
    return StatusError(Code.UNKNOWN, "election: no leader")


def _missing_leader_key() -> StatusError:
    return StatusError(Code.UNKNOWN, '"leader" field must be provided')


class ElectionService:
    """v3electionpb.Election."""

    def __init__(self, recipes: Recipes) -> None:
        self._recipes = recipes

    def register(self, registry: Registry) -> None:
        """Add the service's methods to ``registry``."""
        service = "/v3electionpb.Election/"
        registry.task(service + "Campaign", v3election_pb2.CampaignRequest, self.campaign, open_ended=True)
        registry.task(service + "Proclaim", v3election_pb2.ProclaimRequest, self.proclaim)
        registry.task(service + "Leader", v3election_pb2.LeaderRequest, self.leader)
        registry.stream(
            service + "Observe",
            v3election_pb2.LeaderRequest,
            self.observe,
            single_request=True,
            open_ended=True,
        )
        registry.task(service + "Resign", v3election_pb2.ResignRequest, self.resign)

    async def campaign(self, call: Call, request: v3election_pb2.CampaignRequest) -> bytes:
        """Wait until the caller is elected.  It stays leader as long as the returned key exists."""
        hold_while_waiting(call, request.name)
        try:
            lease = await self._recipes.lease_or_new(call, request.lease)
            async with self._recipes.queue_entry(call, request.name, lease) as entry:
                header, leader = await self._campaign(call, request, entry)
        except StatusError as error:
            raise as_unknown(error) from error
        return v3election_pb2.CampaignResponse(header=header, leader=leader).SerializeToString()

    async def proclaim(self, call: Call, request: v3election_pb2.ProclaimRequest) -> bytes:
        """Change the leader's value.  Fails if the key in the request is no longer the leader's."""
        if not request.HasField("leader"):
            raise _missing_leader_key()
        try:
            header = await self._proclaim(call, request.leader, request.value)
        except StatusError as error:
            raise as_unknown(error) from error
        return v3election_pb2.ProclaimResponse(header=header).SerializeToString()

    async def leader(self, call: Call, request: v3election_pb2.LeaderRequest) -> bytes:
        """Return the leader's key and value."""
        try:
            oldest = await self._recipes.first(call, request.name + b"/")
        except StatusError as error:
            raise as_unknown(error) from error
        if not oldest.kvs:
            raise _no_leader()
        return v3election_pb2.LeaderResponse(header=oldest.header, kv=oldest.kvs[0]).SerializeToString()

    async def resign(self, call: Call, request: v3election_pb2.ResignRequest) -> bytes:
        """Give up leadership.  Does nothing if the key in the request is no longer the leader's."""
        if not request.HasField("leader"):
            raise _missing_leader_key()
        try:
            response = await self._resign(call, request.leader)
        except StatusError as error:
            raise as_unknown(error) from error
        return v3election_pb2.ResignResponse(header=response.header).SerializeToString()

    async def observe(self, call: Call, requests: Requests, responses: Responses) -> None:
        """Stream every value published by the current leader and its successors.

        As in etcd, the stream ends without an error if the client is not allowed or not able to read the
        keys.
        """
        request = await requests.receive()
        hold_while_waiting(call, request.name)
        prefix = request.name + b"/"
        with contextlib.suppress(StatusError):
            while True:
                await self._observe_one_leader(call, prefix, responses)

    # -- the recipes ------------------------------------------------------------------------

    async def _campaign(
        self, call: Call, request: v3election_pb2.CampaignRequest, entry: QueueEntry
    ) -> tuple[rpc_pb2.ResponseHeader, v3election_pb2.LeaderKey]:
        recipes = self._recipes
        header = detached((await recipes.enter(call, entry, value=request.value)).header)
        if await recipes.wait_for_grant(call, entry) is None:
            recipes.note_lost_place()
            raise StatusError(Code.UNKNOWN, "election: session is expired")
        own = v3election_pb2.LeaderKey(
            name=request.name, key=entry.key, rev=entry.revision, lease=entry.lease
        )
        return header, own

    async def _proclaim(
        self, call: Call, leader: v3election_pb2.LeaderKey, value: bytes
    ) -> rpc_pb2.ResponseHeader:
        response = await self._recipes.txn(
            call,
            rpc_pb2.TxnRequest(
                compare=[if_create_revision(leader.key, leader.rev)],
                success=[put_op(leader.key, value, leader.lease)],
            ),
        )
        if not response.succeeded:
            raise _not_leader()
        return response.header

    async def _resign(self, call: Call, leader: v3election_pb2.LeaderKey) -> rpc_pb2.TxnResponse:
        return await self._recipes.txn(
            call,
            rpc_pb2.TxnRequest(
                compare=[if_create_revision(leader.key, leader.rev)], success=[delete_op(leader.key)]
            ),
        )

    async def _observe_one_leader(self, call: Call, prefix: bytes, responses: Responses) -> None:
        """Send one leader's values until its key is deleted.  If there is no leader, wait for one."""
        header, key = await self._send_leader(call, prefix, responses)
        async with self._recipes.follow(call, key, b"", header.revision + 1) as events:
            while await self._send_next_value(events, header, responses):
                pass

    # These two steps are methods, so that a waiting call has no variable that holds the last value.

    async def _send_leader(
        self, call: Call, prefix: bytes, responses: Responses
    ) -> tuple[rpc_pb2.ResponseHeader, bytes]:
        """Send the first value of the current or next leader.  Return its header, and the leader's key."""
        oldest = await self._recipes.first(call, prefix)
        header = detached(oldest.header)
        if oldest.kvs:
            leader = oldest.kvs[0]
        else:
            leader = await self._next_put(call, prefix, header.revision)
            header.revision = leader.mod_revision
        await responses.send(_leader_response(header, leader))
        return header, leader.key

    async def _send_next_value(
        self, events: Followed, header: rpc_pb2.ResponseHeader, responses: Responses
    ) -> bool:
        """Send the leader's next value.  Return False if its key was deleted instead."""
        event = await events.next()
        if event.type == kv_pb2.Event.DELETE:
            return False
        header.revision = event.kv.mod_revision
        if responses.writable:  # with a checkpoint for each value, the call would fall behind the writers
            responses.send_nowait(_leader_response(header, event.kv))
        else:
            await responses.send(_leader_response(header, event.kv))
        return True

    async def _next_put(self, call: Call, prefix: bytes, start_revision: int) -> kv_pb2.KeyValue:
        async with self._recipes.follow(call, prefix, prefix_end(prefix), start_revision) as events:
            while (event := await events.next()).type != kv_pb2.Event.PUT:
                pass
            return event.kv


def _leader_response(header: rpc_pb2.ResponseHeader, kv: kv_pb2.KeyValue) -> bytes:
    return v3election_pb2.LeaderResponse(header=header, kv=kv).SerializeToString()

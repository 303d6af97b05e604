"""Direct access to an in-process server's keys and leases, bypassing its gRPC handlers."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.api.services import Context, errors
from rusd.api.services.lease import LeaseService
from rusd.base.steps import Steps, TimeBudget
from rusd.control.backend import Item, LocalState, TooLargeError
from rusd.member.peers.context import LARGE_REQUEST_BYTES
from rusd.member.replica import LeaderChangedError, StoppedError
from rusd.member.replica.future import Future
from rusd.rpc.grpc import StatusError
from rusd.store.auth.store import ROOT
from rusd.store.auth.tokens import Identity
from rusd.store.lease import LeaseExistsError, LeaseNotFoundError
from rusd.store.mvcc import CompactedError, DeleteResult, PutResult, TxnResult
from rusd.store.mvcc.requests import decode_txn_lazily
from rusd.store.state import NOSPACE, RequestKind
lazy from rusd.control.readers import LocalReader, Reader

_KINDS: Mapping[type[Message], RequestKind] = {
    rpc_pb2.PutRequest: RequestKind.PUT,
    rpc_pb2.DeleteRangeRequest: RequestKind.DELETE_RANGE,
    rpc_pb2.TxnRequest: RequestKind.TXN,
    rpc_pb2.CompactionRequest: RequestKind.COMPACT,
    rpc_pb2.LeaseGrantRequest: RequestKind.LEASE_GRANT,
    rpc_pb2.LeaseRevokeRequest: RequestKind.LEASE_REVOKE,
    rpc_pb2.AlarmRequest: RequestKind.ALARM,
    rpc_pb2.AuthUserAddRequest: RequestKind.USER_ADD,
    rpc_pb2.AuthUserChangePasswordRequest: RequestKind.USER_CHANGE_PASSWORD,
    rpc_pb2.AuthRoleAddRequest: RequestKind.ROLE_ADD,
    rpc_pb2.AuthUserGrantRoleRequest: RequestKind.USER_GRANT_ROLE,
    rpc_pb2.AuthEnableRequest: RequestKind.AUTH_ENABLE,
}

_ALREADY_DONE: Mapping[type[Message], type[Exception]] = {
    rpc_pb2.LeaseRevokeRequest: LeaseNotFoundError,
    rpc_pb2.CompactionRequest: CompactedError,
}

_ROOT = Identity(ROOT, 2**63 - 1)
"""The identity that proposals use.  The root user always exists when authentication is enabled.

The auth revision is set so high that the server never rejects it as outdated.
"""

_PROPOSED_TOGETHER = 128


class ServerBackend:
    """A :class:`~rusd.control.backend.Backend` that proposes its changes as ordinary Raft log entries.

    An entry is limited to ``max_bytes`` or the client request limit, whichever is larger.  Other members
    accept entries of twice the default size.
    """

    def __init__(
        self, context: Context, leases: LeaseService, max_bytes: int = LARGE_REQUEST_BYTES // 2
    ) -> None:
        self._context = context
        self._lease_service = leases
        self._max_bytes = max(max_bytes, context.limits.max_request_bytes)
        self.last_written = 0

    def reader(self) -> Reader:
        return LocalReader(self._context)

    async def read(self, key: bytes, range_end: bytes) -> Sequence[Item]:
        budget = TimeBudget(0)
        with translated_refusals():
            await self._catch_up()
            return await self._context.work.run(self._read_steps(key, range_end, budget), budget)

    def _read_steps(self, key: bytes, range_end: bytes, budget: TimeBudget) -> Steps[Sequence[Item]]:
        # Until the first step pins the store, a snapshot can replace it, and a restart can free it.
        store = self._context.machine.store
        if store.is_discarded:
            raise StoppedError
        return (yield from store.range_steps(key, range_end, budget)).records

    async def header(self) -> rpc_pb2.ResponseHeader:
        revision = self._context.machine.store.current_revision
        return rpc_pb2.ResponseHeader(member_id=self._context.header.member_id, revision=revision)

    async def local_state(self) -> LocalState:
        context, replica = self._context, self._context.replica
        if replica.leader_id:
            await self._catch_up()
        status = rpc_pb2.StatusResponse(
            header={"revision": context.machine.store.current_revision, "raft_term": replica.term},
            raftIndex=replica.commit_index,
            raftAppliedIndex=replica.applied_index,
            raftTerm=replica.term,
            dbSize=context.quota.size,
            dbSizeInUse=context.quota.size_in_use,
        )
        members = frozenset(member.id for member in context.machine.members.all())
        return LocalState(status, list(context.machine.leases.ids()), members)

    async def leases(self) -> dict[int, int]:
        await self._catch_up()
        leases = self._context.machine.leases
        return {lease_id: leases.ttl(lease_id) for lease_id in leases.ids()}

    async def time_to_live(self, lease_id: int) -> rpc_pb2.LeaseTimeToLiveResponse:
        with translated_refusals():
            return rpc_pb2.LeaseTimeToLiveResponse.FromString(await self._lease_service.look_up(lease_id))

    async def delete(self, key: bytes, range_end: bytes) -> int:
        await self._reach_leader()
        with translated_refusals():
            result = await self._propose(rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end)).wait()
        assert isinstance(result, DeleteResult)
        self.last_written = result.revision
        return result.deleted

    async def renew(self, lease_id: int) -> bool:
        with translated_refusals():
            return await self._lease_service.renew(lease_id) > 0

    async def full_members(self) -> list[int]:
        await self._catch_up()
        return [member for member, _ in self._context.machine.alarms.active(NOSPACE)]

    async def change(self, requests: Sequence[Message]) -> int:
        revision, refusals = 0, []
        for first in range(0, len(requests), _PROPOSED_TOGETHER):
            await self._reach_leader()
            # Proposals made in one event loop iteration are adjacent in the log, so no client write can come
            # between them.
            waiting = [(each, self._submit(each)) for each in requests[first : first + _PROPOSED_TOGETHER]]
            for request, future in waiting:
                try:
                    with translated_refusals(), suppress(_ALREADY_DONE.get(type(request), LeaseExistsError)):
                        if isinstance(result := await future.wait(), PutResult):
                            revision = result.revision
                        elif isinstance(result, TxnResult):
                            self.last_written = result.revision
                except ValueError as error:
                    refusals.append(error)
        if refusals:
            raise refusals[0]
        return revision

    def _submit(self, request: Message) -> Future:
        """Propose ``request`` unless it is too large.  Any refusal is raised by the future."""
        refused = Future()
        if request.ByteSize() > self._max_bytes:
            refused.settle(None, TooLargeError(errors.REQUEST_TOO_LARGE.text))
        else:
            try:
                return self._propose(request)
            except errors.REFUSALS as error:
                refused.settle(None, error)
        return refused

    def _propose(self, request: Message) -> Future:
        if isinstance(request, rpc_pb2.AuthUserChangePasswordRequest):
            request.ClearField("password")  # the log must contain only its hash
        future = Future()
        kind = _KINDS[type(request)]
        # A restore can have 100,000 operations, so it is decoded in steps while it is applied.
        proposed = decode_txn_lazily(request.SerializeToString()) if kind is RequestKind.TXN else request
        self._context.replica.propose(kind, proposed, future.settle, identity=_ROOT)
        return future

    async def _reach_leader(self) -> None:
        """Wait until a leader responds, because a write is lost if the leader is dead or hands over."""
        await self._context.replica.wait_for_transfer()
        if not self._context.replica.is_leader:
            await self._catch_up()

    async def _catch_up(self) -> None:
        """Wait until this member has applied all acknowledged writes.

        This returns immediately if the cluster has only one member.
        """
        while len(self._context.machine.members.all()) > 1:
            with translated_refusals(), suppress(LeaderChangedError):
                await self._context.replica.wait_linearizable()
                return


@contextmanager
def translated_refusals() -> Iterator[None]:
    """Convert the server's request errors to :class:`ValueError`, with etcd's message."""
    try:
        yield
    except errors.REFUSALS as error:
        raise ValueError(errors.from_state(error).message) from error
    except StatusError as error:
        raise ValueError(error.message) from error

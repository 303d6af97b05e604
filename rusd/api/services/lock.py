"""The Lock service: at most one client holds the lock of a name."""

from __future__ import annotations

import contextlib

import trio

from etcdpb import rpc_pb2, v3lock_pb2
from rusd.api.services.recipes import Recipes, count_request, get_op, if_create_revision, own_key, put_op
from rusd.rpc.grpc import Call, Code, Registry, StatusError

CLEAN_UP_SECONDS = 5.0
"""How long the server tries to delete the key of a caller that no longer waits."""


class LockService:
    """v3lockpb.Lock."""

    def __init__(self, recipes: Recipes) -> None:
        self._recipes = recipes

    def register(self, registry: Registry) -> None:
        """Add the service's methods to ``registry``."""
        registry.task("/v3lockpb.Lock/Lock", v3lock_pb2.LockRequest, self.lock, open_ended=True)
        registry.task("/v3lockpb.Lock/Unlock", v3lock_pb2.UnlockRequest, self.unlock)

    async def lock(self, call: Call, request: v3lock_pb2.LockRequest) -> bytes:
        """Wait until the caller has the lock.  The lock lasts as long as the key in the answer exists."""
        try:
            lease = await self._recipes.lease_or_new(call, request.lease)
            header, key = await self._acquire(call, request.name + b"/", lease)
        except StatusError as error:
            raise as_unknown(error) from error
        return v3lock_pb2.LockResponse(header=header, key=key).SerializeToString()

    async def unlock(self, call: Call, request: v3lock_pb2.UnlockRequest) -> bytes:
        """Delete the key that :meth:`lock` answered.  It is no error if the key is gone already."""
        try:
            answer = await self._recipes.delete(call, request.key)
        except StatusError as error:
            raise as_unknown(error) from error
        return v3lock_pb2.UnlockResponse(header=answer.header).SerializeToString()

    async def _acquire(self, call: Call, prefix: bytes, lease: int) -> tuple[rpc_pb2.ResponseHeader, bytes]:
        recipes = self._recipes
        key = own_key(prefix, lease)
        # Not a search for the oldest key, because each member would read the whole queue to apply it.
        # Counting is quick only before the put.
        count = rpc_pb2.RequestOp(request_range=count_request(prefix))
        queued = await recipes.enter(
            call,
            rpc_pb2.TxnRequest(
                compare=[if_create_revision(key, 0)],
                success=[count, put_op(key, b"", lease)],
                failure=[count, get_op(key)],
            ),
        )
        own_revision = queued.header.revision
        others = queued.responses[0].response_range.count
        if not queued.succeeded:
            own_revision = queued.responses[1].response_range.kvs[0].create_revision
            others -= 1
        if not others:
            return queued.header, key
        try:
            await recipes.wait_until_first(call, prefix, own_revision)
            own = await recipes.range(call, rpc_pb2.RangeRequest(key=key))
        except BaseException:
            # The key of a caller that no longer waits would keep the callers behind it waiting.
            with trio.move_on_after(CLEAN_UP_SECONDS, shield=True), contextlib.suppress(StatusError):
                await recipes.delete(call, key)
            raise
        if not own.kvs:
            raise StatusError(Code.UNKNOWN, "mutex: session is expired")
        return own.header, key


def as_unknown(error: StatusError) -> StatusError:
    """Return ``error`` with the code UNKNOWN, because etcd's own client inside the server loses the code.

    Only a missed deadline keeps its code, because Go has an error value of its own for it.
    """
    return error if error.code is Code.DEADLINE_EXCEEDED else StatusError(Code.UNKNOWN, error.message)

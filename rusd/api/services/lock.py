"""The Lock service: named locks, each held by at most one client at a time."""

from etcdpb import rpc_pb2, v3lock_pb2
from rusd.api.services.recipes import QueueEntry, Recipes, count_request, hold_while_waiting
from rusd.rpc.grpc import Call, Code, Registry, StatusError


class LockService:
    """v3lockpb.Lock."""

    def __init__(self, recipes: Recipes) -> None:
        self._recipes = recipes

    def register(self, registry: Registry) -> None:
        """Add the service's methods to ``registry``."""
        registry.task("/v3lockpb.Lock/Lock", v3lock_pb2.LockRequest, self.lock, open_ended=True)
        registry.task("/v3lockpb.Lock/Unlock", v3lock_pb2.UnlockRequest, self.unlock)

    async def lock(self, call: Call, request: v3lock_pb2.LockRequest) -> bytes:
        """Wait until the caller acquires the lock, which is held as long as the returned key exists."""
        hold_while_waiting(call, request.name)
        try:
            lease = await self._recipes.lease_or_new(call, request.lease)
            async with self._recipes.queue_entry(call, request.name, lease) as entry:
                header = await self._acquire(call, entry)
        except StatusError as error:
            raise as_unknown(error) from error
        return v3lock_pb2.LockResponse(header=header, key=entry.key).SerializeToString()

    async def unlock(self, call: Call, request: v3lock_pb2.UnlockRequest) -> bytes:
        """Delete the key that :meth:`lock` returned.  It is not an error if the key is already gone."""
        try:
            response = await self._recipes.delete(call, request.key)
        except StatusError as error:
            raise as_unknown(error) from error
        return v3lock_pb2.UnlockResponse(header=response.header).SerializeToString()

    async def _acquire(self, call: Call, entry: QueueEntry) -> rpc_pb2.ResponseHeader:
        recipes = self._recipes
        # Count the keys instead of searching for the oldest, which would make every member read the whole
        # queue.  Counting is quick only before the put.
        count = rpc_pb2.RequestOp(request_range=count_request(entry.prefix))
        queued = await recipes.enter(call, entry, count)
        if not queued.responses[0].response_range.count:
            return queued.header
        del count, queued  # they can contain a large name and value
        header = await recipes.wait_for_grant(call, entry)
        if header is None:
            raise StatusError(Code.UNKNOWN, "mutex: session is expired")
        return header


def as_unknown(error: StatusError) -> StatusError:
    """Return ``error`` with the code UNKNOWN, because etcd's in-process client drops the original code.

    Only DEADLINE_EXCEEDED is preserved, because Go has a dedicated error value for it.
    """
    return error if error.code is Code.DEADLINE_EXCEEDED else StatusError(Code.UNKNOWN, error.message)

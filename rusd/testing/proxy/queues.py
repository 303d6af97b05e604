"""Follows a Lock or Campaign through etcd's queue, which the proxy sees only from outside."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from etcdpb import rpc_pb2, v3election_pb2, v3lock_pb2
from rusd.api.services.recipes import BEFORE_TURN, ON_WAIT
from rusd.control.calls import KeyRange, SeenCall
from rusd.rpc.grpc import Call, Code, StatusError

_FIRST_POLL_SECONDS = 0.02
_MAX_POLL_SECONDS = 0.5

Read = Callable[[bytes], Awaitable[bytes]]
"""Sends a Range request to etcd as the call's user."""


async def query_for_place(call: SeenCall, read: Read) -> rpc_pb2.RangeRequest:
    """Return a request that finds the key of ``call``.  Use this before the call is sent."""
    prefix, lease = call.request.name + b"/", call.request.lease
    if lease:
        return rpc_pb2.RangeRequest(key=b"%s%x" % (prefix, lease), serializable=True, keys_only=True)
    # etcd will grant a lease, whose id is part of the key.  So take any key that is newer than the call.
    keys = KeyRange.of_prefix(prefix)
    query = rpc_pb2.RangeRequest(key=keys.key, range_end=keys.end, serializable=True, keys_only=True, limit=1)
    with suppress(StatusError):  # the call itself gets this error
        now = rpc_pb2.RangeResponse.FromString(await read(query.SerializeToString())).header.revision
        query.min_create_revision = now + 1
    return query


async def report_place(query: rpc_pb2.RangeRequest, read: Read, scope: trio.CancelScope) -> None:
    """Poll until ``query`` finds a key, and report that to the call's timeline entry.  ``scope`` stops it."""
    on_wait, seconds = ON_WAIT.get(), _FIRST_POLL_SECONDS
    with scope:
        while on_wait is not None:
            await trio.sleep(seconds)
            with suppress(StatusError):
                if rpc_pb2.RangeResponse.FromString(await read(query.SerializeToString())).kvs:
                    on_wait(True)
                    return
            seconds = min(2 * seconds, _MAX_POLL_SECONDS)


async def wait_for_turn(
    call: Call, response: bytes, send: Callable[[str, bytes], Awaitable[bytes]], nursery: trio.Nursery
) -> None:
    """Hold back etcd's ``response`` during an outage, and then act as a member that has only now caught up.

    ``send`` calls a method of etcd as the call's user.  If the client gives up, a task in ``nursery`` deletes
    its key after the outage.
    """
    if (before_turn := BEFORE_TURN.get()) is None:
        return
    is_lock = call.path.endswith("/Lock")
    if is_lock:
        key = v3lock_pb2.LockResponse.FromString(response).key
    else:
        key = v3election_pb2.CampaignResponse.FromString(response).leader.key

    async def give_up() -> None:
        await before_turn()
        with suppress(StatusError):  # the key then stays until its lease ends, as on etcd
            await send("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=key).SerializeToString())

    has_waited = True
    try:
        has_waited = await before_turn()
        if has_waited and is_lock:  # etcd doesn't check this for a Campaign
            query = rpc_pb2.RangeRequest(key=key, keys_only=True).SerializeToString()
            if not rpc_pb2.RangeResponse.FromString(await send("KV/Range", query)).kvs:
                raise StatusError(Code.UNKNOWN, "mutex: session is expired")
    finally:
        if has_waited and call.is_abandoned():
            with suppress(RuntimeError):  # the proxy has stopped
                nursery.start_soon(give_up, name="give up a place in a queue")

"""Finds out when a Lock or Campaign has its place in etcd's queue, because its response doesn't say so."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from etcdpb import rpc_pb2
from rusd.api.services.recipes import ON_WAIT
from rusd.control.calls import KeyRange, SeenCall
from rusd.rpc.grpc import StatusError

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

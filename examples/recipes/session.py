"""A lease that lives as long as a block of code: the basis of locks, elections and service discovery."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from etcdpb import rpc_grpc, rpc_pb2


class LeaseLostError(Exception):
    """The lease could not be renewed in time, so the server deletes its keys, or already has."""


@asynccontextmanager
async def open_session(channel: Any, ttl: int = 5) -> AsyncIterator[int]:
    """Yield the ID of a new lease, and renew the lease while the block runs.

    When the block ends, the lease is revoked, which deletes all keys that are attached to it.  If the program
    dies instead, the server does the same after ``ttl`` seconds.

    If a call for a lock or an election fails or is cancelled, leave the block, and open a new session.  etcd
    may still apply that call later.  For example, a late ``Unlock`` frees a lock that you have taken again
    with the same lease.

    Raises :class:`trio.TooSlowError` if the server doesn't grant the lease in that time.

    If the lease can't be renewed, the block is cancelled *before* the lease expires, and the error is a
    :class:`LeaseLostError` in an exception group.  So the block never runs without its lease, unless the
    whole program is stopped for a while; ``fenced_lock.py`` shows what to do about that.

    If the server stops cleanly, the channel cancels the block at once, and raises an error of its own.
    """
    leases = rpc_grpc.LeaseStub(channel)
    asked = trio.current_time()
    with trio.fail_after(ttl):  # because purerpc doesn't report a broken connection
        lease = (await leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=ttl))).ID
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_renew, leases, lease, asked + ttl)
        try:
            yield lease
        finally:
            nursery.cancel_scope.cancel()
            with trio.move_on_after(1, shield=True):
                await leases.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=lease))


async def _renew(leases: Any, lease: int, expires: float) -> None:
    """Renew the lease three times per TTL.  ``expires`` is in seconds of Trio's clock."""
    stream = await leases.LeaseKeepAlive()
    while True:
        asked = trio.current_time()
        response = None
        with trio.move_on_at(expires):
            await stream.send_message(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
            response = await stream.receive_message()
        if response is None or response.TTL == 0:
            raise LeaseLostError(f"lease {lease:x} could not be renewed")
        expires = asked + response.TTL
        await trio.sleep_until(asked + response.TTL / 3)

"""A rate limit shared by all processes: each user may send a few requests in any ten seconds.

A user has a fixed number of slots.  A request creates the key of a free slot with a lease of ten seconds, and
the server deletes the key when the lease expires.  If all slots are taken, the request is refused.

Start a server with ``scripts/serve``, then run this program.
"""

import sys
from typing import Any

import purerpc
import trio

from etcdpb import rpc_grpc, rpc_pb2

REQUESTS = 3
SECONDS = 10


async def allow(channel: Any, user: str) -> bool:
    """Return whether the user may send a request now.

    Raises :class:`trio.TooSlowError` if the server stops responding.
    """
    leases, kv = rpc_grpc.LeaseStub(channel), rpc_grpc.KVStub(channel)
    with trio.fail_after(SECONDS):  # because purerpc doesn't report a broken connection
        lease = (await leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=SECONDS))).ID
        for slot in range(REQUESTS):
            key = f"limits/{user}/{slot}".encode()
            free = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.CREATE, create_revision=0)
            take = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, lease=lease))
            if (await kv.Txn(rpc_pb2.TxnRequest(compare=[free], success=[take]))).succeeded:
                return True
        await leases.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=lease))
    return False


async def main(host: str, port: int) -> None:
    """Send more requests than allowed."""
    async with purerpc.insecure_channel(host, port) as channel:
        for user in ("ann", "ann", "ann", "ann", "ben"):
            print(user, "may send" if await allow(channel, user) else "must wait")


if __name__ == "__main__":
    host, _, port = (sys.argv[1] if len(sys.argv) > 1 else "localhost:2379").rpartition(":")
    trio.run(main, host, int(port))

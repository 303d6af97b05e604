"""A lock that protects data even from a client that does not know that it has lost the lock.

A client can be paused for longer than its lease's TTL, for example by the garbage collector or a sleeping
laptop.  When it continues, it still believes that it has the lock, although the server has already given the
lock to another client.  So each write must prove that the lock is still held: it is a transaction, and etcd
rejects it if the lock's key is gone.  This is called fencing.

Start a server with ``scripts/serve``, then run this program.
"""

import sys
from typing import Any

import purerpc
import trio
from session import open_session

from etcdpb import rpc_grpc, rpc_pb2, v3lock_grpc, v3lock_pb2


async def lock(channel: Any, name: bytes, lease: int) -> bytes:
    """Wait for the lock, and return the key that exists as long as the lock is held."""
    request = v3lock_pb2.LockRequest(name=name, lease=lease)
    key: bytes = (await v3lock_grpc.LockStub(channel).Lock(request)).key
    return key


async def write(channel: Any, lock_key: bytes, key: bytes, value: bytes) -> bool:
    """Write if the lock is still held.  Return whether it was."""
    held = rpc_pb2.Compare(
        key=lock_key, target=rpc_pb2.Compare.CREATE, result=rpc_pb2.Compare.GREATER, create_revision=0
    )
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))
    response = await rpc_grpc.KVStub(channel).Txn(rpc_pb2.TxnRequest(compare=[held], success=[put]))
    return bool(response.succeeded)


async def main(host: str, port: int) -> None:
    """Let a client lose the lock without noticing, and try to write."""
    async with purerpc.insecure_channel(host, port) as channel:
        leases = rpc_grpc.LeaseStub(channel)
        with trio.fail_after(5):  # because purerpc doesn't report a broken connection
            forgetful = (await leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=5))).ID
            old = await lock(channel, b"locks/stock", forgetful)
            print("first client: writes", await write(channel, old, b"stock/apples", b"12"))

            # Now the first client is paused.  Instead of waiting, end its lease as the server would.
            await leases.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=forgetful))

        async with open_session(channel) as lease:
            new = await lock(channel, b"locks/stock", lease)
            print("second client: writes", await write(channel, new, b"stock/apples", b"7"))
            print("first client, awake again: writes", await write(channel, old, b"stock/apples", b"11"))
            found = await rpc_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"stock/apples"))
            print("apples:", found.kvs[0].value.decode())


if __name__ == "__main__":
    host, _, port = (sys.argv[1] if len(sys.argv) > 1 else "localhost:2379").rpartition(":")
    trio.run(main, host, int(port))

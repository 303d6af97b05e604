"""The client that makes all writes: large transactions, prefix deletes and lease revocations."""

import itertools
from collections.abc import Sequence
from typing import Any

import trio
from google.protobuf.message import Message

from etcdpb import rpc_pb2

from ...clients.client import CallError
from ...clients.session import PATIENCE_SECONDS
from ..limits import NotReached
from ..scene import Scene
from .model import BLOCKS, Model, contents, prefix_of

GUARD = b"large-writes"
"""The key that each transaction compares and changes, so that a repeated one has no effect."""
NESTED_PUTS = 100
"""A transaction may have only 128 operations, but each of them can be a transaction."""
MIN_BLOCKS = BLOCKS - 2
LEASE_SECONDS = 3600
WRITE_SECONDS = 5.0
WAIT_SECONDS = 30.0
"""How long the scenario waits for one step."""


class Writer:
    """Makes one write at a time, and keeps ``model`` up to date.  Each method retries until it succeeds."""

    def __init__(self, scene: Scene, model: Model) -> None:
        self.members: Sequence[int] = scene.members
        """The members to send the writes to."""
        self._scene = scene
        self._model = model
        self._guard_revision = 0
        self._leases = itertools.count(1)

    async def change(self) -> None:
        """Write, delete or revoke a random block."""
        rng, blocks = self._scene.rng, self._model.blocks
        if len(blocks) <= MIN_BLOCKS:
            await self.put(rng.choice([block for block in range(BLOCKS) if block not in blocks]))
        elif rng.random() < 0.5:
            await self.put(rng.randrange(BLOCKS))
        else:
            await self.remove(rng.choice(sorted(blocks)))

    async def put(self, block: int) -> None:
        """Write a block in one transaction.  Every other block gets a lease of its own."""
        lease = next(self._leases) if block % 2 else 0
        if lease:
            grant = rpc_pb2.LeaseGrantRequest(ID=lease, TTL=LEASE_SECONDS)
            await self._insist("Lease/LeaseGrant", grant, rpc_pb2.LeaseGrantResponse, "lease already exists")
        self._model.put(block, lease)
        puts = [
            rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))
            for key, value in contents(block, self._model.revision)
        ]
        parts = [puts[first : first + NESTED_PUTS] for first in range(0, len(puts), NESTED_PUTS)]
        await self._commit(*(rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(success=one)) for one in parts))

    async def remove(self, block: int) -> None:
        """Revoke a block's lease, or delete its prefix if it has no lease."""
        model, prefix = self._model, prefix_of(block)
        lease = model.blocks[block].lease
        model.delete(block)
        if lease:
            revoke = rpc_pb2.LeaseRevokeRequest(ID=lease)
            await self._insist("Lease/LeaseRevoke", revoke, rpc_pb2.LeaseRevokeResponse, "lease not found")
            model.acknowledged = model.revision
        else:
            delete = rpc_pb2.DeleteRangeRequest(key=prefix, range_end=prefix + b"\xff")
            await self._commit(rpc_pb2.RequestOp(request_delete_range=delete))

    async def touch(self) -> None:
        """Make a small write that changes no block."""
        self._model.keep()
        await self._commit()

    async def _commit(self, *operations: rpc_pb2.RequestOp) -> None:
        revision = self._model.revision
        request = rpc_pb2.TxnRequest(
            compare=[rpc_pb2.Compare(key=GUARD, target="MOD", mod_revision=self._guard_revision)],
            success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=GUARD)), *operations],
            failure=[rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=GUARD))],
        )
        response = await self._insist("KV/Txn", request, rpc_pb2.TxnResponse)
        found = response.header.revision
        if not response.succeeded:  # an earlier attempt was applied, but got no response
            found = max((kv.mod_revision for kv in response.responses[0].response_range.kvs), default=0)
        self._scene.expect("the revision of the only client's latest write", found, revision)
        self._model.acknowledged = self._guard_revision = revision

    async def _insist(self, method: str, request: Message, answer: type[Message], repeated: str = "") -> Any:
        """Return the response, or None after the error ``repeated``, which a second attempt can get."""
        problem = "no response"
        with trio.move_on_after(WAIT_SECONDS):
            while True:
                try:
                    with self._scene.client(self._scene.rng.choice(self.members)) as client:
                        return await client.call(f"/etcdserverpb.{method}", request, answer, WRITE_SECONDS)
                except CallError as error:
                    problem = str(error)
                if repeated and repeated in problem:
                    return None
                await trio.sleep(PATIENCE_SECONDS)
        raise NotReached(f"no write succeeded within {WAIT_SECONDS:g} s ({problem})")

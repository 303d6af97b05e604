"""Clients that lock, campaign and give up.

The oracle: a queue holds only calls that still wait or have won.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from contextlib import suppress

import trio

import rusd
from etcdpb import rpc_pb2, v3election_pb2, v3lock_pb2
from rusd.rpc.grpc import Code, StatusError
from tests.cluster.seeded.world import Login, World
from tests.support.cluster import Machine

PREFIX = b"r/locks/"
NAMES = (PREFIX + b"a", PREFIX + b"b")
METHODS = (("Lock/Lock", v3lock_pb2.LockRequest), ("Election/Campaign", v3election_pb2.CampaignRequest))
CLIENTS = 3


class Locks:
    """Each call has a lease of its own, which outlives the run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.random
        self._leases = itertools.count(1)
        self._logins = (world.root, Login("alice"))
        self._ended: dict[bytes, tuple[Machine, rusd.Server | None, str]] = {}

    async def use(self) -> None:
        """Contend for the locks until cancelled."""
        async with trio.open_nursery() as nursery:
            for _ in range(CLIENTS):
                nursery.start_soon(self._client)

    async def _client(self) -> None:
        while True:
            await self._world.pause(0.5)
            machine, lease = await self._world.any_member(), next(self._leases)
            try:
                await self._world.root.call(
                    machine, "Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=3600)
                )
            except StatusError:
                continue
            await self._world.pause(0.3)
            await self._contend(machine, self._random.choice(NAMES), lease)

    async def _contend(self, machine: Machine, name: bytes, lease: int) -> None:
        chance, key, server = self._random, b"%s/%x" % (name, lease), machine.server
        method, request = chance.choice(METHODS)
        patience = chance.uniform(0, chance.choice((0.03, 0.5, 6.0)))
        has_deadline = chance.random() < 0.5
        failure: StatusError | None = StatusError(Code.CANCELLED, "cancelled")
        with trio.move_on_after(2 * patience if has_deadline else patience):
            try:
                call = chance.choice(self._logins).call
                await call(
                    machine,
                    method,
                    request(name=name, lease=lease),
                    timeout=patience if has_deadline else None,
                )
                failure = None
            except StatusError as error:
                failure = error
        if failure is None:
            await self._world.pause(chance.choice((0.1, 3.0)))
            await self._unlock(key)
        elif machine.client is None or await self._may_have_won(machine, name, key, failure):
            await self._unlock(key)
        else:
            self._ended[key] = (machine, server, f"{method} at {machine.name}: {failure.message}")

    async def _may_have_won(self, machine: Machine, name: bytes, key: bytes, failure: StatusError) -> bool:
        """Return whether the answer may have been on its way when the client gave up.  No server knows."""
        if failure.code not in (Code.CANCELLED, Code.DEADLINE_EXCEEDED):
            return False
        try:
            queue = await self._keys(machine, name + b"/", serializable=True)
        except StatusError:
            return True
        return queue[:1] == [key]

    async def _unlock(self, key: bytes) -> None:
        while True:
            with suppress(StatusError):
                machine = await self._world.any_member()
                await self._world.root.call(machine, "Lock/Unlock", v3lock_pb2.UnlockRequest(key=key))
                return
            await trio.sleep(0.2)

    async def _keys(self, machine: Machine, prefix: bytes, *, serializable: bool = False) -> list[bytes]:
        """Return the keys under ``prefix``, the oldest first."""
        request = rpc_pb2.RangeRequest(key=prefix, range_end=prefix[:-1] + b"0", serializable=serializable)
        kvs = (await self._world.root.call(machine, "KV/Range", request)).kvs
        return [kv.key for kv in sorted(kvs, key=lambda kv: kv.create_revision)]

    async def check(self, majority: Sequence[Machine]) -> None:
        """Wait until the calls that have ended at these members have no keys.

        A member that was killed can't remove a key, so the calls of its earlier lives are excused.
        """
        ended = {
            key: how
            for key, (machine, server, how) in self._ended.items()
            if machine in majority and machine.server is server
        }
        left: list[str] = []

        async def none_is_left() -> bool:
            left[:] = [
                f"{key!r} of {ended[key]}" for key in await self._keys(majority[0], PREFIX) if key in ended
            ]
            return not left

        try:
            await self._world.eventually("calls that have ended have no keys", none_is_left)
        except AssertionError as error:
            error.add_note("\n".join(left))
            raise

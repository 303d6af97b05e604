"""Clients that call Lock and Campaign, and sometimes give up.

The oracle: a lock's queue contains only calls that are still waiting or have won, and the winner is first in
its queue.  A leftover key is allowed only in the cases that docs/reference/limits.md lists.
"""

import itertools
import math
from collections.abc import Sequence
from contextlib import suppress

import attrs
import trio
from google.protobuf.message import Message

import rusd
from etcdpb import rpc_pb2, v3election_pb2, v3lock_pb2
from rusd.rpc.grpc import Code, StatusError
from tests.cluster.seeded.world import Login, World
from tests.support.cluster import Machine

PREFIX = b"r/locks/"
NAMES = (PREFIX + b"a", PREFIX + b"b")
METHODS = (("Lock/Lock", v3lock_pb2.LockRequest), ("Election/Campaign", v3election_pb2.CampaignRequest))
CLIENTS = 3


@attrs.frozen
class Attempt:
    """One call, and the server that it was sent to."""

    method: str
    machine: Machine
    server: rusd.Server | None
    snapshots: int

    @property
    def can_clean_up(self) -> bool:
        """Whether the server is still running, and can't have missed the call's write in a snapshot."""
        return self.machine.server is self.server and _snapshots(self.machine) == self.snapshots


def _snapshots(machine: Machine) -> int:
    return sum(counts.succeeded for counts in machine.components.replication.transfers.received.values())


class Locks:
    """Clients that each take a new lease, which outlives the run, and may try several times with it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.random
        self._leases = itertools.count(1)
        self._logins = (world.root, Login("alice"))
        self._given_up: dict[bytes, list[Attempt]] = {}  # by key

    async def use(self) -> None:
        """Contend for the locks until cancelled."""
        async with trio.open_nursery() as nursery:
            for _ in range(CLIENTS):
                nursery.start_soon(self._client)

    async def _client(self) -> None:
        while True:
            await self._world.pause(0.8)
            request = rpc_pb2.LeaseGrantRequest(ID=next(self._leases), TTL=3600)
            try:
                await self._world.root.call(await self._world.any_member(), "Lease/LeaseGrant", request)
            except StatusError:
                continue
            await self._contend(self._random.choice(NAMES), request.ID)

    async def _contend(self, name: bytes, lease: int) -> None:
        key, attempts = b"%s/%x" % (name, lease), []
        method, request = self._random.choice(METHODS)
        for _ in range(self._random.choice((1, 1, 2, 3))):
            await self._world.pause(self._random.choice((0.0, 0.3)))
            machine = await self._world.any_member()
            attempts.append(Attempt(method, machine, machine.server, _snapshots(machine)))
            failure = await self._call(machine, method, request(name=name, lease=lease))
            if failure is None:
                await self._hold(name, key)
            if failure is None or await self._may_have_won(machine, name, key, failure):
                await self._unlock(key)
                return
        self._given_up[key] = attempts

    async def _call(self, machine: Machine, method: str, request: Message) -> StatusError | None:
        """Make a call that may be cancelled or time out.  Return its error, or None if it won."""
        seconds = self._random.uniform(0, self._random.choice((0.03, 0.5, 6.0)))
        timeout = self._random.choice((seconds, None))
        with trio.move_on_after(seconds if timeout is None else math.inf):
            try:
                await self._random.choice(self._logins).call(machine, method, request, timeout=timeout)
            except StatusError as error:
                return error
            return None
        return StatusError(Code.CANCELLED, "cancelled")

    async def _hold(self, name: bytes, key: bytes) -> None:
        await self._world.pause(self._random.choice((0.1, 3.0)))
        with suppress(StatusError):
            queue = await self._keys(await self._world.any_member(), name + b"/")
            assert queue[:1] == [key], f"{key!r} won, but the queue is {queue}"

    async def _may_have_won(self, machine: Machine, name: bytes, key: bytes, failure: StatusError) -> bool:
        """Return whether the response may have been in flight when the client gave up.

        No server can tell.
        """
        if machine.client is None:
            return True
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
        """Wait until the calls that were abandoned at these members have no keys left."""
        given_up, left = dict(self._given_up), []

        def must_go(key: bytes) -> bool:
            return key in given_up and all(
                one.machine in majority and one.can_clean_up for one in given_up[key]
            )

        async def none_is_left() -> bool:
            left[:] = filter(must_go, await self._keys(majority[0], PREFIX))
            return not left

        try:
            await self._world.eventually("abandoned calls have no keys", none_is_left)
        except AssertionError as error:
            for key in left:
                error.add_note(f"{key!r}: {[f'{one.method} at {one.machine.name}' for one in given_up[key]]}")
            raise

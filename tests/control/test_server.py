"""Test commands that a server can't execute immediately."""

from typing import Any

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.control import Control, Faults
from rusd.control.backend import TooLargeError
from rusd.control.server_backend import ServerBackend
from tests.support.cluster import Machine, running_cluster


def control_of(machine: Machine) -> Control:
    assert machine.server is not None
    return Control(machine.server, Faults(machine.environment.clock), machine.lease_clock)


async def test_leases_expire_on_a_leader_that_was_just_paused(autojump_clock: Any) -> None:
    """After a pause, a leader revokes no leases until a majority has confirmed that it still leads."""
    async with running_cluster("a", "b", "c", frozen_time=True) as cluster:
        leader = await cluster.leader()
        await leader.put(b"k", b"v", lease=await leader.grant(3600))
        leader.pause(1.0)
        await control_of(leader).advance(3700)
        assert await leader.value(b"k") is None


async def test_a_follower_refuses_to_advance_and_names_the_leader(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c", frozen_time=True) as cluster:
        leader = await cluster.leader()
        follower, _ = await cluster.followers()
        before = follower.lease_clock.monotonic()
        with pytest.raises(ValueError, match=f"only on the leader; .* member {leader.id:x}"):
            await control_of(follower).advance(3600)
        assert follower.lease_clock.monotonic() == before


@pytest.mark.parametrize("arguments", [("advance", 10.0), ("compact", 1), ("fill_quota",)])
async def test_without_a_leader_commands_fail_with_etcds_error(
    autojump_clock: Any, arguments: tuple[Any, ...]
) -> None:
    name, *values = arguments
    async with running_cluster("a", "b", frozen_time=True) as cluster:
        await cluster.stop("b")
        with pytest.raises(ValueError, match=r"request timed out|context deadline exceeded"):
            await getattr(control_of(cluster["a"]), name)(*values)


@pytest.mark.parametrize("callers", [1, 2])
async def test_advancing_revokes_each_lease_once(autojump_clock: Any, callers: int) -> None:
    async with running_cluster("a", frozen_time=True) as cluster:
        leader = await cluster.leader()
        for _ in range(150):
            await leader.grant(60)
        before = leader.replica.applied_index
        control = control_of(leader)
        async with trio.open_nursery() as nursery:
            for _ in range(callers):
                nursery.start_soon(control.advance, 100)
        assert len(leader.state.leases) == 0
        await leader.put(b"after all revocations")
        assert leader.replica.applied_index == before + 150 + 1


@pytest.mark.parametrize(
    ("size", "kind", "text"), [(1, ValueError, "lease not found"), (2 << 20, TooLargeError, "too large")]
)
async def test_a_change_applies_all_other_requests_and_then_raises_the_first_error(
    autojump_clock: Any, size: int, kind: type[Exception], text: str
) -> None:
    refused = rpc_pb2.PutRequest(key=b"k", value=bytes(size), lease=7)
    puts = [rpc_pb2.PutRequest(key=b"k%d" % number) for number in range(300)]  # several batches
    async with running_cluster("a", frozen_time=True) as cluster:
        server = (await cluster.leader()).server
        assert server is not None
        backend = ServerBackend(server.components.context, server.components.services.lease, max_bytes=0)
        with pytest.raises(kind, match=text):
            await backend.change([refused, rpc_pb2.CompactionRequest(revision=10**6), *puts])
        assert len(await backend.read(b"k", b"l")) == len(puts)

"""A change that is made while a call waits for other members does not let that call see too much."""

from base64 import b64encode

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.base.sizes import SIZES
from rusd.rpc.grpc import StatusError
from rusd.testing import MemoryTransport
from tests.fuzz.scale import TINY
from tests.support.access import READ, add_role, add_user, enable, log_in
from tests.support.cluster import running_cluster

LATENCY_SECONDS = 0.004


async def add_reader(machine):
    """Enable access control.  Return the logins of root, and of a user who may read the keys a and b."""
    await add_role(machine, "reader", (READ, b"a", b"c"))
    await add_user(machine, "u", roles=("reader",))
    await enable(machine)
    return await log_in(machine, "root", "r"), await log_in(machine, "u")


@pytest.mark.parametrize("sizes", [SIZES, TINY], ids=["few keys", "many keys"])
async def test_a_lease_never_shows_a_forbidden_key_whenever_it_is_attached(sizes, autojump_clock):
    async def attach(key, delay=0):
        await trio.sleep(delay)
        await leader.call("KV/Put", rpc_pb2.PutRequest(key=key, lease=1), **root)

    network = MemoryTransport(latency=lambda: LATENCY_SECONDS)
    async with running_cluster(
        "a", "b", network=network, prepare=lambda each: setattr(each, "sizes", sizes)
    ) as cluster:
        leader = await cluster.leader()
        await leader.grant(600, 1)
        root, user = await add_reader(leader)
        await attach(b"a")
        await attach(b"b")
        for machine in cluster.machines.values():
            outcomes = set()
            for step in range(-4, 7):  # the put starts this many latencies after the query, or before it
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(attach, b"secret", max(0, step * LATENCY_SECONDS))
                    await trio.sleep(max(0, -step * LATENCY_SECONDS) + LATENCY_SECONDS / 2)
                    request = rpc_pb2.LeaseTimeToLiveRequest(ID=1, keys=True)
                    try:
                        response = await machine.call("Lease/LeaseTimeToLive", request, **user)
                        outcomes.add(b" ".join(sorted(response.keys)))
                    except StatusError as error:
                        outcomes.add(error.message)
                await leader.call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"secret"), **root)
            assert outcomes == {b"a b", "etcdserver: permission denied"}


@pytest.mark.parametrize("new_hash", [b"!", b"~"])
async def test_a_watch_on_a_lagging_member_ends_when_it_learns_of_a_new_password(new_hash, autojump_clock):
    async with running_cluster("a", "b", "c") as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        root, user = await add_reader(leader)
        await cluster.agree()
        cluster.isolate(follower)
        change = rpc_pb2.AuthUserChangePasswordRequest(name="u", hashedPassword=b64encode(new_hash))
        await leader.call("Auth/UserChangePassword", change, **root)
        await leader.call("KV/Put", rpc_pb2.PutRequest(key=b"a"), **root)
        async with follower.open(
            "Watch/Watch", rpc_pb2.WatchRequest(create_request={"key": b"a"}), **user
        ) as stream:
            assert not (await stream.receive()).canceled
            cluster.heal()
            response = await stream.receive()
        assert not response.events
        assert response.cancel_reason.endswith("etcdserver: invalid auth token")

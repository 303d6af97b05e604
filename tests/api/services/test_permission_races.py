"""A change that is made while a call waits for other members does not let that call see too much."""

from base64 import b64encode
from contextlib import AsyncExitStack

import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from rusd.base.sizes import SIZES, Sizes
from rusd.rpc.grpc import StatusError
from rusd.testing import MemoryTransport
from tests.fuzz.scale import TINY
from tests.support.access import READ, add_role, add_user, enable, log_in
from tests.support.cluster import running_cluster
from tests.support.inprocess import running

LATENCY_SECONDS = 0.004
DENIED = "etcdserver: permission denied"


async def add_reader(machine):
    """Enable access control.  Return root's login, and a login that can read the keys a and b."""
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
            assert outcomes == {b"a b", DENIED}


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


@pytest.mark.parametrize("delay", [0, 0.25])
async def test_another_watch_does_not_hide_a_revocation_from_one_that_is_unconfirmed(delay, autojump_clock):
    def prepare(machine):
        machine.apply_seconds, machine.sizes = lambda: 0.0, Sizes(apply_records=1)

    async def watch(key):
        await stream.send(rpc_pb2.WatchRequest(create_request={"key": key}))

    async with running_cluster("a", "b", "c", prepare=prepare) as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        await add_role(leader, "other", (READ, b"x", b""))
        root, user = await add_reader(leader)
        await leader.call(
            "Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="u", role="other"), **root
        )
        async with follower.open("Watch/Watch", **user) as stream:
            await watch(b"x")  # only a stream's first watch waits for the member to catch up
            await stream.receive()
            follower.apply_seconds = lambda: 0.1
            await leader.call("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="reader"), **root)
            for key in (b"y", b"y", b"y", b"a"):
                await leader.call("KV/Put", rpc_pb2.PutRequest(key=key), **root)
            await watch(b"a")
            await trio.sleep(delay)
            await watch(b"x")
            responses = [await stream.receive() for _ in range(3)]
        assert [each.watch_id for each in responses if each.canceled] == [1]
        assert not any(each.events for each in responses)


async def test_no_call_with_a_newer_token_uses_a_lagging_members_permissions(tmp_path, autojump_clock):
    async def is_denied(method, request):
        assert await follower.refused(method, request, **user) == ("PERMISSION_DENIED", DENIED)

    (secret := tmp_path / "secret").write_text("s" * 32)
    tokens = f"jwt,priv-key={secret},sign-method=HS256"
    async with running_cluster("a", "b", "c", bcrypt_cost=4, auth_token=tokens) as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        root, _ = await add_reader(leader)
        await cluster.agree()
        cluster.isolate(follower)
        await leader.call("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="reader"), **root)
        user, read = await log_in(leader, "u"), rpc_pb2.RangeRequest(key=b"a", serializable=True)
        async with trio.open_nursery() as nursery:
            for _ in range(2):  # the second time, the member has already verified the token
                nursery.start_soon(is_denied, "KV/Range", read)
                nursery.start_soon(is_denied, "KV/Txn", rpc_pb2.TxnRequest(success=[{"request_range": read}]))
                await trio.sleep(0.01)
            cluster.heal()


async def test_a_snapshot_that_waits_for_its_turn_is_refused_to_a_former_administrator():
    async def download():
        async with etcd.open("Maintenance/Snapshot", rpc_pb2.SnapshotRequest(), **user) as stream:
            with pytest.raises(StatusError, match=DENIED):
                await stream.receive()

    async with running(bcrypt_cost=4) as etcd, trio.open_nursery() as nursery, AsyncExitStack() as unread:
        for _ in range(6):  # more than the server queues for a client that doesn't read
            await etcd.put(b"k", bytes(1_000_000))
        await add_user(etcd, "u", roles=("root",))
        await enable(etcd)
        user = await log_in(etcd, "u")
        for _ in range(4):  # takes all slots for backups
            other = etcd.open("Maintenance/Snapshot", rpc_pb2.SnapshotRequest(), **user)
            await (await unread.enter_async_context(other)).receive()
        nursery.start_soon(download)
        await trio.testing.wait_all_tasks_blocked()
        await etcd.call(
            "Auth/UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest(name="u", role="root"), **user
        )

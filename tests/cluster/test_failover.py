"""What clients see while the leader is paused, cut off or replaced, as they do on etcd."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from etcdpb import rpc_pb2, rusd_pb2
from etcdpb.v3election_pb2 import CampaignRequest
from etcdpb.v3lock_pb2 import LockRequest, UnlockRequest
from rusd.base.sizes import Sizes
from rusd.base.tasks.together import gather
from rusd.member.replica import HandingOverError
from rusd.rpc.grpc import StatusError
from rusd.store.state import CORRUPT, NOSPACE, RequestKind
from rusd.testing import MemoryTransport
from tests.support.cluster import running_cluster

TIMED_OUT = "etcdserver: request timed out"


@asynccontextmanager
async def three_members(**settings):
    network = MemoryTransport(latency=lambda: 0.002)
    async with running_cluster("a", "b", "c", network=network, **settings) as cluster:
        yield cluster, await cluster.leader(), *await cluster.followers()


async def depose(cluster, leader, follower):
    """Wait until the isolated ``leader`` has stepped down, and ``follower`` follows another member."""
    await cluster.until(lambda: not leader.replica.is_leader)
    await cluster.until(lambda: follower.replica.leader_id not in (0, leader.id))


async def abandon(machine, method, request):
    with trio.move_on_after(0.1) as scope:
        await machine.call(method, request)
    assert scope.cancelled_caught


async def outcome(call):
    try:
        await call
    except StatusError as error:
        return error.message
    return "ok"


async def renew(machine, lease):
    async with machine.open("Lease/LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest(ID=lease)) as stream:
        assert (await stream.receive()).TTL > 0


async def look_up(machine, lease):
    assert await machine.remaining(lease) > 0


lease_calls = pytest.mark.parametrize("call", [renew, look_up])


# -- late writes -----------------------------------------------------------------------------------


async def test_an_abandoned_write_overwrites_a_newer_one(autojump_clock):
    async with three_members() as (cluster, leader, follower, _):
        cluster.isolate(leader)
        await abandon(follower, "KV/Put", rpc_pb2.PutRequest(key=b"k", value=b"old"))
        await depose(cluster, leader, follower)
        await follower.put(b"k", b"new")
        cluster.heal()
        await trio.sleep(10)
        (found,) = (await follower.get(b"k")).kvs
        assert (found.value, found.version) == (b"old", 2)


async def test_a_late_unlock_frees_a_lock_that_was_taken_again_with_the_same_lease(autojump_clock):
    async with three_members() as (cluster, leader, follower, _):
        request = LockRequest(name=b"lock", lease=await leader.grant(100))
        key = (await follower.call("Lock/Lock", request)).key
        cluster.isolate(leader)
        await abandon(follower, "Lock/Unlock", UnlockRequest(key=key))
        await depose(cluster, leader, follower)
        assert (await follower.call("Lock/Lock", request)).key == key
        cluster.heal()
        await trio.sleep(1)
        assert await follower.value(key) is None


@pytest.mark.parametrize("has_timed_out", [False, True])
@pytest.mark.parametrize(
    ("method", "kind"), [("Lock/Lock", LockRequest), ("Election/Campaign", CampaignRequest)]
)
async def test_an_abandoned_call_loses_the_key_that_is_written_late(
    autojump_clock, method, kind, has_timed_out
):
    async with three_members(raft_read_timeout=60.0) as (cluster, leader, follower, _):
        lease, before = await leader.grant(100), await follower.put(b"before")
        cluster.isolate(leader)
        await abandon(follower, method, kind(name=b"queue", lease=lease))
        await depose(cluster, leader, follower)
        await trio.sleep(10 * has_timed_out)
        cluster.heal()
        await trio.sleep(2)
        found = await follower.get(b"queue/", b"queue0")
        assert (found.count, found.header.revision) == (0, before + 2)


async def test_a_late_publication_does_not_replace_a_restarted_members_urls(autojump_clock):
    async with three_members() as (cluster, leader, follower, third):
        attributes = rusd_pb2.MemberAttributes(
            id=follower.id, name=follower.name, client_urls=["http://old:1"]
        )
        cluster.isolate(leader)
        follower.replica.propose(RequestKind.MEMBER_ATTRIBUTES, attributes, lambda *_: None)
        await depose(cluster, leader, follower)
        await cluster.stop(follower.name)
        await cluster.start(follower.name, advertise_client_urls=["http://new:1"])
        cluster.heal()
        await trio.sleep(5)
        assert [each.clientURLs for each in await third.members() if each.ID == follower.id] == [
            ["http://new:1"]
        ]


# -- a leader that hands over ----------------------------------------------------------------------


@pytest.mark.parametrize("succeeds", [False, True])
@pytest.mark.parametrize("origin", ["leader", "follower"])
@pytest.mark.parametrize("alarm", [NOSPACE, CORRUPT])
async def test_a_members_alarm_survives_a_transfer(autojump_clock, alarm, origin, succeeds):
    async with three_members() as (cluster, leader, follower, successor):
        cluster.isolate(successor)
        leader.replica.core.node.transfer_leadership(successor.id)
        raising = (leader if origin == "leader" else follower).replica
        request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=follower.id, alarm=alarm)
        raising.propose(RequestKind.ALARM, request, lambda *_: None)
        await trio.sleep(0.2)
        with pytest.raises(HandingOverError):
            await leader.replica.propose_and_wait(RequestKind.ALARM, rpc_pb2.AlarmRequest(action="GET"))
        if succeeds:
            cluster.heal()
        await trio.sleep(2)
        assert leader.replica.is_leader is not succeeds
        assert follower.state.alarms.is_active(follower.id, alarm)


async def test_a_wait_for_a_transfer_ends_if_the_leader_is_killed(autojump_clock):
    async with three_members() as (cluster, leader, _, successor), trio.open_nursery() as nursery:
        cluster.isolate(successor)
        leader.replica.core.node.transfer_leadership(successor.id)
        nursery.start_soon(leader.replica.wait_for_transfer)
        await trio.sleep(0.2)
        assert nursery.child_tasks
        await cluster.stop(leader.name)
        await trio.sleep(0.2)
        assert not nursery.child_tasks


# -- leases ----------------------------------------------------------------------------------------


@lease_calls
async def test_a_follower_waits_for_a_silent_leader_until_the_request_times_out(autojump_clock, call):
    async with three_members() as (cluster, leader, follower, _):
        lease = await leader.grant(100)
        cluster.isolate(leader)
        began = trio.current_time()
        assert await outcome(call(follower, lease)) == TIMED_OUT
        assert trio.current_time() - began == pytest.approx(7, abs=0.1)
        await call(follower, lease)


@lease_calls
@pytest.mark.parametrize("seconds", [3.0, 6.0])
async def test_a_follower_asks_the_next_leader_when_the_silent_one_returns(autojump_clock, call, seconds):
    async with three_members() as (cluster, leader, follower, _), trio.open_nursery() as nursery:
        lease = await leader.grant(100)
        cluster.isolate(leader)
        nursery.start_soon(call, follower, lease)
        await trio.sleep(seconds)
        assert nursery.child_tasks
        cluster.heal()


@lease_calls
async def test_a_follower_asks_the_next_leader_at_once_if_the_former_one_is_dead(autojump_clock, call):
    async with three_members() as (cluster, leader, follower, _):
        lease = await leader.grant(100)
        await cluster.stop(leader.name)
        with trio.fail_after(4):
            await call(follower, lease)


@lease_calls
async def test_a_follower_asks_again_if_a_woken_leader_finds_itself_deposed(autojump_clock, call):
    async with three_members() as (cluster, leader, follower, successor):
        lease = await leader.grant(100)
        cluster.network.part([(leader.name, follower.name), (leader.name, successor.name)])
        leader.pause(1.0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(call, follower, lease)
            await depose(cluster, leader, follower)
            cluster.heal()


@lease_calls
async def test_no_call_through_a_follower_fails_while_the_leader_moves(autojump_clock, call):
    async def keep_calling():
        while True:
            await call(follower, lease)

    async with three_members() as (_, leader, follower, third), trio.open_nursery() as nursery:
        lease = await leader.grant(100)
        for _ in range(3):
            nursery.start_soon(keep_calling)
            await trio.sleep(0.003)
        for old, new in 2 * [(leader, third), (third, leader)]:
            await old.call("Maintenance/MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=new.id))
            await trio.sleep(0.101)
        nursery.cancel_scope.cancel()


async def test_the_leader_checks_for_expired_leases_twice_a_second(autojump_clock):
    async def expire(machine, delay):
        await trio.sleep(delay)
        key = b"%f" % delay
        await machine.put(key, lease=await machine.grant(2))
        await trio.sleep(1.99)
        assert await machine.value(key) is not None
        await cluster.until(lambda: machine.state.store.get(key) is None)
        return trio.current_time() - began - delay - 2

    async with running_cluster("a") as cluster:
        began = trio.current_time()
        delays = await gather(partial(expire, cluster["a"], 0.013 + tenths / 10) for tenths in range(10))
    assert 0 <= min(delays) < 0.15
    assert 0.4 <= max(delays) < 0.56


async def test_renewed_leases_do_not_hide_an_expired_one(autojump_clock):
    def prepare(machine):
        machine.sizes = Sizes(page=2)

    async with running_cluster("a", prepare=prepare) as cluster:
        machine = cluster["a"]
        renewed = [await machine.grant(3) for _ in range(40)]
        await machine.put(b"k", lease=await machine.grant(3))
        await trio.sleep(2.9)
        for lease in renewed:
            await renew(machine, lease)
        await trio.sleep(0.61)
        assert await machine.value(b"k") is None

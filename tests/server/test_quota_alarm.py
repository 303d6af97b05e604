"""A member raises NOSPACE when writes through other members exceed its own quota."""

from contextlib import asynccontextmanager

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.api.services.quota import EMPTY_PAGES, PAGE_BYTES
from rusd.base.sizes import Sizes
from tests.support.cluster import running_cluster

QUOTA_BYTES = (EMPTY_PAGES + 10) * PAGE_BYTES
TOO_MUCH = bytes(QUOTA_BYTES)


@asynccontextmanager
async def with_a_small_member(**settings):
    """Yield a cluster, its leader, and a follower that has a smaller quota than the others."""
    async with running_cluster("a", "b", "c", **settings) as cluster:
        leader, (small, _) = await cluster.leader(), await cluster.followers()
        await restart(cluster, small)
        yield cluster, leader, small


async def restart(cluster, small):
    await cluster.stop(small.name)
    await cluster.start(small.name, quota_backend_bytes=QUOTA_BYTES)


async def full_members(cluster):
    await trio.sleep(1)
    await cluster.agree()
    response = await cluster["a"].call("Maintenance/Alarm", rpc_pb2.AlarmRequest())
    return [alarm.memberID for alarm in response.alarms]


async def disarm(machine, member):
    request = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member.id, alarm="NOSPACE")
    await machine.call("Maintenance/Alarm", request)


async def compact(machine):
    revision = machine.state.store.current_revision
    await machine.call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision))


@pytest.mark.parametrize("is_leader", [False, True])
async def test_the_write_is_applied_and_then_the_alarm_is_raised(autojump_clock, is_leader):
    async with with_a_small_member() as (cluster, other, small):
        if is_leader:
            await other.call("Maintenance/MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=small.id))
        await other.put(b"k", bytes(8 * PAGE_BYTES))
        assert await full_members(cluster) == []
        await other.put(b"k", TOO_MUCH)
        assert await full_members(cluster) == [small.id]
        assert await small.value(b"k") == TOO_MUCH
        assert "space exceeded" in (await other.refused("KV/Put", rpc_pb2.PutRequest(key=b"k")))[1]
        assert len(small.sink.events("message exceeded backend quota; raising alarm")) == 1


async def test_a_transaction_that_is_applied_in_steps_raises_the_alarm(autojump_clock):
    def prepare(machine):
        machine.sizes = Sizes(apply_records=10)

    async with with_a_small_member(prepare=prepare, max_txn_ops=1000) as (cluster, leader, small):
        puts = [{"request_put": {"key": b"%d" % number, "value": bytes(100)}} for number in range(1000)]
        await leader.call("KV/Txn", rpc_pb2.TxnRequest(success=puts))
        assert await full_members(cluster) == [small.id]


async def test_a_learner_raises_the_alarm(autojump_clock):
    async with running_cluster("a") as cluster:
        leader, learner = cluster["a"], cluster.add_machine("b")
        request = rpc_pb2.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True)
        await leader.call("Cluster/MemberAdd", request)
        await cluster.join("b")
        await restart(cluster, learner)
        await leader.put(b"k", TOO_MUCH)
        assert await full_members(cluster) == [learner.id]


@pytest.mark.parametrize("write", [lambda etcd: etcd.put(b"k"), lambda etcd: etcd.grant(60)])
async def test_a_disarmed_alarm_returns_only_with_a_put_or_a_grant(autojump_clock, write):
    async with with_a_small_member() as (cluster, leader, small):
        await leader.put(b"k", TOO_MUCH)
        assert await full_members(cluster) == [small.id]
        await disarm(leader, small)
        await leader.delete(b"k")
        assert await full_members(cluster) == []
        await write(leader)
        assert await full_members(cluster) == [small.id]

        await compact(leader)
        await small.call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())
        await disarm(leader, small)
        await write(leader)
        assert await full_members(cluster) == []


async def test_writes_from_before_a_start_raise_no_alarm(autojump_clock):
    async with with_a_small_member() as (cluster, leader, small):
        await cluster.stop(small.name)
        await leader.put(b"k", TOO_MUCH)
        for _ in "catching up", "replaying":
            await restart(cluster, small)
            assert await full_members(cluster) == []
        await leader.put(b"k")
        assert await full_members(cluster) == [small.id]


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_lagging_member_decides_when_it_has_caught_up(autojump_clock, is_compacted):
    def prepare(machine):
        machine.sizes, machine.apply_seconds = Sizes(apply_records=10), lambda: 0.01

    async with with_a_small_member(prepare=prepare) as (cluster, leader, small):
        cluster.isolate(small)
        await leader.put(b"k", TOO_MUCH)
        for _ in range(20):
            await leader.put(b"k")
        if is_compacted:
            await compact(leader)
        cluster.heal()
        await cluster.agree()
        assert await full_members(cluster) == ([] if is_compacted else [small.id])


async def test_a_write_that_the_quota_has_admitted_raises_no_alarm(autojump_clock):
    async with running_cluster("a", quota_backend_bytes=QUOTA_BYTES - 1) as cluster:
        await cluster["a"].put(b"k", bytes(9 * PAGE_BYTES + 100))
        assert (await cluster["a"].status()).dbSize == QUOTA_BYTES
        assert await full_members(cluster) == []

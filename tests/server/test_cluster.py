"""Reads, writes and restarts in a cluster, through any of its members."""

from typing import Any

from etcdpb import rpc_pb2
from tests.support.cluster import running_cluster


async def test_founders_find_each_other_and_agree_on_members_and_version(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader = await cluster.leader()
        await leader.put(b"k", b"v")
        for machine in cluster.machines.values():
            assert await machine.value(b"k") == b"v"
            assert [member.name for member in await machine.members()] == sorted(
                "abc", key=lambda name: cluster[name].id
            )
            status = await machine.status()
            assert (status.leader, status.storageVersion) == (leader.id, "3.7.0")
            assert not status.isLearner
            assert list(status.errors) == []


async def test_a_write_through_any_member_is_seen_by_all(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        for name in "abc":
            await cluster[name].put(name.encode(), b"1")
        request = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
        for name in "abc":
            assert (await cluster[name].call("KV/Range", request)).count == 3


async def test_the_cluster_continues_without_its_leader_which_later_rejoins(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        first = await cluster.leader()
        await first.put(b"k", b"1")
        await cluster.stop(first.name)
        second = await cluster.leader()
        assert second is not first
        await second.put(b"k", b"2")
        await cluster.start(first.name)
        assert await first.value(b"k") == b"2"
        assert any(event["msg"] == "restarting local member" for event in first.sink.events())


async def test_a_member_accepts_larger_entries_from_peers_than_from_clients(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c", max_request_bytes=8_000_000) as cluster:
        restarted = (await cluster.followers())[0]
        await cluster.stop(restarted.name)
        leader = await cluster.leader()
        await leader.put(b"k", bytes(6_000_000))
        await cluster.start(restarted.name, max_request_bytes=1_000_000)
        value = await restarted.value(b"k")
        assert value is not None
        assert len(value) == 6_000_000

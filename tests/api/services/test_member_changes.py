"""Membership changes through a follower, and while the leader cannot make them."""

from unittest.mock import patch

import trio

from etcdpb import rpc_pb2
from etcdpb.rusd_pb2 import ConfigurationChange
from rusd.testing import MemoryTransport
from tests.support.cluster import running_cluster


def addition(number, **fields):
    return rpc_pb2.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{number}"], **fields)


async def test_each_change_responds_with_the_new_members(autojump_clock):
    async with running_cluster("a", "b", strict_reconfig_check=False) as cluster:
        (follower,) = await cluster.followers()
        founders = await follower.members()
        header = (await follower.status()).header
        header.revision = 0

        def check(response, *others):
            assert response.header == header
            assert list(response.members) == sorted([*founders, *others], key=lambda member: member.ID)

        urls = ["http://127.0.0.1:2", "http://127.0.0.1:1"]
        added = await follower.call(
            "Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=urls, isLearner=True)
        )
        member = rpc_pb2.Member(ID=added.member.ID, peerURLs=sorted(urls), isLearner=True)
        assert added.member == member
        check(added, member)
        del member.peerURLs[0]
        update = rpc_pb2.MemberUpdateRequest(ID=member.ID, peerURLs=member.peerURLs)
        check(await follower.call("Cluster/MemberUpdate", update), member)
        check(await follower.call("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member.ID)))


async def test_a_change_waits_until_a_transfer_of_leadership_has_failed(autojump_clock):
    async with running_cluster("a", "b", "c", strict_reconfig_check=False) as cluster:
        leader, (gone, _) = await cluster.leader(), await cluster.followers()
        await gone.stop()
        async with trio.open_nursery() as nursery:

            async def transfer():
                refusal = await leader.refused(
                    "Maintenance/MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=gone.id)
                )
                assert refusal == ("UNKNOWN", "etcdserver: request timed out, leader transfer took too long")

            nursery.start_soon(transfer)
            await cluster.until(lambda: leader.replica.core.node.transfer_target)
            assert len((await leader.call("Cluster/MemberAdd", addition(1, isLearner=True))).members) == 4


async def test_a_change_waits_for_the_previous_one_even_if_that_one_was_cancelled(autojump_clock):
    network = MemoryTransport(latency=lambda: 0.05)
    async with running_cluster("a", "b", network=network) as cluster:
        changes = (await cluster.leader()).components.services.cluster.changes
        with trio.move_on_after(0.01):
            await changes.make(ConfigurationChange(type="ADD_LEARNER", member={"id": 1}))
        assert len(await changes.make(ConfigurationChange(type="REMOVE_MEMBER", member={"id": 1}))) == 2


async def test_a_voter_that_has_just_gone_silent_neither_blocks_a_change_nor_counts_as_present(
    autojump_clock,
):
    async with running_cluster("a", "b", "c", strict_reconfig_check=False) as cluster:
        leader, (slow, _) = await cluster.leader(), await cluster.followers()
        for _ in range(100):  # so that it has most of the log, even without the next entries
            await leader.put(b"k")
        await leader.call("Cluster/MemberAdd", addition(1))
        cluster.isolate(slow)
        began = trio.current_time()
        assert len((await leader.call("Cluster/MemberAdd", addition(2))).members) == 5
        assert trio.current_time() - began < 1.5
        await leader.put(b"k")


async def test_a_change_that_times_out_or_would_leave_no_voter_does_not_block_the_next(autojump_clock):
    async with running_cluster("a", strict_reconfig_check=False) as cluster:
        machine = cluster["a"]
        with patch.object(type(machine.replica), "change_under_way", True):
            refusal = await machine.refused("Cluster/MemberAdd", addition(1))
        assert refusal == ("UNAVAILABLE", "etcdserver: request timed out")
        _, text = await machine.refused("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=machine.id))
        assert text == "etcdserver: re-configuration failed due to not enough started members"
        assert len((await machine.call("Cluster/MemberAdd", addition(1))).members) == 2

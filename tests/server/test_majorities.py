"""The cluster is available while a majority of the listed voters is running, after any membership changes."""

from contextlib import suppress

import pytest
import trio

from etcdpb import rpc_pb2, rusd_pb2
from rusd.rpc.grpc import StatusError
from rusd.testing import MemoryTransport
from tests.support.cluster import running_cluster


def running(*names):
    return running_cluster(
        *names, network=MemoryTransport(latency=lambda: 0.002), strict_reconfig_check=False, log_level="warn"
    )


async def add(cluster, asked, name, *, learner=False):
    request = rpc_pb2.MemberAddRequest(peerURLs=[cluster.add_machine(name).peer_url], isLearner=learner)
    return (await asked.call("Cluster/MemberAdd", request)).member.ID


async def remove(asked, gone):
    await asked.call("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=gone.id))


async def join(cluster, name, *others):
    listed = cluster.initial_cluster(name, *(machine.name for machine in others))
    return await cluster.launch(name, initial_cluster=listed, initial_cluster_state="existing")


async def accept_writes(*machines):
    with trio.fail_after(30):
        for machine in machines:
            await machine.wait_serving()
            while True:
                with suppress(StatusError):
                    await machine.put(b"k", b"v")
                    break


async def roles(cluster):
    return await cluster.leader(), *await cluster.followers()


@pytest.mark.parametrize("through", ["leader", "follower"])
@pytest.mark.parametrize("order", ["remove first", "add first"])
async def test_the_leader_dies_during_a_replacement(order, through, autojump_clock):
    async with running("a", "b", "c") as cluster:
        leader, survivor, old = await roles(cluster)
        asked = leader if through == "leader" else survivor
        await old.stop()
        if order == "add first":
            await add(cluster, asked, "d")
        await remove(asked, old)
        if order == "remove first":
            await add(cluster, asked, "d")
        await leader.stop()
        await accept_writes(await join(cluster, "d", leader, survivor), survivor)


async def test_a_member_joins_even_if_no_survivor_knows_that_its_addition_is_committed(autojump_clock):
    async with running("a", "b") as cluster:
        leader, survivor = await roles(cluster)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(add, cluster, leader, "c")
            await leader.replica.wait_until(lambda: len(leader.state.members.all()) == 3)
            cluster.isolate(leader)
        await leader.stop()
        assert len(survivor.state.members.all()) == 2
        await accept_writes(await join(cluster, "c", leader, survivor), survivor)


@pytest.mark.parametrize("successor", ["c", "f"])
async def test_a_member_joins_even_if_the_first_peer_has_a_stale_list(successor, autojump_clock):
    async with running(*"abcde") as cluster:
        await cluster["a"].stop()
        await cluster["c"].stop()
        leader, others = await cluster.leader(), [cluster[name] for name in "abde"]
        await remove(leader, cluster["c"])
        await add(cluster, leader, successor)
        for name in "bde":
            cluster.cut(cluster["a"], cluster[name])
        await cluster.launch("a")
        await trio.sleep(1)
        await accept_writes(await join(cluster, successor, *others))


async def test_a_member_does_not_take_the_id_of_a_predecessor_that_never_ran(autojump_clock):
    async with running("a", "b", "c") as cluster:
        lagging, *others = cluster.machines.values()
        first = await add(cluster, lagging, "d")
        await cluster.agree()
        for other in others:
            cluster.cut(lagging, other)
        await accept_writes(*others)
        await trio.sleep(1)  # an id depends on the second in which its member is added
        await others[0].call("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=first))
        second = await add(cluster, others[0], "d")
        await others[1].stop()
        new = await join(cluster, "d", lagging, *others)
        await trio.sleep(1)
        cluster.heal()
        await accept_writes(new)
        assert new.id == second


@pytest.mark.parametrize("size", [1, 2, 3])
async def test_a_new_member_has_its_vote_when_it_is_ready(size, autojump_clock):
    async with running(*"abc"[:size]) as cluster:
        leader = await cluster.leader()
        await add(cluster, leader, "new")
        new = await cluster.join("new")
        assert new.id in new.replica.core.node.configuration_at(new.replica.applied_index).voters
        await leader.call("Maintenance/MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=new.id))


@pytest.mark.parametrize("added", ["b", "bc", "bcd"])
async def test_a_cluster_of_one_serves_while_new_members_are_not_started(added, autojump_clock):
    async with running("a") as cluster:
        for name in added:
            await add(cluster, cluster["a"], name)
        await trio.sleep(5)
        await cluster["a"].put(b"k", b"v")
        for name in added:
            await cluster.join(name)
        assert len(cluster["a"].replica.configuration.voters) == 1 + len(added)


async def test_two_new_members_and_one_old_one_are_a_majority_of_five(autojump_clock):
    async with running("a", "b", "c") as cluster:
        leader, survivor, other = old = await roles(cluster)
        await add(cluster, leader, "d")
        await add(cluster, leader, "e")
        await leader.stop()
        await other.stop()
        new = [await join(cluster, name, *old, cluster[twin]) for name, twin in ("de", "ed")]
        await accept_writes(*new, survivor)


async def test_no_vote_is_granted_based_on_a_connection_that_just_went_silent(autojump_clock):
    async with running("a", "b", "c") as cluster:
        leader, _, silent = await roles(cluster)
        await add(cluster, leader, "d")
        cluster.isolate(silent)
        await add(cluster, leader, "e")
        await trio.sleep(5)
        await leader.put(b"k", b"v")


@pytest.mark.parametrize("has_hiccup", [False, True])
async def test_a_leader_that_removes_itself_first_gives_a_waiting_member_its_vote(has_hiccup, autojump_clock):
    async with running("a", "b", "c") as cluster:
        leader, survivor, other = await roles(cluster)
        await add(cluster, leader, "d")
        if has_hiccup:
            cluster.cut(leader, other)
            cluster.network.reset_connections(leader.name, other.name)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(remove, leader, leader)
            await trio.sleep(0.2)
            cluster.heal()
        await leader.stop()
        await other.stop()
        await accept_writes(await join(cluster, "d", survivor, other), survivor)


async def test_a_leader_that_removes_itself_gives_a_vote_to_a_waiting_member_that_has_run(autojump_clock):
    async with running("a", "b", "c", "d") as cluster:
        leader, survivor, other, waiting = await roles(cluster)
        await waiting.stop()
        # As if it had stopped right after it published its URLs, before it got its vote.
        member = rusd_pb2.Member(id=waiting.id, peer_urls=[waiting.peer_url], is_learner=True)
        change = rusd_pb2.ConfigurationChange(type=rusd_pb2.ConfigurationChange.ADD_CANDIDATE, member=member)
        await leader.replica.change_configuration(change)
        await remove(leader, leader)
        await leader.stop()
        await other.stop()
        await accept_writes(await cluster.launch(waiting.name), survivor)


async def test_a_leader_that_removes_itself_grants_no_vote_that_would_stall_the_others(autojump_clock):
    async with running("a", "b") as cluster:
        leader, rest = await roles(cluster)
        await add(cluster, leader, "c")
        await add(cluster, leader, "d")
        await remove(leader, leader)
        await leader.stop()
        await accept_writes(rest)


async def test_a_promotion_gives_a_waiting_member_its_vote(autojump_clock):
    async with running("a") as cluster:
        await add(cluster, cluster["a"], "b", learner=True)
        learner = await cluster.join("b")
        await add(cluster, cluster["a"], "c")
        await cluster["a"].call("Cluster/MemberPromote", rpc_pb2.MemberPromoteRequest(ID=learner.id))
        await cluster["a"].stop()
        await accept_writes(await join(cluster, "c", cluster["a"], learner), learner)


@pytest.mark.parametrize("gone", ["leader", "follower"])
async def test_a_member_is_removed_before_its_successor_is_started(gone, autojump_clock):
    async with running("a", "b") as cluster:
        rest, old = (await roles(cluster))[:: -1 if gone == "leader" else 1]
        await add(cluster, rest, "c")
        await remove(rest, old)
        await old.stop()
        await accept_writes(rest)
        await accept_writes(await join(cluster, "c", rest))
        assert len(rest.replica.configuration.voters) == 2


async def test_a_refused_change_does_not_alter_who_votes(autojump_clock):
    async with running("a", "b", "c") as cluster:
        leader = await cluster.leader()
        await add(cluster, leader, "d")
        before = leader.replica.configuration
        await leader.refused("Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[leader.peer_url]))
        assert leader.replica.configuration == before


async def test_concurrent_changes_are_made_one_at_a_time(autojump_clock):
    async with running("a", "b", "c") as cluster:
        leader, follower, old = await roles(cluster)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(add, cluster, leader, "d")
            nursery.start_soon(remove, follower, old)
        configuration = leader.replica.configuration
        assert (len(configuration.voters), len(configuration.learners)) == (3, 0)


async def test_members_that_an_earlier_release_left_waiting_get_their_votes(autojump_clock):
    async with running("a", "b", "c") as cluster:
        leader = await cluster.leader()
        for identity in (1, 2, 3):
            member = rusd_pb2.Member(id=identity, peer_urls=[f"http://127.0.0.1:{identity}"])
            change = rusd_pb2.ConfigurationChange(
                type=rusd_pb2.ConfigurationChange.ADD_CANDIDATE, member=member
            )
            await cluster.until(lambda: not leader.replica.change_under_way)
            await leader.replica.change_configuration(change)
        await trio.sleep(1)
        configuration = leader.replica.configuration
        assert (len(configuration.voters), len(configuration.learners)) == (5, 1)
        await leader.put(b"k", b"v")

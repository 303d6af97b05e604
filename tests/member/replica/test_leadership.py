"""Handing leadership over before a member stops, on the network in memory with a mock clock."""

from collections.abc import Iterable

import pytest
import trio
from trio.testing import MockClock

from rusd.raft import Message, MessageType
from tests.support.cluster import Cluster, Machine, running_cluster

PROMPT_SECONDS = 0.5
"""Much less than the election timeout, after which a failed transfer is aborted."""

TIMEOUT_SECONDS = 7.0


async def leader_and_followers(cluster: Cluster) -> tuple[Machine, list[Machine]]:
    """Return the leader and the other members by their ids, once all of them have the same log."""
    leader, followers = await cluster.leader(), await cluster.followers()
    await cluster.agree()
    return leader, sorted(followers, key=lambda machine: machine.id)


async def hand_over(leader: Machine) -> bool:
    with trio.fail_after(PROMPT_SECONDS):
        return await leader.replica.hand_over(TIMEOUT_SECONDS)


@pytest.mark.parametrize("lowest_ids", [True, False])
async def test_a_leader_hands_over_to_a_member_that_is_connected(
    autojump_clock: MockClock, *, lowest_ids: bool
) -> None:
    async with running_cluster("a", "b", "c", "d", "e") as cluster:
        leader, followers = await leader_and_followers(cluster)
        gone, connected = followers[:2], followers[2:]
        if not lowest_ids:
            gone, connected = followers[2:], followers[:2]
        for machine in gone:
            await cluster.stop(machine.name)
        assert await hand_over(leader)
        assert leader.replica.leader_id in [machine.id for machine in connected]


async def test_without_a_majority_a_leader_does_not_wait_for_a_successor(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, followers = await leader_and_followers(cluster)
        for machine in followers:
            await cluster.stop(machine.name)
        assert not await hand_over(leader)


async def test_a_follower_has_nothing_to_hand_over(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, followers = await leader_and_followers(cluster)
        assert await hand_over(followers[0])
        assert await cluster.leader() is leader


async def test_if_the_successor_stops_during_the_transfer_the_next_one_takes_over(
    autojump_clock: MockClock,
) -> None:
    async with running_cluster("a", "b", "c") as cluster, trio.open_nursery() as nursery:
        leader, followers = await leader_and_followers(cluster)
        names = {machine.id: machine.name for machine in followers}
        asked: list[int] = []
        network = leader.components.replication.network
        send = network.send

        def stop_first_heir(messages: Iterable[Message]) -> None:
            messages = list(messages)
            for message in messages:
                if message.type is MessageType.TIMEOUT_NOW:
                    asked.append(message.to)
                    if len(asked) == 1:
                        nursery.start_soon(cluster.stop, names[message.to])
                        return
            send(messages)

        network.send = stop_first_heir  # type: ignore[method-assign]
        assert await hand_over(leader)
        assert leader.replica.leader_id == asked[1]


async def test_a_member_that_stops_refuses_to_take_over(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, followers = await leader_and_followers(cluster)
        followers[0].replica.refuse_leadership()
        seen = leader.replica.leadership.leaders_seen
        assert await leader.replica.hand_over(TIMEOUT_SECONDS)
        assert leader.replica.leader_id == followers[1].id
        assert leader.replica.leadership.leaders_seen == seen + 1


@pytest.mark.parametrize(("timeout", "seconds"), [(TIMEOUT_SECONDS, 2.0), (1.5, 1.5)])
async def test_a_leader_tries_each_successor_once_and_only_until_the_timeout(
    autojump_clock, timeout, seconds
):
    """Each of the two followers gets one election timeout, which is a second."""
    async with running_cluster("a", "b", "c") as cluster:
        leader, followers = await leader_and_followers(cluster)
        for follower in followers:
            follower.replica.refuse_leadership()
        began = trio.current_time()
        assert not await leader.replica.hand_over(timeout)
        assert trio.current_time() - began == pytest.approx(seconds)

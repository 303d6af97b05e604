"""--raft-read-timeout and --raft-write-timeout: how long a member waits for a peer that does nothing."""

import pytest
import trio
from trio.testing import MockClock

from rusd.rpc.grpc import StatusError
from tests.support.cluster import Cluster, running_cluster


async def assert_given_up_after(cluster: Cluster, seconds: float) -> None:
    """Check that the leader disconnects its peer at that time, and not before."""
    log = (await cluster.leader()).sink
    cluster.network.part([("a", "b"), ("b", "a")])
    lost = "lost TCP streaming connection with remote peer"
    await trio.sleep(seconds - 1)
    assert not log.events(lost)
    await trio.sleep(2)
    assert log.events(lost)


@pytest.mark.parametrize("timeout", [5.0, 20.0])
async def test_a_peer_that_sends_nothing_is_disconnected_after_the_read_timeout(
    autojump_clock: MockClock, timeout: float
) -> None:
    async with running_cluster("a", "b", raft_read_timeout=timeout) as cluster:
        await assert_given_up_after(cluster, timeout)


@pytest.mark.parametrize("timeout", [5.0, 20.0])
async def test_a_peer_that_reads_nothing_is_disconnected_after_the_write_timeout(
    autojump_clock: MockClock, timeout: float
) -> None:
    async with running_cluster("a", "b", raft_read_timeout=100.0, raft_write_timeout=timeout) as cluster:
        leader = await cluster.leader()

        async def put() -> None:
            with pytest.raises(StatusError):  # there is no majority
                await leader.put(b"k", bytes(1_000_000))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(put)
            await assert_given_up_after(cluster, timeout)

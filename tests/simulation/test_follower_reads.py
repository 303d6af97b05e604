"""Situations in which a follower's request must not confirm its own read.

Each script runs twice: on a correct server, and on a mutant, whose follower returns a stale value.
"""

import pytest

from tests.simulation import properties
from tests.simulation.mutants import (
    TrustsAnyTwoVoters,
    TrustsItselfWhenRemoved,
    TrustsLearners,
    TrustsRemovedServers,
    TrustsRequestsTooSoon,
    settings_with,
)
from tests.simulation.process import Process
from tests.simulation.properties import Violation
from tests.simulation.scripted import ScriptedCluster
from tests.simulation.world import Settings


def read_behind_a_partition(cluster: ScriptedCluster, reader: Process) -> None:
    """Cut off the leader and ``reader``, write to the next leader, and read from ``reader``."""
    old = cluster.leader
    cluster.faults.partition((old.host.id, reader.host.id), 60_000)
    cluster.until(lambda: cluster.leader is not old)
    cluster.put(3)
    assert old.leads
    assert reader.node.leader_id == old.host.id
    cluster.ask("read", reader.host.id)


def two_of_five_voters(cluster: ScriptedCluster) -> None:
    read_behind_a_partition(cluster, cluster.followers[0])


def a_learner(cluster: ScriptedCluster) -> None:
    cluster.faults.replace(leader=False, choice=0)
    learner = cluster.process(4)
    cluster.until(lambda: learner.serving)
    read_behind_a_partition(cluster, learner)


def read_during_a_removal(cluster: ScriptedCluster, *, of_the_leader: bool) -> None:
    """Remove the leader or the reader.  The other two voters get the entry, but their responses are lost."""
    reader, *others = cluster.followers
    for other in others:
        cluster.faults.cut(other.host.id, cluster.leader.host.id, 60_000)
    cluster.faults.skew(reader.host.id, 5000, 5000)  # so that it keeps its leader without heartbeats
    cluster.faults.replace(leader=of_the_leader, choice=reader.host.id - 1)
    cluster.wait(100)
    assert all(len(other.node.configuration.voters) == 3 for other in others)
    read_behind_a_partition(cluster, reader)


def a_removed_server(cluster: ScriptedCluster) -> None:
    read_during_a_removal(cluster, of_the_leader=False)


def a_leader_that_removes_itself(cluster: ScriptedCluster) -> None:
    read_during_a_removal(cluster, of_the_leader=True)


def a_new_leader(cluster: ScriptedCluster) -> None:
    """The old leader acknowledges a write, but no follower hears that the write is committed."""
    old, followers = cluster.leader, cluster.followers
    written = old.node.last_index + 1
    cluster.ask("put", old.host.id, 1, wait=0)
    while all(follower.node.last_index < written for follower in followers):
        cluster.wait(1)
    for follower in followers:
        cluster.faults.cut(old.host.id, follower.host.id, 60_000)
    cluster.until(lambda: old.core.applied_index == written)
    for follower in followers:
        cluster.faults.slow_disk(follower.host.id, 100, 60_000)
    cluster.until(lambda: all(follower.node.leader_id not in {0, old.host.id} for follower in followers))
    assert cluster.leader.node.commit_index < written
    (reader,) = [follower for follower in followers if not follower.leads]
    cluster.ask("read", reader.host.id)


@pytest.mark.parametrize(
    ("script", "broken", "size", "voters"),
    [
        (two_of_five_voters, TrustsAnyTwoVoters, 5, 5),
        (a_learner, TrustsLearners, 4, 3),
        (a_removed_server, TrustsRemovedServers, 4, 4),
        (a_leader_that_removes_itself, TrustsItselfWhenRemoved, 4, 4),
        (a_new_leader, TrustsRequestsTooSoon, 3, 3),
    ],
)
def test_only_the_mutant_returns_a_stale_value(script, broken: type, size: int, voters: int) -> None:
    settings = Settings(size=size, voters=voters, pre_vote=False, check_quorum=False)
    script(ScriptedCluster(settings))
    with pytest.raises(Violation, match="a client had already seen") as caught:
        script(ScriptedCluster(settings_with(broken, settings)))
    assert caught.value.property == properties.LINEARIZABILITY

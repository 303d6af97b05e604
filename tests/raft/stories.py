"""The start of a scenario with several servers, on the cluster that the lessons of ``rusd learn`` use.

The servers are named by letters, and ``a`` has the id 1.  The cluster checks the properties of figure 3 after
each step, and counts the broken ones in ``violations``.
"""

from rusd.raft import Node, Role
from rusd.teaching.learn.cluster import Cluster


def led_by_a(names: str, node_class: type[Node], *, pre_vote: bool = False) -> Cluster:
    """Return a cluster whose first server leads, and has committed its first entry."""
    cluster = Cluster(names, node_class, pre_vote=pre_vote)
    elect(cluster, "a")
    cluster.deliver()
    return cluster


def elect(cluster: Cluster, name: str) -> None:
    """Let a server win an election.  Its first messages as the leader are still in flight."""
    cluster.time_out(name)
    assert cluster.deliver(until=lambda: cluster.running(name).role is Role.LEADER)

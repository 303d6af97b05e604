"""Step-by-step scenarios with whole clusters.  ``tests/simulation`` runs clusters under random faults."""

import pytest

from rusd.raft import Node, Role
from rusd.teaching.learn.mutants import CountsItselfEarly
from tests.raft.stories import elect, led_by_a


def test_followers_that_fell_behind_get_snapshots() -> None:
    cluster = led_by_a("abc", Node, pre_vote=True)
    cluster.disconnect("c")
    for value in "xyz":
        cluster.write(value, "a")
        cluster.deliver()
    cluster.compact("a")
    assert cluster.running("a").log.base_index > cluster.running("c").last_index
    cluster.reconnect()
    cluster.wait()
    assert cluster.server("c").disk.base.index > 0
    assert cluster.running("c").applied_index == cluster.running("a").applied_index
    assert (cluster.server("c").value, cluster.violations) == ("z", 0)


def test_leadership_moves_on_request_without_an_election_timeout() -> None:
    cluster = led_by_a("abc", Node, pre_vote=True)
    cluster.transfer("a", "c")
    cluster.deliver()
    assert cluster.running("c").role is Role.LEADER
    assert {cluster.running(name).leader_id for name in "abc"} == {3}
    assert cluster.violations == 0


def test_a_server_that_was_cut_off_returns_without_disturbing_anyone() -> None:
    """Thesis 9.6: with PreVote its term has not moved."""
    cluster = led_by_a("abc", Node, pre_vote=True)
    leader, returning = cluster.running("a"), cluster.running("c")
    term = leader.term
    cluster.disconnect("c")
    for _ in range(10):
        cluster.wait()
        cluster.deliver()
    cluster.reconnect()
    cluster.time_out("c")
    cluster.deliver()
    cluster.wait()
    assert (leader.role, leader.term, returning.term) == (Role.LEADER, term, term)
    assert (returning.leader_id, cluster.violations) == (1, 0)


@pytest.mark.parametrize(("node_class", "is_lost"), [(Node, False), (CountsItselfEarly, True)])
def test_an_early_count_loses_what_was_committed(node_class: type[Node], is_lost: bool) -> None:
    """10.2.1: the leader and one follower of three hold an entry; the leader's disk does not.

    The leader crashes and forgets.  Then it and the third, which never heard of the entry, are a majority.
    """
    cluster = led_by_a("abc", node_class)
    cluster.disconnect("c")
    cluster.slow_down("a")
    cluster.write("x", "a")
    cluster.deliver()
    cluster.crash("a")
    cluster.restart("a")
    cluster.disconnect("b")
    elect(cluster, "c")
    cluster.reconnect()
    cluster.wait()
    assert (cluster.was_committed("x"), cluster.violations > 0) == (is_lost, is_lost)

"""Proposals that reach a leader that is deposed, has been paused, or is handing over."""

import pytest

from etcdpb import rpc_pb2, rusd_pb2
from rusd.member.replica import Forward, HandingOverError, LeaderlessError, RequestTimeoutError
from rusd.member.replica.forwarding import MAX_WAITING_FORWARDS
from rusd.raft import EntryType
from rusd.store.state import RequestKind, proposal
from tests.member.replica.test_cluster import CoreCluster


@pytest.fixture
def cluster():
    return CoreCluster()


def in_transit(cluster, origin, key):
    """Put a key through a follower.  Return the outcomes, and the proposal that is on its way."""
    outcomes = cluster.put(origin, key)
    (forward,) = cluster.cores[origin].take_forwards()
    return outcomes, forward


def deliver(cluster, forward):
    cluster.cores[forward.to].receive_forward(forward, cluster.now)


def move(cluster, leader, successor):
    cluster.cores[leader].node.transfer_leadership(successor)
    cluster.settle()
    assert cluster.cores[successor].node.leader_id == successor


def isolate(cluster, member):
    cluster.lost = lambda thing: member in (thing.from_, thing.to)


def heal(cluster):
    cluster.lost = lambda _thing: False


def replace_unnoticed(cluster):
    """Elect member 3, while member 1 believes that it still leads."""
    isolate(cluster, 1)
    cluster.cores[2].node.resign(100)
    cluster.cores[3].node.resign(100)
    cluster.cores[3].node.campaign()
    cluster.settle()
    assert [core.node.leader_id for core in cluster.cores.values()] == [1, 3, 3]
    heal(cluster)


def pause_leader(cluster, seconds=3.0):
    cluster.tick(1)
    cluster.settle()
    cluster.now += seconds


def meet_successor(cluster):
    cluster.settle()
    cluster.tick(3)
    cluster.settle()


def applied(cluster):
    keys = [machine.applied for machine in cluster.machines.values()]
    assert keys[0] == keys[1] == keys[2]
    return keys[0]


# -- a former leader -----------------------------------------------------------------------------


@pytest.mark.parametrize("successor", [2, 3])
def test_a_former_leader_passes_a_proposal_on_once(cluster, successor):
    outcomes, forward = in_transit(cluster, 2, b"old")
    move(cluster, 1, successor)
    cluster.put(2, b"new")
    cluster.settle()
    assert applied(cluster) == [b"new"]  # the follower doesn't repeat it
    deliver(cluster, forward)
    cluster.settle()
    move(cluster, successor, 1)
    assert (outcomes, applied(cluster)) == ([(b"old", None)], [b"new", b"old"])


def test_a_proposal_follows_several_changes_of_the_leader(cluster):
    outcomes, forward = in_transit(cluster, 2, b"k")
    move(cluster, 1, 3)
    deliver(cluster, forward)
    (passed_on,) = cluster.cores[1].take_forwards()
    move(cluster, 3, 1)
    deliver(cluster, passed_on)
    cluster.settle()
    assert (outcomes, applied(cluster)) == ([(b"k", None)], [b"k"])


def test_the_commit_index_is_owed_to_the_member_whose_client_waits(cluster):
    _, forward = in_transit(cluster, 2, b"k")
    move(cluster, 1, 3)
    deliver(cluster, forward)
    deliver(cluster, *cluster.cores[1].take_forwards())
    node = cluster.cores[3].node
    assert [peer for peer, each in node.progress.items() if each.awaited == node.last_index] == [2]


@pytest.mark.parametrize("next_leader", [1, 3])
def test_a_proposal_waits_for_the_next_leader_even_after_its_timeout(cluster, next_leader):
    outcomes, forward = in_transit(cluster, 2, b"k")
    for core in cluster.cores.values():
        core.node.resign(1000)
    deliver(cluster, forward)
    for _ in range(100):
        cluster.tick(1)
        cluster.tick(2)
        cluster.settle()
    assert [type(error) for _, error in outcomes] == [RequestTimeoutError]
    cluster.cores[next_leader].node.campaign()
    cluster.settle()
    assert applied(cluster) == [b"k"]
    assert cluster.budgets[1].total == 0


def test_an_unsent_proposal_of_another_member_is_not_taken_for_ones_own(cluster):
    """Both have the request number 1."""
    theirs, forward = in_transit(cluster, 2, b"theirs")
    move(cluster, 1, 3)
    own, sent = in_transit(cluster, 1, b"own")
    former = cluster.cores[1]
    deliver(cluster, forward)
    former.return_forwards(former.take_forwards())
    former.give_up(1)
    assert own == []  # an error would say that it is never applied
    deliver(cluster, sent)
    cluster.tick(1)
    cluster.settle()
    assert (own, theirs) == ([(b"own", None)], [(b"theirs", None)])


def test_a_proposal_that_could_not_be_passed_on_is_lost_with_that_leader(cluster):
    _, forward = in_transit(cluster, 2, b"k")
    move(cluster, 1, 3)
    deliver(cluster, forward)
    cluster.cores[1].return_forwards(cluster.cores[1].take_forwards())
    move(cluster, 3, 2)
    assert (applied(cluster), len(cluster.cores[1].waiting)) == ([], 0)


def test_a_proposal_that_is_withdrawn_after_returning_to_its_origin_is_never_applied(cluster):
    outcomes, forward = in_transit(cluster, 2, b"k")
    move(cluster, 1, 2)
    deliver(cluster, forward)
    (returning,) = cluster.cores[1].take_forwards()
    move(cluster, 2, 3)
    origin = cluster.cores[2]
    deliver(cluster, returning)
    origin.return_forwards(origin.take_forwards())
    origin.give_up(1)
    cluster.tick(2)
    cluster.settle()
    assert ([type(error) for _, error in outcomes], applied(cluster)) == ([LeaderlessError], [])


@pytest.mark.parametrize(
    ("entry_type", "data"),
    [
        (
            EntryType.NORMAL,
            proposal.encode(RequestKind.LEASE_REVOKE, 2, 1, 1, rpc_pb2.LeaseRevokeRequest(), term=2),
        ),
        (
            EntryType.NORMAL,
            proposal.encode(RequestKind.MEMBER_ATTRIBUTES, 2, 1, 1, rusd_pb2.MemberAttributes(id=2)),
        ),
        (EntryType.NORMAL, b"\xff" * 50),
        (EntryType.CONFIGURATION, rusd_pb2.ConfigurationChange(member={"id": 4}).SerializeToString()),
    ],
    ids=["decision", "attributes", "invalid", "membership"],
)
def test_some_proposals_are_never_passed_on(cluster, entry_type, data):
    move(cluster, 1, 3)
    deliver(cluster, Forward(2, 1, entry_type, data))
    assert (cluster.cores[1].take_forwards(), len(cluster.cores[1].waiting)) == ([], 0)


class Connection:
    def __init__(self, weight):
        self.weight = weight

    def weigh(self):
        return self.weight

    def largest(self):
        return 0

    unread = largest


def test_waiting_proposals_share_the_limit_for_clients():
    cluster = CoreCluster(buffered_bytes=100_000)
    former, budget = cluster.cores[1], cluster.budgets[1]
    forwards = [in_transit(cluster, 2, bytes(10_000))[1] for _ in range(20)]
    former.node.resign(1000)
    budget.report(Connection(30_000), 30_000)
    for forward in forwards:
        deliver(cluster, forward)
    assert len(former.waiting) == 6
    assert 90_000 < budget.total <= 100_000
    budget.report(Connection(20_000), 20_000)  # the heaviest holder loses its data
    assert (len(former.waiting), budget.total) == (0, 50_000)


def test_a_former_leader_keeps_as_many_proposals_as_etcd_does_for_two_peers(cluster):
    _, forward = in_transit(cluster, 2, b"k")
    cluster.cores[1].node.resign(1000)
    for _ in range(MAX_WAITING_FORWARDS + 1):
        deliver(cluster, forward)
    assert len(cluster.cores[1].waiting) == 2 * 4096


# -- a leader that was paused ----------------------------------------------------------------------


@pytest.mark.parametrize("ticks_first", [False, True])
@pytest.mark.parametrize("is_deposed", [False, True])
def test_a_woken_leader_loses_no_write_to_its_old_term(cluster, is_deposed, ticks_first):
    theirs, forward = in_transit(cluster, 2, b"theirs")
    pause_leader(cluster)
    if is_deposed:
        replace_unnoticed(cluster)
    cluster.tick(1, ticks_first)
    deliver(cluster, forward)
    own = cluster.put(1, b"own")
    cluster.put(1, b"abandoned")
    cluster.cores[1].give_up(2)
    meet_successor(cluster)
    assert (theirs, own) == ([(b"theirs", None)], [(b"own", None)])
    assert applied(cluster) == [b"theirs", b"own", b"abandoned"]


def test_a_pause_before_the_first_tick_is_noticed(cluster):
    cluster.put(1, b"first")
    cluster.settle()
    _, forward = in_transit(cluster, 2, b"theirs")
    cluster.now += 3
    replace_unnoticed(cluster)
    deliver(cluster, forward)
    meet_successor(cluster)
    assert applied(cluster) == [b"first", b"theirs"]


def test_a_woken_leader_keeps_its_own_clients_write_only_until_it_times_out(cluster):
    _, forward = in_transit(cluster, 2, b"theirs")
    pause_leader(cluster)
    replace_unnoticed(cluster)
    isolate(cluster, 1)
    deliver(cluster, forward)
    own = cluster.put(1, b"own")
    cluster.tick(1, 80)
    cluster.settle()
    heal(cluster)
    cluster.cores[3].node.resign(1000)
    cluster.cores[2].node.resign(1000)
    cluster.cores[1].node.resign(1000)
    for _ in range(2):  # member 1's term may be higher
        cluster.cores[3].node.campaign()
        meet_successor(cluster)
    assert ([type(error) for _, error in own], applied(cluster)) == ([RequestTimeoutError], [b"theirs"])


def test_a_woken_leader_appends_its_own_decision_at_once(cluster):
    pause_leader(cluster)
    replace_unnoticed(cluster)
    cluster.put(1, b"expiry", term=cluster.cores[1].node.term)
    assert not cluster.cores[1].waiting
    meet_successor(cluster)
    assert applied(cluster) == []


def test_a_leader_that_is_only_cut_off_still_appends(cluster):
    _, forward = in_transit(cluster, 2, b"theirs")
    pause_leader(cluster, 0.2)
    replace_unnoticed(cluster)
    deliver(cluster, forward)
    cluster.put(1, b"own")
    meet_successor(cluster)
    assert applied(cluster) == []


def test_writes_continue_although_every_tick_is_late(cluster):
    for number in range(5):
        pause_leader(cluster)
        outcomes = cluster.put(1, b"%d" % number)
        cluster.now += 1
        cluster.tick(1)
        cluster.settle()
        assert outcomes == [(b"%d" % number, None)]


def test_a_woken_leader_asks_again_if_its_question_is_lost(cluster):
    pause_leader(cluster)
    isolate(cluster, 1)
    outcomes = cluster.put(1, b"k")
    cluster.settle()
    heal(cluster)
    cluster.tick(1)
    cluster.settle()
    assert outcomes == [(b"k", None)]


# -- a leader that hands over ----------------------------------------------------------------------


def test_a_leader_that_hands_over_drops_writes(cluster):
    theirs, forward = in_transit(cluster, 2, b"theirs")
    cluster.cores[1].node.transfer_leadership(3)
    deliver(cluster, forward)
    with pytest.raises(HandingOverError):
        cluster.put(1, b"own")
    cluster.settle()
    assert (theirs, applied(cluster), cluster.cores[1].failed_proposals) == ([], [], 1)

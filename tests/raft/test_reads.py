"""ReadIndex: thesis 6.4, step by step."""

from typing import Any

import pytest

from rusd.raft import Change, ChangeKind, MessageType, Node, NoLeader, ReadState, Role
from rusd.teaching.learn.mutants import ReadsTooSoon, ReadsUnconfirmed
from tests.raft.builders import (
    acknowledge,
    append,
    carry_out,
    make_leader,
    make_node,
    message,
    pending_reads,
    response_to,
    sent,
    tick,
)
from tests.raft.stories import elect, led_by_a

HEARTBEAT = MessageType.HEARTBEAT
RESPONSE = MessageType.HEARTBEAT_RESPONSE


def settled_leader(**kwargs: Any) -> Node:
    """A leader that has committed the first entry of its term."""
    node = make_leader(**kwargs)
    for peer in node.progress:
        acknowledge(node, peer, node.last_index)
    carry_out(node)
    assert node.commit_index == node.last_index
    return node


def heartbeat_round(node: Node) -> int:
    """The round of the heartbeats that are sent now."""
    rounds = {m.index for m in sent(node) if m.type is HEARTBEAT}
    assert len(rounds) == 1
    return rounds.pop()


def test_a_read_is_confirmed_by_a_majority_of_heartbeats() -> None:
    """6.4: the leader exchanges a round of heartbeats with a majority before it answers."""
    node = settled_leader(voters=range(1, 6))
    node.read_index(b"r")
    number = heartbeat_round(node)
    node.step(message(RESPONSE, 1, from_=2, index=number))
    assert carry_out(node).reads == []
    node.step(message(RESPONSE, 1, from_=3, index=number))
    assert carry_out(node).reads == [ReadState(1, b"r")]


def test_heartbeats_sent_before_the_read_do_not_confirm_it() -> None:
    """6.4: the round must begin after the read index was noted."""
    node = settled_leader()
    tick(node, 1)
    old = heartbeat_round(node)
    node.read_index(b"r")
    assert heartbeat_round(node) != old
    for peer in (2, 3):
        node.step(message(RESPONSE, 1, from_=peer, index=old))
    assert carry_out(node).reads == []


def test_one_server_cannot_confirm_twice_and_learners_not_at_all() -> None:
    node = settled_leader(voters=range(1, 6), learners=(8, 9))
    node.read_index(b"r")
    number = heartbeat_round(node)
    for peer in (2, 2, 8, 9):
        node.step(message(RESPONSE, 1, from_=peer, index=number))
    assert carry_out(node).reads == []


@pytest.mark.parametrize("voters", [(1,), (1, 2, 3)])
def test_a_new_leader_answers_only_after_committing_in_its_term(voters: tuple[int, ...]) -> None:
    """6.4, step 1: until then it does not know which entries are committed.  In a quorum of one too."""
    node = make_node([1, 1], voters=voters, pre_vote=False)
    node.campaign()
    ready = node.ready()
    node.persisted(*ready.mark)
    for peer in voters[1:]:
        node.step(message(MessageType.VOTE_RESPONSE, 2, from_=peer))
    assert node.role is Role.LEADER
    node.read_index(b"r")
    assert not node.may_serve_reads()
    assert not node.is_sole_leader
    ready = node.ready()
    assert (ready.reads, pending_reads(node)) == ([], 1)
    node.persisted(*ready.mark)
    for peer in voters[1:]:
        acknowledge(node, peer, 3)
    assert node.may_serve_reads()
    tick(node, 1)
    for m in sent(node) or ():
        if m.type is HEARTBEAT:
            node.step(message(RESPONSE, 2, from_=m.to, index=m.index))
    carry_out(node)
    assert pending_reads(node) == 0


def test_a_quorum_of_one_confirms_at_once() -> None:
    node = settled_leader(voters=(1,))
    assert node.is_sole_leader
    node.read_index(b"a")
    node.read_index(b"b")
    ready = node.ready()
    assert ready.reads == [ReadState(1, b"a"), ReadState(1, b"b")]
    assert ready.messages == []
    assert not ready.must_sync


def test_learners_do_not_hold_up_a_quorum_of_one() -> None:
    node = settled_leader(voters=(1,), learners=(2,))
    node.read_index(b"a")
    assert node.ready().reads == [ReadState(1, b"a")]


def test_reads_that_arrive_together_share_one_round() -> None:
    """6.4: a single round of heartbeats serves any number of reads that have accumulated."""
    node = settled_leader()
    for number in range(50):
        node.read_index(b"%d" % number)
    heartbeats = [m for m in sent(node) if m.type is HEARTBEAT]
    assert len(heartbeats) == 2
    node.step(message(RESPONSE, 1, index=heartbeats[0].index))
    assert len(carry_out(node).reads) == 50


def test_reads_that_arrive_during_a_round_share_the_next() -> None:
    node = settled_leader()
    node.read_index(b"first")
    first = heartbeat_round(node)
    for context in (b"a", b"b"):
        node.read_index(context)
        assert not node.has_ready()
    node.step(message(RESPONSE, 1, index=first))
    ready = carry_out(node)
    assert ready.reads == [ReadState(1, b"first")]
    (number,) = {m.index for m in ready.messages}
    node.step(message(RESPONSE, 1, index=number))
    assert [read.context for read in carry_out(node).reads] == [b"a", b"b"]


def test_a_lost_round_is_made_up_for_by_the_next_heartbeat() -> None:
    node = settled_leader()
    node.read_index(b"r")
    lost = heartbeat_round(node)
    tick(node, 1)
    assert heartbeat_round(node) == lost
    node.step(message(RESPONSE, 1, index=lost))
    assert carry_out(node).reads == [ReadState(1, b"r")]


def test_the_read_index_is_the_commit_index_when_the_round_starts() -> None:
    """6.4, step 2: entries committed while the round is under way need not be waited for."""
    node = settled_leader()
    node.read_index(b"r")
    number = heartbeat_round(node)
    node.propose(b"later")
    carry_out(node)
    acknowledge(node, 2, 2)
    node.step(message(RESPONSE, 1, index=number))
    assert carry_out(node).reads == [ReadState(1, b"r")]


def test_a_leader_that_steps_down_forgets_its_reads() -> None:
    node = settled_leader()
    node.read_index(b"r")
    carry_out(node)
    node.step(append(9, 1, 1))
    assert pending_reads(node) == 0
    assert carry_out(node).reads == []


def test_a_follower_asks_its_leader() -> None:
    """6.4: a follower asks the leader for a current read index."""
    leader, follower = settled_leader(read_shortcut=False), make_node([1], me=2)
    follower.step(message(HEARTBEAT, 1, from_=1, to=2, commit=1))
    carry_out(follower)
    follower.read_index(b"r")
    (question,) = sent(follower)
    leader.step(question)
    number = heartbeat_round(leader)
    leader.step(message(RESPONSE, 1, from_=3, index=number))
    (reply,) = [m for m in sent(leader) if m.type is MessageType.READ_INDEX_RESPONSE]
    follower.step(reply)
    assert carry_out(follower).reads == [ReadState(1, b"r")]


def ask(leader: Node, follower: int, *, term: int | None = None) -> list[int]:
    """Pass a follower's request to ``leader``, and return the read indexes that it sends at once."""
    leader.step(message(MessageType.READ_INDEX, term or leader.term, from_=follower, context=b"r"))
    return [m.index for m in sent(leader) if m.type is MessageType.READ_INDEX_RESPONSE]


def test_a_read_at_one_of_three_voters_takes_two_messages() -> None:
    leader, follower = settled_leader(), make_node([1], me=2)
    follower.step(message(HEARTBEAT, 1, from_=1, to=2, commit=1))
    carry_out(follower)
    follower.read_index(b"r")
    (question,) = sent(follower)
    follower.step(response_to(leader, question))
    assert carry_out(follower).reads == [ReadState(1, b"r")]


@pytest.mark.parametrize(
    ("voters", "follower", "expected"),
    [(2, 2, [1]), (3, 2, [1]), (4, 2, []), (5, 2, []), (3, 8, []), (2, 8, []), (3, 9, [])],
)
def test_a_request_confirms_a_read_only_for_a_majority(voters: int, follower: int, expected: list) -> None:
    """8 is a learner, and 9 is not a member."""
    leader = settled_leader(voters=range(1, voters + 1), learners=(8,))
    assert ask(leader, follower) == expected
    assert pending_reads(leader) == 1 - len(expected)


@pytest.mark.parametrize(
    ("voters", "change", "expected"),
    [
        (4, Change(ChangeKind.REMOVE, 1), []),
        (3, Change(ChangeKind.REMOVE, 1), []),
        (4, Change(ChangeKind.REMOVE, 2), []),
        (3, Change(ChangeKind.DEMOTE, 2), []),
        (3, Change(ChangeKind.ADD_VOTER, 4), []),
        (4, Change(ChangeKind.REMOVE, 4), [1]),
    ],
)
def test_a_request_counts_in_the_latest_configuration(voters: int, change: Change, expected: list) -> None:
    leader = settled_leader(voters=range(1, voters + 1))
    leader.propose_configuration(change)
    assert ask(leader, 2) == expected


def test_a_request_confirms_no_read_before_the_leader_has_committed_in_its_term() -> None:
    leader = make_leader([1, 1])
    assert ask(leader, 2) == []
    acknowledge(leader, 3, 3)
    assert ask(leader, 2) == [3]


@pytest.mark.parametrize("term", [1, 3])
def test_a_request_of_another_term_confirms_no_read(term: int) -> None:
    leader = settled_leader(terms=[1])
    assert ask(leader, 2, term=term) == []
    assert pending_reads(leader) == 0


def test_a_request_confirms_no_other_read() -> None:
    """The request may have been sent before the other read began."""
    leader = settled_leader()
    leader.read_index(b"own")
    carry_out(leader)
    assert ask(leader, 2) == [1]
    assert pending_reads(leader) == 1


@pytest.mark.parametrize("read_shortcut", [True, False])
def test_a_follower_that_reads_is_told_the_commit_index_at_once(read_shortcut: bool) -> None:
    """The leader holds the commit index back, but the follower can't serve the read without it."""
    leader = settled_leader(read_shortcut=read_shortcut)
    leader.expects_entries = True
    leader.propose(b"x")
    carry_out(leader)
    acknowledge(leader, 3, 2)
    assert sent(leader) == []
    leader.step(message(MessageType.READ_INDEX, 1, from_=2, context=b"r"))
    if not read_shortcut:
        leader.step(message(RESPONSE, 1, from_=3, index=heartbeat_round(leader)))
    assert [(m.to, m.commit) for m in sent(leader) if m.type is MessageType.APPEND_ENTRIES] == [(2, 2)]


def test_a_read_does_not_lower_the_index_that_a_write_waits_for() -> None:
    leader = settled_leader()
    _, leader.progress[2].awaited = leader.propose(b"x")
    assert ask(leader, 2) == [1]
    assert leader.progress[2].awaited == 2


def test_a_lesson_confirms_a_followers_read_with_heartbeats() -> None:
    """Released scripts deliver and drop messages by their number, so a read must keep all its messages."""
    cluster = led_by_a("abc", Node)
    cluster.read("b")
    cluster.deliver_round()
    assert [each.message.type for each in cluster.in_flight] == [HEARTBEAT, HEARTBEAT]


def test_a_read_without_a_leader_is_refused() -> None:
    with pytest.raises(NoLeader):
        make_node().read_index(b"r")


def test_a_read_request_to_a_non_leader_is_dropped() -> None:
    node = make_node([1])
    node.step(message(MessageType.READ_INDEX, 1, context=b"r"))
    assert not node.has_ready()


def test_a_smaller_quorum_may_confirm_at_once() -> None:
    node = settled_leader(voters=(1, 2))
    node.read_index(b"r")
    carry_out(node)
    node.propose_configuration(Change(ChangeKind.REMOVE, 2))
    assert carry_out(node).reads == [ReadState(1, b"r")]


@pytest.mark.parametrize(("node_class", "caught"), [(Node, False), (ReadsUnconfirmed, True)])
def test_a_deposed_leader_confirms_no_reads(node_class: type[Node], caught: bool) -> None:
    """6.4: another leader may have been elected of which it is unaware."""
    cluster = led_by_a("abc", node_class)
    cluster.disconnect("a")
    elect(cluster, "b")
    cluster.write("new", "b")
    cluster.deliver()
    assert cluster.running("a").role is Role.LEADER
    cluster.read("a")
    cluster.deliver()
    assert (cluster.server("a").answer, cluster.violations) == (("nothing", 1) if caught else (None, 0))


@pytest.mark.parametrize(("node_class", "caught"), [(Node, False), (ReadsTooSoon, True)])
def test_a_new_leader_does_not_read_below_what_its_predecessor_committed(
    node_class: type[Node], caught: bool
) -> None:
    """Server a commits an entry, and b is elected before it hears that the entry is committed."""
    cluster = led_by_a("abc", node_class)
    cluster.write("x", "a")
    assert cluster.deliver(until=lambda: cluster.was_committed("x"))
    second = cluster.running("b")
    assert second.last_index == cluster.running("a").commit_index > second.commit_index
    cluster.lose()
    cluster.disconnect("a")
    elect(cluster, "b")
    cluster.lose()  # its blank entry, which would commit x before the read is answered
    cluster.read("b")
    cluster.deliver()
    cluster.heartbeat("b")
    cluster.deliver()
    assert cluster.server("b").answer is not None
    assert cluster.violations == caught

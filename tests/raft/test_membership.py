"""Configurations: thesis chapter 4, one rule at a time."""

import random
import struct
from typing import Any

import pytest

from rusd.raft import (
    Change,
    ChangeKind,
    ChangeRefused,
    Configuration,
    Entry,
    EntryType,
    HardState,
    InvariantViolation,
    Log,
    Node,
    NotLeader,
    Role,
    bootstrap,
    changed,
    decode_configuration,
    encode_configuration,
)
from rusd.teaching.learn.mutants import ChangesAtAnyTime
from tests.raft.builders import acknowledge, append, carry_out, entries, make_leader, make_node, silence, tick
from tests.raft.stories import elect, led_by_a

ADD, LEARN, REMOVE = ChangeKind.ADD_VOTER, ChangeKind.ADD_LEARNER, ChangeKind.REMOVE


def configuration(voters: set[int], learners: set[int] | None = None) -> Configuration:
    return Configuration(frozenset(voters), frozenset(learners or set()))


def configuration_entry(term: int, index: int, voters: set[int]) -> Entry:
    return Entry(term, index, EntryType.CONFIGURATION, encode_configuration(configuration(voters)))


def settled_leader(**kwargs: Any) -> Node:
    node = make_leader(**kwargs)
    for peer in node.progress:
        acknowledge(node, peer, node.last_index)
    carry_out(node)
    return node


# -- values -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "member", "voters", "learners"),
    [
        (ADD, 4, {1, 2, 4}, {3}),
        (ADD, 3, {1, 2, 3}, set()),
        (LEARN, 4, {1, 2}, {3, 4}),
        (REMOVE, 1, {2}, {3}),
        (REMOVE, 3, {1, 2}, set()),
    ],
)
def test_a_change_is_a_single_step(
    kind: ChangeKind, member: int, voters: set[int], learners: set[int]
) -> None:
    assert changed(configuration({1, 2}, {3}), Change(kind, member)) == configuration(voters, learners)


@pytest.mark.parametrize(
    ("kind", "member"), [(ADD, 1), (ADD, 0), (LEARN, 1), (LEARN, 3), (REMOVE, 9), (REMOVE, 0)]
)
def test_an_invalid_change_is_refused(kind: ChangeKind, member: int) -> None:
    with pytest.raises(ChangeRefused):
        changed(configuration({1, 2}, {3}), Change(kind, member))


def test_the_last_voter_is_never_removed() -> None:
    with pytest.raises(ChangeRefused):
        changed(configuration({1}, {2}), Change(REMOVE, 1))


@pytest.mark.parametrize(
    "value", [configuration(set()), configuration({1}), configuration({1, 2**64 - 1}, {7, 8})]
)
def test_a_configuration_is_read_as_it_was_written(value: Configuration) -> None:
    assert decode_configuration(encode_configuration(value, b"urls")) == (value, b"urls")


@pytest.mark.parametrize("data", [b"", b"\0" * 7, encode_configuration(configuration({1, 2}))[:-1]])
def test_a_malformed_configuration_is_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match="too short"):
        decode_configuration(data)


def test_a_new_cluster_begins_with_one_entry_per_member() -> None:
    hard_state, first = bootstrap([(5, b"five"), (3, b"three")])
    assert hard_state == HardState(term=1, vote=0, commit=2)
    assert [(entry.term, entry.index, entry.type) for entry in first] == [
        (1, 1, EntryType.CONFIGURATION),
        (1, 2, EntryType.CONFIGURATION),
    ]
    assert decode_configuration(first[1].data) == (configuration({3, 5}), b"three")


@pytest.mark.parametrize("members", [[], [(1, b""), (1, b"")], [(0, b"")]])
def test_an_empty_cluster_or_duplicate_ids_are_refused(members: list[tuple[int, bytes]]) -> None:
    with pytest.raises((ValueError, ChangeRefused)):
        bootstrap(members)


# -- rules --------------------------------------------------------------------------------


def test_a_configuration_is_in_effect_when_it_is_appended() -> None:
    """4.1: the new configuration takes effect on each server as soon as it is added to its log."""
    leader = settled_leader()
    leader.propose_configuration(Change(ADD, 4))
    assert leader.commit_index < leader.last_index
    assert leader.configuration.voters == {1, 2, 3, 4}
    assert set(leader.progress) == {2, 3, 4}
    follower = make_node([1])
    follower.step(append(1, 1, 1, [configuration_entry(1, 2, {1, 2, 3, 4})]))
    assert follower.configuration.voters == {1, 2, 3, 4}


def test_a_configuration_is_committed_by_its_own_majority() -> None:
    """4.1: a majority of the *new* configuration commits its entry."""
    node = settled_leader()
    _, index = node.propose_configuration(Change(ADD, 4))
    carry_out(node)
    acknowledge(node, 2, index)
    assert node.commit_index < index
    acknowledge(node, 4, index)
    assert node.commit_index == index


def test_a_truncated_configuration_is_rolled_back() -> None:
    """4.1: if its entry is removed, the server falls back to the configuration before it."""
    node = make_node([1])
    node.step(
        append(1, 1, 1, [configuration_entry(1, 2, {1, 2, 3, 4}), configuration_entry(1, 3, {1, 2, 3})])
    )
    node.step(append(2, 2, 1, entries(2, first=3)))
    assert node.configuration.voters == {1, 2, 3, 4}
    node.step(append(3, 1, 1, entries(3, first=2)))
    assert node.configuration.voters == {1, 2, 3}
    node.check()


def test_a_restart_takes_the_latest_configuration_in_the_log() -> None:
    """4.1: the latest in the log, whether it is committed or not."""
    hard_state, first = bootstrap([(1, b""), (2, b"")])
    log = Log([*first, configuration_entry(1, 3, {1})])
    node = Node(1, log, hard_state, Configuration(), applied=0, random=random.Random(1))
    assert node.configuration.voters == {1}
    assert node.configuration_at(2).voters == {1, 2}
    assert node.configuration_at(0).voters == set()


def test_one_change_at_a_time() -> None:
    """4.1: no new change while the last configuration entry is not committed."""
    node = settled_leader()
    _, index = node.propose_configuration(Change(ADD, 4))
    with pytest.raises(ChangeRefused):
        node.propose_configuration(Change(ADD, 5))
    carry_out(node)
    for peer in (2, 3):
        acknowledge(node, peer, index)
    node.propose_configuration(Change(ADD, 5))
    assert node.configuration.voters == {1, 2, 3, 4, 5}


def test_no_change_before_the_leader_has_committed_in_its_term() -> None:
    """The correction to 4.1: otherwise two leaders' changes could use majorities that don't overlap."""
    node = make_leader()
    with pytest.raises(ChangeRefused):
        node.propose_configuration(Change(ADD, 4))
    acknowledge(node, 2, 1)
    node.propose_configuration(Change(ADD, 4))


def test_only_a_leader_changes_the_configuration() -> None:
    with pytest.raises(NotLeader):
        make_node().propose_configuration(Change(ADD, 4))


def test_a_learner_is_promoted_in_one_step_and_keeps_its_progress() -> None:
    """4.2.1: a new server first catches up without a vote."""
    node = settled_leader()
    _, index = node.propose_configuration(Change(LEARN, 4))
    carry_out(node)
    for peer in (2, 4):
        acknowledge(node, peer, index)
    carry_out(node)
    node.propose_configuration(Change(ADD, 4))
    assert node.progress[4].match == index
    assert node.configuration == configuration({1, 2, 3, 4})


def test_a_removed_leader_steps_down_when_that_is_committed() -> None:
    """4.2.2: it manages a cluster that does not include itself until then, and does not count itself."""
    node = settled_leader()
    _, index = node.propose_configuration(Change(REMOVE, 1))
    carry_out(node)
    acknowledge(node, 2, index)
    assert (node.role, node.commit_index) == (Role.LEADER, index - 1)
    acknowledge(node, 3, index)
    assert (node.role, node.leader_id, node.commit_index) == (Role.FOLLOWER, 0, index)
    tick(node, 100)
    assert node.role is Role.FOLLOWER


def test_a_server_with_the_only_copy_of_its_own_removal_can_still_be_elected() -> None:
    """4.2.2: such a server may be needed until the entry is committed; its own vote does not count."""
    cluster = led_by_a("ab", Node, pre_vote=True)
    cluster.remove("a", "a")
    cluster.crash("a")  # b never hears of it
    cluster.restart("a")
    first, second = cluster.running("a"), cluster.running("b")
    assert first.configuration.voters == {2}
    cluster.time_out("b")
    cluster.deliver()
    assert cluster.leaders() == []  # its log is shorter, and it needs the other's vote
    elect(cluster, "a")
    cluster.deliver()
    cluster.wait()
    assert second.role is Role.LEADER
    assert second.configuration.voters == {2}
    first.campaign()
    assert (first.role, cluster.violations) == (Role.FOLLOWER, 0)


def test_the_second_of_two_can_be_removed_while_it_is_down() -> None:
    node = settled_leader(voters=(1, 2))
    node.propose_configuration(Change(REMOVE, 2))
    committed = carry_out(node).committed
    assert committed[-1].type is EntryType.CONFIGURATION
    assert node.is_sole_leader


def test_the_configuration_survives_trimming() -> None:
    hard_state, first = bootstrap([(1, b"")])
    node = Node(1, Log(first, max_entries=4), hard_state, Configuration(), applied=0, random=random.Random(1))
    node.campaign()
    carry_out(node)
    node.propose_configuration(Change(LEARN, 2))
    silence(node, 2)
    for _ in range(20):
        node.propose(b"x")
        carry_out(node)
    assert node.log.base_index > 3
    assert node.configuration == configuration({1}, {2})
    assert node.configuration_at(node.applied_index) == configuration({1}, {2})
    with pytest.raises(LookupError):
        node.configuration_at(1)


def test_a_malformed_configuration_entry_stops_the_replica() -> None:
    node = make_node([1])
    with pytest.raises((ValueError, InvariantViolation)):
        node.step(append(1, 1, 1, [Entry(1, 2, EntryType.CONFIGURATION, b"?")]))


@pytest.mark.parametrize(("node_class", "caught"), [(Node, False), (ChangesAtAnyTime, True)])
def test_why_a_leader_commits_in_its_own_term_before_it_changes_the_configuration(
    node_class: type[Node], caught: bool
) -> None:
    """The counterexample that corrected 4.1, with four servers.

    Server a adds e, and only e hears of it.  Meanwhile b is elected by b, c and d.  It removes a, which b and
    c commit.  Then a restarts, is elected by a, d and e, and knows nothing of what was committed.
    """
    cluster = led_by_a("abcd", node_class)
    cluster.add("e", "a")
    cluster.disconnect("ae")
    cluster.deliver()

    elect(cluster, "b")
    cluster.lose()
    cluster.disconnect("ade")
    cluster.remove("a", "b")
    assert bool(cluster.server("b").refusal) != caught
    cluster.heartbeat("b")
    cluster.deliver()

    cluster.crash("a")
    cluster.restart("a")
    cluster.time_out("a")  # d has voted in this term
    cluster.deliver()
    elect(cluster, "a")
    assert (cluster.violations > 0) == caught


def test_only_one_of_several_voters_can_be_demoted() -> None:
    demoted = changed(configuration({1, 2}), Change(ChangeKind.DEMOTE, 2))
    assert demoted == configuration({1}, {2})
    for member in (1, 2, 3):
        with pytest.raises(ChangeRefused, match="not one of several voters"):
            changed(demoted, Change(ChangeKind.DEMOTE, member))


@pytest.mark.parametrize("ids", [(2, 1, 3), (1, 1, 3), (0, 1, 3), (1, 2, 2)], ids=str)
def test_a_configuration_with_bad_ids_is_refused(ids: tuple[int, ...]) -> None:
    two_voters_and_a_learner = struct.pack(">II3Q", 2, 1, *ids)
    with pytest.raises(ValueError, match="bad ids"):
        decode_configuration(two_voters_and_a_learner)


def test_the_indexes_of_configurations_follow_the_log() -> None:
    node = make_node([1])
    data = encode_configuration(configuration({1, 2, 3}, {4}))
    node.step(append(1, 1, 1, [Entry(1, 2, EntryType.CONFIGURATION, data)]))
    assert node.configuration_index == 2
    assert [node.configurations_after(index) for index in (1, 2)] == [[2], []]
    node.step(append(2, 1, 1, entries(2, first=2)))
    assert (node.configuration_index, node.configurations_after(0)) == (0, [])

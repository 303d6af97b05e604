"""Configuration changes, as they are applied from the log."""

from unittest.mock import Mock, call

import pytest

from etcdpb import rusd_pb2
from rusd.store.state import (
    Member,
    MemberExistsError,
    MemberNotFoundError,
    MemberNotLearnerError,
    MemberRemovedError,
    Observer,
    PeerUrlExistsError,
    RequestKind,
    StateMachine,
    TooManyLearnersError,
)

Change = rusd_pb2.ConfigurationChange


def apply(machine: StateMachine, kind: Change.Type, member: int, *urls: str) -> list[Member]:
    change = Change(type=kind, member=rusd_pb2.Member(id=member, peer_urls=urls))
    return machine.apply_configuration(change.SerializeToString())


@pytest.fixture
def machine() -> StateMachine:
    machine = StateMachine(Mock(wraps=Observer()))
    apply(machine, Change.ADD_MEMBER, 7, "http://h7:2380")
    return machine


def test_a_change_returns_the_resulting_members(machine: StateMachine) -> None:
    members = apply(machine, Change.ADD_LEARNER, 3, "http://h3:2380")
    assert [(member.id, member.is_learner) for member in members] == [(3, True), (7, False)]


def test_a_promoted_learner_keeps_its_other_attributes(machine: StateMachine) -> None:
    apply(machine, Change.ADD_LEARNER, 3, "http://h3:2380")
    machine.members.set_attributes(3, "three", ["http://h3:2379"])
    apply(machine, Change.PROMOTE_LEARNER, 3)
    assert machine.members.get(3) == Member(3, ("http://h3:2380",), "three", ("http://h3:2379",))


def test_a_removed_member_does_not_come_back(machine: StateMachine) -> None:
    apply(machine, Change.ADD_MEMBER, 3)
    assert [member.id for member in apply(machine, Change.REMOVE_MEMBER, 3)] == [7]
    assert machine.members.is_removed(3)
    apply(machine, Change.ADD_MEMBER, 3)
    assert machine.members.get(3) is None
    assert machine.observer.member_removed.mock_calls == [call(3)]
    machine.check()


def test_a_member_that_moves_is_found_at_its_new_urls(machine: StateMachine) -> None:
    apply(machine, Change.UPDATE_MEMBER, 7, "http://new:2380")
    member = machine.members.get(7)
    assert member is not None and member.peer_urls == ("http://new:2380",)


@pytest.mark.parametrize("kind", [Change.REMOVE_MEMBER, Change.PROMOTE_LEARNER, Change.UPDATE_MEMBER])
def test_a_change_of_an_unknown_member_changes_nothing(machine: StateMachine, kind: Change.Type) -> None:
    assert [member.id for member in apply(machine, kind, 99)] == [7]
    assert machine.members.removed() == []
    machine.observer.member_promoted.assert_not_called()


def check(machine: StateMachine, kind: Change.Type, member: int, *urls: str) -> None:
    change = Change(type=kind, member=rusd_pb2.Member(id=member, peer_urls=urls))
    machine.check_configuration(change.SerializeToString())


def test_valid_changes_are_accepted(machine: StateMachine) -> None:
    apply(machine, Change.ADD_LEARNER, 3)
    check(machine, Change.ADD_MEMBER, 4)
    check(machine, Change.ADD_LEARNER, 4)
    check(machine, Change.PROMOTE_LEARNER, 3)
    check(machine, Change.REMOVE_MEMBER, 7)
    check(machine, Change.UPDATE_MEMBER, 7)
    assert [member.id for member in machine.members.all()] == [3, 7]


@pytest.mark.parametrize(
    ("kind", "member", "error"),
    [
        (Change.ADD_MEMBER, 7, MemberExistsError),
        (Change.ADD_LEARNER, 7, MemberExistsError),
        (Change.ADD_CANDIDATE, 7, MemberExistsError),
        (Change.ADD_MEMBER, 5, MemberRemovedError),
        (Change.PROMOTE_LEARNER, 7, MemberNotLearnerError),
        (Change.PROMOTE_LEARNER, 9, MemberNotFoundError),
        (Change.REMOVE_MEMBER, 9, MemberNotFoundError),
        (Change.REMOVE_MEMBER, 5, MemberRemovedError),
        (Change.UPDATE_MEMBER, 9, MemberNotFoundError),
    ],
)
def test_invalid_changes_are_refused(
    machine: StateMachine, kind: Change.Type, member: int, error: type[Exception]
) -> None:
    apply(machine, Change.ADD_MEMBER, 5)
    apply(machine, Change.REMOVE_MEMBER, 5)
    with pytest.raises(error):
        check(machine, kind, member)


def test_the_observer_learns_of_each_change_with_the_member_as_it_is_afterwards(
    machine: StateMachine,
) -> None:
    machine.observer.reset_mock()
    apply(machine, Change.ADD_LEARNER, 3, "old")
    for member in (3, 99):
        attributes = rusd_pb2.MemberAttributes(id=member, name="three", client_urls=["client"])
        machine.apply(RequestKind.MEMBER_ATTRIBUTES, attributes)
    apply(machine, Change.PROMOTE_LEARNER, 3)
    members = machine.apply(RequestKind.MEMBER_UPDATE, rusd_pb2.Member(id=3, peer_urls=["old", "new"]))
    assert members == [Member(3, ("old", "new"), "three", ("client",)), Member(7, ("http://h7:2380",))]
    assert machine.observer.mock_calls == [
        call.member_added(Member(3, ("old",), is_learner=True)),
        call.member_published(Member(3, ("old",), "three", ("client",), is_learner=True)),
        call.member_promoted(Member(3, ("old",), "three", ("client",))),
        call.member_updated(members[0]),
    ]


@pytest.mark.parametrize("member", [3, 9])
def test_a_member_cannot_have_a_url_of_another(machine: StateMachine, member: int) -> None:
    urls = ["free", "http://h7:2380"]
    update = rusd_pb2.Member(id=member, peer_urls=urls)
    with pytest.raises(PeerUrlExistsError):
        check(machine, Change.ADD_MEMBER, member, *urls)
    with pytest.raises(MemberNotFoundError):
        machine.apply(RequestKind.MEMBER_UPDATE, update)
    check(machine, Change.ADD_MEMBER, member, "free")
    before = apply(machine, Change.ADD_MEMBER, member, "free")
    with pytest.raises(PeerUrlExistsError):
        machine.apply(RequestKind.MEMBER_UPDATE, update)
    assert machine.members.all() == before


def test_the_limit_on_learners_affects_only_new_learners() -> None:
    machine = StateMachine(max_learners=1)
    apply(machine, Change.ADD_MEMBER, 1)
    check(machine, Change.ADD_LEARNER, 2)
    for learner in (2, 3):  # another leader may have a higher limit
        apply(machine, Change.ADD_LEARNER, learner)
        check(machine, Change.ADD_MEMBER, 4)
        check(machine, Change.ADD_CANDIDATE, 4)
        check(machine, Change.REMOVE_MEMBER, learner)
        with pytest.raises(TooManyLearnersError):
            check(machine, Change.ADD_LEARNER, 4)


def test_clients_see_a_candidate_as_a_voter_whether_or_not_it_has_its_vote(machine: StateMachine) -> None:
    members = apply(machine, Change.ADD_CANDIDATE, 3, "url")
    assert members[0] == Member(3, ("url",))
    machine.observer.reset_mock()
    for kind in (Change.ADMIT_CANDIDATE, Change.ADD_CANDIDATE):
        known, unknown = (
            Change(type=kind, member={"id": member, "is_learner": True}).SerializeToString()
            for member in (3, 9)
        )
        machine.check_configuration(known)
        with pytest.raises(MemberNotFoundError):
            machine.check_configuration(unknown)
        assert machine.apply_configuration(known) == machine.apply_configuration(unknown) == members
    assert apply(machine, Change.ADMIT_CANDIDATE, 9) == members
    assert machine.observer.mock_calls == []


def test_a_new_learner_may_also_be_marked_as_one(machine: StateMachine) -> None:
    change = Change(type=Change.ADD_LEARNER, member={"id": 3, "is_learner": True}).SerializeToString()
    machine.check_configuration(change)
    assert machine.apply_configuration(change)[0] == Member(3, (), is_learner=True)

"""When a new member gets its vote."""

from itertools import combinations

import attrs
import pytest

from rusd.api.services.votes import Votes
from rusd.raft import NOBODY, has_majority


def subsets(members):
    return [frozenset(some) for size in range(len(members) + 1) for some in combinations(members, size)]


def all_states():
    """Yield each view that leader 1 can have of up to six listed voters, while its cluster is available."""
    for listed in range(1, 7):
        for voting in range(1, listed + 1):
            voters, waiting = frozenset(range(1, voting + 1)), frozenset(range(voting + 1, listed + 1))
            for present in subsets(range(2, listed + 1)):
                if has_majority(voters, present | {1}):
                    yield Votes(voting=voters, waiting=waiting, present=present | {1})


def after_admissions(votes):
    while member := votes.to_admit():
        votes = attrs.evolve(votes, voting=votes.voting | {member}, waiting=votes.waiting - {member})
        assert has_majority(votes.voting, votes.present), "the cluster has stopped serving"
    return votes


def test_under_the_rule_each_listed_majority_is_a_majority_of_the_real_voters():
    for votes in all_states():
        listed = votes.voting | votes.waiting
        majorities = [some for some in subsets(listed) if has_majority(listed, some)]
        assert votes.every_majority_can_elect == all(has_majority(votes.voting, some) for some in majorities)


def test_the_rule_is_restored_whenever_a_majority_of_the_listed_voters_is_present():
    for votes in all_states():
        after = after_admissions(votes)
        assert after.every_majority_can_elect or not has_majority(votes.voting | votes.waiting, votes.present)
        assert not after.waiting & after.present


def test_the_cluster_stays_available_after_a_leaving_leader_admits_a_voter():
    for votes in all_states():
        member = votes.to_admit_before_leaving(1)
        could_leave = has_majority(votes.voting - {1}, votes.present) or len(votes.voting) == 1
        if member and could_leave:
            assert has_majority(votes.voting | {member}, votes.present)
            assert has_majority((votes.voting | {member}) - {1}, votes.present)


def test_a_member_that_may_wait_gets_no_vote_before_it_is_present():
    votes = Votes(voting=frozenset({1, 2, 3}), waiting=frozenset({4}), present=frozenset({1, 2, 3}))
    assert votes.to_admit() == NOBODY


@pytest.mark.parametrize(
    ("voting", "present", "unstarted", "withdrawn"),
    [
        ({1, 2, 3}, {1, 2}, {3}, 3),
        ({1, 2, 3}, {1, 2, 3}, {3}, NOBODY),  # it has just been started
        ({1, 2, 3}, {1, 2}, set(), NOBODY),  # a member that is only down keeps its vote
        ({1, 2, 3, 4, 5}, {1, 2, 3, 4}, {5}, NOBODY),  # the others are enough
        ({1, 2, 3, 4, 5}, {1, 2, 3}, {4, 5}, 5),
    ],
)
def test_only_an_unstarted_member_that_blocks_a_removal_waits_again(voting, present, unstarted, withdrawn):
    votes = Votes(voting=frozenset(voting), present=frozenset(present), unstarted=frozenset(unstarted))
    assert votes.to_withdraw_before_removing(2) == withdrawn

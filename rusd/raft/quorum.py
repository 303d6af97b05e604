"""Majorities: who has won an election, and which index a majority has reached.

Any two majorities of the same voters share at least one voter.  This is the reason why Raft
is safe.  For example, a committed entry is stored on a majority, and a new leader needs the
votes of a majority.  So at least one replica that votes for the new leader has the entry.

All functions here are pure.  They work on sets of replica ids.
"""

from collections.abc import Callable, Collection, Mapping, Set
from enum import Enum


class VoteResult(Enum):
    """The result of an election so far."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(size: int) -> int:
    """Return how many of ``size`` voters are a majority: 2 of 3, 3 of 4, 3 of 5."""
    return size // 2 + 1


def has_majority(voters: Set[int], present: Collection[int]) -> bool:
    """Return whether ``present`` contains a majority of ``voters``.

    Ids in ``present`` that are not voters are ignored.  Without voters the result is false.
    """
    count = sum(1 for voter in voters if voter in present)
    return count >= majority(len(voters))


def tally(voters: Set[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return the result of an election.

    ``votes`` contains the answers so far: it maps a replica's id to true if the replica has
    granted its vote, and to false if it has refused.  The election is lost as soon as so
    many voters have refused that a majority is no longer possible.
    """
    needed = majority(len(voters))
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    if granted >= needed:
        return VoteResult.WON
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    if len(voters) - refused < needed:
        return VoteResult.LOST
    return VoteResult.PENDING


def majority_match(voters: Collection[int], match: Callable[[int], int]) -> int:
    """Return the highest index that a majority of ``voters`` has reached, or 0 if there are no voters.

    ``match(voter)`` returns the index that one voter has reached.  For example, if five
    voters are at 9, 7, 5, 3 and 1, the result is 5, because three of them have reached 5 or
    more.
    """
    if not voters:
        return 0
    matches = sorted(map(match, voters), reverse=True)
    return matches[majority(len(matches)) - 1]

"""Decides when a new member gets its vote.

A new member starts with an empty log, and is often started only after it has been added.  If it had a vote
from the start, it would count towards the quorum before it could help reach one.  For example, a cluster of
one that adds a second member could not commit anything until that member is running (Raft thesis, sections
4.1 and 4.2.1).  So a new member can *wait* for its vote: clients see a voter, but Raft treats it as a
learner.

Waiting is risky, because only a leader can end it.  If ``a`` and ``b`` vote, ``c`` waits and the leader ``a``
dies, then two of three listed voters are running, but they can't elect a leader.  Therefore:

    At most one member waits, and only while the number of listed voters is even.

Then each majority of the listed voters contains a majority of those that really vote, so waiting costs
nothing.  Going from an even number of voters to an odd one doesn't change the quorum, so granting the vote
immediately costs nothing either.

One other rule takes priority: an available cluster must stay available.  If too few members are responding,
more members wait.

:class:`Votes` makes these decisions, and :mod:`rusd.api.services.member_changes` applies them.
"""

import attrs

from rusd.base.values import frozen
from rusd.raft import NOBODY, has_majority


@frozen(kw_only=True)
class Votes:
    """The leader's view of the members that are listed as voters.  Each set contains member ids.

    Each listed voter is either ``voting`` or ``waiting``.  The ``present`` ones are responsive and have
    caught up with the leader's log.  The ``unstarted`` ones have never run.
    """

    voting: frozenset[int]
    waiting: frozenset[int] = frozenset()
    present: frozenset[int] = frozenset()
    unstarted: frozenset[int] = frozenset()

    @property
    def next_vote_is_free(self) -> bool:
        """Whether adding a voter leaves the quorum size unchanged, as when going from two to three."""
        return len(self.voting) % 2 == 0

    @property
    def every_majority_can_elect(self) -> bool:
        """Whether every majority of the listed voters can elect a leader (see the module docstring)."""
        return not self.waiting or (len(self.waiting) == 1 and not self.next_vote_is_free)

    def to_admit(self) -> int:
        """Return the waiting member that should get its vote now, or ``NOBODY``."""
        if caught_up := self.waiting & self.present:
            return min(caught_up)
        if self.every_majority_can_elect:
            return NOBODY
        return min(self.waiting) if self.next_vote_is_free else self._affordable()

    def to_admit_before_leaving(self, leader: int) -> int:
        """Return the waiting member that ``leader`` should admit before it removes itself, or ``NOBODY``.

        The leader can't do that afterwards, because it steps down.
        """
        rest = self._without(leader)
        if rest.every_majority_can_elect:
            return NOBODY
        if rest.voting and rest.next_vote_is_free:
            # This needs no more members than the removal does, so it doesn't matter which are responding.
            return min(rest.waiting)
        member = self._affordable()
        return member if has_majority(rest.voting | {member}, self.present) else NOBODY

    def to_withdraw_before_removing(self, member: int) -> int:
        """Return the voter whose vote must be suspended before ``member`` can be removed, or ``NOBODY``.

        Example: ``a`` and ``b`` add ``c``, which votes immediately, and remove ``b`` before ``c`` is started.
        ``a`` could not commit that removal without ``c``.
        """
        rest = self._without(member).voting
        if has_majority(rest, self.present):
            return NOBODY
        absent = (rest & self.unstarted) - self.present
        return max(absent) if absent and has_majority(rest - absent, self.present) else NOBODY

    def _affordable(self) -> int:
        """Return a waiting member that can be admitted without losing the quorum, or ``NOBODY``."""
        for member in sorted(self.waiting):
            if has_majority(self.voting | {member}, self.present):
                return member
        return NOBODY

    def _without(self, member: int) -> Votes:
        return attrs.evolve(self, voting=self.voting - {member}, waiting=self.waiting - {member})

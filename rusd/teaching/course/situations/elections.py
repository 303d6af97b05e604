"""The scripted runs for stage 1."""

from rusd.teaching.course.situations.director import Director
from rusd.teaching.course.world import Kind


def first_election(_: Director) -> None:
    """All servers start at the same moment."""


def split_vote(play: Director) -> None:
    """Two servers time out simultaneously, and ask the same voters."""
    play.campaign(1)
    play.campaign(2)
    play.spread(1)
    play.spread(2)


def lost_leader(play: Director) -> None:
    """The leader is partitioned away, and returns after a new leader is elected."""
    old = play.settle()
    play.settle(old)


def late_request(play: Director) -> None:
    """A rival's vote request arrives after the term already has a leader."""
    play.campaign(2)
    play.do(Kind.DELAY)
    play.cut_off(2)
    play.elect(1)
    play.flush()
    play.cut_off()
    play.do(Kind.LATE)
    play.spread(2)


def late_vote(play: Director) -> None:
    """Votes from one election arrive during the next."""
    play.campaign(1)
    play.do(Kind.DELIVER)
    play.do(Kind.DELAY)
    play.campaign(1)
    play.do(Kind.LOSE)
    play.do(Kind.LATE)
    play.spread(1)


def all_candidates(play: Director) -> None:
    """All servers time out simultaneously, and none of them wins."""
    for server in play.servers:
        play.campaign(server)
    play.do(Kind.LOSE)


def late_no(play: Director) -> None:
    """S1 wins an election, but one of its vote requests is delayed until a later term.

    The rejection then reaches S1, which still believes that it is the leader.
    """
    play.campaign(1)
    play.do(Kind.DELAY, 1, 3)
    play.flush()
    play.cut_off(1)
    play.elect(2)
    play.flush()
    play.cut_off()
    play.do(Kind.LATE)
    play.flush()


def minority(play: Director) -> None:
    """Two of five servers are partitioned off, and a vote is duplicated.  Later, another server votes."""
    play.cut_off(1, 2)
    play.campaign(1)
    play.do(Kind.DELIVER)
    play.do(Kind.DUPLICATE)
    play.do(Kind.LATE)
    play.flush()
    play.cut_off(1, 3)
    play.spread(1)

"""The scripted runs for stage 3."""

from rusd.teaching.course.situations.director import Director, Situation
from rusd.teaching.course.world import Kind


def forgotten_vote(play: Director) -> None:
    """A voter restarts between vote requests from two candidates."""
    play.campaign(1)
    play.campaign(2)
    play.do(Kind.DELIVER, 1, 3)
    play.reboot(3)
    play.spread(2)


def forgotten_candidacy(play: Director) -> None:
    """A leader restarts, and a rival asks for its vote in the same term."""
    play.campaign(2)
    play.do(Kind.DELAY)
    play.cut_off(2)
    play.elect(1)
    play.do(Kind.LOSE)
    play.reboot(1)
    play.cut_off(3)
    play.do(Kind.LATE)
    play.spread(2)


def forgotten_entry(survivor: int) -> Situation:
    """Return a script in which a server must still have a committed entry after a restart.

    S1 and S2 store the entry.  Then ``survivor``, which is one of them, restarts, and the other is cut off.
    S3, which lacks the entry, asks for the survivor's vote.
    """

    def situation(play: Director) -> None:
        play.elect(1)
        play.flush()
        play.cut_off(3)
        play.write(1)
        play.flush()
        play.reboot(survivor)
        play.cut_off(3 - survivor)
        play.elect(3)
        play.commit(3)

    return situation


def forgotten_term(play: Director) -> None:
    """S2 learns of a new term from its leader without voting, restarts, and hears from the old leader."""
    play.elect(1)
    play.commit(1)
    play.cut_off(1, 2)
    play.write(1)
    play.do(Kind.DELAY, 1, 2)
    play.do(Kind.LOSE)
    play.elect(3)
    play.do(Kind.LOSE)
    play.cut_off(1, 5)
    play.commit(3)
    play.reboot(2)
    play.cut_off(3, 4)
    play.do(Kind.LATE)
    play.do(Kind.LOSE)
    play.spread(1)


def power_failure(play: Director) -> None:
    """All servers crash at once."""
    play.commit(play.settle(), 2)
    play.reboot(*play.servers)

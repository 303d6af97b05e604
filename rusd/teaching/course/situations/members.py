"""The scripted runs for stage 8.  S1, S2 and S3 are the initial members."""

from rusd.teaching.course.situations.director import Director
from rusd.teaching.course.world import Kind


def _begin(play: Director, *added: int) -> None:
    play.elect(1)
    play.commit(1)
    for server in added:
        play.change(1, server)


def new_servers(play: Director) -> None:
    """Two servers are added, and then two of the original three become unreachable."""
    for server in (4, 5):
        play.settle(kind=Kind.CHANGE, server=server)
    play.settle(1, 2)


def removed_servers(play: Director) -> None:
    """The leader removes itself.  Later, a follower is removed and never finds out."""
    _begin(play, 4)
    play.settle(kind=Kind.CHANGE, server=1)
    follower = play.others(1, play.leader)[0]
    play.cut_off(follower)
    play.change(play.leader, follower)
    play.settle()
    play.settle(1, follower)


def two_changes(play: Director) -> None:
    """A leader is asked for a second change while the first has reached only the new server."""
    _begin(play)
    play.cut_off(1, 4, 5)
    play.change(1, 4)
    play.change(1, 5)


def change_of_a_new_leader(play: Director) -> None:
    """The Raft bug found in 2015: two leaders start different changes from the same configuration."""
    _begin(play, 4)
    play.cut_off(1, 5)
    play.change(1, 5)
    play.elect(2)
    play.cut_off(2, 3)
    play.change(2, 1)
    play.cut_off(2, 3)
    play.elect(1)
    play.commit(1)


def overwritten_change(play: Director) -> None:
    """A membership change is overwritten, and the server that appended it is re-elected."""
    _begin(play, 4)
    play.cut_off(1)
    play.change(1, 4)
    play.elect(2)
    play.cut_off()
    play.commit(2)
    play.cut_off(1, 3)
    play.elect(1)
    play.commit(1)


def unknown_candidate(play: Director) -> None:
    """A server misses two changes, and then the new members need its vote."""
    _begin(play)
    play.cut_off(3)
    play.change(1, 4)
    play.change(1, 5)
    play.commit(1)
    play.settle(1, 2)


def outdated_leader(play: Director) -> None:
    """A leader is cut off while two servers are added.

    The other two original members then become unreachable, so they can't depose the old leader, and the new
    members need it for a majority.
    """
    _begin(play)
    play.cut_off(1)
    play.elect(2)
    play.change(2, 4)
    play.change(2, 5)
    play.commit(2)
    play.settle(2, 3)

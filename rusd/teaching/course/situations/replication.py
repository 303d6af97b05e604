"""The log replication scenarios, for stages 2, 4 and 5."""

from rusd.teaching.course.situations.director import MORE_THAN_A_BATCH, Director, Situation
from rusd.teaching.course.world import Kind

_LONG_LOG = 300
_FEW_ENTRIES = 30


def first_commands(play: Director) -> None:
    """A leader gets several commands at once, and so does a follower."""
    leader = play.settle()
    play.do(Kind.WRITE, play.others(leader)[0], 1)
    play.commit(leader, 3)


def missed_entry(play: Director) -> None:
    """A server that missed a committed entry tries to become leader."""
    play.elect(1)
    play.commit(1)
    play.cut_off(3)
    play.commit(1)
    play.cut_off(1)
    play.elect(3)
    play.commit(3)


def _diverge(play: Director, lost: int, committed: int) -> None:
    """Make S1's log diverge from the others after one common entry.

    S1 is cut off and receives ``lost`` commands, which it can't commit.  Meanwhile, S2 becomes the leader and
    commits ``committed`` other commands together with S3.
    """
    play.elect(1)
    play.commit(1)
    play.cut_off(1)
    play.write(1, lost)
    play.do(Kind.LOSE)
    play.elect(2)
    play.commit(2, committed)


def longer_log(play: Director) -> None:
    """The leader is cut off, and the server with the longest log, which is out of date, runs for election."""
    _diverge(play, lost=2, committed=1)
    play.cut_off(2)
    play.elect(1)
    play.commit(1)
    play.settle(2)


def old_leader(play: Director) -> None:
    """A deposed leader comes back, and sends its entries."""
    _diverge(play, lost=1, committed=1)
    play.cut_off()
    play.spread(1)


def conflict(play: Director) -> None:
    """A new leader has a follower whose log is as long as its own, but differs."""
    _diverge(play, lost=2, committed=2)
    play.elect(3)
    play.spread(3)
    play.cut_off()
    play.spread(3)


def long_agreement(play: Director) -> None:
    """Two logs agree on many entries from one term, and then conflict.

    An AppendEntries with a limited number of entries can therefore end before it reaches the conflict.
    """
    play.write(play.settle(), _FEW_ENTRIES)
    play.do(Kind.LOSE)
    old = play.settle()
    # Only a leader with large batches needs more entries.  With small batches, they would fill the links.
    if play.world.checker.largest_batch > _FEW_ENTRIES // 2:
        play.write(old, MORE_THAN_A_BATCH - _FEW_ENTRIES)
        old = play.settle()
    play.cut_off(old)
    play.write(old, 2)
    play.do(Kind.LOSE)
    play.elect(play.others(old, play.settle(old))[0])  # it begins with nextIndex after the conflict
    play.settle(old)


def extra_entry(play: Director) -> None:
    """A new leader's heartbeat is accepted by a follower that has an extra, uncommitted entry.

    The leader's first command then reaches only one of its four followers.
    """
    play.elect(1)
    play.commit(1)
    play.cut_off(1)
    play.write(1)
    play.do(Kind.LOSE)
    play.elect(2)
    play.cut_off()
    play.flush()
    play.cut_off(2, 3)
    play.commit(2)


def late_append(play: Director) -> None:
    """An AppendEntries arrives after a later one, whose entries are committed."""
    play.elect(1)
    play.flush()
    play.cut_off(3)
    play.write(1)
    play.do(Kind.DELAY, 1, 2)
    play.commit(1)
    play.do(Kind.LATE)
    play.cut_off(1)
    play.elect(2)
    play.commit(2, 2)


def late_reply(play: Director) -> None:
    """A reply arrives after the leader's log has grown."""
    play.elect(1)
    play.flush()
    play.write(1)
    play.do(Kind.DELIVER)
    play.do(Kind.WRITE, 1, 1)
    play.do(Kind.LOSE, 1)
    play.flush()


def second_reign(play: Director) -> None:
    """A server is re-elected after losing entries that S2 acknowledged.  Then S2's reply is redelivered."""
    play.elect(1)
    play.flush()
    play.cut_off(1, 2)
    play.write(1, 3)
    play.do(Kind.DELIVER, 1, 2)
    play.do(Kind.DUPLICATE, 2, 1)
    play.do(Kind.DELIVER, 2, 1)
    play.do(Kind.LOSE)
    play.elect(3)
    play.commit(3)
    play.cut_off(2)
    play.spread(3)
    play.elect(1)
    play.flush()
    play.cut_off(1, 3)
    play.commit(1, 2)
    play.cut_off(4, 5)
    play.do(Kind.LATE)


def figure_7(play: Director) -> None:
    """Leaders come and go, and leave logs with missing entries, extra entries, or both."""
    play.elect(1)
    play.commit(1, 2)
    for leader, follower, count in ((1, 1, 3), (2, 3, 2), (4, 4, 3), (3, 5, 1)):
        play.cut_off()
        if leader != 1:
            play.elect(leader)
        play.cut_off(*{leader, follower})
        play.commit(leader, count)
    play.settle(3, 4)


def figure_8(entries: int = 1, *, newer_entry: bool = False) -> Situation:
    """Return a script for figure 8 of the paper.

    ``entries`` is the number of entries written in part (a) of the figure.  If ``newer_entry`` is true, the
    leader in part (c) receives a command that never reaches a follower.
    """

    def situation(play: Director) -> None:
        rival = play.servers[-1]
        first = play.servers[: len(play.servers) // 2]  # one less than a majority
        play.elect(1)
        play.cut_off(*first)
        play.commit(1, entries)  # (a)
        play.elect(rival)
        play.cut_off(rival)
        play.write(rival)  # (b)
        play.do(Kind.LOSE)
        play.elect(1)
        play.cut_off(*first, len(first) + 1)
        if newer_entry:
            play.lead_until(1, lambda: play.sends_entries(1))
            play.do(Kind.DELIVER)
            play.do(Kind.DELAY)
            play.write(1)
            play.do(Kind.LOSE)
            play.do(Kind.LATE)
        play.lead_until(1, lambda: play.world.machines[1].applied > 0)  # (c)
        play.do(Kind.LOSE)
        play.do(Kind.CRASH, 1)
        play.cut_off()
        play.elect(rival)  # (d)
        play.commit(rival)

    return situation


def far_behind(*, has_conflicts: bool) -> Situation:
    """Return a script where a follower's log differs from the new leader's by many entries."""

    def situation(play: Director) -> None:
        old = play.settle()
        if has_conflicts:
            play.cut_off(old)
            play.write(old, _LONG_LOG)
        second = play.settle(old)
        play.write(second, _LONG_LOG)
        play.settle(old)
        play.reboot(play.leader)  # the next leader begins with nextIndex at the end of its log
        play.settle(old)
        play.settle(kind=Kind.REPAIR, server=old)

    return situation


def steady_load(play: Director) -> None:
    """The leader receives a command every fourth tick, with no faults.  Measures the cost per command."""
    play.settle()
    for tick in range(240):
        if tick % 4 == 0:
            play.do(Kind.WRITE, play.leader, 1)
        play.pass_tick()

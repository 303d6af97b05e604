"""The scripted runs for stage 7."""

from rusd.teaching.course.situations.director import Director
from rusd.teaching.course.world import Kind


def deposed_reader(play: Director) -> None:
    """A client reads from a leader that doesn't know it was deposed.  Then old replies reach that leader."""
    play.elect(1)
    play.commit(1)
    play.do(Kind.TIMEOUT, 1)
    play.do(Kind.DELIVER)
    play.do(Kind.DELAY)
    play.cut_off(1)
    play.elect(2)
    play.commit(2)
    play.do(Kind.READ, 1)
    play.spread(1)
    play.cut_off()
    play.do(Kind.LATE)


def first_read(play: Director) -> None:
    """A client reads from a new leader that has a committed entry, but does not know that it is committed."""
    play.elect(1)
    play.flush()
    play.cut_off(3)
    play.write(1)
    play.do(Kind.DELIVER)
    play.do(Kind.DELIVER)
    play.cut_off(1)
    play.elect(2)
    play.do(Kind.READ, 2)
    play.spread(2)


def late_refusal(play: Director) -> None:
    """A follower rejects a heartbeat from before its leader's restart.  That reply arrives during a read."""
    play.elect(1)
    play.commit(1)
    play.read(1)
    play.do(Kind.DELAY, 1, 2)
    play.do(Kind.LOSE)
    play.reboot(1)
    play.elect(1)
    play.commit(1)
    play.do(Kind.LATE)
    play.do(Kind.DELAY, 2, 1)
    play.cut_off(1)
    play.elect(2)
    play.commit(2)
    play.read(1)
    play.do(Kind.LOSE)
    play.cut_off()
    play.do(Kind.LATE)


def second_life(play: Director) -> None:
    """A leader answers reads, restarts, and is re-elected.  During a read, it gets only stale replies."""
    play.elect(1)
    play.commit(1)
    for _ in range(4):
        _read_with_old_replies(play, 1, Kind.DUPLICATE)
    play.reboot(1)
    play.elect(1)
    play.commit(1)
    _read_with_old_replies(play, 1, Kind.LATE)


def second_term(play: Director) -> None:
    """A leader answers reads, is deposed, and is re-elected.  During a read, it gets only stale replies."""
    play.elect(1)
    play.commit(1)
    for _ in range(4):
        _read_with_old_replies(play, 1, Kind.DUPLICATE)
    play.elect(2)
    play.commit(2)
    play.elect(1)
    play.commit(1)
    _read_with_old_replies(play, 1, Kind.LATE)


def _read_with_old_replies(play: Director, leader: int, kind: Kind) -> None:
    """Request a read while the replies to an earlier heartbeat are in flight.

    If ``kind`` is ``DUPLICATE``, copies of those replies are set aside.  If it is ``LATE``, the copies that
    were set aside earlier are delivered.
    """
    play.do(Kind.TIMEOUT, leader)
    play.do(Kind.DELIVER, leader)
    play.read(leader)
    play.do(kind, 0, leader)
    play.do(Kind.DELIVER, 0, leader)
    play.spread(leader)

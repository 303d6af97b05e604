"""The scripted runs for stage 6."""

from rusd.teaching.course.situations.director import MAX_ROUNDS, Director, Situation
from rusd.teaching.course.world import Kind


def compaction(play: Director) -> None:
    """All servers take a snapshot of a long log, and restart."""
    play.write(play.settle(), 100)
    play.settle()
    for server in play.servers:
        play.do(Kind.SNAPSHOT, server)
    play.settle(kind=Kind.COMPACT)
    play.reboot(*play.servers)


def _leave_behind(play: Director) -> None:
    """S1 compacts entries that S3 has missed into a snapshot."""
    play.elect(1)
    play.commit(1)
    play.cut_off(3)
    play.commit(1, 2)
    play.do(Kind.SNAPSHOT, 1)


def needs_snapshot(play: Director) -> None:
    """A follower needs entries that exist only in a snapshot.  Then it restarts, and the leader goes away."""
    _leave_behind(play)
    play.cut_off()
    play.spread(1)
    play.reboot(3)
    play.settle(1)


def only_snapshots(play: Director) -> None:
    """No server has the entries that a follower needs, so electing another leader doesn't help."""
    _leave_behind(play)
    play.do(Kind.SNAPSHOT, 2)


def slow_snapshot(fate: Kind) -> Situation:
    """Return a script where the reply to a snapshot is lost, or arrives after the next snapshot."""

    def situation(play: Director) -> None:
        _leave_behind(play)
        play.cut_off()
        play.lead_until(1, lambda: play.world.machines[3].snapshot_index > 0)
        play.do(fate, 3)
        if fate is Kind.DELAY:
            play.cut_off(3)
            play.commit(1, 2)
            play.do(Kind.SNAPSHOT, 1)
            play.cut_off()
            play.do(Kind.LATE)

    return situation


def repeated_snapshot(play: Director) -> None:
    """A snapshot arrives again when the follower has a newer one of its own."""
    _leave_behind(play)
    play.cut_off()
    for _ in range(MAX_ROUNDS):
        if not play.world.network.in_flight:
            play.do(Kind.TIMEOUT, 1)
        play.do(Kind.DUPLICATE, 1, 3)
        play.do(Kind.DELIVER)
    play.commit(1, 2)
    play.do(Kind.SNAPSHOT, 3)
    play.do(Kind.LATE)


def overtaken_snapshot(play: Director) -> None:
    """A snapshot overtakes everything that the leader sent earlier: two entries, and a snapshot of the first.

    The late entries carry an old ``leaderCommit``, so they don't tell the follower that it is already ahead.
    """
    play.elect(1)
    play.commit(1)
    play.write(1)
    play.do(Kind.DELIVER, 1, 2)
    play.write(1)
    play.do(Kind.DELAY, 1, 3)
    play.do(Kind.LOSE, 1, 2)
    play.do(Kind.DELIVER, 2, 1)
    play.do(Kind.SNAPSHOT, 1)
    play.cut_off(2)
    play.lead_until(1, lambda: play.sends_snapshot(1))
    play.do(Kind.DELAY, 1, 3)
    play.cut_off(3)
    play.commit(1)
    play.do(Kind.SNAPSHOT, 1)
    play.cut_off()
    play.lead_until(1, lambda: play.world.machines[3].snapshot_index > 0)
    play.do(Kind.LATE)


def leftovers_after_snapshot(*servers: int) -> Situation:
    """Return a script in which a follower has conflicting entries after the end of a snapshot.

    The given ``servers`` take a snapshot.  S1 later appends entries that are never committed.  Finally, a new
    leader can commit only if it repairs S1's log.
    """

    def situation(play: Director) -> None:
        play.elect(1)
        play.commit(1, 2)
        for server in servers:
            play.do(Kind.SNAPSHOT, server)
        play.commit(1)
        play.cut_off(1)
        play.write(1, 4)
        play.do(Kind.LOSE)
        play.elect(2)
        play.commit(2)
        play.elect(3)
        play.do(Kind.LOSE)
        play.cut_off(2)
        play.commit(3)
        play.spread(3)

    return situation


def unheard_follower(play: Director) -> None:
    """A follower's replies are lost, so the leader's next entries begin before this follower's snapshot."""
    play.elect(1)
    play.commit(1)
    for _ in range(3):
        play.write(1)
        play.do(Kind.DELIVER)
        play.do(Kind.LOSE, 3)
        play.do(Kind.DELIVER)
    play.do(Kind.SNAPSHOT, 3)
    play.cut_off(2)
    play.commit(1)


def unheard_since_election(play: Director) -> None:
    """A new leader gets no reply from a follower, so it sends entries from before the follower's snapshot."""
    play.elect(2)
    play.commit(2)
    play.elect(1)
    for _ in range(4):
        play.write(1)
        play.do(Kind.DELIVER, 1)
        play.do(Kind.LOSE, 3)
        play.do(Kind.DELIVER, 2)
    play.do(Kind.SNAPSHOT, 3)


def late_snapshot(play: Director) -> None:
    """A snapshot arrives after AppendEntries has already taken the follower past it."""
    play.elect(1)
    play.flush()
    play.write(1)
    play.do(Kind.DELIVER, 1, 2)
    play.do(Kind.DELIVER, 2, 1)
    play.do(Kind.SNAPSHOT, 1)
    play.do(Kind.DELIVER, 1, 3)
    play.do(Kind.TIMEOUT, 1)
    play.do(Kind.DELAY, 1, 3)
    play.flush()
    play.commit(1)
    play.do(Kind.LATE)


def entries_after_snapshot(play: Director) -> None:
    """A follower receives a snapshot that ends before its last acknowledged entry."""
    play.elect(1)
    play.flush()
    play.write(1)
    play.do(Kind.DELIVER, 1, 2)
    play.write(1)
    play.do(Kind.LOSE, 1, 2)
    play.do(Kind.DELIVER, 1, 3)
    play.do(Kind.DELAY, 3, 1)
    play.do(Kind.DELIVER, 2, 1)
    play.do(Kind.SNAPSHOT, 1)
    play.do(Kind.TIMEOUT, 1)
    play.do(Kind.LOSE, 1, 2)
    play.do(Kind.DELIVER, 1, 3)
    play.do(Kind.LATE)
    play.cut_off(1)
    play.elect(2)
    play.commit(2)


def empty_log(play: Director) -> None:
    """A server with a fully compacted log receives a vote request from a candidate that missed entries."""
    _leave_behind(play)
    play.cut_off(2)
    play.elect(3)
    play.commit(3)


def append_behind_snapshot(play: Director) -> None:
    """An AppendEntries arrives with entries that the follower has already compacted into a snapshot."""
    play.elect(1)
    play.flush()
    play.write(1)
    play.do(Kind.DUPLICATE, 1, 2)
    play.commit(1)
    play.do(Kind.SNAPSHOT, 2)
    play.do(Kind.LATE)


def snapshot_and_sync(play: Director) -> None:
    """A server crashes while saving a snapshot."""
    play.elect(1)
    play.commit(1, 2)
    play.write(1)
    play.do(Kind.DELIVER)
    play.do(Kind.FAIL_SAVE, 2, 2)
    play.do(Kind.SNAPSHOT, 2)
    play.reboot(2)
    play.settle(1)

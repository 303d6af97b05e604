"""A leader's knowledge about one peer, and how fast it sends to that peer.

For each peer, the leader stores the values that figure 2 calls ``nextIndex`` and
``matchIndex``.  An *append* is an AppendEntries message.  Each peer is in one of three
states, which decide what the leader sends to the peer (:class:`Flow`):

PROBE
    The leader does not know yet up to which index the peer's log matches its own.  It sends
    one append at a time and waits for the answer.  If it repeats the append, it leaves the
    entries out, because on a slow network they may still be on their way.  When the peer
    accepts an append, the state becomes REPLICATE.
REPLICATE
    The leader sends appends without waiting for the answers (pipelining, thesis 10.2.2).
    When the peer rejects an append or cannot be reached, the state becomes PROBE again.
SNAPSHOT
    The leader has dropped entries that the peer needs, so the caller sends a snapshot to
    the peer.  Meanwhile the leader sends no appends.  When the caller reports that the
    transfer has succeeded or failed, the state becomes PROBE again.

This module belongs to chapter 3, ``replication``.
"""

from collections import deque
from collections.abc import Sequence
from enum import Enum

from rusd.base.compiling import mypyc_attr
from rusd.raft.errors import InvariantViolation
from rusd.raft.messages import Entry


class Flow(Enum):
    """The way in which a leader sends entries to a peer.

    A peer begins in PROBE, and enters REPLICATE when it accepts an append.  It returns to PROBE when it
    rejects one, or can't be reached.  It is in SNAPSHOT from when it needs entries that the leader has
    dropped, until the transfer of a snapshot has ended.

    Attributes:
        PROBE: The leader sends one append at a time, to find out how far their logs match.
        REPLICATE: The leader sends appends without waiting for the answers.
        SNAPSHOT: The leader sends no appends, because the peer is getting a snapshot.
    """

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@mypyc_attr(allow_interpreted_subclasses=True)
class Progress:
    """A leader's knowledge about one peer.

    ``next_index`` is the first value of ``next``.  ``max_messages`` and ``max_bytes`` limit the appends that
    are sent but not yet acknowledged (thesis 10.2.2).

    Attributes:
        match: The peer has all entries up to this index on disk (figure 2, matchIndex).
        next: The index of the next entry to send (figure 2, nextIndex).
        flow: The way in which the leader sends entries to the peer.
        active: Whether the peer has answered since the last quorum check.  In a quorum check, the leader
            counts how many peers are active.  It does this once per ``election_ticks``.
        was_active: The value of ``active`` just before the last quorum check.  If both values are false, the
            leader assumes that the peer is down.
        paused: In the state PROBE: whether the leader waits for an answer before it sends the next append.
            An answer to the last append or to a heartbeat ends the wait.
        awaited: The index of the last entry that a client of the peer waits for.  The caller sets it for a
            write, and the node for a read.  The peer is told at once when this entry is committed, even if
            ``Node.expects_entries`` is set.
        log_kept_after: The leader keeps the entries after this index for a peer that receives a snapshot.
            :meth:`Node.keep_log` sets it.  It is None before that, and after :meth:`Node.release_log`.
    """

    __slots__ = (
        "_commit_sent",
        "_disputes_match",
        "_inflight",
        "_inflight_bytes",
        "_max_bytes",
        "_max_messages",
        "_probed",
        "active",
        "awaited",
        "flow",
        "log_kept_after",
        "match",
        "next",
        "paused",
        "was_active",
    )

    def __init__(self, next_index: int, *, max_messages: int, max_bytes: int) -> None:
        self.match = 0  # matchIndex
        self.next = next_index  # nextIndex
        self.flow = Flow.PROBE
        self.active = self.was_active = True  # assume that the peer is up until the next check
        self.paused = False
        self.awaited = 0
        self.log_kept_after: int | None = None
        self._commit_sent = 0  # the highest commit index that the peer has been told
        self._disputes_match = False  # whether the peer has rejected an append that follows ``match``
        self._probed = 0  # in the state PROBE: the value of ``next`` at which entries were sent last
        self._inflight: deque[tuple[int, int]] = deque()  # (last index, bytes) of each unacknowledged append
        self._inflight_bytes = 0
        self._max_messages = max_messages
        self._max_bytes = max_bytes

    def needs_log_after(self, base_index: int) -> int | None:
        """Return the index after which the leader should keep entries for this peer, or None to keep none.

        ``base_index`` is the index after which the leader's log in memory begins.

        A slow peer still needs old entries.  If the leader dropped them, it would have to
        send a snapshot, which takes much longer.  The leader keeps no entries for a peer
        that is down, nor for a peer that needs a snapshot anyway.

        Nor does it keep entries for a peer that has rejected those after ``match``, until that peer accepts
        one.  Another cluster's leader may have overwritten its log, which only a snapshot can repair.
        """
        if self.log_kept_after is not None:
            return max(self.log_kept_after, self.match)
        if (self.active or self.was_active) and self.match >= base_index and not self._disputes_match:
            return self.match
        return None

    def is_full(self) -> bool:
        """Return whether the peer has to acknowledge some appends before it gets more entries."""
        if self.flow is Flow.PROBE:
            return self._probed == self.next
        return len(self._inflight) >= self._max_messages or self._inflight_bytes >= self._max_bytes

    def is_owed(self, last_index: int, commit_index: int) -> bool:
        """Return whether the leader should send an append to this peer now.

        The reason can be new entries, or a commit index that the peer does not know yet.
        """
        if self.flow is Flow.PROBE:
            return not self.paused
        if self.flow is Flow.SNAPSHOT:
            return False
        if self.next <= last_index and not self.is_full():
            return True
        return self._commit_sent < min(commit_index, self.next - 1)

    def sent(self, entries: Sequence[Entry], commit_index: int) -> None:
        """Record that an append with ``entries`` and ``commit_index`` has been sent."""
        if self.flow is Flow.PROBE:
            self.paused = True
            if entries:
                self._probed = self.next
            return
        if entries:
            assert entries[0].index == self.next, "pipelined appends follow each other without a gap"
            size = sum([len(entry.data) for entry in entries])
            self._inflight.append((entries[-1].index, size))
            self._inflight_bytes += size
            self.next = entries[-1].index + 1
        self._commit_sent = min(commit_index, self.next - 1)

    def acknowledged(self, index: int, base_index: int) -> None:
        """Record that the peer's log matches the leader's up to ``index``.

        ``base_index`` is the index after which the leader's log in memory begins.
        """
        stale = index < self.match
        if index > self.match:
            self._disputes_match = False
        self.match = max(self.match, index)
        self.next = max(self.next, index + 1)
        while self._inflight and self._inflight[0][0] <= index:
            self._inflight_bytes -= self._inflight.popleft()[1]
        if stale or self.flow is Flow.REPLICATE or self.match < base_index:
            return  # below the base index, the peer needs a snapshot before it can get appends
        self.flow = Flow.REPLICATE
        self.paused = False
        self.next = self.match + 1

    def rejected(self, index: int, agreed: int) -> None:
        """Record that the peer has rejected an append, because it has no matching entry at ``index``.
        ``agreed`` is the highest index at which the two logs may still match.

        In the state PROBE, the next append begins after ``agreed``.  In REPLICATE, the state becomes PROBE,
        and the next append begins after ``match``.  An old rejection can arrive after the peer has already
        accepted later entries.  It doesn't change the flow, and neither does one in the state SNAPSHOT.
        """
        if index == self.match:
            self._disputes_match = True
        if self.flow is Flow.SNAPSHOT or index <= self.match:
            return
        if self.flow is Flow.REPLICATE:
            self.become_probe()
            return
        if index != self.next - 1:
            return
        self.next = max(min(index, agreed + 1), self.match + 1)
        self.paused = False

    def become_probe(self) -> None:
        """Enter the state PROBE.  The next append begins after the last entry that the peer surely has."""
        self.flow = Flow.PROBE
        self.paused = False
        self.next = self.match + 1
        self._forget_inflight()

    def become_snapshot(self) -> None:
        """Enter the state SNAPSHOT."""
        self.flow = Flow.SNAPSHOT
        self._forget_inflight()

    def _forget_inflight(self) -> None:
        self._inflight.clear()
        self._inflight_bytes = 0
        self._commit_sent = self._probed = 0

    def check(self) -> None:
        """Check the invariants.  Raises :class:`InvariantViolation`."""
        if not 0 <= self.match < self.next:
            raise InvariantViolation(f"next ({self.next}) must be above match ({self.match})")
        if self._inflight_bytes != sum(size for _, size in self._inflight):
            raise InvariantViolation("the count of unacknowledged bytes is wrong")
        if self._inflight and self.flow is not Flow.REPLICATE:
            raise InvariantViolation(f"there are pipelined appends in state {self.flow.value}")

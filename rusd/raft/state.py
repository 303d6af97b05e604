"""Chapter 1: the state of one replica (figure 2, "State"), and the messages that it wants to send.

Begin with the fields in ``State.__init__``.  The most important rule in this module is
:meth:`State.may_leave_at_once`.  It decides which messages have to wait for a write to disk.

Next: ``elections``.
"""

import random
from collections.abc import Sequence
from enum import Enum
from typing import Final

from rusd.base.compiling import mypyc_attr
from rusd.base.values import frozen
from rusd.raft.errors import InvariantViolation
from rusd.raft.log import Log
from rusd.raft.messages import (
    Configuration,
    Entry,
    HardState,
    Message,
    MessageType,
    ReadState,
    Reason,
    Snapshot,
)
from rusd.raft.progress import Progress

NOBODY: Final = 0
"""The id 0, which stands for "no leader" or "no vote".  No replica has this id."""

_NEVER_WAIT: Final = frozenset(
    {
        # Sent by leaders (thesis 10.2.1).  Their term and vote were durable before they were elected.
        MessageType.APPEND_ENTRIES,
        MessageType.HEARTBEAT,
        MessageType.INSTALL_SNAPSHOT,
        MessageType.TIMEOUT_NOW,
        MessageType.READ_INDEX_RESPONSE,
        # These messages promise nothing that a crash could break.
        MessageType.REQUEST_PRE_VOTE,
        MessageType.READ_INDEX,
    }
)


class Role(Enum):
    """The three roles of §5.1, and the PreVote phase before an election (thesis 9.6).

    Attributes:
        FOLLOWER: The replica answers leaders and candidates.
        PRE_CANDIDATE: The replica asks whether it could win an election, without raising its term.
        CANDIDATE: The replica has started an election, and asks for votes.
        LEADER: The replica accepts proposals and replicates them.
    """

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@frozen(kw_only=True)
class ReplicationLimits:
    """How much a leader sends and keeps.  Sizes are in bytes and count only the entries' data.

    Attributes:
        append_bytes: The largest size of one AppendEntries message.  A message with a single entry may be
            larger.
        inflight_messages: The largest number of AppendEntries messages that the leader sends to a peer before
            the peer acknowledges some of them.
        inflight_bytes: The leader sends a peer no more entries while this many bytes are unacknowledged.  The
            last message can exceed the limit.
        uncommitted_bytes: The largest size of all uncommitted proposals together.  The leader refuses a
            proposal that would exceed it.  A single proposal may have any size if there are no other
            uncommitted ones.
        kept_entries: While a slow peer still needs old entries, the leader keeps them in memory.  If the log
            in memory has more entries than this, the leader drops the old ones, and the peer gets a snapshot
            instead.
        kept_bytes: Like ``kept_entries``, but for the bytes of the log in memory.
    """

    append_bytes: int = 1024 * 1024
    inflight_messages: int = 256
    inflight_bytes: int = 16 * 1024 * 1024
    uncommitted_bytes: int = 512 * 1024 * 1024
    kept_entries: int = 400_000
    kept_bytes: int = 128 * 1024 * 1024


@frozen(kw_only=True)
class Options:
    """The settings of a node.  Times are in ticks; the caller decides how long a tick is.

    The caller passes them to :class:`~rusd.raft.node.Node` as keyword arguments, and finds them in
    ``node.options``.

    Attributes:
        election_ticks: The shortest election timeout, at least 2.  Each timeout is a random number from
            ``election_ticks`` up to, but not including, twice that.
        heartbeat_ticks: The time between two heartbeats of a leader.  It must be shorter than
            ``election_ticks``.
        pre_vote: If true, a replica first asks the others whether it could win, and only then starts an
            election (thesis 9.6).
        check_quorum: If true, a leader steps down when it no longer hears from a majority (thesis 6.2), or
            when its disk hangs.  Also, followers ignore candidates while their leader is active (thesis
            4.2.3).
        limits: How much a leader sends and keeps.
        read_shortcut: If true, a leader confirms a follower's read without heartbeats if the two of them
            are a majority.

    Raises:
        ValueError: A time is out of range.
    """

    election_ticks: int = 10
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    limits: ReplicationLimits = ReplicationLimits()
    read_shortcut: bool = True

    def __attrs_post_init__(self) -> None:
        if self.election_ticks < 2:
            raise ValueError(f"election_ticks must be at least 2, but is {self.election_ticks}")
        if not 1 <= self.heartbeat_ticks < self.election_ticks:
            raise ValueError(
                f"heartbeat_ticks must be at least 1 and below election_ticks ({self.election_ticks}),"
                f" but is {self.heartbeat_ticks}"
            )


@mypyc_attr(allow_interpreted_subclasses=True)
class State:
    """The fields of one replica, their invariants, and the rules for sending and for changing the log."""

    def __init__(
        self,
        id: int,  # noqa: A002
        log: Log,
        hard_state: HardState,
        configuration: Configuration,
        *,
        applied: int,
        random: random.Random,
        options: Options,
    ) -> None:
        self.id = id  # candidateId and leaderId in its messages
        self.options = options
        self._random = random

        # -- Figure 2, "Persistent state on all servers"
        self.term = hard_state.term  # currentTerm.  Never decreases, and no entry has a higher term.
        self.vote = hard_state.vote  # votedFor, or NOBODY for null.  Set at most once in a term.
        self.log = log  # log[]

        # -- Figure 2, "Volatile state on all servers"
        # log.base_index <= commit_index <= log.last_index, and
        # applied_index <= delivered_index <= commit_index.  None of them ever decreases.
        self.commit_index = max(hard_state.commit, applied, log.base_index)  # commitIndex
        self.applied_index = applied  # lastApplied
        self.delivered_index = applied  # the last entry that ``Ready.committed`` has returned

        # -- Figure 2, "Volatile state on leaders"
        # nextIndex[] and matchIndex[] are ``next`` and ``match`` of each Progress.  A leader has one for each
        # other member, with match < next and match <= log.last_index.  Other replicas have none.
        self._progress: dict[int, Progress] = {}
        self._uncommitted_bytes = 0  # the size of a leader's entries above commit_index

        # -- Elections (figure 4)
        self.role = Role.FOLLOWER
        self.role_reason: Reason | None = None  # why it has this role, unless the terms and votes show that
        self.leader_id = NOBODY  # the leader of this term, if known.  It is ``id`` exactly on a leader.
        self._votes: dict[int, bool] = {}  # the answers so far.  Empty on followers and leaders.
        self._elapsed = 0  # ticks since the election timeout started; on a leader, since its quorum check
        self._timeout = 0  # the length of the current election timeout, in ticks
        self._heartbeat_elapsed = 0  # ticks since a leader's last heartbeat

        # -- The disk
        self._durable_term = hard_state.term  # the term on disk.  At most ``term``.
        self._durable_vote = hard_state.vote  # the vote on disk
        self._outstanding: HardState | None = None  # what is being written now.  One batch at a time.

        # -- The content of the next Ready
        self._messages: list[Message] = []
        self._messages_after_persist: list[Message] = []
        self._reads: list[ReadState] = []
        self._snapshot: Snapshot | None = None
        self.expects_entries = False
        """A flag that the caller sets if it will soon propose more entries.  The leader then sends one
        message fewer: it announces a new commit index with the next entries or heartbeat, instead of at once.

        This is safe, because the only effect is that followers apply the entries a little later.
        """

        # -- Chapter 4, membership
        # (index, configuration) in log order.  The first is in effect at the log's base index, the last now.
        self._configurations: list[tuple[int, Configuration]] = [(log.base_index, configuration)]

        # -- Chapter 5, reads.  Only a leader has waiting reads, each as (replica id, context).
        self._gathering: list[tuple[int, bytes]] = []  # the reads that wait for the next round
        self._confirming: list[tuple[int, bytes]] = []  # the reads of the current round
        self._read_index = 0  # the read index of the current round.  At most commit_index.
        self._read_round = 0  # the number of the latest round
        self._round_acks: set[int] = set()  # the replicas that have answered a heartbeat of that round

        # -- Chapter 6, leadership transfer
        self._transfer_target = NOBODY  # the replica to which a leader hands over.  Only set on a leader.

        # -- Chapter 7, hung disks
        self._watched: HardState | None = None  # the batch that was being written at the last quorum check
        self._watched_for = 0  # how many quorum checks in a row have found the same batch again

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log, durable or not."""
        return self.log.last_index

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect: the latest in the log, committed or not (thesis 4.1)."""
        return self._configurations[-1][1]

    def hard_state(self) -> HardState:
        """Return the current term, vote and commit index, whether they are durable or not."""
        return HardState(self.term, self.vote, self.commit_index)

    # -- sending ------------------------------------------------------------

    def send(self, message: Message) -> None:
        """Send ``message`` with the next ``Ready``, before or after the sync, depending on its type."""
        if self.may_leave_at_once(message):
            self._messages.append(message)
        else:
            self._messages_after_persist.append(message)

    def may_leave_at_once(self, message: Message) -> bool:
        """Return whether ``message`` may be sent before the current state is durable.

        Figure 2 says that a server updates its stable storage before it responds.  The
        reason is that some messages are promises, which must still be true after a crash:

        * An append response promises that the follower has the entries.
        * A vote promises that no other candidate gets this replica's vote in the same term.
        * A vote request promises that the candidate has this term and this log.  Without
          this promise, the candidate could lose its term and a part of its log in a crash,
          and start a second election in the same term.  Votes for the first election would
          then count for the second one, although the candidate's log is shorter now.
        * A heartbeat response promises only that the replica has reached this term.  So it
          has to wait only until the term is durable.

        A leader's appends need not wait (thesis 10.2.1), because the leader does not count
        itself towards the majority until the entries are on its own disk.
        """
        if message.type is MessageType.HEARTBEAT_RESPONSE:
            return self._durable_term == self.term
        return message.type in _NEVER_WAIT

    # -- changing the log ------------------------------------------------------------

    def append_entries(self, entries: Sequence[Entry]) -> None:
        """Append ``entries``.  Raises :class:`InvariantViolation` if they don't follow the end of the log."""
        for entry in entries:
            if entry.index != self.log.last_index + 1:
                raise InvariantViolation(f"entry {entry.index} cannot follow entry {self.log.last_index}")
            self.log.append(entry)

    def delete_from(self, index: int) -> None:
        """Delete the entry at ``index`` and all later ones from memory.  They must not be committed."""
        assert self.role is not Role.LEADER, "a leader only appends to its log (figure 3)"
        if index <= self.commit_index:
            raise InvariantViolation(
                f"entry {index} cannot be deleted: entries up to {self.commit_index} are committed"
            )
        self.log.truncate(index)

    def commit_to(self, index: int) -> None:
        """Move the commit index up to ``index``.  It never moves down (figure 2).

        Raises :class:`InvariantViolation` if the log has no entry at ``index``.
        """
        if index <= self.commit_index:
            return
        if index > self.log.last_index:
            raise InvariantViolation(
                f"entry {index} is committed, but the log ends at {self.log.last_index}: "
                "this replica has lost entries"
            )
        if self.role is Role.LEADER:
            committed = self.log.slice(self.commit_index + 1, index)
            self._uncommitted_bytes -= sum([len(entry.data) for entry in committed])
        self.commit_index = index
        self.committed_changed()

    def committed_changed(self) -> None:
        """React to a new commit index.  Chapter 4 overrides this method."""

    def _invariants(self, configuration: Configuration) -> list[tuple[bool, str]]:
        """Return for each invariant whether it holds, and what is wrong otherwise.

        ``configuration`` is the one in effect.  :meth:`rusd.raft.node.Node.check` calls this method.
        """
        log, leads = self.log, self.role is Role.LEADER
        campaigns = self.role is Role.CANDIDATE or self.role is Role.PRE_CANDIDATE
        unsettled = sum(len(entry.data) for entry in log.slice(self.commit_index + 1, log.last_index))
        configured = [at for at, _ in self._configurations]
        peers = self._progress
        return [
            (log.last_term <= self.term, "the log has a higher term than the replica"),
            (log.base_index <= self.commit_index <= log.last_index, "the commit index is outside the log"),
            (self.applied_index <= self.delivered_index, "applied entries that ready() has not returned"),
            (self.delivered_index <= self.commit_index, "ready() has returned uncommitted entries"),
            (self._durable_term <= self.term, "the disk has a higher term than the replica"),
            (leads == (self.leader_id == self.id), "leader_id must be its own id if it leads, and only then"),
            (leads or not peers, "it tracks its peers, but does not lead"),
            (
                not leads or set(peers) == configuration.members - {self.id},
                "it does not track exactly the other members",
            ),
            (not leads or log.last_term == self.term, "it leads, but its last entry is from an earlier term"),
            (not leads or self._uncommitted_bytes == unsettled, "the count of uncommitted bytes is wrong"),
            (
                all(peer.match <= log.last_index for peer in peers.values()),
                "a peer's match is beyond the leader's log",
            ),
            (campaigns or not self._votes, "it counts votes, but is not a candidate"),
            (leads or self._transfer_target == NOBODY, "it is transferring leadership, but does not lead"),
            (not configuration.voters & configuration.learners, "a replica is both voter and learner"),
            (configured == sorted(set(configured)), "the configurations are out of order"),
            (configured[0] <= log.base_index, "the configuration at the log's base is missing"),
            (configured[-1] <= log.last_index, "a configuration is still there, but its entry was deleted"),
            (leads or not (self._gathering or self._confirming), "reads are waiting, but it does not lead"),
            (self._read_index <= self.commit_index, "the read index is not committed"),
        ]

"""Raft in one file: elections, replication, the disk, fast repair, snapshots and reads.

The names follow figure 2 in "In Search of an Understandable Consensus Algorithm (Extended Version)"
by Diego Ongaro and John Ousterhout.  § refers to its sections.

The host calls the methods whose names begin with ``on_``, one at a time.  None of them waits for anything.
"""

import random
from typing import Any

from rusd.teaching.course import (
    ELECTION_TICKS,
    HEARTBEAT_TICKS,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Host,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
    Snapshot,
)

FOLLOWER, CANDIDATE, LEADER = "follower", "candidate", "leader"


class Raft:
    """One server.  After a crash, the host creates a new one on the same disk."""

    def __init__(self, me: int, peers: list[int], host: Host) -> None:
        self.me = me
        self.peers = peers
        self.host = host
        self.majority = (len(peers) + 1) // 2 + 1

        # Persistent state.  The log holds the entries after the snapshot.
        saved = host.load()
        self.currentTerm: int = saved.get("currentTerm", 0)
        self.votedFor: int | None = saved.get("votedFor")
        self.log: list[Entry] = saved.get("log", [])
        self.snapshot: Snapshot = saved.get("snapshot", Snapshot(0, 0, None))

        # Volatile state.
        self.role = FOLLOWER
        self.commitIndex = 0
        self.lastApplied = 0
        self.ticks_left = 0  # until the next election, or a leader's next heartbeat
        self.votes: set[int] = set()  # of a candidate

        # Volatile state of a leader.
        self.nextIndex: dict[int, int] = {}  # a guess: the next entry that each follower needs
        self.matchIndex: dict[int, int] = {}  # a fact: the last entry that each follower is known to have
        self.round = 0  # counts the reads, and travels in each AppendEntries and its reply
        self.answered: dict[int, int] = {}  # the latest round that each follower has answered
        self.reads: dict[int, int] = {}  # the pending reads, by round

        if self.base > 0:
            self.restore()
        self.reset_election_timer()

    def persist(self) -> None:
        """Sync the persistent state."""
        # Why: a vote or an acknowledgement is a promise, so the sync comes before the reply.  Otherwise a
        # server could restart without it, and vote twice in a term or lose an entry that a leader counted.
        self.host.save(
            currentTerm=self.currentTerm, votedFor=self.votedFor, log=self.log, snapshot=self.snapshot
        )

    # -- The log ---------------------------------------------------------------------------------------

    @property
    def base(self) -> int:
        """The index of the last entry that the snapshot has replaced, or 0."""
        return self.snapshot.lastIncludedIndex

    @property
    def last_index(self) -> int:
        """The index of the last entry, whether it is in the log or in the snapshot."""
        return self.base + len(self.log)

    def entry_at(self, index: int) -> Entry:
        """Return an entry after the snapshot."""
        assert index > self.base, f"entry {index} is not in the log"
        return self.log[index - self.base - 1]

    def term_at(self, index: int) -> int:
        """Return the term of the entry at ``index``, which must be between ``base`` and ``last_index``."""
        return self.snapshot.lastIncludedTerm if index == self.base else self.entry_at(index).term

    def has(self, index: int, term: int) -> bool:
        """Return whether the log agrees with a leader's entry.  Committed entries always do."""
        return index < self.base or (index <= self.last_index and self.term_at(index) == term)

    # -- Time and terms (§5.1) -------------------------------------------------------------------------

    def on_tick(self) -> None:
        """Send heartbeats or start an election, if it is time."""
        self.ticks_left -= 1
        if self.ticks_left > 0:
            return
        if self.role == LEADER:
            self.broadcast()
        else:
            self.start_election()

    def reset_election_timer(self) -> None:
        """Start a new election timeout."""
        self.ticks_left = random.randint(ELECTION_TICKS, 2 * ELECTION_TICKS)

    def on_message(self, sender: int, message: Message) -> None:
        """Apply the rules on terms, which hold for all messages, and then handle this one."""
        if message.term > self.currentTerm:
            self.enter_term(message.term)
        if message.term < self.currentTerm:
            self.refuse(sender, message)
            return
        match message:
            case RequestVote():
                self.handle_request_vote(message)
            case RequestVoteReply() if self.role == CANDIDATE:
                self.handle_vote(sender, message)
            case AppendEntries():
                self.handle_append_entries(message)
            case AppendEntriesReply() if self.role == LEADER:
                self.handle_append_reply(sender, message)
            case InstallSnapshot():
                self.handle_install_snapshot(message)
            case InstallSnapshotReply() if self.role == LEADER:
                self.record_match(sender, message.matchIndex)

    def enter_term(self, term: int) -> None:
        """Become a follower in a later term."""
        if self.role == LEADER:
            self.reset_election_timer()
        self.role = FOLLOWER
        self.currentTerm, self.votedFor = term, None
        self.persist()

    def refuse(self, sender: int, message: Message) -> None:
        """Tell the sender of an outdated request the current term.  An outdated reply is dropped."""
        match message:
            case RequestVote():
                self.host.send(sender, RequestVoteReply(self.currentTerm, voteGranted=False))
            case AppendEntries() | InstallSnapshot():
                self.host.send(sender, AppendEntriesReply(self.currentTerm, success=False))

    # -- Elections (§5.2, §5.4.1) ----------------------------------------------------------------------

    def start_election(self) -> None:
        """Become a candidate in the next term."""
        self.role = CANDIDATE
        self.currentTerm += 1
        self.votedFor = self.me
        self.persist()
        self.votes = {self.me}
        self.reset_election_timer()
        request = RequestVote(self.currentTerm, self.me, self.last_index, self.term_at(self.last_index))
        for peer in self.peers:
            self.host.send(peer, request)

    def handle_request_vote(self, request: RequestVote) -> None:
        """Decide whether a candidate gets this server's vote."""
        granted = self.votedFor in (None, request.candidateId) and self.is_up_to_date(request)
        if granted:
            self.votedFor = request.candidateId
            self.persist()
            self.reset_election_timer()
        self.host.send(request.candidateId, RequestVoteReply(self.currentTerm, granted))

    def is_up_to_date(self, request: RequestVote) -> bool:
        """Return whether the candidate's log is at least as up to date as this one."""
        last_term = self.term_at(self.last_index)
        return (request.lastLogTerm, request.lastLogIndex) >= (last_term, self.last_index)

    def handle_vote(self, voter: int, reply: RequestVoteReply) -> None:
        """Count a vote."""
        if reply.voteGranted:
            self.votes.add(voter)
        if len(self.votes) >= self.majority:
            self.become_leader()

    def become_leader(self) -> None:
        """Become the leader, and tell the other servers."""
        self.role = LEADER
        self.nextIndex = dict.fromkeys(self.peers, self.last_index + 1)
        self.matchIndex = dict.fromkeys(self.peers, 0)
        self.answered = dict.fromkeys(self.peers, 0)
        self.reads = {}
        self.broadcast()

    # -- Replication: the leader (§5.3) ----------------------------------------------------------------

    def on_command(self, command: Any) -> None:
        """Append a client's command, and send it to the followers."""
        if self.role == LEADER:
            self.append(command)
            self.broadcast()

    def append(self, command: Any) -> None:
        """Add an entry of the current term to the leader's log."""
        self.log.append(Entry(self.last_index + 1, self.currentTerm, command))
        self.persist()

    def broadcast(self) -> None:
        """Send each follower whatever it is missing, or a heartbeat if it is up to date."""
        self.ticks_left = HEARTBEAT_TICKS
        for peer in self.peers:
            self.replicate(peer)

    def replicate(self, peer: int) -> None:
        """Send a follower everything from its ``nextIndex`` on."""
        previous = self.nextIndex[peer] - 1
        if previous < self.base:
            self.host.send(peer, InstallSnapshot(self.currentTerm, self.me, self.snapshot))
            return
        request = AppendEntries(
            term=self.currentTerm,
            leaderId=self.me,
            prevLogIndex=previous,
            prevLogTerm=self.term_at(previous),
            entries=self.log[previous - self.base :],
            leaderCommit=self.commitIndex,
            round=self.round,
        )
        self.host.send(peer, request)

    def handle_append_reply(self, peer: int, reply: AppendEntriesReply) -> None:
        """Advance after a success, and back up after a rejection.  Replies may be late or duplicated."""
        if reply.success:
            self.record_match(peer, reply.matchIndex)
        elif self.matchIndex[peer] < reply.conflictIndex < self.nextIndex[peer]:
            self.nextIndex[peer] = reply.conflictIndex
            self.replicate(peer)
        self.answered[peer] = max(self.answered[peer], reply.round)
        self.answer_reads()

    def record_match(self, peer: int, index: int) -> None:
        """Record that a follower's log matches up to ``index``, and commit what that allows (§5.4.2)."""
        self.matchIndex[peer] = max(self.matchIndex[peer], index)
        self.nextIndex[peer] = self.matchIndex[peer] + 1
        stored = self.reached_by_majority(self.last_index, self.matchIndex)
        # Why: an entry of an earlier term is not safe even on a majority, because a server whose last entry
        # has a higher term can still win and overwrite it (figure 8).  Once a majority has an entry of the
        # current term, only servers with that entry can win, so it is safe with all entries before it.
        if stored > self.commitIndex and self.term_at(stored) == self.currentTerm:
            self.commit(stored)

    def reached_by_majority(self, own: int, others: dict[int, int]) -> int:
        """Return the highest number that a majority of the servers has reached."""
        return sorted([own, *others.values()], reverse=True)[self.majority - 1]

    def commit(self, index: int) -> None:
        """Raise ``commitIndex``, and apply the entries up to it."""
        self.commitIndex = max(self.commitIndex, index)
        while self.lastApplied < self.commitIndex:
            self.lastApplied += 1
            self.host.apply(self.entry_at(self.lastApplied))

    # -- Replication: the follower (§5.3) --------------------------------------------------------------

    def follow(self) -> None:
        """Accept that the current term has a leader, and that it is alive."""
        self.role = FOLLOWER
        self.reset_election_timer()

    def handle_append_entries(self, request: AppendEntries) -> None:
        """Store the leader's entries if the request passes the consistency check."""
        self.follow()
        if self.has(request.prevLogIndex, request.prevLogTerm):
            self.store(request.entries)
            match = request.prevLogIndex + len(request.entries)
            # Why: this request proves that the logs agree only up to `match`.  Later entries may come from a
            # deposed leader, and differ from those that leaderCommit refers to.
            self.commit(min(request.leaderCommit, match))
            reply = AppendEntriesReply(self.currentTerm, True, matchIndex=match, round=request.round)
        else:
            retry = self.where_to_retry(request.prevLogIndex)
            reply = AppendEntriesReply(self.currentTerm, False, conflictIndex=retry, round=request.round)
        self.host.send(request.leaderId, reply)

    def store(self, entries: list[Entry]) -> None:
        """Put a leader's entries into the log."""
        # Why: entries are deleted only from the first conflict on, because this request may be an old one
        # that arrives late.  Cutting the log at its end would lose entries that were acknowledged since.
        new = [entry for entry in entries if not self.has(entry.index, entry.term)]
        if new:
            self.log[new[0].index - self.base - 1 :] = new
            self.persist()

    def where_to_retry(self, index: int) -> int:
        """Return the ``nextIndex`` that the leader should try, now that the logs differ at ``index``."""
        if index > self.last_index:
            return self.last_index + 1
        return next(entry.index for entry in self.log if entry.term == self.term_at(index))

    # -- Snapshots (§7) --------------------------------------------------------------------------------

    def on_snapshot(self, snapshot: Snapshot) -> None:
        """Replace the beginning of the log by a snapshot."""
        if self.has(snapshot.lastIncludedIndex, snapshot.lastIncludedTerm):
            self.log = self.log[snapshot.lastIncludedIndex - self.base :]
        else:
            self.log = []
        self.snapshot = snapshot
        self.persist()

    def handle_install_snapshot(self, request: InstallSnapshot) -> None:
        """Install the leader's snapshot."""
        self.follow()
        index = request.snapshot.lastIncludedIndex
        if index > self.commitIndex:
            self.on_snapshot(request.snapshot)
            self.restore()
        self.host.send(request.leaderId, InstallSnapshotReply(self.currentTerm, matchIndex=index))

    def restore(self) -> None:
        """Restore the state machine from the snapshot."""
        self.host.restore(self.snapshot)
        self.commitIndex = self.lastApplied = self.base

    # -- Reads (§8) ------------------------------------------------------------------------------------

    def on_read(self, read: int) -> None:
        """Start a round of heartbeats, which shows whether this server is still the leader."""
        if self.role != LEADER:
            return
        # Why: a new leader's commitIndex may lag until it commits an entry of its own term, so a read could
        # miss a committed write.  §8 appends a blank entry (a no-op) right after the election.  Here it can
        # wait for the first read, because a client's command is such an entry too.
        if self.term_at(self.last_index) != self.currentTerm:
            self.append(None)
        self.round += 1
        self.reads[self.round] = read
        self.broadcast()

    def answer_reads(self) -> None:
        """Answer the reads that are now safe to answer."""
        if self.term_at(self.commitIndex) != self.currentTerm:
            return
        confirmed = self.reached_by_majority(self.round, self.answered)
        for number in [each for each in self.reads if each <= confirmed]:
            self.host.answer(self.reads.pop(number))

//! Raft in one file: elections, replication, the disk, fast repair, snapshots and reads.
//!
//! The names follow figure 2 of "In Search of an Understandable Consensus Algorithm (Extended Version)"
//! by Diego Ongaro and John Ousterhout.  § refers to its sections.
//!
//! The host calls the methods whose names start with `on_`, one at a time.  None of them blocks.

use crate::*;
use std::collections::{BTreeMap, BTreeSet};

type ByPeer = BTreeMap<usize, usize>;

/// One server.  After a crash, the host creates a new one on the same disk.
pub struct Raft {
    me: usize,
    peers: Vec<usize>,
    host: Host,
    majority: usize,

    // Persistent state.  The log holds the entries after the snapshot.
    state: Persistent,

    // Volatile state.
    role: Role,
    commit_index: usize,
    last_applied: usize,
    ticks_left: usize,      // until the next election, or a leader's next heartbeat
    votes: BTreeSet<usize>, // the votes that a candidate has received

    // Volatile state on leaders.
    next_index: ByPeer,         // a guess: the next entry that each follower needs
    match_index: ByPeer,        // a fact: the last entry that each follower is known to have
    round: usize,               // counts the reads, and is sent in each AppendEntries and its reply
    answered: ByPeer,           // the latest round that each follower has replied to
    reads: Vec<(usize, usize)>, // the pending reads, as (round, read) pairs
}

impl Raft {
    /// Starts a server from its disk.
    pub fn new(me: usize, peers: Vec<usize>, host: Host) -> Raft {
        let mut raft = Raft {
            me,
            majority: (peers.len() + 1) / 2 + 1,
            peers,
            state: host.load(),
            host,
            role: Role::Follower,
            commit_index: 0,
            last_applied: 0,
            ticks_left: 0,
            votes: BTreeSet::new(),
            next_index: ByPeer::new(),
            match_index: ByPeer::new(),
            round: 0,
            answered: ByPeer::new(),
            reads: Vec::new(),
        };
        if raft.base() > 0 {
            raft.restore();
        }
        raft.reset_election_timer();
        raft
    }

    /// Returns the state that the diagrams show.
    pub fn view(&self) -> View<'_> {
        let Raft { state, next_index, match_index, .. } = self;
        View { role: self.role, state, commit_index: self.commit_index, next_index, match_index }
    }

    /// Syncs the persistent state.  Call it before sending a message that depends on that state.
    fn persist(&self) {
        self.host.save(&self.state);
    }

    // -- The log ----------------------------------------------------------------------------------------

    /// The index of the last entry covered by the snapshot, or 0.
    fn base(&self) -> usize {
        self.state.snapshot.last_included_index
    }

    /// The index of the last entry, whether it is in the log or in the snapshot.
    fn last_index(&self) -> usize {
        self.base() + self.state.log.len()
    }

    /// Returns an entry after the snapshot.
    fn entry_at(&self, index: usize) -> &Entry {
        &self.state.log[index - self.base() - 1]
    }

    /// Returns the term at `index`, which must be between `base` and `last_index`.
    fn term_at(&self, index: usize) -> usize {
        if index == self.base() {
            self.state.snapshot.last_included_term
        } else {
            self.entry_at(index).term
        }
    }

    /// Returns whether the log matches a leader's entry.  Committed entries always do.
    fn has(&self, index: usize, term: usize) -> bool {
        index < self.base() || (index <= self.last_index() && self.term_at(index) == term)
    }

    // -- Time and terms (§5.1) --------------------------------------------------------------------------

    /// Sends heartbeats or starts an election when the timer expires.
    pub fn on_tick(&mut self) {
        self.ticks_left -= 1;
        match (self.ticks_left, self.role) {
            (0, Role::Leader) => self.broadcast(),
            (0, _) => self.start_election(),
            _ => {}
        }
    }

    fn reset_election_timer(&mut self) {
        self.ticks_left = self.host.random(ELECTION_TICKS, 2 * ELECTION_TICKS);
    }

    /// Applies the rules for terms, which are the same for all messages, and then dispatches by type.
    pub fn on_message(&mut self, sender: usize, message: Message) {
        if message.term() > self.state.current_term {
            self.enter_term(message.term());
        }
        if message.term() < self.state.current_term {
            return self.refuse(sender, message);
        }
        match (message, self.role) {
            (Message::RequestVote(request), _) => self.handle_request_vote(request),
            (Message::RequestVoteReply(reply), Role::Candidate) => self.handle_vote(sender, reply),
            (Message::AppendEntries(request), _) => self.handle_append_entries(request),
            (Message::AppendEntriesReply(reply), Role::Leader) => self.handle_append_reply(sender, reply),
            (Message::InstallSnapshot(request), _) => self.handle_install_snapshot(request),
            (Message::InstallSnapshotReply(reply), Role::Leader) => self.record_match(sender, reply.match_index),
            _ => {}
        }
    }

    /// Becomes a follower in a later term.
    fn enter_term(&mut self, term: usize) {
        if self.role == Role::Leader {
            self.reset_election_timer();
        }
        self.role = Role::Follower;
        self.state.current_term = term;
        self.state.voted_for = None;
        self.persist();
    }

    /// Tells the sender of a stale request the current term.  A stale reply is dropped.
    fn refuse(&self, sender: usize, message: Message) {
        let term = self.state.current_term;
        match message {
            Message::RequestVote(_) => self.host.send(sender, RequestVoteReply { term, ..Default::default() }),
            Message::AppendEntries(_) | Message::InstallSnapshot(_) => {
                self.host.send(sender, AppendEntriesReply { term, ..Default::default() })
            }
            _ => {}
        }
    }

    // -- Elections (§5.2, §5.4.1) -----------------------------------------------------------------------

    fn start_election(&mut self) {
        self.role = Role::Candidate;
        self.state.current_term += 1;
        self.state.voted_for = Some(self.me);
        self.persist();
        self.votes = BTreeSet::from([self.me]);
        self.reset_election_timer();
        let request = RequestVote {
            term: self.state.current_term,
            candidate_id: self.me,
            last_log_index: self.last_index(),
            last_log_term: self.term_at(self.last_index()),
            extra: None,
        };
        for &peer in &self.peers {
            self.host.send(peer, request.clone());
        }
    }

    fn handle_request_vote(&mut self, request: RequestVote) {
        let candidate = request.candidate_id;
        let own_log = (self.term_at(self.last_index()), self.last_index());
        let is_up_to_date = (request.last_log_term, request.last_log_index) >= own_log;
        let vote_granted = self.state.voted_for.unwrap_or(candidate) == candidate && is_up_to_date;
        if vote_granted {
            self.state.voted_for = Some(candidate);
            self.persist();
            self.reset_election_timer();
        }
        self.host.send(candidate, RequestVoteReply { term: request.term, vote_granted, extra: None });
    }

    fn handle_vote(&mut self, voter: usize, reply: RequestVoteReply) {
        if reply.vote_granted {
            self.votes.insert(voter);
        }
        if self.votes.len() >= self.majority {
            self.become_leader();
        }
    }

    fn become_leader(&mut self) {
        self.role = Role::Leader;
        for &peer in &self.peers {
            self.next_index.insert(peer, self.last_index() + 1);
            self.match_index.insert(peer, 0);
            self.answered.insert(peer, 0);
        }
        self.reads.clear();
        self.broadcast();
    }

    // -- Replication: the leader (§5.3) -----------------------------------------------------------------

    /// Appends a client's command, and sends it to the followers.
    pub fn on_command(&mut self, command: String) {
        if self.role == Role::Leader {
            self.append(Some(command));
            self.broadcast();
        }
    }

    fn append(&mut self, command: Option<String>) {
        let entry = Entry { index: self.last_index() + 1, term: self.state.current_term, command };
        self.state.log.push(entry);
        self.persist();
    }

    /// Sends each follower whatever it is missing, or a heartbeat if it is up to date.
    fn broadcast(&mut self) {
        self.ticks_left = HEARTBEAT_TICKS;
        for &peer in &self.peers {
            self.replicate(peer);
        }
    }

    /// Sends a follower all entries starting at its `next_index`, or the snapshot if they were compacted.
    fn replicate(&self, peer: usize) {
        let (term, leader_id) = (self.state.current_term, self.me);
        let previous = self.next_index[&peer] - 1;
        if previous < self.base() {
            let snapshot = self.state.snapshot.clone();
            return self.host.send(peer, InstallSnapshot { term, leader_id, snapshot, extra: None });
        }
        let request = AppendEntries {
            term,
            leader_id,
            prev_log_index: previous,
            prev_log_term: self.term_at(previous),
            entries: self.state.log[previous - self.base()..].to_vec(),
            leader_commit: self.commit_index,
            round: self.round,
            extra: None,
        };
        self.host.send(peer, request);
    }

    /// Advances after a success, and backs up after a rejection.  Replies may be late or duplicated.
    fn handle_append_reply(&mut self, peer: usize, reply: AppendEntriesReply) {
        if reply.success {
            self.record_match(peer, reply.match_index);
        } else if self.match_index[&peer] < reply.conflict_index && reply.conflict_index < self.next_index[&peer] {
            self.next_index.insert(peer, reply.conflict_index);
            self.replicate(peer);
        }
        self.answered.insert(peer, self.answered[&peer].max(reply.round));
        self.answer_reads();
    }

    /// Records that a follower's log matches up to `index`, and commits what it can (§5.4.2).
    fn record_match(&mut self, peer: usize, index: usize) {
        let matching = self.match_index[&peer].max(index);
        self.match_index.insert(peer, matching);
        self.next_index.insert(peer, matching + 1);
        let stored = self.reached_by_majority(self.last_index(), &self.match_index);
        if stored > self.commit_index && self.term_at(stored) == self.state.current_term {
            self.commit(stored);
        }
    }

    /// Returns the highest number that a majority of the servers has reached.
    fn reached_by_majority(&self, own: usize, others: &ByPeer) -> usize {
        let mut numbers: Vec<usize> = others.values().copied().chain([own]).collect();
        numbers.sort();
        numbers[numbers.len() - self.majority]
    }

    /// Advances `commit_index`, and applies the entries up to it.
    fn commit(&mut self, index: usize) {
        self.commit_index = self.commit_index.max(index);
        while self.last_applied < self.commit_index {
            self.last_applied += 1;
            self.host.apply(self.entry_at(self.last_applied));
        }
    }

    // -- Replication: the follower (§5.3) ---------------------------------------------------------------

    /// Accepts that the current term has a leader, and that it is alive.
    fn follow(&mut self) {
        self.role = Role::Follower;
        self.reset_election_timer();
    }

    /// Stores the leader's entries if they pass the consistency check.
    fn handle_append_entries(&mut self, request: AppendEntries) {
        self.follow();
        let mut reply = AppendEntriesReply { term: request.term, round: request.round, ..Default::default() };
        if self.has(request.prev_log_index, request.prev_log_term) {
            self.store(&request.entries);
            reply.success = true;
            reply.match_index = request.prev_log_index + request.entries.len();
            self.commit(request.leader_commit.min(reply.match_index));
        } else {
            reply.conflict_index = self.where_to_retry(request.prev_log_index);
        }
        self.host.send(request.leader_id, reply);
    }

    /// Adds a leader's entries to the log, replacing any that conflict.
    fn store(&mut self, entries: &[Entry]) {
        if let Some(new) = entries.iter().position(|entry| !self.has(entry.index, entry.term)) {
            self.state.log.truncate(entries[new].index - self.base() - 1);
            self.state.log.extend_from_slice(&entries[new..]);
            self.persist();
        }
    }

    /// Returns the `next_index` that the leader should try, given that the logs differ at `index`.
    fn where_to_retry(&self, index: usize) -> usize {
        if index > self.last_index() {
            return self.last_index() + 1;
        }
        let term = self.term_at(index);
        self.state.log.iter().find(|entry| entry.term == term).map_or(index, |entry| entry.index)
    }

    // -- Snapshots (§7) ---------------------------------------------------------------------------------

    /// Replaces the start of the log with a snapshot.
    pub fn on_snapshot(&mut self, snapshot: Snapshot) {
        if self.has(snapshot.last_included_index, snapshot.last_included_term) {
            let replaced = snapshot.last_included_index - self.base();
            self.state.log.drain(..replaced);
        } else {
            self.state.log.clear();
        }
        self.state.snapshot = snapshot;
        self.persist();
    }

    fn handle_install_snapshot(&mut self, request: InstallSnapshot) {
        self.follow();
        let match_index = request.snapshot.last_included_index;
        if match_index > self.commit_index {
            self.on_snapshot(request.snapshot);
            self.restore();
        }
        self.host.send(request.leader_id, InstallSnapshotReply { term: request.term, match_index, extra: None });
    }

    /// Loads the snapshot into the state machine.
    fn restore(&mut self) {
        self.host.restore(&self.state.snapshot);
        self.commit_index = self.base();
        self.last_applied = self.base();
    }

    // -- Reads (§8) -------------------------------------------------------------------------------------

    /// Starts a round of heartbeats, to confirm that this server is still the leader.
    pub fn on_read(&mut self, read: usize) {
        if self.role != Role::Leader {
            return;
        }
        if self.term_at(self.last_index()) != self.state.current_term {
            self.append(None); // a no-op: committing it tells a new leader what is committed
        }
        self.round += 1;
        self.reads.push((self.round, read));
        self.broadcast();
    }

    /// Answers the reads that are now safe.
    fn answer_reads(&mut self) {
        if self.term_at(self.commit_index) != self.state.current_term {
            return;
        }
        let confirmed = self.reached_by_majority(self.round, &self.answered);
        let safe = self.reads.partition_point(|&(round, _)| round <= confirmed);
        for (_, read) in self.reads.drain(..safe) {
            self.host.answer(read);
        }
    }
}

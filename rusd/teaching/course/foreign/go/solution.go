// Raft in one file: elections, replication, the disk, fast repair, snapshots and reads.
//
// The names follow figure 2 of "In Search of an Understandable Consensus Algorithm (Extended Version)"
// by Diego Ongaro and John Ousterhout.  § refers to its sections.
//
// The host calls the methods whose names start with On, one at a time.  None of them blocks.

package main

import "slices"

const follower, candidate, leader = "follower", "candidate", "leader"

// Persistent is the state that survives a crash.  The log holds the entries after the snapshot.
type Persistent struct {
	CurrentTerm int
	VotedFor    int // or 0
	Log         []Entry
	Snapshot    Snapshot
}

type waitingRead struct{ round, read int }

// Raft is one server.  After a crash, the host creates a new one on the same disk.
type Raft struct {
	me       int
	peers    []int
	host     *Host
	majority int

	Persistent

	// Volatile state.
	Role        string
	CommitIndex int
	LastApplied int
	ticksLeft   int          // until the next election, or a leader's next heartbeat
	votes       map[int]bool // the votes that a candidate has received

	// Volatile state on leaders.
	NextIndex  map[int]int // a guess: the next entry that each follower needs
	MatchIndex map[int]int // a fact: the last entry that each follower is known to have
	round      int         // counts the reads, and is sent in each AppendEntries and its reply
	answered   map[int]int // the latest round that each follower has replied to
	reads      []waitingRead
}

// NewRaft starts a server from its disk.
func NewRaft(me int, peers []int, host *Host) *Raft {
	r := &Raft{me: me, peers: peers, host: host, majority: (len(peers)+1)/2 + 1, Role: follower}
	host.Load(&r.Persistent)
	if r.base() > 0 {
		r.restore()
	}
	r.resetElectionTimer()
	return r
}

// persist syncs the persistent state.  Call it before sending a message that depends on that state.
func (r *Raft) persist() { r.host.Save(r.Persistent) }

// -- The log --------------------------------------------------------------------------------------------

// base returns the index of the last entry covered by the snapshot, or 0.
func (r *Raft) base() int { return r.Snapshot.LastIncludedIndex }

// lastIndex returns the index of the last entry, whether it is in the log or in the snapshot.
func (r *Raft) lastIndex() int { return r.base() + len(r.Log) }

// entryAt returns an entry after the snapshot.
func (r *Raft) entryAt(index int) Entry { return r.Log[index-r.base()-1] }

// termAt returns the term at index, which must be between base and lastIndex.
func (r *Raft) termAt(index int) int {
	if index == r.base() {
		return r.Snapshot.LastIncludedTerm
	}
	return r.entryAt(index).Term
}

// has reports whether the log matches a leader's entry.  Committed entries always do.
func (r *Raft) has(index, term int) bool {
	return index < r.base() || (index <= r.lastIndex() && r.termAt(index) == term)
}

// -- Time and terms (§5.1) ------------------------------------------------------------------------------

// OnTick sends heartbeats or starts an election when the timer expires.
func (r *Raft) OnTick() {
	r.ticksLeft--
	if r.ticksLeft > 0 {
		return
	}
	if r.Role == leader {
		r.broadcast()
	} else {
		r.startElection()
	}
}

func (r *Raft) resetElectionTimer() {
	r.ticksLeft = ElectionTicks + r.host.Random.Intn(ElectionTicks+1)
}

// OnMessage applies the rules for terms, which are the same for all messages, and then dispatches by type.
func (r *Raft) OnMessage(sender int, message Message) {
	if message.GetTerm() > r.CurrentTerm {
		r.enterTerm(message.GetTerm())
	}
	if message.GetTerm() < r.CurrentTerm {
		r.refuse(sender, message)
		return
	}
	switch message := message.(type) {
	case RequestVote:
		r.handleRequestVote(message)
	case RequestVoteReply:
		if r.Role == candidate {
			r.handleVote(sender, message)
		}
	case AppendEntries:
		r.handleAppendEntries(message)
	case AppendEntriesReply:
		if r.Role == leader {
			r.handleAppendReply(sender, message)
		}
	case InstallSnapshot:
		r.handleInstallSnapshot(message)
	case InstallSnapshotReply:
		if r.Role == leader {
			r.recordMatch(sender, message.MatchIndex)
		}
	}
}

// enterTerm makes the server a follower in a later term.
func (r *Raft) enterTerm(term int) {
	if r.Role == leader {
		r.resetElectionTimer()
	}
	r.Role, r.CurrentTerm, r.VotedFor = follower, term, 0
	r.persist()
}

// refuse tells the sender of a stale request the current term.  A stale reply is dropped.
func (r *Raft) refuse(sender int, message Message) {
	switch message.(type) {
	case RequestVote:
		r.host.Send(sender, RequestVoteReply{Term: r.CurrentTerm})
	case AppendEntries, InstallSnapshot:
		r.host.Send(sender, AppendEntriesReply{Term: r.CurrentTerm})
	}
}

// -- Elections (§5.2, §5.4.1) ---------------------------------------------------------------------------

func (r *Raft) startElection() {
	r.Role, r.CurrentTerm, r.VotedFor = candidate, r.CurrentTerm+1, r.me
	r.persist()
	r.votes = map[int]bool{r.me: true}
	r.resetElectionTimer()
	last := r.lastIndex()
	request := RequestVote{Term: r.CurrentTerm, CandidateID: r.me, LastLogIndex: last, LastLogTerm: r.termAt(last)}
	for _, peer := range r.peers {
		r.host.Send(peer, request)
	}
}

func (r *Raft) handleRequestVote(request RequestVote) {
	granted := (r.VotedFor == 0 || r.VotedFor == request.CandidateID) && r.isUpToDate(request)
	if granted {
		r.VotedFor = request.CandidateID
		r.persist()
		r.resetElectionTimer()
	}
	r.host.Send(request.CandidateID, RequestVoteReply{Term: r.CurrentTerm, VoteGranted: granted})
}

// isUpToDate reports whether the candidate's log is at least as up to date as this one.
func (r *Raft) isUpToDate(request RequestVote) bool {
	if lastTerm := r.termAt(r.lastIndex()); request.LastLogTerm != lastTerm {
		return request.LastLogTerm > lastTerm
	}
	return request.LastLogIndex >= r.lastIndex()
}

func (r *Raft) handleVote(voter int, reply RequestVoteReply) {
	if reply.VoteGranted {
		r.votes[voter] = true
	}
	if len(r.votes) >= r.majority {
		r.becomeLeader()
	}
}

func (r *Raft) becomeLeader() {
	r.Role = leader
	r.NextIndex, r.MatchIndex, r.answered, r.reads = map[int]int{}, map[int]int{}, map[int]int{}, nil
	for _, peer := range r.peers {
		r.NextIndex[peer], r.MatchIndex[peer] = r.lastIndex()+1, 0
	}
	r.broadcast()
}

// -- Replication: the leader (§5.3) ---------------------------------------------------------------------

// OnCommand appends a client's command, and sends it to the followers.
func (r *Raft) OnCommand(command string) {
	if r.Role == leader {
		r.appendEntry(command)
		r.broadcast()
	}
}

func (r *Raft) appendEntry(command string) {
	r.Log = append(r.Log, Entry{Index: r.lastIndex() + 1, Term: r.CurrentTerm, Command: command})
	r.persist()
}

// broadcast sends each follower whatever it is missing, or a heartbeat if it is up to date.
func (r *Raft) broadcast() {
	r.ticksLeft = HeartbeatTicks
	for _, peer := range r.peers {
		r.replicate(peer)
	}
}

// replicate sends a follower all entries starting at its NextIndex, or the snapshot if they were compacted.
func (r *Raft) replicate(peer int) {
	previous := r.NextIndex[peer] - 1
	if previous < r.base() {
		r.host.Send(peer, InstallSnapshot{Term: r.CurrentTerm, LeaderID: r.me, Snapshot: r.Snapshot})
		return
	}
	r.host.Send(peer, AppendEntries{
		Term:         r.CurrentTerm,
		LeaderID:     r.me,
		PrevLogIndex: previous,
		PrevLogTerm:  r.termAt(previous),
		Entries:      r.Log[previous-r.base():],
		LeaderCommit: r.CommitIndex,
		Round:        r.round,
	})
}

// handleAppendReply advances after a success, and backs up after a rejection.  Replies may be late or duplicated.
func (r *Raft) handleAppendReply(peer int, reply AppendEntriesReply) {
	if reply.Success {
		r.recordMatch(peer, reply.MatchIndex)
	} else if r.MatchIndex[peer] < reply.ConflictIndex && reply.ConflictIndex < r.NextIndex[peer] {
		r.NextIndex[peer] = reply.ConflictIndex
		r.replicate(peer)
	}
	if reply.Round > r.answered[peer] {
		r.answered[peer] = reply.Round
	}
	r.answerReads()
}

// recordMatch records that a follower's log matches up to index, and commits what it can (§5.4.2).
func (r *Raft) recordMatch(peer, index int) {
	if index > r.MatchIndex[peer] {
		r.MatchIndex[peer] = index
	}
	r.NextIndex[peer] = r.MatchIndex[peer] + 1
	stored := r.reachedByMajority(r.lastIndex(), r.MatchIndex)
	if stored > r.CommitIndex && r.termAt(stored) == r.CurrentTerm {
		r.commit(stored)
	}
}

// reachedByMajority returns the highest number that a majority of the servers has reached.
func (r *Raft) reachedByMajority(own int, others map[int]int) int {
	numbers := []int{own}
	for _, peer := range r.peers {
		numbers = append(numbers, others[peer])
	}
	slices.Sort(numbers)
	return numbers[len(numbers)-r.majority]
}

// commit advances CommitIndex, and applies the entries up to it.
func (r *Raft) commit(index int) {
	r.CommitIndex = max(r.CommitIndex, index)
	for r.LastApplied < r.CommitIndex {
		r.LastApplied++
		r.host.Apply(r.entryAt(r.LastApplied))
	}
}

// -- Replication: the follower (§5.3) -------------------------------------------------------------------

// follow accepts that the current term has a leader, and that it is alive.
func (r *Raft) follow() {
	r.Role = follower
	r.resetElectionTimer()
}

// handleAppendEntries stores the leader's entries if they pass the consistency check.
func (r *Raft) handleAppendEntries(request AppendEntries) {
	r.follow()
	reply := AppendEntriesReply{Term: r.CurrentTerm, Round: request.Round}
	if r.has(request.PrevLogIndex, request.PrevLogTerm) {
		r.store(request.Entries)
		reply.Success, reply.MatchIndex = true, request.PrevLogIndex+len(request.Entries)
		r.commit(min(request.LeaderCommit, reply.MatchIndex))
	} else {
		reply.ConflictIndex = r.whereToRetry(request.PrevLogIndex)
	}
	r.host.Send(request.LeaderID, reply)
}

// store adds a leader's entries to the log, replacing any that conflict.
func (r *Raft) store(entries []Entry) {
	for at, entry := range entries {
		if !r.has(entry.Index, entry.Term) {
			r.Log = append(r.Log[:entry.Index-r.base()-1], entries[at:]...)
			r.persist()
			return
		}
	}
}

// whereToRetry returns the NextIndex that the leader should try, given that the logs differ at index.
func (r *Raft) whereToRetry(index int) int {
	if index > r.lastIndex() {
		return r.lastIndex() + 1
	}
	for index-1 > r.base() && r.termAt(index-1) == r.termAt(index) {
		index--
	}
	return index
}

// -- Snapshots (§7) -------------------------------------------------------------------------------------

// OnSnapshot replaces the start of the log with a snapshot.
func (r *Raft) OnSnapshot(snapshot Snapshot) {
	if r.has(snapshot.LastIncludedIndex, snapshot.LastIncludedTerm) {
		r.Log = r.Log[snapshot.LastIncludedIndex-r.base():]
	} else {
		r.Log = nil
	}
	r.Snapshot = snapshot
	r.persist()
}

func (r *Raft) handleInstallSnapshot(request InstallSnapshot) {
	r.follow()
	index := request.Snapshot.LastIncludedIndex
	if index > r.CommitIndex {
		r.OnSnapshot(request.Snapshot)
		r.restore()
	}
	r.host.Send(request.LeaderID, InstallSnapshotReply{Term: r.CurrentTerm, MatchIndex: index})
}

// restore loads the snapshot into the state machine.
func (r *Raft) restore() {
	r.host.Restore(r.Snapshot)
	r.CommitIndex, r.LastApplied = r.base(), r.base()
}

// -- Reads (§8) -----------------------------------------------------------------------------------------

// OnRead starts a round of heartbeats, to confirm that this server is still the leader.
func (r *Raft) OnRead(read int) {
	if r.Role != leader {
		return
	}
	if r.termAt(r.lastIndex()) != r.CurrentTerm {
		r.appendEntry("") // a no-op: committing it tells a new leader what is committed
	}
	r.round++
	r.reads = append(r.reads, waitingRead{r.round, read})
	r.broadcast()
}

// answerReads answers the reads that are now safe.
func (r *Raft) answerReads() {
	if r.termAt(r.CommitIndex) != r.CurrentTerm {
		return
	}
	confirmed := r.reachedByMajority(r.round, r.answered)
	for len(r.reads) > 0 && r.reads[0].round <= confirmed {
		r.host.Answer(r.reads[0].read)
		r.reads = r.reads[1:]
	}
}

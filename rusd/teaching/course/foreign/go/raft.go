// My Raft.  README.md describes the course, course.go has the interface, and each stage has a page.

package main

// Persistent is the persistent state from figure 2.  From stage 3 on, write it with host.Save(r.Persistent),
// and read it with host.Load(&r.Persistent).
type Persistent struct {
	CurrentTerm int
	VotedFor    int     // or 0
	Log         []Entry // empty at first; the first entry has index 1
	Snapshot    Snapshot
}

// Raft is one server.  After a crash, the host creates a new one on the same disk.
type Raft struct {
	me    int   // this server's number, starting at 1
	peers []int // the other servers' numbers
	host  *Host // Send, Save, Load, Apply, Restore, Answer, Random

	// The state from figure 2.  Keep these names, so that the diagrams can show it.
	Persistent
	Role        string // "follower", "candidate" or "leader"
	CommitIndex int
	LastApplied int
	NextIndex   map[int]int // keyed by peer
	MatchIndex  map[int]int // keyed by peer
}

// NewRaft is called each time the server starts.
func NewRaft(me int, peers []int, host *Host) *Raft {
	return &Raft{me: me, peers: peers, host: host, Role: "follower"}
}

// OnTick is called on every tick of this server's clock.
func (r *Raft) OnTick() {
	// Stage 1: start an election or send heartbeats when the timer expires.
}

// OnMessage is called when a message arrives from the server sender.
func (r *Raft) OnMessage(sender int, message Message) {
	// Stage 1: first the rules for terms, which apply to all messages.  See message.GetTerm().
	switch message := message.(type) {
	case RequestVote:
		_ = message // stage 1
	case RequestVoteReply: // stage 1
	case AppendEntries: // stages 1 and 2
	case AppendEntriesReply: // stage 2
	case InstallSnapshot: // stage 6
	case InstallSnapshotReply: // stage 6
	}
}

// OnCommand is called when a client submits command.
func (r *Raft) OnCommand(command string) {
	// Stage 2
}

// OnSnapshot is called when the state machine takes a snapshot of the entries up to LastIncludedIndex.
func (r *Raft) OnSnapshot(snapshot Snapshot) {
	// Stage 6
}

// OnRead is called when a client requests a read.  Call r.host.Answer(read) as soon as that is safe.
func (r *Raft) OnRead(read int) {
	// Stage 7
}

// OnAdd is called when an operator wants to add a server to the cluster.
func (r *Raft) OnAdd(server int) {
	// Stage 8
}

// OnRemove is called when an operator wants to remove a server from the cluster.
func (r *Raft) OnRemove(server int) {
	// Stage 8
}

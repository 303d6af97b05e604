// My Raft.  README.md describes the course, course.go has the interface, and each stage has a page.

package main

// Persistent is the persistent state of figure 2.  From stage 3 on, write it with host.Save(r.Persistent),
// and read it with host.Load(&r.Persistent).
type Persistent struct {
	CurrentTerm int
	VotedFor    int     // or 0
	Log         []Entry // empty at first; the first entry gets the index 1
	Snapshot    Snapshot
}

// Raft is one server.  After a crash, the host creates a new one on the same disk.
type Raft struct {
	me    int   // a number from 1
	peers []int // the numbers of the other servers
	host  *Host // Send, Save, Load, Apply, Restore, Answer, Random

	// The state of figure 2.  Keep these names, and the pictures will show it.
	Persistent
	Role        string // "follower", "candidate" or "leader"
	CommitIndex int
	LastApplied int
	NextIndex   map[int]int // by peer
	MatchIndex  map[int]int // by peer
}

// NewRaft is called at each start.
func NewRaft(me int, peers []int, host *Host) *Raft {
	return &Raft{me: me, peers: peers, host: host, Role: "follower"}
}

// OnTick is called when one tick of time has passed.
func (r *Raft) OnTick() {
	// Stage 1: start an election, or send heartbeats, when it is time.
}

// OnMessage is called when a message of the server sender has arrived.
func (r *Raft) OnMessage(sender int, message Message) {
	// Stage 1: first the rules on terms, which hold for all messages.  See message.GetTerm().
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

// OnCommand is called when a client wants command in the log.
func (r *Raft) OnCommand(command string) {
	// Stage 2
}

// OnSnapshot is called when the state machine has put the entries up to LastIncludedIndex into a snapshot.
func (r *Raft) OnSnapshot(snapshot Snapshot) {
	// Stage 6
}

// OnRead is called when a client wants to read.  Call r.host.Answer(read) as soon as that is safe.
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

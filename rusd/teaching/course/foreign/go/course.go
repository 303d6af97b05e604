// The course's interface: the entries, the messages and the host.  Your code goes in raft.go.
//
// The second half of this file implements the protocol in protocol.md.  You don't need to read it.

package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"reflect"
	"regexp"
	"runtime"
	"runtime/debug"
	protocolSort "sort" // renamed, so that your files can define a function called sort
	"strings"
	"syscall"
	"unsafe"
)

const (
	// A leader sends each follower a message at least this often.
	HeartbeatTicks = 3
	// An election timeout is a random number of ticks between this value and twice this value.
	ElectionTicks = 10
)

// Entry is a log entry.  Indexes start at 1.  In a no-op, Command is "".
type Entry struct {
	Index   int    `json:"index"`
	Term    int    `json:"term"`
	Command string `json:"command,omitempty"`
}

// Snapshot is the state machine's contents as of LastIncludedIndex.  Only the host can interpret Data.
type Snapshot struct {
	LastIncludedIndex int    `json:"lastIncludedIndex"`
	LastIncludedTerm  int    `json:"lastIncludedTerm"`
	Data              string `json:"data"`
}

// ConfigurationOf returns the command that sets the membership to members, such as "{1,2,4}" (stage 8).
func ConfigurationOf(members []int) string {
	return "{" + strings.Trim(toJSON(protocolSet(members)), "[]") + "}"
}

// MembersOf returns the sorted members in a command or in a snapshot's Data.  It returns nil if the text has no
// configuration (stage 8).
func MembersOf(text string) []int {
	found := protocolConfiguration.FindStringSubmatch(text)
	if found == nil {
		return nil
	}
	members := make([]int, strings.Count(found[1], ",")+1)
	for at, number := range strings.Split(found[1], ",") {
		fmt.Sscanf(number, "%d", &members[at])
	}
	return protocolSet(members)
}

// Message is one of the six structs below, whose Extra field is free for your own use.  You can also send
// your own structs.  Only their exported fields are sent, and no field may be named Type.
type Message interface {
	GetTerm() int
}

type RequestVote struct {
	Term         int `json:"term"`
	CandidateID  int `json:"candidateId"`
	LastLogIndex int `json:"lastLogIndex"`
	LastLogTerm  int `json:"lastLogTerm"`
	Extra        int `json:"extra,omitempty"`
}

type RequestVoteReply struct {
	Term        int  `json:"term"`
	VoteGranted bool `json:"voteGranted"`
	Extra       int  `json:"extra,omitempty"`
}

type AppendEntries struct {
	Term         int     `json:"term"`
	LeaderID     int     `json:"leaderId"`
	PrevLogIndex int     `json:"prevLogIndex"`
	PrevLogTerm  int     `json:"prevLogTerm"`
	Entries      []Entry `json:"entries"`
	LeaderCommit int     `json:"leaderCommit"`
	Round        int     `json:"round,omitempty"`
	Extra        int     `json:"extra,omitempty"`
}

type AppendEntriesReply struct {
	Term          int  `json:"term"`
	Success       bool `json:"success"`
	MatchIndex    int  `json:"matchIndex,omitempty"`
	ConflictIndex int  `json:"conflictIndex,omitempty"`
	ConflictTerm  int  `json:"conflictTerm,omitempty"`
	Round         int  `json:"round,omitempty"`
	Extra         int  `json:"extra,omitempty"`
}

type InstallSnapshot struct {
	Term     int      `json:"term"`
	LeaderID int      `json:"leaderId"`
	Snapshot Snapshot `json:"snapshot"`
	Extra    int      `json:"extra,omitempty"`
}

type InstallSnapshotReply struct {
	Term       int `json:"term"`
	MatchIndex int `json:"matchIndex,omitempty"`
	Extra      int `json:"extra,omitempty"`
}

func (m RequestVote) GetTerm() int          { return m.Term }
func (m RequestVoteReply) GetTerm() int     { return m.Term }
func (m AppendEntries) GetTerm() int        { return m.Term }
func (m AppendEntriesReply) GetTerm() int   { return m.Term }
func (m InstallSnapshot) GetTerm() int      { return m.Term }
func (m InstallSnapshotReply) GetTerm() int { return m.Term }

// Host is the network, the disk and the state machine of one server.  No method calls back into the Raft.
// Call its methods before your own method returns, not later from a goroutine.
type Host struct {
	// Random returns the same numbers each time a run is repeated, unlike the functions in math/rand.
	Random *rand.Rand
	disk   []json.RawMessage // the disk at startup, followed by each save since then
}

// Send sends a copy of a message immediately.  It may be lost, delayed, duplicated or reordered.
func (h *Host) Send(to int, message Message) {
	kind := reflect.Indirect(reflect.ValueOf(message)).Type()
	messageTypes[kind.Name()] = kind
	fields := toJSON(message)[1:]
	if len(fields) > 1 {
		fields = "," + fields
	}
	writeAction(`"send","to":%d,"message":{"type":%q%s`, to, kind.Name(), fields)
}

// Save atomically writes a struct's exported fields to disk and syncs them.  Fields that were saved
// under other names keep their values.
func (h *Host) Save(state any) {
	values := toJSON(state)
	if h.disk = append(h.disk, []byte(values)); len(h.disk) > 100 {
		h.disk = []json.RawMessage{h.merged()}
	}
	writeAction(`"save","values":%s`, values)
}

// Load sets the fields of the struct that state points to.  Fields that were never saved are left unchanged.
func (h *Host) Load(state any) { fromJSON(h.merged(), state) }

// Apply applies the next committed entry to the state machine, which is empty after every restart.
func (h *Host) Apply(entry Entry) { writeAction(`"apply","entry":%s`, toJSON(entry)) }

// Restore replaces the state machine's contents with a snapshot.
func (h *Host) Restore(snapshot Snapshot) { writeAction(`"restore","snapshot":%s`, toJSON(snapshot)) }

// Answer answers a client's read from the state machine's current state.
func (h *Host) Answer(read int) { writeAction(`"answer","read":%d`, read) }

// -- The protocol ---------------------------------------------------------------------------------------

type protocolCall struct {
	Call, Command            string
	Server, Me, Sender, Read int
	Ticks, Version, Member   int
	Peers                    []int
	Seed                     int64
	Disk, Message            json.RawMessage
	Snapshot                 Snapshot
	Show                     bool
}

var protocolConfiguration = regexp.MustCompile(`^\{([0-9]{1,9}(?:,[0-9]{1,9})*)\}`)

// protocolSet returns a sorted copy without duplicates.
func protocolSet(numbers []int) []int {
	set, seen := []int{}, map[int]bool{}
	for _, number := range numbers {
		if !seen[number] {
			set, seen[number] = append(set, number), true
		}
	}
	protocolSort.Ints(set)
	return set
}

// merged returns the latest value for each name.  Save defers this work, because few servers load twice.
func (h *Host) merged() json.RawMessage {
	if len(h.disk) == 1 {
		return h.disk[0]
	}
	var values map[string]json.RawMessage
	for _, saved := range h.disk {
		fromJSON(saved, &values)
	}
	return []byte(toJSON(values))
}

// rawFile bypasses Go's scheduler, which would wake a thread for each read and write.
// That saves a third of this program's CPU time in `rusd course check --stage 7 --seed 1-8`.
type rawFile struct{ *os.File }

func (f rawFile) Read(data []byte) (int, error) { return f.call(syscall.SYS_READ, data, f.File.Read) }

func (f rawFile) Write(data []byte) (int, error) {
	done, err := f.call(syscall.SYS_WRITE, data, f.File.Write)
	if err != nil || done == len(data) {
		return done, err
	}
	more, err := f.File.Write(data[done:])
	return done + more, err
}

func (f rawFile) call(number uintptr, data []byte, usual func([]byte) (int, error)) (int, error) {
	if runtime.GOOS == "linux" && len(data) > 0 {
		done, _, errno := syscall.RawSyscall(number, f.Fd(), uintptr(unsafe.Pointer(&data[0])), uintptr(len(data)))
		if errno == 0 && done > 0 {
			return int(done), nil
		}
	}
	return usual(data)
}

// takeProtocolOutput returns the real standard output, and redirects os.Stdout to standard error for the trace.
// It modifies the file instead of the variable, because a package-level logger may already hold the pointer.
func takeProtocolOutput() *os.File {
	output := *os.Stdout
	*os.Stdout = *os.Stderr
	return &output
}

var protocolOutput = bufio.NewWriterSize(rawFile{takeProtocolOutput()}, 1<<16)
var protocolActions = 0
var protocolIsInCall = false // whether the grader is waiting for a Raft method to return
var protocolLateAction = ""  // describes the first host call made outside such a method

// All servers run in this process, so Send registers your own message types before they are received.
var messageTypes = map[string]reflect.Type{}

// quickSource is Knuth's generator.  The one in math/rand takes longer to seed than a server takes to start.
type quickSource struct{ state uint64 }

func (s *quickSource) Seed(seed int64) { s.state = uint64(seed) }

func (s *quickSource) Int63() int64 {
	s.state = s.state*6364136223846793005 + 1442695040888963407
	return int64((s.state ^ s.state>>32) >> 1)
}

func main() {
	debug.SetGCPercent(1000)
	debug.SetMaxStack(16 << 20) // so that infinite recursion fails quickly
	runtime.GOMAXPROCS(1)       // more threads would only wake each other
	for _, message := range []Message{
		RequestVote{}, RequestVoteReply{}, AppendEntries{}, AppendEntriesReply{}, InstallSnapshot{}, InstallSnapshotReply{},
	} {
		messageTypes[reflect.TypeOf(message).Name()] = reflect.TypeOf(message)
		noteProtocolFields(message)
	}
	noteProtocolFields(protocolCall{}, Entry{}, Snapshot{})
	servers := map[int]*Raft{}
	input := bufio.NewReaderSize(rawFile{os.Stdin}, 1<<16)
	for {
		line, err := input.ReadBytes('\n')
		if err != nil {
			return
		}
		var call protocolCall
		protocolDecode(line, &call)
		protocolIsInCall = true
		end := call.serve(servers)
		protocolIsInCall = false
		if runtime.NumGoroutine() > 1 {
			// Let new goroutines run now, so that a late action is reported in the call that caused it.
			// The scheduler sometimes returns from a single Gosched immediately.
			runtime.Gosched()
			runtime.Gosched()
		}
		if protocolLateAction != "" {
			end, protocolLateAction = `,"error":`+toJSON(protocolLateAction), ""
		}
		protocolOutput.WriteString(`{"action":"done"` + end + "}\n")
		protocolOutput.Flush()
	}
}

// serve calls the Raft, and returns the remaining fields of the "done" action.
func (call *protocolCall) serve(servers map[int]*Raft) (end string) {
	defer func() {
		if problem := recover(); problem != nil {
			end = `,"error":` + toJSON(protocolProblem(fmt.Sprint("panic: ", problem)))
		}
	}()
	raft := servers[call.Server]
	switch call.Call {
	case "start":
		random := rand.New(&quickSource{uint64(call.Seed)})
		raft = NewRaft(call.Me, call.Peers, &Host{random, []json.RawMessage{call.Disk}})
		servers[call.Server] = raft
	case "tick":
		before, ticks := protocolActions, 0
		for ticks == 0 || (ticks < call.Ticks && protocolActions == before) {
			raft.OnTick()
			ticks++
		}
		end = fmt.Sprintf(`,"ticks":%d`, ticks)
	case "message":
		name := bytes.SplitN(call.Message, []byte(`"`), 5)[3] // the JSON starts with {"type":"name"
		message := reflect.New(messageTypes[string(name)])
		protocolDecode(call.Message, message.Interface())
		if value, ok := message.Elem().Interface().(Message); ok {
			raft.OnMessage(call.Sender, value)
		} else {
			raft.OnMessage(call.Sender, message.Interface().(Message))
		}
	case "command":
		raft.OnCommand(call.Command)
	case "snapshot":
		raft.OnSnapshot(call.Snapshot)
	case "read":
		raft.OnRead(call.Read)
	case "add": // a Raft for stages 1 to 7 must compile without these two methods
		adder, ok := any(raft).(interface{ OnAdd(int) })
		if !ok {
			return protocolLacks("OnAdd")
		}
		adder.OnAdd(call.Member)
	case "remove":
		remover, ok := any(raft).(interface{ OnRemove(int) })
		if !ok {
			return protocolLacks("OnRemove")
		}
		remover.OnRemove(call.Member)
	}
	if call.Show {
		if state, err := json.Marshal(raft); err == nil {
			end += `,"state":` + string(state)
		}
	}
	return end
}

// protocolLacks returns the "error" field that reports a missing method.
func protocolLacks(method string) string {
	return `,"error":` + toJSON("stage 8 needs a method that your Raft lacks: `func (r *Raft) "+method+"(server int)`")
}

// protocolProblem returns text with its location, followed by the stack frames in your files, innermost last.
// It parses the printed stack, because only that shows the go statement that started a goroutine.
func protocolProblem(text string) string {
	frame := regexp.MustCompile(`(?m)^(?:created by )?main\.(\S+?)(?:\([^()]*\)| in goroutine \d+)?\n\t.*/(.+:\d+)`)
	place, trace := "", ""
	for _, found := range frame.FindAllStringSubmatch(string(debug.Stack()), 32) {
		if !strings.HasPrefix(found[2], "course.go:") {
			if place == "" {
				place = found[2] + ": "
			}
			trace = "\n" + found[2] + ", in " + found[1] + trace
		}
	}
	return place + text + trace
}

func writeAction(format string, values ...any) {
	if !protocolIsInCall {
		if protocolLateAction == "" {
			protocolLateAction = protocolProblem("a goroutine calls the host after your method returned. " +
				"Call the host directly, without `go`: its methods never block")
		}
		return
	}
	protocolActions++
	fmt.Fprintf(protocolOutput, `{"action":`+format+"}\n", values...)
}

func toJSON(value any) string {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return string(text)
}

func fromJSON(text []byte, value any) {
	if err := json.Unmarshal(text, value); err != nil {
		panic(err)
	}
}

// protocolFields maps JSON names to field numbers, for each struct in this file.
var protocolFields = map[reflect.Type]map[string]int{}

func noteProtocolFields(values ...any) {
	for _, value := range values {
		kind, fields := reflect.TypeOf(value), map[string]int{}
		for at := 0; at < kind.NumField(); at++ {
			name, _, _ := strings.Cut(kind.Field(at).Tag.Get("json"), ",")
			if name == "" {
				name = strings.ToLower(kind.Field(at).Name)
			}
			fields[name] = at
		}
		protocolFields[kind] = fields
	}
}

// protocolText is the unread remainder of a call.  Its methods are faster than encoding/json, but handle only the
// structs in this file, without spaces or escapes.  They report whether they succeeded.
type protocolText []byte

func (t *protocolText) skip(prefix string) bool {
	if len(*t) < len(prefix) || string((*t)[:len(prefix)]) != prefix {
		return false
	}
	*t = (*t)[len(prefix):]
	return true
}

func (t *protocolText) quoted() (text []byte, ok bool) {
	if t.skip(`"`) {
		text, *t, ok = bytes.Cut(*t, []byte(`"`))
	}
	return text, ok && bytes.IndexByte(text, '\\') < 0
}

func (t *protocolText) read(value reflect.Value) bool {
	if t.skip("null") {
		return true
	}
	switch value.Kind() {
	case reflect.Bool:
		value.SetBool(t.skip("true"))
		return value.Bool() || t.skip("false")
	case reflect.Int, reflect.Int64:
		number, digits := int64(0), 0
		for ; digits < len(*t) && '0' <= (*t)[digits] && (*t)[digits] <= '9'; digits++ {
			number = 10*number + int64((*t)[digits]-'0')
		}
		value.SetInt(number)
		*t = (*t)[digits:]
		return digits > 0
	case reflect.String:
		text, ok := t.quoted()
		value.SetString(string(text))
		return ok
	case reflect.Slice:
		if value.Type().Elem().Kind() == reflect.Uint8 {
			return t.readRaw(value)
		}
		value.Set(reflect.MakeSlice(value.Type(), 0, 0))
		ok := t.skip("[")
		for ok && !t.skip("]") {
			t.skip(",")
			value.Set(reflect.Append(value, reflect.Zero(value.Type().Elem())))
			ok = t.read(value.Index(value.Len() - 1))
		}
		return ok
	}
	fields := protocolFields[value.Type()]
	ok := fields != nil && t.skip("{")
	for ok && !t.skip("}") {
		t.skip(",")
		name, _ := t.quoted()
		if at, isKnown := fields[string(name)]; isKnown {
			ok = t.skip(":") && t.read(value.Field(at))
		} else if ok = string(name) == "type" && t.skip(":"); ok {
			_, ok = t.quoted()
		}
	}
	return ok
}

// readRaw reads an object into a json.RawMessage.
func (t *protocolText) readRaw(value reflect.Value) bool {
	depth, isInString := 0, false
	for at, char := range *t {
		switch {
		case char == '\\':
			return false
		case char == '"':
			isInString = !isInString
		case char == '{' && !isInString:
			depth++
		case char == '}' && !isInString:
			if depth--; depth == 0 {
				value.SetBytes((*t)[:at+1])
				*t = (*t)[at+1:]
				return true
			}
		}
	}
	return false
}

// protocolDecode is a faster fromJSON for calls and messages.  target must point to a zero value.
// It saves a third of this program's user time when `rusd course check` grades the solution.
func protocolDecode(text []byte, target any) {
	rest, value := protocolText(text), reflect.ValueOf(target).Elem()
	if protocolFields[value.Type()] == nil || !rest.read(value) {
		value.Set(reflect.Zero(value.Type()))
		fromJSON(text, target)
	}
}

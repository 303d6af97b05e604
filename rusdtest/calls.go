package rusdtest

import (
	"fmt"
	"net/http"
)

// Call is a call that the server received from a client.
type Call struct {
	Method  string         // such as "KV/Put"
	Client  string         // the name given to [Etcd.AddressFor], or ""
	Request map[string]any // as in etcd's JSON gateway, so keys and values are in base64
}

// Calls returns the calls of all clients, oldest first. The server keeps the latest 10,000, and the test fails if it has
// forgotten some. To keep more, set a variable such as RUSD_MAX_CALLS=100000.
func (etcd *Etcd) Calls() (calls []Call) {
	etcd.t.Helper()
	etcd.query("calls", &calls)
	return calls
}

// CallsMatching returns the calls that [Etcd.Fail] would select. During a [Refused] or [Down] outage for the
// selected client, it fails the test instead of returning nothing. Options: [Key], [Prefix], [Client], [Skip].
func (etcd *Etcd) CallsMatching(method string, options ...Option) (calls []Call) {
	etcd.t.Helper()
	etcd.command("calls-matching", &calls, arguments{"method": method}, options...)
	return calls
}

// WaitForCall waits until a matching call has succeeded, and returns it. Past calls count too. See [Etcd.Fail] for the
// method argument.
//
// A call has succeeded once its client has a response without an error, its watch exists, or it has its place in a
// lock's queue. So after a fault, this waits for the retry. With [Unserved], every call counts when it arrives.
//
// If you repeat a wait after a fault, it counts only the calls since that fault, and the watches that are still open.
// A wait with a higher [Count] is not a repetition.
//
// When the time is up, the test fails. The message lists any matching calls that have failed or have no response yet.
//
// Options: [Key], [Prefix], [Client], [Skip], [Count], [Timeout], [Unserved].
func (etcd *Etcd) WaitForCall(method string, options ...Option) (call Call) {
	etcd.t.Helper()
	etcd.command("wait-for-call", &call, arguments{"method": method}, options...)
	return call
}

// Watch is a snapshot of an open watch, as returned by [Etcd.Watches].
type Watch struct {
	ID       int    // for [WatchID]; this is not etcd's watch ID
	Key      string // the watched key, or the first key of the range
	RangeEnd string // the exclusive end of the range, or "" for a single key
	Client   string // the name given to [Etcd.AddressFor], or ""
	Events   int    // the number of events that it has received
}

// Watches returns the matching open watches, oldest first. Options: [Key], [Prefix], [Client].
func (etcd *Etcd) Watches(options ...Option) (watches []Watch) {
	etcd.t.Helper()
	var reply []struct {
		ID, Events int
		Key        []byte
		RangeEnd   []byte `json:"range_end"`
		Client     string
	}
	etcd.command("watches", &reply, arguments{"base64": true}, options...)
	for _, found := range reply {
		watches = append(watches, Watch{found.ID, string(found.Key), string(found.RangeEnd), found.Client, found.Events})
	}
	return watches
}

// ClearCalls clears the recorded calls and the timeline.
func (etcd *Etcd) ClearCalls() {
	etcd.t.Helper()
	etcd.command("clear-calls", nil, nil)
}

// Timeline returns one line for each call, watch event, ended lease and test action.
func (etcd *Etcd) Timeline() string {
	etcd.t.Helper()
	text, err := etcd.request(http.MethodGet, fmt.Sprint("timeline.txt?values=", etcd.ShowValues), nil)
	etcd.check("timeline", err)
	return string(text)
}

// TimelineEntries returns the timeline's entries as JSON objects. The "text" field holds the formatted line.
func (etcd *Etcd) TimelineEntries() (entries []map[string]any) {
	etcd.t.Helper()
	etcd.query(fmt.Sprint("timeline?values=", etcd.ShowValues), &entries)
	return entries
}

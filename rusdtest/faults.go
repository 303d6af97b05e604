package rusdtest

import (
	"net/http"
	"time"
)

// Compacted is the error text that makes [Etcd.BreakWatches] compact the history and cancel watches.
const Compacted = "required revision has been compacted"

// A Failure fails calls or drops their responses, until it is used up, [Failure.End] is called or the test ends.
type Failure struct {
	etcd *Etcd
	id   int
}

// End ends the failure. The test still fails if too few calls have arrived. Ending a failure again does nothing.
func (failure *Failure) End() {
	failure.etcd.t.Helper()
	failure.etcd.command("end-failure", nil, arguments{"failure": failure.id})
}

// Fail makes the next matching call fail with the etcd error whose message is text, such as "leader changed".
//
// The method is "read", "write", a name such as "KV/Put", or a pattern such as "Lease/*".
// Options: [Key], [Prefix], [Client], [Skip], [Times], [Always], [Applied].
func (etcd *Etcd) Fail(method, text string, options ...Option) *Failure {
	etcd.t.Helper()
	failure := &Failure{etcd: etcd}
	etcd.command("fail", &failure.id, arguments{"method": method, "error": text}, options...)
	return failure
}

// A Delay makes calls take longer until [Delay.End] is called or the test ends.
type Delay struct {
	etcd *Etcd
	id   int
}

// Delay makes every matching call take longer. A call is applied even if its client gives up in the meantime.
// Options: [Key], [Prefix], [Client], [Skip], [Times], [Always].
func (etcd *Etcd) Delay(method string, delay time.Duration, options ...Option) *Delay {
	etcd.t.Helper()
	planned := &Delay{etcd: etcd}
	etcd.command("delay", &planned.id, arguments{"method": method, "seconds": delay.Seconds()}, options...)
	return planned
}

// End ends the delay, and waits until the server has applied the calls that were still delayed. Ending a delay again
// does nothing.
func (delay *Delay) End() {
	delay.etcd.t.Helper()
	delay.etcd.command("end-delay", nil, arguments{"delay": delay.id})
}

// DropAnswer applies the next matching call, but never responds to it.
// Options: [Key], [Prefix], [Client], [Skip], [Times], [Always].
func (etcd *Etcd) DropAnswer(method string, options ...Option) *Failure {
	etcd.t.Helper()
	failure := &Failure{etcd: etcd}
	etcd.command("drop-answer", &failure.id, arguments{"method": method}, options...)
	return failure
}

// A Hold blocks calls or watch events until it is released or the test ends.
type Hold struct {
	etcd *Etcd
	id   int
}

// Hold blocks the next matching call before the server applies it.
// Options: [Key], [Prefix], [Client], [Skip], [Times], [Always].
func (etcd *Etcd) Hold(method string, options ...Option) *Hold {
	etcd.t.Helper()
	return etcd.hold("hold", arguments{"method": method}, options)
}

// HoldEvents withholds watch events and progress notifications until released. Options: [Key], [Prefix], [Client].
func (etcd *Etcd) HoldEvents(options ...Option) *Hold {
	etcd.t.Helper()
	return etcd.hold("hold-events", nil, options)
}

// LagEvents delays each matching event by lag, preserving order, until [Hold.Release] or [Etcd.ClearFaults].
// Progress notifications wait only behind events. Options: [Key], [Prefix], [Client].
func (etcd *Etcd) LagEvents(lag time.Duration, options ...Option) *Hold {
	etcd.t.Helper()
	return etcd.hold("lag-events", arguments{"seconds": lag.Seconds()}, options)
}

func (etcd *Etcd) hold(name string, given arguments, options []Option) *Hold {
	etcd.t.Helper()
	hold := &Hold{etcd: etcd}
	etcd.command(name, &hold.id, given, options...)
	// Registered here, so that it runs before an earlier cleanup that waits for the held client.
	etcd.t.Cleanup(func() { etcd.endFault("release", arguments{"hold": hold.id}) })
	return hold
}

// endFault ends a hold or an outage after a test. A failed test saves its page first, so that it shows the fault.
func (etcd *Etcd) endFault(command string, given arguments) {
	if etcd.t.Name() == etcd.owner && hasFailed(etcd.t) {
		etcd.savePageOnce()
	}
	etcd.request(http.MethodPost, command, given) // an error only means that the fault is gone already
}

// Wait blocks until the hold has caught a call or an event. Options: [Count], [Timeout].
func (hold *Hold) Wait(options ...Option) {
	hold.etcd.t.Helper()
	hold.etcd.command("wait", nil, arguments{"hold": hold.id}, options...)
}

// WaitForCall is like [Hold.Wait], but returns the held call. It can't be used with a hold on events.
// Options: [Count], [Timeout].
func (hold *Hold) WaitForCall(options ...Option) Call {
	hold.etcd.t.Helper()
	var call *Call
	hold.etcd.command("wait", &call, arguments{"hold": hold.id}, options...)
	if call == nil {
		hold.etcd.t.Fatal("rusdtest: this hold is for events, not calls: use Wait instead of WaitForCall")
	}
	return *call
}

// Release ends the hold, and waits until the held events are sent or the held calls are applied, even if their
// clients gave up. It fails the test if a call takes more than 10 s, for example on a paused member. Releasing a hold
// again does nothing.
func (hold *Hold) Release() {
	hold.etcd.t.Helper()
	hold.etcd.command("release", nil, arguments{"hold": hold.id})
}

// ReleaseWithin is like [Hold.Release], but with a custom timeout for each call instead of 10 s.
func (hold *Hold) ReleaseWithin(limit time.Duration) {
	hold.etcd.t.Helper()
	hold.etcd.command("release", nil, arguments{"hold": hold.id, "timeout": limit.Seconds()})
}

// BreakWatches fails every stream that has a matching watch with an error such as "no leader", and returns the number
// of streams. Their other watches end too, and a clientv3 usually has one stream for all its watches. [Compacted] is
// special: it leaves the streams open, cancels the matching watches, and returns the number of watches.
// Options: [Key], [Prefix], [Client], [WatchID].
func (etcd *Etcd) BreakWatches(text string, options ...Option) (count int) {
	etcd.t.Helper()
	etcd.command("break-watches", &count, arguments{"error": text}, options...)
	return count
}

// The kinds of [Outage].
const (
	Refused  = "refused"   // connections are closed, and new ones are refused
	NoLeader = "no leader" // like CutOff, but a call that would time out fails at once with this error
	Silent   = "silent"    // connections stay open, but nothing responds; the calls are applied afterwards
	CutOff   = "cut off"   // the member has no leader: serializable reads get stale data, and other calls time out
	Down     = "down"      // the server is killed, and restarts at the end, which resets leases to their full TTL
)

// An Outage keeps clients from using the server until [Outage.End] is called or the test ends.
type Outage struct {
	etcd *Etcd
	id   int
}

// Outage begins an outage of the kind [Refused], [NoLeader], [Silent], [CutOff] or [Down] for all clients.
// Leases keep ageing, and methods such as [Etcd.Put] and [Etcd.Advance] still work. Option: [Client].
//
// Down is different, because the server is not running: no lease expires, methods such as Put fail the test, and you
// can't choose a client. A fault proxy doesn't support this kind.
func (etcd *Etcd) Outage(kind string, options ...Option) *Outage {
	etcd.t.Helper()
	outage := &Outage{etcd: etcd}
	etcd.command("outage", &outage.id, arguments{"kind": kind}, options...)
	// Registered here, so that it runs before an earlier cleanup that needs the server.
	etcd.t.Cleanup(func() { etcd.endFault("end-outage", arguments{"outage": outage.id}) })
	return outage
}

// End ends the outage, and waits until clients can connect again and their blocked calls have resumed. Ending an
// outage again does nothing.
func (outage *Outage) End() {
	outage.etcd.t.Helper()
	outage.etcd.command("end-outage", nil, arguments{"outage": outage.id})
}

// BreakRenewals fails the lease keep-alive streams with an error such as "no leader", and returns the count.
// The leases stay until they expire. If the client opens a stream for each renewal, use [Etcd.Fail] instead.
// Option: [Client].
func (etcd *Etcd) BreakRenewals(text string, options ...Option) (count int) {
	etcd.t.Helper()
	etcd.command("break-renewals", &count, arguments{"error": text}, options...)
	return count
}

// ExpireLogins expires the auth tokens issued so far, and returns how many there were. Option: [Client].
func (etcd *Etcd) ExpireLogins(options ...Option) (count int) {
	etcd.t.Helper()
	etcd.command("expire-logins", &count, nil, options...)
	return count
}

// StaleReads makes a fault proxy replay earlier responses for the given fraction of reads. Option: [Serializable].
func (etcd *Etcd) StaleReads(share float64, options ...Option) {
	etcd.t.Helper()
	etcd.command("stale-reads", nil, arguments{"share": share}, options...)
}

// ClearFaults drops the planned faults and crashes, releases all holds, and ends all outages. It also says that it was
// intended if a fault has hit nothing. So to end one fault, prefer [Hold.Release] or the End method of its result.
func (etcd *Etcd) ClearFaults() {
	etcd.t.Helper()
	etcd.command("clear-faults", nil, nil)
	etcd.crashPoint.Store(nil)
}

// Unmet describes the faults that have hit nothing, or fewer calls than planned. They fail the test when it ends.
// An outage needs a connection or a call at its address, at any time in the test. The server can't see refused
// connections, so [Refused] for one client is listed only if a program has used the server's own address instead.
func (etcd *Etcd) Unmet() (faults []string) {
	etcd.t.Helper()
	etcd.query("unmet", &faults)
	return faults
}

// Advance moves the lease clock forward, and waits until the expired leases are gone.
// With --frozen-time, this is the only way that leases age.
//
// It also expires leases that clients are renewing. To expire only one client's, use [Etcd.ExpireLeases].
func (etcd *Etcd) Advance(elapsed time.Duration) {
	etcd.t.Helper()
	etcd.command("advance", nil, arguments{"seconds": elapsed.Seconds()})
}

// Compact drops the history before revision, or before the current one if that is 0. It returns the revision.
func (etcd *Etcd) Compact(revision int64) int64 {
	etcd.t.Helper()
	etcd.command("compact", &revision, arguments{"revision": revision})
	return revision
}

// FillQuota makes writes fail with "database space exceeded", until [Etcd.Restore] or a client disarms the alarm.
func (etcd *Etcd) FillQuota() {
	etcd.t.Helper()
	etcd.command("fill-quota", nil, nil)
}

// LoseLeader leaves the server without a leader for the given duration. A duration of 0 cancels an earlier call.
func (etcd *Etcd) LoseLeader(duration time.Duration) {
	etcd.t.Helper()
	etcd.command("lose-leader", nil, arguments{"seconds": duration.Seconds()})
	until := realNow().Add(duration)
	etcd.leaderless.Store(&until)
}

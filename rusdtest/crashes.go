package rusdtest

import (
	"errors"
	"net/http"
	"time"
)

// CrashPoints maps the name of each crash point (failpoint) to a description of when rusd reaches it.
func (etcd *Etcd) CrashPoints() (points map[string]string) {
	etcd.t.Helper()
	whole := etcd
	if etcd.cluster != nil {
		whole = etcd.cluster.Etcd
	}
	whole.command("crash-points", &points, nil)
	return points
}

// CrashAt makes a member crash when it reaches a crash point, such as "walBeforeSync". It returns immediately. The
// member stays down until [Cluster.Restart]. If it never reaches the point, the test fails when it finishes.
// Options: [Skip], [PowerLoss].
func (cluster *Cluster) CrashAt(member int, point string, options ...Option) {
	cluster.t.Helper()
	cluster.command("crash-at", nil, arguments{"member": member, "point": point}, options...)
}

// SleepAt pauses a whole member for the given duration when it reaches a crash point. It returns immediately.
// [Etcd.ClearFaults] and [Cluster.Resume] wake the member earlier. Options: [Skip], [Times], [Always].
func (cluster *Cluster) SleepAt(member int, point string, pause time.Duration, options ...Option) {
	cluster.t.Helper()
	cluster.command("sleep-at", nil, arguments{"member": member, "point": point, "seconds": pause.Seconds()}, options...)
}

// WaitForCrash waits until a member has crashed at a point set with [Cluster.CrashAt], and returns that point.
// Option: [Timeout].
func (cluster *Cluster) WaitForCrash(member int, options ...Option) (point string) {
	cluster.t.Helper()
	cluster.command("wait-for-crash", &point, arguments{"member": member}, options...)
	return point
}

// CrashAt is like [Cluster.CrashAt], for a single server or member. [Etcd.Restart] starts it again.
// Options: [Skip], [PowerLoss].
//
// A standalone rusd, as used with [Connect] or [ForEnvtest], rejects PowerLoss, and its process exits at the point.
// Later tests then have no server.
func (etcd *Etcd) CrashAt(point string, options ...Option) {
	etcd.t.Helper()
	if etcd.cluster != nil {
		etcd.cluster.CrashAt(etcd.onlyMember(), point, options...)
		return
	}
	etcd.command("crash-at", nil, arguments{"point": point}, options...)
	etcd.crashPoint.Store(&point)
}

// SleepAt is like [Cluster.SleepAt], for a single server or member. Options: [Skip], [Times], [Always].
//
// A standalone rusd, as used with [Connect] or [ForEnvtest], pauses its whole process, so the test's own method calls
// block too.
func (etcd *Etcd) SleepAt(point string, pause time.Duration, options ...Option) {
	etcd.t.Helper()
	if etcd.cluster != nil {
		etcd.cluster.SleepAt(etcd.onlyMember(), point, pause, options...)
		return
	}
	etcd.command("sleep-at", nil, arguments{"point": point, "seconds": pause.Seconds()}, options...)
}

// WaitForCrash is like [Cluster.WaitForCrash], for a single server or member. Option: [Timeout].
//
// A standalone rusd can't report where it exited, so the result is the point from the last [Etcd.CrashAt].
func (etcd *Etcd) WaitForCrash(options ...Option) (point string) {
	etcd.t.Helper()
	if etcd.cluster != nil {
		return etcd.cluster.WaitForCrash(etcd.onlyMember(), options...)
	}
	given := arguments{"timeout": 30.0}
	for _, option := range options {
		option(given)
	}
	if len(given) > 1 {
		etcd.t.Fatal("rusdtest: the only option that WaitForCrash takes is Timeout")
	}
	planned := etcd.crashPoint.Load()
	if planned == nil {
		etcd.t.Fatal("rusdtest: no crash is planned: call CrashAt before WaitForCrash")
	}
	limit := duration(given["timeout"].(float64))
	for start := realNow(); !etcd.hasCrashed(); time.Sleep(10 * time.Millisecond) {
		if realNow().Sub(start) > limit {
			etcd.t.Fatalf("rusdtest: the server has not reached %s within %v", *planned, limit)
		}
	}
	return *planned
}

func (etcd *Etcd) onlyMember() int {
	etcd.t.Helper()
	if etcd.member == severalMembers {
		etcd.t.Fatal("rusdtest: a crash point applies to one member: use the Cluster returned by StartCluster or ConnectCluster")
	}
	return etcd.member
}

// hasCrashed reports whether a standalone rusd with a planned crash has stopped responding.
func (etcd *Etcd) hasCrashed() bool {
	if etcd.crashPoint.Load() == nil {
		return false
	}
	_, err := etcd.request(http.MethodGet, "unmet", nil)
	return err != nil && !errors.As(err, &refusal{})
}

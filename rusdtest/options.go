package rusdtest

import "time"

// An Option is an optional method argument. Passing one that the method doesn't support fails the test.
type Option func(arguments)

func option(name string, value any) Option {
	return func(given arguments) { given[name] = value }
}

// Key selects the calls, events or leases with this key. A range matches if it contains the key.
func Key(key string) Option { return option("key", key) }

// Prefix selects the calls, events or leases with a key that begins with prefix. A range matches if it overlaps.
func Prefix(prefix string) Option { return option("prefix", prefix) }

// Client selects a client by the name that was passed to [Etcd.AddressFor].
func Client(name string) Option { return option("client", name) }

// LeaseID selects the lease with this ID.
func LeaseID(id int64) Option { return option("lease", id) }

// WatchID selects the watch with this ID, from [Etcd.Watches].
func WatchID(id int) Option { return option("watch", id) }

// Skip lets the first count matching calls pass, or lets a member pass a crash point count times.
func Skip(count int) Option { return option("skip", count) }

// Times makes a fault hit count calls, or makes a member sleep count times.
func Times(count int) Option { return option("times", count) }

// Always makes a fault hit every matching call, until [Etcd.ClearFaults].
func Always() Option { return option("times", nil) }

// Applied makes [Etcd.Fail] apply the call before it returns the error.
func Applied() Option { return option("applied", true) }

// Count makes a method such as [Hold.Wait] wait for count calls or events instead of one.
// For more than one call, a hold needs [Times] or [Always].
func Count(count int) Option { return option("count", count) }

// Unserved makes [Etcd.WaitForCall] count every call when it arrives, even if it fails or gets no response.
func Unserved() Option { return option("unserved", true) }

// Timeout limits how long a method waits. The default is 10 seconds, and 30 for [Etcd.WaitForCrash].
func Timeout(limit time.Duration) Option { return option("timeout", limit.Seconds()) }

// Exclude makes [Etcd.Checkpoint] and [Etcd.Restore] leave the keys with these prefixes alone.
func Exclude(prefixes ...string) Option {
	return func(given arguments) {
		earlier, _ := given["exclude"].([]string)
		given["exclude"] = append(append([]string{}, earlier...), prefixes...)
	}
}

// Kubernetes makes [Etcd.Checkpoint] and [Etcd.Restore] skip the keys and leases that a running API server needs.
func Kubernetes() Option { return option("preset", "kubernetes") }

// UntilQuiet repeats [Etcd.Restore] until there have been no writes for the given duration.
func UntilQuiet(quiet time.Duration) Option { return option("until_quiet", quiet.Seconds()) }

// Wiped makes [Cluster.Restart] start the member without its data.
func Wiped() Option { return option("wiped", true) }

// Serializable makes [Etcd.StaleReads] hit serializable reads instead of linearizable ones.
func Serializable() Option { return option("serializable", true) }

// Notify makes [Etcd.ExpireLeases] also send a TTL of 0 on the open streams that renew the leases.
// A session in etcd's Go client then ends immediately, not at its next renewal. etcd never sends this unprompted.
func Notify() Option { return option("notify", true) }

// Port makes [Etcd.AddressWith] use this port, for a program whose address you can't change.
func Port(port int) Option { return option("port", port) }

// Endpoints makes [Etcd.AddressWith] open count ports, so that the client sees one server as count members.
func Endpoints(count int) Option { return option("endpoints", count) }

// PowerLoss makes a crash from [Cluster.CrashAt] also discard all data that the member has not synced.
func PowerLoss() Option { return option("power_loss", true) }

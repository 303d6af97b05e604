package rusdtest

import "time"

// Lease is a snapshot of a lease, as returned by [Etcd.Leases].
type Lease struct {
	ID         int64
	TTL        time.Duration // the remaining time to live
	GrantedTTL time.Duration // the TTL that each renewal resets it to
	Keys       []string      // the keys that are deleted when it ends
	Client     string        // the name from [Etcd.AddressFor] of the client that was granted it, or ""
}

// Leases returns the matching leases, by default all of them. Options: [LeaseID], [Key], [Prefix], [Client].
func (etcd *Etcd) Leases(options ...Option) (leases []Lease) {
	etcd.t.Helper()
	var reply []struct {
		ID         int64 `json:"id,string"`
		TTL        float64
		GrantedTTL float64 `json:"granted_ttl"`
		Keys       [][]byte
		Client     string
	}
	etcd.command("leases", &reply, arguments{"base64": true}, options...)
	for _, found := range reply {
		lease := Lease{ID: found.ID, TTL: duration(found.TTL), GrantedTTL: duration(found.GrantedTTL), Client: found.Client}
		for _, key := range found.Keys {
			lease.Keys = append(lease.Keys, string(key))
		}
		leases = append(leases, lease)
	}
	return leases
}

// ExpireLeases expires the matching leases, waits until their keys are gone, and returns the number of leases.
// It fails the test if no lease matches. Unlike [Etcd.Advance], it doesn't age the other leases.
// Options: [LeaseID], [Key], [Prefix], [Client], [Notify].
func (etcd *Etcd) ExpireLeases(options ...Option) (count int) {
	etcd.t.Helper()
	etcd.command("expire-leases", &count, nil, options...)
	return count
}

func duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}

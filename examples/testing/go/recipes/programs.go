// Package recipes has five small programs, which stand in for yours in the tests of recipes_test.go.
package recipes

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	callTimeout = time.Second
	pause       = 20 * time.Millisecond
)

// Connect returns a client for the programs. The user may be empty.
func Connect(endpoints []string, user, password string) (*clientv3.Client, error) {
	reconnectSoon := grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, MaxDelay: 200 * time.Millisecond},
		MinConnectTimeout: 5 * time.Second,
	})
	config := clientv3.Config{Endpoints: endpoints, DialOptions: []grpc.DialOption{reconnectSoon}}
	config.Username, config.Password = user, password
	return clientv3.New(config)
}

// repeat calls step repeatedly until ctx ends. A step's context ends when the step returns.
func repeat(ctx context.Context, step func(context.Context)) {
	for ctx.Err() == nil {
		stepCtx, cancel := context.WithCancel(ctx)
		step(stepCtx)
		cancel()
		wait(ctx, pause)
	}
}

func wait(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}

// revoke ends a lease. If that fails, the lease expires by itself.
func revoke(client *clientv3.Client, lease clientv3.LeaseID) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	client.Revoke(ctx, lease)
}

// A Candidate takes part in the election "leader".
type Candidate struct {
	TTL              int // in seconds
	Elected, Deposed atomic.Bool
}

// Run campaigns and leads until ctx ends.
func (candidate *Candidate) Run(ctx context.Context, client *clientv3.Client) {
	repeat(ctx, func(ctx context.Context) {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(candidate.TTL), concurrency.WithContext(ctx))
		if err != nil {
			return
		}
		defer revoke(client, session.Lease())
		election := concurrency.NewElection(session, "leader")
		// Campaign can succeed although the candidate's own key has expired in the meantime. Proclaim checks that key.
		if election.Campaign(session.Ctx(), "") != nil || election.Proclaim(session.Ctx(), "") != nil {
			return
		}
		candidate.Elected.Store(true)
		<-session.Done() // a real leader works here
		candidate.Deposed.Store(true)
	})
}

// A Service keeps its address in the key "services/web" while it runs.
type Service struct {
	TTL       int64 // in seconds
	LostLease atomic.Bool
}

// Run keeps the service registered until ctx ends.
func (service *Service) Run(ctx context.Context, client *clientv3.Client) {
	repeat(ctx, func(ctx context.Context) { service.runWithOneLease(ctx, client) })
}

func (service *Service) runWithOneLease(ctx context.Context, client *clientv3.Client) {
	lease, err := client.Grant(ctx, service.TTL)
	if err != nil {
		return
	}
	defer revoke(client, lease.ID)
	renewals, err := client.KeepAlive(ctx, lease.ID)
	if err != nil {
		return
	}
	leaseCtx, cancel := context.WithCancel(ctx)
	go func() {
		for range renewals {
		}
		cancel()
	}()
	repeat(leaseCtx, func(ctx context.Context) {
		written, err := client.Put(ctx, "services/web", "web:8000", clientv3.WithLease(lease.ID))
		if err == nil {
			waitForDelete(ctx, client, "services/web", written.Header.Revision)
		}
	})
	service.LostLease.Store(true)
}

// waitForDelete returns when the key may have been deleted after the given revision.
func waitForDelete(ctx context.Context, client *clientv3.Client, key string, after int64) {
	<-client.Watch(ctx, key, clientv3.WithRev(after+1), clientv3.WithFilterPut())
}

// A Cache keeps a copy of the keys under "config/".
type Cache struct {
	mutex    sync.Mutex
	items    map[string]string
	revision int64 // of the copy; 0 if it must be loaded
}

// Items returns the keys and their values.
func (cache *Cache) Items() map[string]string {
	cache.mutex.Lock()
	defer cache.mutex.Unlock()
	return maps.Clone(cache.items)
}

// Run keeps the copy up to date until ctx ends.
func (cache *Cache) Run(ctx context.Context, client *clientv3.Client) {
	repeat(clientv3.WithRequireLeader(ctx), func(ctx context.Context) {
		if cache.revision == 0 {
			found, err := client.Get(ctx, "config/", clientv3.WithPrefix())
			if err != nil {
				return
			}
			cache.load(found)
		}
		for response := range client.Watch(ctx, "config/", clientv3.WithPrefix(), clientv3.WithRev(cache.revision+1)) {
			if response.CompactRevision != 0 {
				cache.revision = 0
			}
			cache.apply(response.Events)
		}
	})
}

func (cache *Cache) load(found *clientv3.GetResponse) {
	cache.mutex.Lock()
	defer cache.mutex.Unlock()
	cache.items, cache.revision = map[string]string{}, found.Header.Revision
	for _, kv := range found.Kvs {
		cache.items[string(kv.Key)] = string(kv.Value)
	}
}

func (cache *Cache) apply(events []*clientv3.Event) {
	cache.mutex.Lock()
	defer cache.mutex.Unlock()
	for _, event := range events {
		if event.Type == clientv3.EventTypeDelete {
			delete(cache.items, string(event.Kv.Key))
		} else {
			cache.items[string(event.Kv.Key)] = string(event.Kv.Value)
		}
		cache.revision = event.Kv.ModRevision
	}
}

// A Queue adds jobs under "jobs/".
type Queue struct {
	Client *clientv3.Client
}

// Submit adds the job once. It returns an error if that keeps failing for 5 s.
func (queue Queue) Submit(job string) error {
	// All attempts use the same key, because a failed attempt may have been applied.
	key := "jobs/" + rand.Text()
	deadline := time.Now().Add(5 * time.Second)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		_, err := queue.Client.Put(ctx, key, job)
		cancel()
		if err == nil || time.Now().After(deadline) {
			return err
		}
		time.Sleep(pause)
	}
}

// A MemberList keeps the URLs of etcd's members, for example for a load balancer.
type MemberList struct {
	mutex sync.Mutex
	urls  []string
}

// URLs returns the URLs, sorted.
func (list *MemberList) URLs() []string {
	list.mutex.Lock()
	defer list.mutex.Unlock()
	return slices.Sorted(slices.Values(list.urls))
}

// Run keeps the URLs up to date until ctx ends.
func (list *MemberList) Run(ctx context.Context, client *clientv3.Client) {
	repeat(ctx, func(ctx context.Context) {
		callCtx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		response, err := client.MemberList(callCtx)
		if err != nil {
			return
		}
		var urls []string
		for _, member := range response.Members {
			urls = append(urls, member.ClientURLs...)
		}
		list.mutex.Lock()
		list.urls = urls
		list.mutex.Unlock()
		wait(ctx, 100*time.Millisecond)
	})
}

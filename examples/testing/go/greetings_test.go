// Package greetings shows how the tests of a Go program control the etcd that they use.
package greetings

import (
	"context"
	"errors"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/rusdtest"
)

// connect returns a client that is closed when the test ends.
func connect(t *testing.T, endpoints []string) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

func TestAWriteCanBeAppliedAlthoughItFails(t *testing.T) {
	etcd := rusdtest.Start(t)
	client := connect(t, etcd.Endpoints)
	etcd.Fail("write", "request timed out", rusdtest.Key("greeting"), rusdtest.Applied())
	if _, err := client.Put(t.Context(), "greeting", "hello"); !errors.Is(err, rpctypes.ErrTimeout) {
		t.Fatal("unexpected error: ", err)
	}
	if value, _ := etcd.Get("greeting"); value != "hello" {
		t.Fatal("the write was not applied")
	}
}

func TestAWriteCanArriveAfterItsLeaseHasExpired(t *testing.T) {
	etcd := rusdtest.Start(t, "--frozen-time")
	worker := connect(t, etcd.AddressFor("worker").Endpoints)
	lease, err := worker.Grant(t.Context(), 3600)
	if err != nil {
		t.Fatal(err)
	}
	held := etcd.Hold("write", rusdtest.Client("worker"), rusdtest.Key("jobs/1"))
	result := make(chan error, 1)
	go func() {
		_, err := worker.Put(t.Context(), "jobs/1", "mine", clientv3.WithLease(lease.ID))
		result <- err
	}()
	held.Wait()
	etcd.Advance(time.Hour)
	held.Release()
	if err := <-result; !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		t.Fatal("unexpected error: ", err)
	}
}

func TestReadsNeedALeader(t *testing.T) {
	etcd := rusdtest.Start(t)
	client := connect(t, etcd.Endpoints)
	etcd.LoseLeader(time.Hour)
	soon, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := client.Get(soon, "greeting"); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal("unexpected error: ", err)
	}
	etcd.LoseLeader(0)
	if _, err := client.Get(t.Context(), "greeting"); err != nil {
		t.Fatal(err)
	}
}

func TestAKeySurvivesItsLeader(t *testing.T) {
	cluster := rusdtest.StartCluster(t, 3)
	cluster.Put("greeting", "hello")
	cluster.Kill(cluster.Leader())
	client := connect(t, cluster.Members[cluster.Leader()].Endpoints)
	if found, err := client.Get(t.Context(), "greeting"); err != nil || found.Count != 1 {
		t.Fatal("the key is missing: ", err)
	}
}

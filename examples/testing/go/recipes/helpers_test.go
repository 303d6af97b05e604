package recipes

import (
	"context"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// connect returns a client that is closed when the test ends.
func connect(t *testing.T, endpoints []string, user, password string) *clientv3.Client {
	t.Helper()
	client, err := Connect(endpoints, user, password)
	must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

type program interface {
	Run(context.Context, *clientv3.Client)
}

// start runs a program until the test ends, or until stop is called. Change it so that it starts your program.
func start(t *testing.T, program program, endpoints []string) (stop func()) {
	t.Helper()
	client := connect(t, endpoints, "", "")
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { program.Run(ctx, client) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// eventually polls until the condition is true, and fails the test after 10 s.
// A shorter limit would be too tight, because clientv3 waits up to 6 s for the response to a lease's first renewal.
func eventually(t *testing.T, claim string, condition func() bool) {
	t.Helper()
	within(t, 10*time.Second, claim, condition)
}

func within(t *testing.T, limit time.Duration, claim string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("still false after %v: %s", limit, claim)
		}
	}
}

func check(t *testing.T, claim string, condition bool) {
	t.Helper()
	if !condition {
		t.Fatal("false: ", claim)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

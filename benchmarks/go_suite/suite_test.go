// Package suite has the tests that the parts "go_tests" and "kit" of the benchmarks measure.
package suite

import (
	"context"
	"encoding/json"
	"flag"
	"os"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"rusd/rusdtest"
)

const (
	putTimeout  = 250 * time.Millisecond
	putAttempts = 100
)

var (
	server  = flag.String("server", "rusd", "rusd, or an embedded etcd: default or tuned")
	members = flag.Int("members", 1, "the number of members")
	tests   = flag.Int("tests", 200, "the number of tests")
	pause   = flag.Duration("pause", 0, "the time between tests, which is not measured")
	results = flag.String("results", os.DevNull, "a file for the seconds of each test, as JSON")
)

// TestInARow runs tests that each start a server, put one key, and stop the server.
func TestInARow(t *testing.T) {
	var seconds []float64
	for range *tests {
		time.Sleep(*pause)
		began := time.Now()
		if !t.Run("put", func(t *testing.T) { put(t, start(t)) }) {
			return
		}
		seconds = append(seconds, time.Since(began).Seconds()) // includes the test's cleanups
	}
	report(t, seconds)
}

func report(t *testing.T, seconds []float64) {
	text, err := json.Marshal(seconds)
	if err == nil {
		err = os.WriteFile(*results, text, 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// start returns the endpoints of new members, which end with the test.
func start(t *testing.T) []string {
	switch *server {
	case "rusd":
		return rusdtest.StartCluster(t, *members).Endpoints
	case "default", "tuned":
		return startEmbedded(t, *members, *server == "tuned")
	}
	t.Fatalf("-server is %q, but must be rusd, default or tuned", *server)
	return nil
}

// put writes a key with a new client. It tries again soon, because a cluster with an election timeout of 10 ms can
// lose the write in a change of its leader, and etcd would report that only after 5 s.
func put(t *testing.T, endpoints []string) {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for attempt := int64(1); attempt <= putAttempts; attempt++ {
		ctx, cancel := context.WithTimeout(t.Context(), putTimeout)
		var response *clientv3.PutResponse
		response, err = client.Put(ctx, "greeting", "hello")
		cancel()
		if err == nil {
			if response.Header.Revision > 1+attempt {
				t.Fatalf("the server is not new: the put got revision %d", response.Header.Revision)
			}
			return
		}
	}
	t.Fatal(err)
}

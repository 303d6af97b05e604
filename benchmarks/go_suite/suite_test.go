// Package suite has the tests that the part "go_tests" of the benchmarks measures.
// Each one starts a server, puts one key, and stops the server.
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
	results = flag.String("results", os.DevNull, "a file for the seconds of each test, as JSON")
)

func TestInARow(t *testing.T) {
	var seconds []float64
	began := time.Now()
	for range *tests {
		if !t.Run("put", func(t *testing.T) { put(t, start(t)) }) {
			return
		}
		ended := time.Now() // after the test's cleanups
		seconds, began = append(seconds, ended.Sub(began).Seconds()), ended
	}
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

package suite

import (
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	endpoints = flag.String("endpoints", "", "the running members for TestOneCallAtATime, separated by commas")
	keys      = flag.Int("keys", 1000, "the number of keys that TestOneCallAtATime writes")
)

// TestOneCallAtATime is the load of a typical test: one client on all endpoints puts and gets keys in turn, and
// watches them.
func TestOneCallAtATime(t *testing.T) {
	if *endpoints == "" {
		t.Skip("needs -endpoints")
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(*endpoints, ","), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	watch := client.Watch(t.Context(), "key/", clientv3.WithPrefix())
	began := time.Now()
	for number := range *keys {
		key, value := fmt.Sprint("key/", number), fmt.Sprint("value ", number)
		if _, err := client.Put(t.Context(), key, value); err != nil {
			t.Fatal(err)
		}
		read, err := client.Get(t.Context(), key)
		if err != nil || len(read.Kvs) != 1 || string(read.Kvs[0].Value) != value {
			t.Fatalf("Get(%q) returned %v, %v", key, read, err)
		}
		if response := <-watch; len(response.Events) != 1 || string(response.Events[0].Kv.Key) != key {
			t.Fatalf("after Put(%q), the watch returned %v", key, response)
		}
	}
	report(t, []float64{time.Since(began).Seconds()})
}

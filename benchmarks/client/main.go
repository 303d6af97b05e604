// Command client makes calls with etcd's own Go client, and measures them.  `python -m benchmarks` runs it.
//
// Its loads follow lease-keepalive, watch-get and put of etcd's tools/benchmark.  Unlike ../load, it needs about as
// much CPU time as a server, so it shows what a Go program on the same machine gains.
//
// The result is one JSON object on standard output.  After a wrong response, the process exits with status 1.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	op          = flag.String("op", "put", "put keepalive-once past-watchers")
	address     = flag.String("address", "127.0.0.1:2379", "host:port of the server")
	connections = flag.Int("connections", 1, "the number of connections")
	streams     = flag.Int("streams", 1, "the number of calls in flight, or of watchers, on each connection")
	calls       = flag.Int("calls", 1000, "the number of calls, or of events for each watcher")
	warmup      = flag.Int("warmup", 0, "the number of calls before the measurement")
	valueBytes  = flag.Int("value", 256, "the length of a value in bytes")
	timeout     = flag.Duration("timeout", 5*time.Minute, "exit with an error after this time")
)

// call makes call number n.
type call func(n int)

func main() {
	flag.Parse()
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	prepare, known := loads[*op]
	if !known {
		check(fmt.Errorf("unknown -op %q", *op))
	}
	var workers []call
	for range *connections {
		client := must(clientv3.New(clientv3.Config{Endpoints: []string{*address}, Logger: zap.NewNop()}))
		must(client.Get(ctx, "connect"))
		for range *streams {
			workers = append(workers, prepare(ctx, client))
		}
	}
	total := *calls
	if *op == "past-watchers" {
		total = len(workers)
	}
	run(workers, total, *warmup)
	check(json.NewEncoder(os.Stdout).Encode(measure(workers, total)))
}

// loads prepare one worker each.  That is not measured.
var loads = map[string]func(context.Context, *clientv3.Client) call{
	"put":            put,
	"keepalive-once": keepAliveOnce,
	"past-watchers":  pastWatcher,
}

var value = sync.OnceValue(func() string {
	random := make([]byte, *valueBytes)
	must(rand.Read(random))
	return string(random)
})

func put(ctx context.Context, client *clientv3.Client) call {
	return func(n int) { must(client.Put(ctx, fmt.Sprintf("key/%d", n), value())) }
}

// keepAliveOnce opens a new stream for each renewal.
func keepAliveOnce(ctx context.Context, client *clientv3.Client) call {
	lease := must(client.Grant(ctx, 3600))
	return func(int) { must(client.KeepAliveOnce(ctx, lease.ID)) }
}

var firstRevision int64

// pastWatcher begins at the first of -calls changes of a key, and reads all of them.  The watchers of one client
// share a stream, because they have the same context.
func pastWatcher(ctx context.Context, client *clientv3.Client) call {
	if firstRevision == 0 {
		firstRevision = must(client.Put(ctx, "watched", value())).Header.Revision
		for range *calls - 1 {
			must(client.Put(ctx, "watched", value()))
		}
	}
	return func(int) {
		next := firstRevision
		for response := range client.Watch(ctx, "watched", clientv3.WithRev(next)) {
			check(response.Err())
			for _, event := range response.Events {
				if event.Kv.ModRevision != next {
					check(fmt.Errorf("an event of revision %d, expected %d", event.Kv.ModRevision, next))
				}
				next++
			}
			if next == firstRevision+int64(*calls) {
				return
			}
		}
		check(fmt.Errorf("a watch ended before revision %d", next))
	}
}

// run lets the workers make `total` calls together, with numbers from `first` on, and returns the time of each.
func run(workers []call, first, total int) []time.Duration {
	took := make([]time.Duration, total)
	var taken atomic.Int64
	var running sync.WaitGroup
	for _, worker := range workers {
		running.Go(func() {
			for n := int(taken.Add(1)) - 1; n < total; n = int(taken.Add(1)) - 1 {
				started := time.Now()
				worker(first + n)
				took[n] = time.Since(started)
			}
		})
	}
	running.Wait()
	return took
}

// measure makes `total` calls, and returns a report like that of ../load.
func measure(workers []call, total int) map[string]any {
	began, cpu := time.Now(), cpuTime()
	took := run(workers, 0, total)
	seconds := time.Since(began).Seconds()
	slices.Sort(took)
	return map[string]any{
		"calls":                     total,
		"seconds":                   seconds,
		"calls_per_second":          float64(total) / seconds,
		"generator_cpu_us_per_call": float64((cpuTime() - cpu).Microseconds()) / float64(total),
		"p50_us":                    took[total/2].Microseconds(),
		"p99_us":                    took[total*99/100].Microseconds(),
		"max_us":                    took[total-1].Microseconds(),
	}
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var used syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &used))
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

func must[T any](result T, err error) T {
	check(err)
	return result
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "client:", err)
		os.Exit(1)
	}
}

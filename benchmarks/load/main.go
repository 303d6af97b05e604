// Command load makes calls to an etcd server and measures them.  `python -m benchmarks` runs it.
//
// It uses little CPU time, because it shares the cores with the server.  A generator that needs as much as the
// server would hide the differences between servers.  So it encodes HTTP/2 frames and protobuf messages itself,
// but sends the same frames as a gRPC library.  It checks every response.
//
// The result is one JSON object on standard output.  After a wrong response, the process exits with status 1.
package main

import (
	"crypto/tls"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/http2/hpack"
)

// Report is the result of a run, which is printed as JSON.
type Report struct {
	Op string `json:"op"`
	Closed
	Probe  *Latency `json:"probe,omitempty"`
	FanOut *FanOut  `json:"fan_out,omitempty"`
	// EventsPerResponse is the mean number of events in the watch responses of -op burst.
	EventsPerResponse float64 `json:"events_per_response,omitempty"`
	// AnsweredAt is the time of the server's first response, in nanoseconds since 1970.
	AnsweredAt int64 `json:"answered_at_ns,omitempty"`
}

type options struct {
	op, address, prefix, order, header      string
	script                                  string
	connections, streams                    int
	warmup, calls, keys, valueBytes         int
	span, limit, expect, writers, behind    int
	pause                                   int
	seed                                    int64
	seconds, deadline, probe, lead, timeout time.Duration
	prefixes                                bool
	secure                                  *tls.Config // nil without TLS
}

func parse() options {
	var o options
	flag.StringVar(&o.op, "op", "put", "put get cas delete list page count load lease-grant lease-keepalive "+
		"delete-range compact defragment hashkv snapshot fan-out hold-watchers ready old-pages burst "+
		"json-put json-get json-list json-watch script")
	flag.StringVar(&o.script, "script", "", "the file with the calls of -op script")
	flag.IntVar(&o.pause, "pause", 0, "the id of the server's process, if -op script should pause it as the calls begin")
	flag.StringVar(&o.address, "address", "127.0.0.1:2379", "host:port of the server")
	flag.IntVar(&o.connections, "connections", 1, "the number of connections")
	flag.IntVar(&o.streams, "streams", 1, "the number of calls in flight, or of watchers, on each connection")
	flag.IntVar(&o.calls, "calls", 0, "the number of calls to measure, or 0 to use -seconds")
	flag.DurationVar(&o.seconds, "seconds", time.Second, "how long to measure, if -calls is 0")
	flag.IntVar(&o.warmup, "warmup", 0, "the number of calls before the measurement")
	flag.StringVar(&o.prefix, "prefix", "key/", "the prefix of all keys")
	flag.IntVar(&o.keys, "keys", 100_000, "the number of different keys")
	flag.StringVar(&o.order, "order", "permutation", "the order of the keys: sequence or permutation")
	flag.IntVar(&o.valueBytes, "value", 256, "the length of a value in bytes")
	flag.IntVar(&o.span, "span", 100, "the number of keys in a list, a deleted range, or a transaction of -op load; "+
		"the number of puts in a burst")
	flag.IntVar(&o.limit, "limit", 1000, "the number of keys in a page")
	flag.IntVar(&o.behind, "behind", 0, "-op old-pages reads this many revisions before the current one")
	flag.IntVar(&o.expect, "expect", 0, "the expected result of a count")
	flag.Int64Var(&o.seed, "seed", 1, "the seed for random keys, values and deadlines")
	flag.DurationVar(&o.deadline, "deadline", 0, "send about this deadline with each call")
	flag.StringVar(&o.header, "header", "", "a header for each call, as name:value")
	flag.DurationVar(&o.probe, "probe", 0, "another client reads one key at this interval")
	flag.DurationVar(&o.lead, "lead", 0, "how long this client runs before and after the calls")
	flag.IntVar(&o.writers, "writers", 16, "the number of puts in flight, for -op fan-out and burst")
	flag.BoolVar(&o.prefixes, "prefixes", false, "each watcher watches its own prefix; by default, all watch one key")
	flag.DurationVar(&o.timeout, "timeout", 5*time.Minute, "exit with an error after this time")
	caFile := flag.String("cacert", "", "use TLS, and trust the CA in this PEM file")
	flag.Parse()
	if flag.NArg() > 0 {
		fail(fmt.Errorf("unknown argument %q", flag.Arg(0)))
	}
	var err error
	if o.secure, err = tlsConfig(*caFile, o.address); err != nil {
		fail(err)
	}
	return o
}

func main() {
	o := parse()
	runtime.GOMAXPROCS(1) // see loop.go
	debug.SetGCPercent(400)
	report := run(o)
	report.Op = o.op
	if err := json.NewEncoder(os.Stdout).Encode(report); err != nil {
		fail(err)
	}
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, "load:", err)
	os.Exit(1)
}

func run(o options) Report {
	loop := newEventLoop(o.timeout)
	if o.op == "ready" {
		return Report{AnsweredAt: waitUntilReady(loop, o.address, o.secure)}
	}
	if o.op == "script" {
		runScript(loop, o)
		return Report{}
	}
	space, err := newKeySpace(o.prefix, o.keys, o.order, o.seed)
	if err != nil {
		fail(err)
	}
	with := settings{keys: space, values: newValues(o.valueBytes, o.seed), span: o.span, limit: o.limit, expect: o.expect}
	if work, isJSON := jsonWorks[o.op]; isJSON {
		return Report{Closed: runJSON(o, with, work)}
	}
	connections := make([]*connection, o.connections)
	for i := range connections {
		connections[i] = mustDial(loop, o, uint64(i+1))
	}
	var watching *probe
	if o.probe > 0 {
		watching = startProbe(loop, mustDial(loop, o, 0x9E3779B9), o.probe, fail)
		loop.sleep(o.lead)
	}
	report := measure(loop, o, with, connections)
	if watching != nil {
		loop.sleep(o.lead)
		report.Probe = watching.finish()
	}
	return report
}

func measure(loop *eventLoop, o options, with settings, connections []*connection) Report {
	bounds := bounds{warmup: o.warmup, calls: o.calls, seconds: o.seconds}
	switch o.op {
	case "lease-keepalive":
		return Report{Closed: runKeepAlive(loop, connections, o.streams, bounds, fail)}
	case "fan-out", "hold-watchers":
		crowd := &crowd{size: o.connections * o.streams, failed: fail}
		crowd.join(loop, connections, o.streams, with.keys, o.prefixes)
		if o.op == "hold-watchers" {
			fmt.Println(`{"ready": true}`)
			loop.waitForEnd()
			return Report{}
		}
		put := watchedPut{with, o.prefixes}
		outcome := runFanOut(loop, crowd, mustDial(loop, o, 7), o.writers, bounds, put, fail)
		return Report{FanOut: &outcome}
	case "burst":
		return runBursts(loop, connections[0], o, with, bounds, fail)
	case "old-pages":
		seen := ask(loop, connections[0], countWork{withExpectation(with)}, fail)
		pages := oldPagesWork{with, seen.revision - int64(o.behind)}
		return Report{Closed: runUnary(loop, connections, o.streams, bounds, pages, fail)}
	case "compact":
		// Every response has the current revision, which is the one to compact at.
		seen := ask(loop, connections[0], countWork{withExpectation(with)}, fail)
		return Report{Closed: runUnary(loop, connections, 1, boundsOf(1), compactWork{seen.revision}, fail)}
	case "snapshot":
		return Report{Closed: runSnapshot(loop, connections[0], fail)}
	}
	make, known := works[o.op]
	if !known {
		fail(fmt.Errorf("unknown -op %q", o.op))
	}
	return Report{Closed: runUnary(loop, connections, o.streams, bounds, make(with), fail)}
}

// withExpectation returns settings for counting a range without keys, when only the revision matters.
func withExpectation(with settings) settings {
	with.keys.prefix = "no such key/"
	with.expect = 0
	return with
}

func (o options) headers() headers {
	with := headers{deadline: o.deadline}
	if name, value, given := strings.Cut(o.header, ":"); given {
		with.extra = append(with.extra, hpack.HeaderField{Name: name, Value: value})
	}
	return with
}

func mustDial(loop *eventLoop, o options, seed uint64) *connection {
	made, err := dial(loop, o.address, o.secure, o.headers(), seed+uint64(o.seed)<<32, fail)
	if err != nil {
		fail(err)
	}
	return made
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		return 0
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

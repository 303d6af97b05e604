package main

// Watchers: how fast events reach them, and keeping idle watchers open.

import "fmt"

const watchPath = "/etcdserverpb.Watch/Watch"

// crowd is all watchers of a run.  Each has its own stream, except in a burst.
type crowd struct {
	size      int
	created   int
	events    int
	responses int   // the number of responses that had events
	latest    int64 // the time of the latest event
	failed    func(error)
}

func (w *crowd) message(_ *call, body []byte) {
	events, created := 0, false
	for len(body) > 0 {
		found, rest, err := nextField(body)
		if err != nil {
			w.failed(err)
			return
		}
		body = rest
		switch found.number {
		case 3:
			created = found.value == 1
		case 4:
			w.failed(fmt.Errorf("a watcher was cancelled"))
		case 11:
			events++
		}
	}
	if created {
		w.created++
	}
	if events > 0 {
		w.events += events
		w.responses++
		w.latest = now()
	}
}

func (w *crowd) closed(_ *call, err error) {
	w.failed(fmt.Errorf("a watch stream ended: %v", err))
}

// join creates the watchers.  All watch the key with number 0, or each its own prefix.
func (w *crowd) join(loop *eventLoop, connections []*connection, streams int, keys keySpace, prefixes bool) {
	number := 0
	for _, connection := range connections {
		for range streams {
			connection.send(connection.open(watchPath, w), watchRequest(keys, number, prefixes), false)
			if prefixes {
				number++
			}
		}
		connection.flush()
	}
	loop.until(func() bool { return w.created == w.size })
}

// watchRequest returns the request for a watcher of key `number`, or of all keys below it.
func watchRequest(keys keySpace, number int, prefix bool) []byte {
	key := keys.appendKey(nil, number)
	if prefix {
		key = append(key, '/')
	}
	create := appendBytes(nil, 1, key)
	if prefix {
		end := append([]byte(nil), key...)
		end[len(end)-1]++
		create = appendBytes(create, 2, end)
	}
	return appendBytes(nil, 1, create)
}

// watchedPut puts the watched key, or a key below the n-th watched prefix.
type watchedPut struct {
	settings
	prefixes bool
}

func (watchedPut) path() string { return kv + "Put" }

func (w watchedPut) request(n int, out []byte) ([]byte, int) {
	var room [80]byte
	key := w.keys.appendKey(room[:0], 0)
	if w.prefixes {
		key = w.keys.appendKey(room[:0], w.keys.number(n))
		key = append(key, "/k"...)
	}
	out = appendBytes(out, 1, key)
	return w.appendValueField(out, 2, n), 0
}

func (watchedPut) check(_ int, response *response) error { return response.mustHaveRevision() }

// FanOut is the result of a fan-out.
type FanOut struct {
	// The rates are measured with closed loops, until the last event has arrived.
	EventRate float64 `json:"events_per_second"`
	PutRate   float64 `json:"puts_per_second"`
	Latency           // the time from a put to the event at the last watcher, with one put at a time
}

// runFanOut measures the latency and then the rate.  For the latency, each put waits for all events of the
// previous one.  For the rate, `writers` closed loops make the same number of puts.
func runFanOut(
	loop *eventLoop, crowd *crowd, writer *connection, writers int, bounds bounds, put watchedPut, failed func(error),
) FanOut {
	perPut := crowd.size
	if put.prefixes {
		perPut = 1
	}
	var samples []int64
	expected := 0
	for n := range bounds.warmup + bounds.calls {
		expected += perPut
		began := now()
		ask(loop, writer, numbered{put, n}, failed)
		loop.until(func() bool { return crowd.events >= expected })
		if n >= bounds.warmup {
			samples = append(samples, crowd.latest-began)
		}
	}
	expected += perPut * bounds.calls
	began := now()
	runUnary(loop, []*connection{writer}, writers, boundsOf(bounds.calls), put, failed)
	loop.until(func() bool { return crowd.events >= expected })
	seconds := float64(crowd.latest-began) / 1e9
	if crowd.events != expected {
		failed(fmt.Errorf("received %d events, expected %d", crowd.events, expected))
	}
	return FanOut{
		EventRate: float64(perPut*bounds.calls) / seconds, PutRate: float64(bounds.calls) / seconds,
		Latency: summarise(samples),
	}
}

// runBursts creates -streams watchers of one prefix on a single stream.  Each measured call is a burst of -span
// puts, and lasts until all their events have arrived.
func runBursts(
	loop *eventLoop, client *connection, o options, with settings, bounds bounds, failed func(error),
) Report {
	crowd := &crowd{size: o.streams, failed: failed}
	stream := client.open(watchPath, crowd)
	for range crowd.size {
		client.send(stream, watchRequest(with.keys, 0, true), false)
	}
	client.flush()
	loop.until(func() bool { return crowd.created == crowd.size })

	with.keys.size = 1 // all puts go to the watched prefix
	meter := newMeter(bounds)
	var samples []int64
	for n, more := meter.take(); more; n, more = meter.take() {
		began, expected := now(), (n+1)*with.span*crowd.size
		runUnary(loop, []*connection{client}, o.writers, boundsOf(with.span), watchedPut{with, true}, failed)
		loop.until(func() bool { return crowd.events >= expected })
		if crowd.events != expected {
			failed(fmt.Errorf("received %d events, expected %d", crowd.events, expected))
		}
		if meter.done() {
			samples = append(samples, now()-began)
		}
	}
	return Report{Closed: meter.outcome(samples), EventsPerResponse: float64(crowd.events) / float64(crowd.responses)}
}

func boundsOf(calls int) bounds { return bounds{calls: calls} }

// numbered is a work with one request, which is the n-th of another work.
type numbered struct {
	work
	n int
}

func (w numbered) request(_ int, out []byte) ([]byte, int) { return w.work.request(w.n, out) }

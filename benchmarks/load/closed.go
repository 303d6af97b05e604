package main

// Closed loops: each client has a fixed number of calls in flight, and every response starts the next call.

import (
	"fmt"
	"time"
)

// bounds say when the measurement begins and when it ends.
type bounds struct {
	warmup  int           // the number of calls before the measurement
	calls   int           // the number of measured calls, or 0 to use seconds
	seconds time.Duration // how long to measure, if calls is 0
}

// meter counts calls, and knows when the warm-up and the run are over.
type meter struct {
	bounds
	issued   int
	finished int
	started  int64         // the time when the measurement began
	cpu      time.Duration // the CPU time used until then
	ended    int64         // the time of the last response
	over     bool          // no more requests are sent
}

func newMeter(bounds bounds) *meter {
	m := &meter{bounds: bounds}
	if bounds.warmup == 0 {
		m.begin()
	}
	return m
}

func (m *meter) begin() {
	m.cpu = cpuTime()
	m.started = now()
}

// take returns the number of the next request, or false if there is none.
func (m *meter) take() (int, bool) {
	if m.calls > 0 {
		m.over = m.issued >= m.warmup+m.calls
	} else if m.started > 0 {
		m.over = now()-m.started >= int64(m.seconds)
	}
	if m.over {
		return 0, false
	}
	m.issued++
	return m.issued - 1, true
}

// done counts one response, and returns whether its latency is part of the measurement.
func (m *meter) done() bool {
	m.finished++
	if m.finished == m.warmup {
		m.begin()
		return false
	}
	m.ended = now()
	return m.finished > m.warmup
}

// complete returns whether all requests have been sent and answered.
func (m *meter) complete() bool { return m.over && m.finished == m.issued }

// Closed is the result of closed loops.
type Closed struct {
	Seconds float64 `json:"seconds"`
	Rate    float64 `json:"calls_per_second"`
	CPU     float64 `json:"generator_cpu_us_per_call"`
	Latency
}

func (m *meter) outcome(samples []int64) Closed {
	latency := summarise(samples)
	seconds := float64(m.ended-m.started) / 1e9
	return Closed{
		Seconds: seconds,
		Rate:    float64(latency.Calls) / seconds,
		CPU:     float64((cpuTime() - m.cpu).Microseconds()) / float64(max(latency.Calls, 1)),
		Latency: latency,
	}
}

// unaryLoop runs the closed loops of one connection.
type unaryLoop struct {
	connection *connection
	meter      *meter
	work       work
	path       string
	samples    *[]int64
	request    []byte
	response   response
	failed     func(error)
}

func (l *unaryLoop) next() {
	n, more := l.meter.take()
	if !more {
		return
	}
	call := l.connection.open(l.path, l)
	l.request, call.slot = l.work.request(n, l.request[:0])
	l.connection.send(call, l.request, true)
}

func (l *unaryLoop) message(call *call, body []byte) {
	if err := parseResponse(body, &l.response); err != nil {
		l.failed(err)
	} else if err := l.work.check(call.slot, &l.response); err != nil {
		l.failed(fmt.Errorf("%s: %w", l.path, err))
	}
	call.slot = answered
}

const answered = -1

func (l *unaryLoop) closed(call *call, err error) {
	if err == nil && call.slot != answered {
		err = fmt.Errorf("no message")
	}
	if err != nil {
		l.failed(fmt.Errorf("%s: %w", l.path, err))
		return
	}
	if l.meter.done() {
		*l.samples = append(*l.samples, now()-call.started)
	}
	l.next()
}

// runUnary makes the calls of a work, with `streams` calls in flight on each connection.
func runUnary(
	loop *eventLoop, connections []*connection, streams int, bounds bounds, work work, failed func(error),
) Closed {
	meter := newMeter(bounds)
	samples := make([]int64, 0, bounds.calls+1024)
	for _, connection := range connections {
		calls := &unaryLoop{
			connection: connection, meter: meter, work: work, path: work.path(), failed: failed, samples: &samples,
		}
		for range streams {
			calls.next()
		}
		connection.flush()
	}
	loop.until(meter.complete)
	return meter.outcome(samples)
}

// keepAliveLoop renews one lease over one stream.  It sends the next request after each response.
type keepAliveLoop struct {
	connection *connection
	meter      *meter
	request    []byte
	sent       int64
	samples    *[]int64
	response   response
	failed     func(error)
}

func (l *keepAliveLoop) next(call *call) {
	if _, more := l.meter.take(); !more {
		return
	}
	l.sent = now()
	l.connection.send(call, l.request, false)
}

func (l *keepAliveLoop) message(call *call, body []byte) {
	err := parseResponse(body, &l.response)
	if err == nil && l.response.ints[3] == 0 {
		err = fmt.Errorf("a lease expired")
	}
	if err != nil {
		l.failed(err)
		return
	}
	if l.meter.done() {
		*l.samples = append(*l.samples, now()-l.sent)
	}
	l.next(call)
}

func (l *keepAliveLoop) closed(_ *call, err error) {
	l.failed(fmt.Errorf("the keep-alive stream has ended: %v", err))
}

// runKeepAlive creates a lease for each stream, and renews all of them in closed loops.
func runKeepAlive(
	loop *eventLoop, connections []*connection, streams int, bounds bounds, failed func(error),
) Closed {
	samples := make([]int64, 0, bounds.calls+1024)
	var renewals []*keepAliveLoop
	for _, connection := range connections {
		for range streams {
			granted := ask(loop, connection, grantWork{}, failed)
			renewals = append(renewals, &keepAliveLoop{
				connection: connection, failed: failed, samples: &samples,
				request: appendInt(nil, 1, int64(granted.ints[2])),
			})
		}
	}
	meter := newMeter(bounds)
	for _, renewal := range renewals {
		renewal.meter = meter
		renewal.next(renewal.connection.open(leasePath+"LeaseKeepAlive", renewal))
	}
	for _, connection := range connections {
		connection.flush()
	}
	loop.until(meter.complete)
	return meter.outcome(samples)
}

// single is one call whose response is kept.
type single struct {
	work     work
	response response
	err      error
	done     bool
}

func (s *single) message(call *call, body []byte) {
	if s.err = parseResponse(body, &s.response); s.err == nil {
		s.err = s.work.check(call.slot, &s.response)
	}
}

func (s *single) closed(_ *call, err error) {
	if err != nil {
		s.err = err
	}
	s.done = true
}

// start makes the call.  The field done is set when it has ended.
func (s *single) start(connection *connection) {
	call := connection.open(s.work.path(), s)
	var message []byte
	message, call.slot = s.work.request(0, nil)
	connection.send(call, message, true)
	connection.flush()
}

// ask makes one call, runs the event loop until it has ended, and returns the response.
func ask(loop *eventLoop, connection *connection, work work, failed func(error)) response {
	waiting := &single{work: work}
	waiting.start(connection)
	loop.until(func() bool { return waiting.done })
	if waiting.err != nil {
		failed(fmt.Errorf("%s: %w", work.path(), waiting.err))
	}
	return waiting.response
}

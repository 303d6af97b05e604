package main

// Calls that are made once: waiting for a server to start, and taking a snapshot.

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"strings"
	"time"
)

const readyInterval = time.Millisecond

// waitUntilReady reads a key until there is a response, and returns the time in nanoseconds since 1970.  The read
// is linearizable, so a server that answers it has restored its data and has a leader.
func waitUntilReady(loop *eventLoop, address string, secure *tls.Config) int64 {
	for {
		if err := tryOnce(loop, address, secure); err == nil {
			return time.Now().UnixNano()
		}
		loop.sleep(readyInterval)
	}
}

func tryOnce(loop *eventLoop, address string, secure *tls.Config) error {
	var trouble error
	connection, err := dial(loop, address, secure, headers{}, 1, func(err error) { trouble = err })
	if err != nil {
		return err
	}
	defer connection.close()
	space := settings{keys: keySpace{prefix: probeKey, size: 1, step: 1}}
	waiting := &single{work: anyGet{getWork{space}}}
	waiting.start(connection)
	loop.until(func() bool { return waiting.done || trouble != nil })
	if waiting.err != nil && strings.Contains(waiting.err.Error(), "user name is empty") {
		return nil // access control is enabled, and the server checks it after confirming the read
	}
	return cmp.Or(trouble, waiting.err)
}

// anyGet is a get that also accepts a missing key.
type anyGet struct{ getWork }

func (anyGet) check(_ int, response *response) error { return response.mustHaveRevision() }

// snapshotStream counts the bytes of a Maintenance.Snapshot call.
type snapshotStream struct {
	bytes int
	err   error
	done  bool
}

func (s *snapshotStream) message(_ *call, body []byte) { s.bytes += len(body) }

func (s *snapshotStream) closed(_ *call, err error) {
	s.err = err
	s.done = true
}

// runSnapshot takes one complete snapshot.
func runSnapshot(loop *eventLoop, connection *connection, failed func(error)) Closed {
	meter := newMeter(boundsOf(1))
	stream := &snapshotStream{}
	connection.send(connection.open(maintenance+"Snapshot", stream), nil, true)
	connection.flush()
	loop.until(func() bool { return stream.done })
	if stream.err == nil && stream.bytes == 0 {
		stream.err = fmt.Errorf("no bytes")
	}
	if stream.err != nil {
		failed(fmt.Errorf("snapshot: %w", stream.err))
	}
	meter.done()
	return meter.outcome([]int64{meter.ended - meter.started})
}

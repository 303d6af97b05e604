package main

// -op script makes the calls that a file lists.  `python -m benchmarks.generated` writes such files, with the requests
// already encoded, so this program needs no code for each kind of call.

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"
)

// script is a series of stages.  The clients of a stage run at the same time, and each makes its calls in order.
// The script ends when all streams have received their keys.
type script struct {
	JSON        bool
	Connections int    // for gRPC, the clients of a stage use this many connections in turn
	AtOnce      bool   // whether the clients connect at the same time, as their calls begin, or one by one beforehand
	Marker      []byte // each key in a response begins with these bytes
	Stages      [][][]*step
}

// step is one call, and what its responses must contain.
type step struct {
	Path     string
	Requests [][]byte
	// Responses is 0 if the client waits for the end of the call.  Otherwise the call is a stream that stays open,
	// and the client continues after this many responses.
	Responses int
	Keys      int    // the number of keys in all responses, or -1 for any number
	Contains  []byte // one of the responses must contain these bytes

	responses, keys int
	found           bool
}

func (s *step) receive(response, marker []byte) {
	s.responses++
	s.keys += bytes.Count(response, marker)
	s.found = s.found || bytes.Contains(response, s.Contains)
}

// hasKeys returns whether a stream has received everything that it waits for.
func (s *step) hasKeys() bool { return s.responses >= s.Responses && s.keys >= s.Keys }

func (s *step) check() {
	if s.Keys >= 0 && s.keys != s.Keys {
		fail(fmt.Errorf("%s: received %d keys, expected %d", s.Path, s.keys, s.Keys))
	}
	if !s.found {
		fail(fmt.Errorf("%s: no response contains %q", s.Path, s.Contains))
	}
}

func runScript(loop *eventLoop, o options) {
	var s script
	content, err := os.ReadFile(o.script)
	if err == nil {
		err = json.Unmarshal(content, &s)
	}
	if err != nil {
		fail(err)
	}
	if s.JSON {
		s.playJSON(o)
	} else {
		s.playGRPC(loop, o)
	}
}

// pauseTime is shorter than an election timeout, and long enough for all clients to send their first request.
const pauseTime = 500 * time.Millisecond

// pauseServer stops the process of -pause, if there is one, and lets it continue after pauseTime.
func pauseServer(o options) {
	if o.pause == 0 {
		return
	}
	if err := syscall.Kill(o.pause, syscall.SIGSTOP); err != nil {
		fail(err)
	}
	time.AfterFunc(pauseTime, func() { syscall.Kill(o.pause, syscall.SIGCONT) })
}

// connectAll calls connect for each of count clients.  The pause begins before that if they connect at once, and
// otherwise afterwards.
func (s *script) connectAll(o options, count int, connect func(client int) error) {
	if s.AtOnce {
		pauseServer(o)
	}
	var clients sync.WaitGroup
	for client := range count {
		clients.Add(1)
		go func() {
			defer clients.Done()
			if err := connect(client); err != nil {
				fail(err)
			}
		}()
		if !s.AtOnce {
			clients.Wait()
		}
	}
	clients.Wait()
	if !s.AtOnce {
		pauseServer(o)
	}
}

// -- gRPC -----------------------------------------------------------------------------

// grpcClient makes a series of calls.
type grpcClient struct {
	connection *connection
	marker     []byte
	steps      []*step // the calls that have not begun
	busy       *int    // the number of clients in this stage that have not finished
}

// grpcCall receives the responses of one step.
type grpcCall struct {
	client *grpcClient
	step   *step
}

func (c *grpcClient) next() {
	if len(c.steps) == 0 {
		*c.busy--
		return
	}
	step := c.steps[0]
	c.steps = c.steps[1:]
	call := c.connection.open(step.Path, grpcCall{c, step})
	for _, request := range step.Requests {
		c.connection.send(call, request, step.Responses == 0)
	}
}

func (c grpcCall) message(_ *call, body []byte) {
	c.step.receive(body, c.client.marker)
	if c.step.responses == c.step.Responses {
		c.client.next()
	}
}

func (c grpcCall) closed(_ *call, err error) {
	if err != nil || c.step.Responses > 0 {
		fail(fmt.Errorf("%s has ended: %v", c.step.Path, err))
	}
	c.client.next()
}

func (s *script) playGRPC(loop *eventLoop, o options) {
	connections := make([]*connection, s.Connections)
	var adding sync.Mutex // the event loop is not safe for goroutines
	s.connectAll(o, len(connections), func(i int) error {
		file, session, err := connect(o.address, o.secure)
		if err == nil {
			adding.Lock()
			defer adding.Unlock()
			connections[i], err = over(loop, file, session, o.address, o.headers(), uint64(i+1), fail)
		}
		return err
	})
	var all []*step
	for _, stage := range s.Stages {
		busy := len(stage)
		for i, steps := range stage {
			client := &grpcClient{connections[i%len(connections)], s.Marker, steps, &busy}
			client.next()
			client.connection.flush()
			all = append(all, steps...)
		}
		loop.until(func() bool { return busy == 0 })
	}
	for _, step := range all {
		loop.until(func() bool { return step.Responses == 0 || step.hasKeys() })
		step.check()
	}
}

// -- JSON -----------------------------------------------------------------------------

func (s *script) playJSON(o options) {
	var streams sync.WaitGroup
	fresh := jsonClient{address: o.address, secure: o.secure, deadline: time.Now().Add(o.timeout)}
	if o.header != "" {
		fresh.header = o.header + "\r\n"
	}
	connected := make([]jsonClient, len(s.Stages[0]))
	s.connectAll(o, len(connected), func(i int) error {
		connected[i] = fresh
		return connected[i].connect()
	})
	for number, stage := range s.Stages {
		var clients sync.WaitGroup
		for i, steps := range stage {
			clients.Add(1)
			go func() {
				defer clients.Done()
				client := fresh
				if number == 0 {
					client = connected[i]
				}
				for _, step := range steps {
					s.postStep(&client, step, &streams)
				}
			}()
		}
		clients.Wait()
	}
	streams.Wait()
}

// postStep makes one call.  A stream that still waits for keys keeps its connection, and is added to `streams`.
func (s *script) postStep(client *jsonClient, step *step, streams *sync.WaitGroup) {
	response, err := client.post(step.Path, string(bytes.Join(step.Requests, []byte("\n"))))
	if err == nil && response.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(response.Body)
		err = fmt.Errorf("%s: %.300s", response.Status, body)
	}
	if err != nil {
		fail(fmt.Errorf("%s: %w", step.Path, err))
	}
	lines := bufio.NewReader(response.Body)
	readUntil := func(isDone func() bool) {
		for !isDone() {
			line, err := lines.ReadBytes('\n')
			if bytes.HasPrefix(line, []byte(`{"error"`)) {
				err = fmt.Errorf("%.300s", line)
			}
			step.receive(line, s.Marker)
			if err == io.EOF && step.Responses == 0 {
				return
			} else if err != nil {
				fail(fmt.Errorf("%s: %w", step.Path, err))
			}
		}
	}
	readUntil(func() bool { return step.Responses > 0 && step.responses >= step.Responses })
	if step.Responses == 0 {
		step.check()
		return
	}
	socket := client.socket
	client.socket = nil
	streams.Add(1)
	go func() {
		defer streams.Done()
		defer socket.Close()
		readUntil(step.hasKeys)
		step.check()
	}()
}

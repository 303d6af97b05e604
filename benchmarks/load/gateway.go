package main

// Closed loops on the JSON gateway, over HTTP/1.1.
//
// Each client is a goroutine with a blocking socket.  That costs more CPU time than the event loop, but much less
// than a JSON call costs either server.  The checks search the response, because decoding it would cost more.

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"
)

// jsonCall is one request to the gateway, and the text that its response must contain.
type jsonCall struct {
	path, body string
	expected   string
	pairs      int // the number of key-value pairs in the response
}

const jsonWatchPath = "/v3/watch"

// jsonWorks return the n-th call of each -op.
var jsonWorks = map[string]func(s settings, n int) jsonCall{
	"json-put": func(s settings, n int) jsonCall {
		key, value := s.keys.appendKey(nil, s.keys.number(n)), s.values.appendValue(nil, n)
		body := fmt.Sprintf(`{"key":"%s","value":"%s"}`, encode(key), encode(value))
		return jsonCall{"/v3/kv/put", body, `"revision":"`, 0}
	},
	"json-get": func(s settings, n int) jsonCall {
		key := fmt.Sprintf(`"key":"%s"`, encode(s.keys.appendKey(nil, s.keys.number(n))))
		return jsonCall{"/v3/kv/range", "{" + key + "}", key, 1}
	},
	"json-list": func(s settings, _ int) jsonCall {
		return jsonCall{"/v3/kv/range", jsonRange(s.keys), fmt.Sprintf(`"count":"%d"`, s.keys.size), s.keys.size}
	},
	"json-watch": func(s settings, _ int) jsonCall {
		return jsonCall{jsonWatchPath, `{"create_request":` + jsonRange(s.keys) + "}", `"created":true}`, 0}
	},
}

var encode = base64.StdEncoding.EncodeToString

func jsonRange(keys keySpace) string {
	return fmt.Sprintf(`{"key":"%s","range_end":"%s"}`, encode([]byte(keys.prefix)), encode(keys.end()))
}

// jsonClient makes one call at a time.  It keeps its connection, except after a watch.
type jsonClient struct {
	address  string
	secure   *tls.Config // nil without TLS
	header   string      // a further header line, or empty
	deadline time.Time
	socket   net.Conn // nil while there is no connection
	reader   *bufio.Reader
	body     bytes.Buffer
}

// call sends the request and checks the response.  A watch is closed as soon as the server has created it.
func (c *jsonClient) call(call jsonCall) error {
	response, err := c.post(call.path, call.body)
	if err != nil {
		return err
	}
	var body []byte
	if call.path == jsonWatchPath {
		body, err = bufio.NewReader(response.Body).ReadBytes('\n')
		c.socket.Close()
		c.socket = nil
	} else {
		c.body.Reset()
		_, err = c.body.ReadFrom(response.Body)
		body = c.body.Bytes()
	}
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK || !bytes.Contains(body, []byte(call.expected)) {
		return fmt.Errorf("expected status 200 and %s, received %s: %.300s", call.expected, response.Status, body)
	}
	if pairs := bytes.Count(body, []byte(`"value":"`)); pairs != call.pairs {
		return fmt.Errorf("the response has %d pairs, expected %d", pairs, call.pairs)
	}
	return nil
}

func (c *jsonClient) connect() error {
	socket, err := net.DialTimeout("tcp", c.address, dialTimeout)
	if err != nil {
		return err
	}
	socket.SetDeadline(c.deadline)
	if c.secure != nil {
		secured := tls.Client(socket, &tls.Config{RootCAs: c.secure.RootCAs, ServerName: c.secure.ServerName})
		if err := secured.Handshake(); err != nil {
			return err
		}
		socket = secured
	}
	c.socket, c.reader = socket, bufio.NewReader(socket)
	return nil
}

func (c *jsonClient) post(path, body string) (*http.Response, error) {
	if c.socket == nil {
		if err := c.connect(); err != nil {
			return nil, err
		}
	}
	const request = "POST %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: load\r\nContent-Type: application/json\r\n" +
		"%sContent-Length: %d\r\n\r\n%s"
	if _, err := fmt.Fprintf(c.socket, request, path, c.address, c.header, len(body), body); err != nil {
		return nil, err
	}
	return http.ReadResponse(c.reader, nil)
}

// runJSON makes the calls of a work from jsonWorks, with one client for each of -connections.
func runJSON(o options, with settings, work func(settings, int) jsonCall) Closed {
	meter := newMeter(bounds{warmup: o.warmup, calls: o.calls, seconds: o.seconds})
	var samples []int64
	var lock sync.Mutex // protects meter and samples
	var clients sync.WaitGroup
	for range o.connections {
		clients.Add(1)
		go func() {
			defer clients.Done()
			client := jsonClient{address: o.address, deadline: time.Now().Add(o.timeout)}
			for {
				lock.Lock()
				n, more := meter.take()
				lock.Unlock()
				if !more {
					return
				}
				call, began := work(with, n), now()
				if err := client.call(call); err != nil {
					fail(fmt.Errorf("%s: %w", call.path, err))
				}
				lock.Lock()
				if meter.done() {
					samples = append(samples, now()-began)
				}
				lock.Unlock()
			}
		}()
	}
	clients.Wait()
	return meter.outcome(samples)
}

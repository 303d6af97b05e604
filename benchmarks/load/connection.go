package main

// An HTTP/2 connection with gRPC calls, which sends the same frames as a Go client.  It compresses headers
// with HPACK's dynamic table, respects flow control, and answers settings and pings.
//
// A receiver may start the next call while it handles a response.  All frames written while one read is
// parsed are sent with a single system call.

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"net"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

const (
	// Large windows, so that the results don't depend on how often they are updated.
	streamWindow     = 16 << 20
	connectionWindow = 1 << 30
	defaultWindow    = 65535
	readBytes        = 256 << 10
	frameHeadBytes   = 9
	messageHeadBytes = 5
	dialTimeout      = time.Minute // a thousand clients may connect at once, to a server that is paused
)

// receiver handles the response to a call.
type receiver interface {
	// message receives a complete message.  The bytes are valid until it returns.
	message(call *call, body []byte)
	// closed is called at the end of the call.  err is nil if the status is 0.
	closed(call *call, err error)
}

// call is one gRPC call, which has its own HTTP/2 stream.
type call struct {
	id       uint32
	receiver receiver
	started  int64 // in nanoseconds since the process began, see now()
	slot     int   // for the receiver, for example the number of the key
	incoming []byte
	unacked  int
	window   int64 // how much DATA the server still accepts on this stream
	outgoing []byte
	ending   bool
	status   string
	reason   string
}

// headers are those that a call sends besides the path.
type headers struct {
	scheme    string
	authority string
	deadline  time.Duration       // 0 for none; varies a little between calls, as with a real client
	extra     []hpack.HeaderField // further headers of each call
}

type connection struct {
	loop       *eventLoop
	file       *os.File
	fd         int
	session    *session // nil without TLS
	framer     *http2.Framer
	input      []byte // a buffer for received bytes
	filled     int    // how many bytes of it are in use
	frame      frame  // the frame that the framer reads next
	output     bytes.Buffer
	blocked    bool // the socket's send buffer is full
	encoder    *hpack.Encoder
	decoder    *hpack.Decoder
	block      bytes.Buffer
	scratch    []byte
	headers    headers
	chance     uint64
	calls      map[uint32]*call
	free       []*call
	nextID     uint32
	sendWindow int64
	peerWindow int64 // the initial window of a new stream, from the server's settings
	peerFrame  int
	unacked    int
	stalled    []*call // calls with messages that wait for a larger window
	current    *call   // the call whose headers are being decoded
	failed     func(error)
}

// dial connects and sends the preface.  secure is nil without TLS.  It calls failed if the connection ends.
func dial(
	loop *eventLoop, address string, secure *tls.Config, with headers, seed uint64, failed func(error),
) (*connection, error) {
	file, session, err := connect(address, secure)
	if err != nil {
		return nil, err
	}
	return over(loop, file, session, address, with, seed, failed)
}

// over sends the preface on a socket from connect.
func over(
	loop *eventLoop, file *os.File, session *session, address string, with headers, seed uint64, failed func(error),
) (*connection, error) {
	with.scheme, with.authority = "http", address
	if session != nil {
		with.scheme = "https"
	}
	c := &connection{
		loop:       loop,
		file:       file,
		fd:         int(file.Fd()),
		session:    session,
		input:      make([]byte, readBytes),
		headers:    with,
		chance:     seed,
		calls:      map[uint32]*call{},
		nextID:     1,
		sendWindow: defaultWindow,
		peerWindow: defaultWindow,
		peerFrame:  16384,
		failed:     failed,
	}
	if err := syscall.SetNonblock(c.fd, true); err != nil {
		return nil, err
	}
	c.framer = http2.NewFramer(&c.output, &c.frame)
	c.framer.SetReuseFrames()
	c.encoder = hpack.NewEncoder(&c.block)
	c.decoder = hpack.NewDecoder(4096, c.field)
	c.output.WriteString(http2.ClientPreface)
	c.framer.WriteSettings(
		http2.Setting{ID: http2.SettingEnablePush, Val: 0},
		http2.Setting{ID: http2.SettingInitialWindowSize, Val: streamWindow},
	)
	c.framer.WriteWindowUpdate(0, connectionWindow-defaultWindow)
	if err := loop.add(c.fd, c.ready); err != nil {
		return nil, err
	}
	c.flush()
	return c, nil
}

// connect returns a connected TCP socket without Nagle's delay.  Go's own poller doesn't use it.
// The session is nil without TLS.
func connect(address string, secure *tls.Config) (*os.File, *session, error) {
	dialled, err := net.DialTimeout("tcp", address, dialTimeout)
	if err != nil {
		return nil, nil, err
	}
	defer dialled.Close()
	var established *session
	if secure != nil {
		if established, err = handshake(dialled, secure); err != nil {
			return nil, nil, err
		}
	}
	file, err := dialled.(*net.TCPConn).File()
	return file, established, err
}

func (c *connection) close() {
	c.loop.remove(c.fd)
	c.file.Close()
}

// -- sending -----------------------------------------------------------------------

// open starts a call by sending its headers.
func (c *connection) open(path string, to receiver) *call {
	var made *call
	if last := len(c.free) - 1; last >= 0 {
		made, c.free = c.free[last], c.free[:last]
	} else {
		made = &call{}
	}
	*made = call{
		id: c.nextID, receiver: to, window: c.peerWindow, started: now(),
		incoming: made.incoming[:0], outgoing: made.outgoing[:0],
	}
	c.nextID += 2
	c.calls[made.id] = made
	c.block.Reset()
	// The same order as in grpc-go.
	c.header(":method", "POST")
	c.header(":scheme", c.headers.scheme)
	c.header(":path", path)
	c.header(":authority", c.headers.authority)
	c.header("content-type", "application/grpc")
	c.header("user-agent", "grpc-go/1.71.1")
	c.header("te", "trailers")
	if c.headers.deadline > 0 {
		// The time until the deadline, in microseconds.  It is different in nearly every call.
		left := c.headers.deadline.Microseconds() - 1 - int64(c.random()%1000)
		c.header("grpc-timeout", strconv.FormatInt(left, 10)+"u")
	}
	for _, field := range c.headers.extra {
		c.encoder.WriteField(field)
	}
	c.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID: made.id, BlockFragment: c.block.Bytes(), EndHeaders: true,
	})
	return made
}

func (c *connection) header(name, value string) {
	c.encoder.WriteField(hpack.HeaderField{Name: name, Value: value})
}

// random is the generator xorshift64*.  It takes a few nanoseconds, and the same seed gives the same numbers.
func (c *connection) random() uint64 {
	c.chance ^= c.chance >> 12
	c.chance ^= c.chance << 25
	c.chance ^= c.chance >> 27
	return c.chance * 2685821657736338717 >> 16
}

// send sends one message.  If it is the last one, the call is half-closed.
func (c *connection) send(call *call, message []byte, last bool) {
	if len(call.outgoing) == 0 && c.fits(call, len(message)+messageHeadBytes) {
		c.scratch = append(c.scratch[:0], 0)
		c.scratch = binary.BigEndian.AppendUint32(c.scratch, uint32(len(message)))
		c.scratch = append(c.scratch, message...)
		c.sendWindow -= int64(len(c.scratch))
		call.window -= int64(len(c.scratch))
		c.framer.WriteData(call.id, last, c.scratch)
		return
	}
	if len(call.outgoing) == 0 {
		c.stalled = append(c.stalled, call)
	}
	call.outgoing = append(call.outgoing, 0)
	call.outgoing = binary.BigEndian.AppendUint32(call.outgoing, uint32(len(message)))
	call.outgoing = append(call.outgoing, message...)
	call.ending = last
	c.pump()
}

func (c *connection) fits(call *call, size int) bool {
	return size <= c.peerFrame && int64(size) <= c.sendWindow && int64(size) <= call.window
}

// pump sends waiting messages in order, as far as the windows allow.
func (c *connection) pump() {
	kept := c.stalled[:0]
	for _, call := range c.stalled {
		for len(call.outgoing) > 0 {
			size := min(int64(len(call.outgoing)), int64(c.peerFrame), c.sendWindow, call.window)
			if size <= 0 {
				break
			}
			end := call.ending && size == int64(len(call.outgoing))
			c.framer.WriteData(call.id, end, call.outgoing[:size])
			call.outgoing = call.outgoing[size:]
			c.sendWindow -= size
			call.window -= size
		}
		if len(call.outgoing) > 0 {
			kept = append(kept, call)
		}
	}
	c.stalled = kept
}

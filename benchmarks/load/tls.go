package main

// TLS for connections of the event loop.
//
// crypto/tls expects a blocking net.Conn.  It gets the socket only for the handshake, which is not measured.
// After that, it works on two buffers, and the event loop makes the same system calls as without TLS.

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"
)

// tlsConfig returns settings that trust the CA in caFile for the server at address, or nil without a file.
func tlsConfig(caFile, address string) (*tls.Config, error) {
	if caFile == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(caFile)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s has no certificate in PEM format", caFile)
	}
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	return &tls.Config{RootCAs: roots, ServerName: host, NextProtos: []string{"h2"}}, nil
}

// records is the net.Conn below crypto/tls, which carries the encrypted bytes.
type records struct {
	net.Conn
	buffered bool // the handshake is over, and Conn is no longer used
	incoming bytes.Buffer
	outgoing bytes.Buffer
}

func (r *records) Read(into []byte) (int, error) {
	if !r.buffered {
		return r.Conn.Read(into)
	}
	if r.incoming.Len() == 0 {
		return 0, syscall.EAGAIN // a temporary net.Error, after which crypto/tls keeps an incomplete record
	}
	return r.incoming.Read(into)
}

// Write accepts everything after the handshake, because crypto/tls can't continue after a partial write.
func (r *records) Write(data []byte) (int, error) {
	if !r.buffered {
		return r.Conn.Write(data)
	}
	return r.outgoing.Write(data)
}

// session is the TLS state of one connection.
type session struct {
	plain   *tls.Conn
	records *records
}

// handshake blocks until the TLS handshake on socket is complete.
func handshake(socket net.Conn, config *tls.Config) (*session, error) {
	if err := socket.SetDeadline(time.Now().Add(dialTimeout)); err != nil {
		return nil, err
	}
	below := &records{Conn: socket}
	plain := tls.Client(below, config)
	if err := plain.Handshake(); err != nil {
		return nil, err
	}
	below.buffered = true
	return &session{plain, below}, nil
}

// decrypt handles the frames of all complete records, because epoll doesn't report bytes that wait in a buffer.
func (c *connection) decrypt(received []byte) error {
	c.session.records.incoming.Write(received)
	for {
		count, readErr := c.session.plain.Read(c.input[c.filled:])
		if err := c.parse(count); err != nil {
			return err
		}
		if errors.Is(readErr, syscall.EAGAIN) {
			return nil
		}
		if readErr != nil {
			return readErr
		}
	}
}

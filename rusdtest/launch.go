package rusdtest

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"sync"
	"testing"
)

// Server is a server whose lifetime is not tied to a test. [Launch] returns it.
type Server struct {
	Address
	Credentials

	running   *server
	tlsConfig *tls.Config

	mutex    sync.Mutex
	user     string // the name of the test that called Use
	endUse   func() // nil unless a test uses the server
	isClosed bool
}

// ServerCluster is a cluster whose lifetime is not tied to a test. [LaunchCluster] returns it.
// Its [Address] lists the initial members.
type ServerCluster struct {
	*Server
}

// Launch starts an in-memory server outside of a test, for example in TestMain, an example or a Ginkgo suite. The
// server runs until [Server.Close], or until the program exits. It takes the same flags as [Start].
func Launch(flags ...string) (*Server, error) {
	cluster, err := LaunchCluster(1, flags...)
	if err != nil {
		return nil, err
	}
	return cluster.Server, nil
}

// LaunchCluster is like [Launch], but starts size members. It returns once they have elected a leader.
func LaunchCluster(size int, flags ...string) (*ServerCluster, error) {
	logVariablesSoon()
	running, err := startServer(size, flags)
	if err != nil {
		return nil, fmt.Errorf("rusdtest: %w", err)
	}
	file := running.file
	launched := &Server{Credentials: file.Credentials, running: running}
	if launched.Address, err = newAddress(file.ClientURLs, file.Env); err == nil {
		launched.tlsConfig, err = file.loadTLS()
	}
	if err != nil {
		running.stop()
		return nil, fmt.Errorf("rusdtest: %w", err)
	}
	for _, warning := range file.Warnings {
		printWarning(warning)
	}
	return &ServerCluster{launched}, nil
}

// TLSConfig returns the client TLS configuration for a server started with --tls, and nil otherwise.
func (launched *Server) TLSConfig() *tls.Config {
	return launched.tlsConfig.Clone()
}

// Restart starts the server again with the same addresses and data, killing it first if it is running.
func (launched *Server) Restart() error {
	return launched.command("restart", arguments{})
}

// Kill stops a member abruptly, like kill -9. Its data is kept.
func (launched *ServerCluster) Kill(member int) error {
	return launched.command("kill", arguments{"member": member})
}

// Restart starts a member again, killing it first if it is running.
func (launched *ServerCluster) Restart(member int) error {
	return launched.command("restart", arguments{"member": member})
}

// RestartAll kills all members, and starts them again.
func (launched *ServerCluster) RestartAll() error {
	return launched.Server.Restart()
}

func (launched *Server) command(name string, given arguments) error {
	launched.mutex.Lock()
	isClosed := launched.isClosed
	launched.mutex.Unlock()
	if isClosed {
		return fmt.Errorf("rusdtest: cannot %s the server after Close", name)
	}
	file := launched.running.file
	request, err := newRequest(http.MethodPost, file.ControlURL+"/"+name, file.ControlToken, given)
	if err == nil {
		_, err = bodyOf(controlClient.Do(request))
	}
	if err != nil {
		return fmt.Errorf("rusdtest: %s: %w", name, err)
	}
	return nil
}

// Use lets a test control the server, and logs the timeline if the test fails. Clients don't need it.
//
// Like [Connect], it clears the calls recorded by earlier tests, but keeps the keys. Only one test at a time can use
// the server, because [Etcd.ClearFaults] runs when a test ends. That doesn't undo [Etcd.LoseLeader] or
// [Etcd.FillQuota]. For a subtest, see [Etcd.For].
func (launched *Server) Use(t testing.TB) *Etcd {
	t.Helper()
	return launched.use(t).Etcd
}

// Use is like [Server.Use], for a cluster. A member that the test killed, paused or cut off stays that way.
func (launched *ServerCluster) Use(t testing.TB) *Cluster {
	t.Helper()
	return launched.use(t)
}

func (launched *Server) use(t testing.TB) *Cluster {
	t.Helper()
	launched.mutex.Lock()
	defer launched.mutex.Unlock()
	if launched.isClosed {
		t.Fatal("rusdtest: Use was called after Close")
	}
	if launched.endUse != nil {
		t.Fatalf("rusdtest: %s is already using this server. Call Use once per test, and For(t) in its subtests. "+
			"Parallel tests need their own servers from Start.", launched.user)
	}
	etcd := connect(t, launched.running.file)
	launched.user, launched.endUse = t.Name(), etcd.finish
	t.Cleanup(func() {
		t.Helper()
		launched.mutex.Lock()
		defer launched.mutex.Unlock()
		launched.finishUse()
	})
	return etcd.cluster
}

// finishUse reports on the test that uses the server, if there is one. The mutex must be locked.
func (launched *Server) finishUse() {
	if end := launched.endUse; end != nil {
		launched.endUse = nil
		end()
	}
}

// Close stops the server, and frees its ports and files. A second call does nothing.
// It returns an error if the server failed unexpectedly.
func (launched *Server) Close() (err error) {
	logVariables()
	launched.mutex.Lock()
	defer launched.mutex.Unlock()
	if launched.isClosed {
		return nil
	}
	launched.isClosed = true
	defer func() {
		var log string
		if log, err = launched.running.stop(); err != nil {
			err = fmt.Errorf("rusdtest: %w", withLog(err, log))
		}
	}()
	launched.finishUse() // "defer server.Close()" runs before the cleanups of its test
	return nil
}

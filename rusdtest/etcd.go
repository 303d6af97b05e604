package rusdtest

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Etcd is one test's handle on a server, a whole cluster, or a single member.
type Etcd struct {
	Address
	Credentials
	// ShowValues adds the values of keys and Kubernetes fields to the timeline. Secrets are never shown.
	ShowValues bool

	*session
	t          testing.TB
	controlURL string
	cluster    *Cluster // nil unless the server was started by "rusd cluster"
	member     int      // the member number, or severalMembers
}

// A session is the state shared by all of a test's handles for one server, including member and subtest handles.
type session struct {
	controlToken string
	timelineURL  string
	budget       *budget
	owner        string                    // the name of the test
	savePageOnce func() string             // see [Etcd.savePage]
	isControlled atomic.Bool               // whether the test has sent a request
	excused      atomic.Pointer[[]string]  // the faults that were unmet when a command last skipped a subtest
	leaderless   atomic.Pointer[time.Time] // when the last LoseLeader ends
	crashPoint   atomic.Pointer[string]    // the point of the latest CrashAt, if there is no cluster
}

// Address is where clients connect. For a cluster, the singular fields refer to the first member.
type Address struct {
	Host      string
	Port      int
	URL       string   // such as "http://127.0.0.1:41234"
	Endpoint  string   // such as "127.0.0.1:41234", or the URL of a Unix socket
	URLs      []string // one for each member
	Endpoints []string // one for each member
	Env       []string // for etcdctl: command.Env = append(os.Environ(), etcd.Env...)
}

// Credentials holds the TLS files and login for a server started with --tls or --auth. Otherwise it is empty.
type Credentials struct {
	CAFile   string `json:"ca_file"`
	CertFile string `json:"cert_file"`
	KeyFile  string `json:"key_file"`
	User     string `json:"user"`
	Password string `json:"password"`
}

// newEtcd returns a handle for the server or cluster that a ready file describes.
func newEtcd(t testing.TB, file ready, lines *budget) *Etcd {
	t.Helper()
	etcd := &Etcd{Credentials: file.Credentials, t: t, controlURL: file.ControlURL}
	etcd.session = &session{controlToken: file.ControlToken, timelineURL: file.TimelineURL, budget: lines, owner: t.Name()}
	etcd.savePageOnce = sync.OnceValue(func() string { return etcd.savePage(etcd.owner, t) })
	etcd.Address = etcd.address(file.ClientURLs, file.Env)
	if len(file.Members) > 0 {
		etcd.cluster = &Cluster{Etcd: etcd}
		etcd.cluster.update(file)
	}
	return etcd
}

// For returns a handle for a subtest. Its methods fail the subtest t, and not the test that owns the server.
//
// Its holds and outages end with the subtest. All other faults belong to the server. When the owning test ends, it
// reports any that hit nothing, and logs the timeline if it or a subtest failed.
func (etcd *Etcd) For(t testing.TB) *Etcd {
	switch {
	case etcd.cluster == nil:
		return etcd.copyFor(t, nil)
	case etcd == etcd.cluster.Etcd:
		return etcd.cluster.For(t).Etcd
	}
	return etcd.cluster.For(t).Members[etcd.member]
}

func (etcd *Etcd) copyFor(t testing.TB, cluster *Cluster) *Etcd {
	copied := *etcd
	copied.t, copied.cluster = t, cluster
	return &copied
}

func (etcd *Etcd) address(urls []string, env map[string]string) Address {
	etcd.t.Helper()
	address, err := newAddress(urls, env)
	etcd.check("server address", err)
	return address
}

func newAddress(urls []string, env map[string]string) (Address, error) {
	address := Address{URLs: urls}
	for number, text := range urls {
		parsed, err := url.Parse(text)
		if err != nil {
			return address, err
		}
		endpoint := parsed.Host
		if strings.HasPrefix(parsed.Scheme, "unix") { // a client needs the scheme to tell a socket from a host
			endpoint = text
		}
		address.Endpoints = append(address.Endpoints, endpoint)
		if number == 0 {
			address.URL, address.Endpoint, address.Host = text, endpoint, parsed.Hostname()
			address.Port, _ = strconv.Atoi(parsed.Port()) // a Unix socket has none
		}
	}
	variables := map[string]string{}
	maps.Copy(variables, env)
	variables["ETCDCTL_ENDPOINTS"] = strings.Join(urls, ",")
	for name, value := range variables {
		address.Env = append(address.Env, name+"="+value)
	}
	slices.Sort(address.Env)
	return address, nil
}

// AddressFor returns a dedicated server address for one client. Calls to it are labelled with name; see [Client].
func (etcd *Etcd) AddressFor(name string) Address {
	etcd.t.Helper()
	return etcd.AddressWith(name)
}

// AddressWith is like [Etcd.AddressFor], with options that only a single server supports.
// Options: [Port], [Endpoints].
func (etcd *Etcd) AddressWith(name string, options ...Option) Address {
	etcd.t.Helper()
	var reply struct {
		URL  string
		URLs []string
		Env  map[string]string
	}
	etcd.command("address-for", &reply, arguments{"name": name}, options...)
	if reply.URLs == nil {
		reply.URLs = []string{reply.URL}
	}
	return etcd.address(reply.URLs, reply.Env)
}

// TLSConfig returns the client TLS configuration for a server started with --tls, and nil otherwise.
func (etcd *Etcd) TLSConfig() *tls.Config {
	etcd.t.Helper()
	config, err := etcd.loadTLS()
	etcd.check("TLSConfig", err)
	return config
}

func (files Credentials) loadTLS() (*tls.Config, error) {
	if files.CAFile == "" {
		return nil, nil
	}
	certificate, err := tls.LoadX509KeyPair(files.CertFile, files.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("loading the client certificate: %w", err)
	}
	authority, err := os.ReadFile(files.CAFile)
	if err != nil {
		return nil, fmt.Errorf("reading the CA certificate: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(authority) {
		return nil, fmt.Errorf("%s contains no certificate", files.CAFile)
	}
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{certificate}}, nil
}

// Restart kills the server and starts it again, with the same addresses and data.
func (etcd *Etcd) Restart() {
	etcd.t.Helper()
	etcd.command("restart", nil, nil)
}

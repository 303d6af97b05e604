package rusdtest_test

import (
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"rusd/rusdtest"
)

func ExampleLaunch() {
	server, err := rusdtest.Launch()
	if err != nil {
		panic(err)
	}
	defer server.Close()
	fmt.Println(len(server.Endpoints))
	// Output: 1
}

func TestALaunchedServerServesOneTestAtATime(t *testing.T) {
	server, err := rusdtest.Launch()
	want(t, err, nil)
	defer server.Close()
	t.Run("first", func(t *testing.T) {
		etcd := server.Use(t)
		put(server.URL, "k", "stays")
		etcd.Fail("write", "no leader", rusdtest.Always())
		wantText(t, put(server.URL, "k", "lost"), "no leader")
		wantText(t, outputOf(t, func(t testing.TB) { server.Use(t) }), "/first is already using this server")
	})
	t.Run("second", func(t *testing.T) {
		etcd := server.Use(t)
		want(t, len(etcd.Calls()), 0)
		wantText(t, put(server.URL, "other", "v"), "header")
		wantItems(t, etcd, map[string]string{"k": "stays", "other": "v"})
	})

	want(t, server.Close(), nil)
	if connection, err := net.Dial("tcp", server.Endpoint); err == nil {
		connection.Close()
		t.Fatal("the server is still running after Close")
	}
	wantText(t, outputOf(t, func(t testing.TB) { server.Use(t) }), "after Close")
}

func TestCloseReportsOnTheCurrentTest(t *testing.T) {
	output := outputOf(t, func(t testing.TB) {
		cluster, _ := rusdtest.LaunchCluster(3, "--tls")
		defer cluster.Close()
		t.Logf("%d members, TLS %t", len(cluster.Endpoints), cluster.TLSConfig() != nil)
		cluster.Use(t).Members[2].Fail("KV/Put", "no leader")
	})
	wantText(t, output, "3 members, TLS true")
	want(t, strings.Count(output, "no matching call arrived"), 1)
}

// likeGinkgo is a test whose Errorf doesn't return.
type likeGinkgo struct{ testing.TB }

func (t likeGinkgo) Errorf(format string, a ...any) { t.Fatalf(format, a...) }

func TestAnUnmetFaultIsClearedEvenIfErrorfDoesNotReturn(t *testing.T) {
	server, _ := rusdtest.Launch()
	defer server.Close()
	wantText(t, outputOf(t, func(t testing.TB) { server.Use(likeGinkgo{t}).Fail("write", "no leader") }), "etcd timeline")
	wantText(t, put(server.URL, "k", "v"), "header")
}

func TestLaunchReturnsAnError(t *testing.T) {
	server, err := rusdtest.Launch("--frozen-tim")
	want(t, server, nil)
	wantText(t, fmt.Sprint(err), "Did you mean --frozen-time")
}

func TestASubtestFailsWithoutItsParent(t *testing.T) {
	cluster := rusdtest.StartCluster(t, 2)
	wantText(t, outputOf(t, func(t testing.TB) { cluster.For(t).Kill(7) }), "no member 7")
	wantText(t, outputOf(t, func(t testing.TB) { cluster.Members[1].For(t).Fail("wrong", "no leader") }), "wrong")
	t.Run("its outage ends with it", func(t *testing.T) { cluster.Etcd.For(t).Outage(rusdtest.NoLeader) })
	wantText(t, put(cluster.URL, "k", "v"), "header")
}

func TestKeysNeedNotBeText(t *testing.T) {
	etcd := rusdtest.Start(t)
	const binary, lookalike = "\xff/1", "\ufffd/1"
	empty := etcd.Checkpoint()
	etcd.Fail("write", "no leader", rusdtest.Prefix("\xff/"))
	wantText(t, put(etcd.URL, lookalike, "v"), "header")
	wantText(t, put(etcd.URL, binary, "v"), "no leader")
	wantText(t, put(etcd.URL, binary, "\xfe"), "header")
	want(t, len(etcd.CallsMatching("write", rusdtest.Key(binary))), 2)
	etcd.Restore(empty, rusdtest.Exclude("text", "\xff"))
	wantItems(t, etcd, map[string]string{binary: "\xfe"})
}

func TestAUnixSocketIsAnEndpoint(t *testing.T) {
	changeFolder(t)
	want(t, rusdtest.Start(t, "--listen-client-urls=unix://etcd:1").Endpoints, []string{"unix://etcd:1"})
	socket, _ := filepath.Abs("etcd:1")
	connection, err := net.Dial("unix", socket)
	want(t, err, nil)
	connection.Close()
}

package rusdtest_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"rusd/rusdtest"
)

// post calls etcd's JSON gateway, because this module has no gRPC client. It returns the response or the error.
func post(client *http.Client, url string, request map[string]any) string {
	body, _ := json.Marshal(request)
	response, err := client.Post(url, "application/json", bytes.NewReader(body))
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ = io.ReadAll(response.Body)
	return string(body)
}

func put(url, key, value string) string {
	return post(http.DefaultClient, url+"/v3/kv/put", map[string]any{"key": []byte(key), "value": []byte(value)})
}

func wantText(t *testing.T, text, part string) {
	t.Helper()
	if !strings.Contains(text, part) {
		t.Fatalf("want %q in:\n%s", part, text)
	}
}

func wantItems(t *testing.T, etcd *rusdtest.Etcd, want map[string]string) {
	t.Helper()
	if items := etcd.Items(""); !maps.Equal(items, want) {
		t.Fatalf("the items are %q, want %q", items, want)
	}
}

// inner is a test inside a test, which may fail.
type inner struct {
	testing.TB
	output   strings.Builder
	failed   bool
	cleanups []func()
}

func (t *inner) Cleanup(cleanup func())         { t.cleanups = append(t.cleanups, cleanup) }
func (t *inner) Failed() bool                   { return t.failed }
func (t *inner) Logf(format string, a ...any)   { fmt.Fprintf(&t.output, format+"\n", a...) }
func (t *inner) Errorf(format string, a ...any) { t.failed = true; t.Logf(format, a...) }
func (t *inner) Fatalf(format string, a ...any) { t.Errorf(format, a...); runtime.Goexit() }
func (t *inner) Fatal(a ...any)                 { t.Fatalf("%s", fmt.Sprint(a...)) }

// outputOf runs test and its cleanups, and returns what they log.
func outputOf(t *testing.T, test func(testing.TB)) string {
	run := func(step func()) {
		done := make(chan struct{})
		go func() { defer close(done); step() }()
		<-done
	}
	recorded := &inner{TB: t}
	run(func() { test(recorded) })
	for last := len(recorded.cleanups) - 1; last >= 0; last-- {
		run(recorded.cleanups[last])
	}
	return recorded.output.String()
}

func TestAServer(t *testing.T) {
	etcd := rusdtest.Start(t, "--frozen-time")
	empty := etcd.Checkpoint()
	// The parts share the server, because each start takes a second. They use it only with the outer t.
	for _, part := range []func(*testing.T, *rusdtest.Etcd){
		faultsAreTargeted, aHeldCallWaits, eventsWait, dataIsRestored, timePassesOnDemand, writesFailAndSurvive,
		outagesEnd, renewalsBreak, leasesExpireOneByOne, keysAreDeleted, callsAreAwaited, anAddressHasOptions,
		aLeaseSurvivesWhileTheServerIsDown, aSingleServerCrashes,
	} {
		part(t, etcd)
		etcd.ClearFaults()
		etcd.Restore(empty)
		etcd.ClearCalls()
	}
}

func faultsAreTargeted(t *testing.T, etcd *rusdtest.Etcd) {
	worker := etcd.AddressFor("worker")
	etcd.Fail("write", "request timed out",
		rusdtest.Prefix("jobs/"), rusdtest.Client("worker"), rusdtest.Skip(1), rusdtest.Applied())
	wantText(t, put(etcd.URL, "jobs/1", "by another client"), "header")
	wantText(t, put(worker.URL, "other", "another key"), "header")
	wantText(t, put(worker.URL, "jobs/1", "skipped"), "header")
	wantText(t, put(worker.URL, "jobs/1", "applied"), "request timed out")
	wantItems(t, etcd, map[string]string{"jobs/1": "applied", "other": "another key"})

	calls := etcd.CallsMatching("write", rusdtest.Key("other"))
	if len(etcd.Calls()) != 4 || len(calls) != 1 || calls[0].Client != "worker" || calls[0].Method != "KV/Put" {
		t.Fatalf("unexpected calls: %v of %v", calls, etcd.Calls())
	}
	if strings.Contains(etcd.Timeline(), "another key") {
		t.Fatal("the timeline shows values")
	}
	etcd.ShowValues = true
	wantText(t, etcd.Timeline(), "another key")
	wantText(t, fmt.Sprint(etcd.TimelineEntries()), "another key")
}

func aHeldCallWaits(t *testing.T, etcd *rusdtest.Etcd) {
	held := etcd.Hold("write", rusdtest.Key("a"))
	reply := make(chan string, 1)
	go func() { reply <- put(etcd.URL, "a", "late") }()
	held.Wait(rusdtest.Timeout(time.Minute))
	wantItems(t, etcd, nil)
	held.Release()
	wantItems(t, etcd, map[string]string{"a": "late"})
	wantText(t, <-reply, "header")
}

func outagesEnd(t *testing.T, etcd *rusdtest.Etcd) {
	worker := etcd.AddressFor("worker")
	for kind, text := range map[string]string{rusdtest.Refused: "connection refused", rusdtest.NoLeader: "no leader"} {
		http.DefaultClient.CloseIdleConnections()
		outage := etcd.Outage(kind, rusdtest.Client("worker"))
		wantText(t, put(worker.URL, "a", "1"), text)
		wantText(t, put(etcd.URL, "a", "1"), "header")
		outage.End()
		wantText(t, put(worker.URL, "a", "1"), "header")
	}
	outage := etcd.Outage(rusdtest.Silent)
	wantText(t, post(&http.Client{Timeout: 50 * time.Millisecond}, etcd.URL+"/v3/kv/range", nil), "Timeout")
	outage.End()
	outage.End()
}

func renewalsBreak(t *testing.T, etcd *rusdtest.Etcd) {
	held := etcd.Hold("Lease/LeaseKeepAlive")
	reply := make(chan string, 1)
	go func() { reply <- post(http.DefaultClient, etcd.URL+"/v3/lease/keepalive", map[string]any{"ID": 1}) }()
	held.Wait(rusdtest.Timeout(time.Minute))
	if count := etcd.BreakRenewals("leader changed"); count != 1 {
		t.Fatalf("%d streams were broken, want 1", count)
	}
	wantText(t, <-reply, "leader changed")
}

func eventsWait(t *testing.T, etcd *rusdtest.Etcd) {
	response, err := http.Post(etcd.URL+"/v3/watch", "", strings.NewReader(`{"create_request": {"key": "YQ=="}}`))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	stream := json.NewDecoder(response.Body)
	next := func() string {
		var message json.RawMessage
		stream.Decode(&message)
		return string(message)
	}
	wantText(t, next(), "created")
	held := etcd.HoldEvents(rusdtest.Key("a"))
	etcd.Put("a", "1")
	held.Wait(rusdtest.Timeout(time.Minute))
	held.Release()
	wantText(t, next(), "events")
	etcd.LagEvents(time.Millisecond, rusdtest.Key("a"))
	etcd.Put("a", "2")
	wantText(t, next(), "events")
	wantText(t, etcd.Timeline(), "[lagged]")
	if count := etcd.BreakWatches("no leader", rusdtest.Key("a")); count != 1 {
		t.Fatalf("%d watches were broken", count)
	}
	wantText(t, next(), "no leader")
}

func dataIsRestored(t *testing.T, etcd *rusdtest.Etcd) {
	etcd.Put("\xff", "\x00\xfe")
	etcd.Put("empty", "")
	saved := etcd.Checkpoint(rusdtest.Exclude("own/"), rusdtest.Exclude("mine/"))
	etcd.Put("\xff", "changed")
	etcd.Put("own/1", "kept")
	etcd.Put("mine/1", "kept")
	if revision := etcd.Put("new", "1"); etcd.Compact(0) != revision {
		t.Fatal("not compacted at ", revision)
	}
	if changes := etcd.Restore(saved); changes != 2 {
		t.Fatalf("%d changes", changes)
	}
	wantItems(t, etcd, map[string]string{"\xff": "\x00\xfe", "empty": "", "own/1": "kept", "mine/1": "kept"})
	if _, found := etcd.Get("new"); found {
		t.Fatal("a deleted key is found")
	}
	if value, found := etcd.Get("empty"); value != "" || !found {
		t.Fatal("an empty value is not found")
	}
}

func timePassesOnDemand(t *testing.T, etcd *rusdtest.Etcd) {
	post(http.DefaultClient, etcd.URL+"/v3/lease/grant", map[string]any{"ID": 7, "TTL": 60})
	post(http.DefaultClient, etcd.URL+"/v3/kv/put", map[string]any{"key": []byte("a"), "lease": 7})
	etcd.Advance(59 * time.Second)
	wantItems(t, etcd, map[string]string{"a": ""})
	etcd.Advance(time.Second)
	wantItems(t, etcd, nil)
}

func writesFailAndSurvive(t *testing.T, etcd *rusdtest.Etcd) {
	impatient := &http.Client{Timeout: 100 * time.Millisecond}
	etcd.DropAnswer("write", rusdtest.Always())
	wantText(t, post(impatient, etcd.URL+"/v3/kv/put", map[string]any{"key": []byte("a")}), "Timeout")
	etcd.Delay("read", time.Hour, rusdtest.Times(1))
	wantText(t, post(impatient, etcd.URL+"/v3/kv/range", map[string]any{"key": []byte("a")}), "Timeout")
	etcd.ClearFaults()
	etcd.Put("b", "1")
	etcd.Restart()
	if value, _ := etcd.Get("b"); value != "1" {
		t.Fatal("the restart lost a key")
	}
	http.DefaultClient.CloseIdleConnections()
	etcd.FillQuota()
	wantText(t, put(etcd.URL, "c", "1"), "database space exceeded")
}

func TestAClusterWithTLSAndAUser(t *testing.T) {
	cluster := rusdtest.StartCluster(t, 3, "--tls", "--auth", "--heartbeat-interval=50", "--election-timeout=500")
	member := cluster.Members[2]
	if member.URL != cluster.URLs[2] || !slices.Contains(member.Env, "ETCDCTL_ENDPOINTS="+member.URL) {
		t.Fatalf("%v is not the third address of %v", member.Address, cluster.Address)
	}
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: member.TLSConfig()}}
	login := map[string]any{"name": member.User, "password": member.Password}
	wantText(t, post(client, member.URL+"/v3/auth/authenticate", login), "token")
	if count := cluster.ExpireLogins(); count != 1 {
		t.Fatalf("%d logins have expired, want 1", count)
	}

	for _, fault := range []struct{ begin, end func(int) }{
		{cluster.Kill, func(member int) { cluster.Restart(member) }},
		{cluster.Pause, cluster.Resume},
		{func(member int) { cluster.Cut(member) }, func(int) { cluster.Heal() }},
	} {
		old := cluster.Leader()
		fault.begin(old)
		if cluster.Leader() == old {
			t.Fatal("the old leader is still the leader")
		}
		fault.end(old)
	}
	cluster.MoveLeaderTo(1)
	if cluster.MoveLeader() == 1 {
		t.Fatal("the leader has not moved")
	}
	cluster.Put("a", "1")
	cluster.RestartAll()
	wantItems(t, cluster.Members[0], map[string]string{"a": "1"})
}

// startAsEnvtestDoes starts the server of a new Envtest.
func startAsEnvtestDoes(t *testing.T) *rusdtest.Envtest {
	for _, name := range []string{"TEST_ASSET_ETCD", "ETCD_CONTROL", "ETCD_READY_FILE", "ETCD_END_WITH_PARENT"} {
		t.Setenv(name, "") // so that it is restored
	}
	shared, err := rusdtest.ForEnvtest()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { shared.Close() })
	wantText(t, outputOf(t, func(t testing.TB) { shared.Use(t) }), "Has the server started")
	server := exec.Command(os.Getenv("TEST_ASSET_ETCD"), "--data-dir=:memory:",
		"--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0")
	runUntilReady(t, server, os.Getenv("ETCD_READY_FILE"))
	shared.Quiet = 0
	return shared
}

// runUntilReady starts a server that ends with the test, and returns when it has written its ready file.
func runUntilReady(t *testing.T, server *exec.Cmd, readyFile string) {
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() { server.Wait(); close(ended) }()
	t.Cleanup(func() { server.Process.Kill(); <-ended })
	for {
		select {
		case <-ended:
			t.Fatal("the server exited: ", server.ProcessState)
		case <-time.After(10 * time.Millisecond):
			if _, err := os.Stat(readyFile); err == nil {
				return
			}
		}
	}
}

func TestASharedServer(t *testing.T) {
	shared := startAsEnvtestDoes(t)

	t.Run("a failed test logs the timeline, and a passed one nothing", func(t *testing.T) {
		wantText(t, outputOf(t, func(t testing.TB) {
			put(shared.Use(t).URL, "the/key", "1")
			t.Fatal("failed")
		}), "the/key")
		if output := outputOf(t, func(t testing.TB) { put(shared.Use(t).URL, "a", "1") }); output != "" {
			t.Fatal(output)
		}
	})
	t.Run("an untriggered error fails its test", func(t *testing.T) {
		wantText(t, outputOf(t, func(t testing.TB) { shared.Use(t).Fail("KV/Put", "no leader") }), "KV/Put was to fail")
	})
	t.Run("the error for an invalid option lists the valid ones", func(t *testing.T) {
		wantText(t, outputOf(t, func(t testing.TB) { shared.Use(t).Hold("write", rusdtest.Applied()) }), "prefix")
	})
	t.Run("a hold is released before the cleanup that waits for its client", func(t *testing.T) {
		etcd, reply := shared.Use(t), make(chan string)
		t.Cleanup(func() { wantText(t, <-reply, "header") })
		held := etcd.Hold("write")
		go func() { reply <- put(etcd.URL, "compact_rev_key", "1") }()
		held.Wait(rusdtest.Timeout(time.Minute))
	})
	t.Run("the reset ends a leaderless period", func(t *testing.T) {
		etcd := shared.Use(t)
		etcd.Put("b", "1")
		etcd.LoseLeader(time.Hour)
	})
	t.Run("the next test finds only what Kubernetes needs", func(t *testing.T) {
		etcd := shared.Use(t)
		wantItems(t, etcd, map[string]string{"compact_rev_key": "1"})
		if len(etcd.Calls()) != 0 {
			t.Fatal("calls are left: ", etcd.Calls())
		}
		wantText(t, outputOf(t, func(t testing.TB) { shared.Use(t) }), "another test uses")
	})
}

func TestAStartThatFailsSaysWhy(t *testing.T) {
	wantText(t, outputOf(t, func(t testing.TB) { rusdtest.Start(t, "--election-timeout=soon") }), "invalid value")
	t.Setenv("RUSD_BIN", t.TempDir()+"/missing")
	wantText(t, outputOf(t, func(t testing.TB) { rusdtest.Start(t) }), "name it in RUSD_BIN")
}

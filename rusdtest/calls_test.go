package rusdtest_test

import (
	"net/http"
	"testing"
	"time"

	"rusd/rusdtest"
)

func TestAWaitReturnsTheRetry(t *testing.T) {
	cluster := rusdtest.StartCluster(t, 3)
	leader := cluster.Leader()
	follower := (leader + 1) % 3
	first, retry := cluster.AddressFor("first"), cluster.AddressFor("retry")
	cluster.Pause(follower)
	responses := make(chan string, 1)
	go func() { responses <- put(first.URLs[follower], "a", "1") }()
	want(t, cluster.WaitForCall("write", rusdtest.Unserved(), patiently).Client, "first")
	put(retry.URLs[leader], "a", "2")
	want(t, cluster.WaitForCall("write", patiently).Client, "retry")
	cluster.Resume(follower)
	<-responses
}

func TestAWaitThatOnlyFindsFailedCallsSaysSo(t *testing.T) {
	wait := func(key string) string {
		return outputOf(t, func(t testing.TB) {
			etcd := rusdtest.Start(t)
			etcd.Fail("write", "no leader")
			put(etcd.URL, "a", "1")
			etcd.WaitForCall("write", rusdtest.Key(key), rusdtest.Timeout(0))
		})
	}
	wantText(t, wait("a"), "to wait for such a call, pass rusdtest.Unserved().")
	wantText(t, wait("b"), "no call matched")
}

func TestEndingADelayAppliesItsCalls(t *testing.T) {
	etcd := rusdtest.Start(t)
	delay := etcd.Delay("write", time.Hour)
	responses := make(chan string, 1)
	go func() { responses <- put(etcd.URL, "a", "1") }()
	etcd.WaitForCall("write", rusdtest.Unserved(), patiently)
	delay.End()
	want(t, len(etcd.Items("a")), 1)
	<-responses
}

func TestErrorsUseTheNamesOfThisPackage(t *testing.T) {
	output := outputOf(t, func(t testing.TB) { rusdtest.Start(t).Delay("write", time.Second).End() })
	wantText(t, output, "the delay of write hit no call. If that is intended, call ClearFaults()")
	output = outputOf(t, func(t testing.TB) { rusdtest.Start(t).Hold("write", rusdtest.Client("worker")) })
	wantText(t, output, "use AddressFor() to name a client")
}

func TestEndingAFailureExcusesNoMistypedPrefix(t *testing.T) {
	failUnder := func(prefix string) string {
		return outputOf(t, func(t testing.TB) {
			etcd := rusdtest.Start(t)
			failure := etcd.Fail("write", "no leader", rusdtest.Prefix(prefix), rusdtest.Always())
			put(etcd.URL, "jobs/1", "attempt")
			failure.End()
			put(etcd.URL, "jobs/1", "retry")
			etcd.WaitForCall("write", rusdtest.Timeout(0))
		})
	}
	want(t, failUnder("jobs/"), "")
	wantText(t, failUnder("job/"), "no matching call arrived")
}

func TestErrorsThatAreLeftOverSuggestAlways(t *testing.T) {
	output := outputOf(t, func(t testing.TB) {
		etcd := rusdtest.Start(t)
		etcd.Fail("write", "permission denied", rusdtest.Times(5))
		put(etcd.URL, "a", "1")
	})
	wantText(t, output, "pass rusdtest.Always()")
}

func TestATestWithoutCommandsGetsTheHintAboutABugOfEtcd(t *testing.T) {
	output := outputOf(t, func(t testing.TB) {
		url := rusdtest.Start(t).URL + "/v3/"
		post(http.DefaultClient, url+"lease/grant", map[string]any{"ID": 1, "TTL": 60})
		post(http.DefaultClient, url+"kv/put", map[string]any{"key": []byte("a"), "lease": 1})
		post(http.DefaultClient, url+"kv/range", map[string]any{"key": []byte("a"), "keys_only": true})
	})
	wantText(t, output, "KEYS_ONLY_LEASE")
}

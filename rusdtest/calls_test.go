package rusdtest_test

import (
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

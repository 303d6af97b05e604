package rusdtest_test

import (
	"testing"

	"rusd/rusdtest"
)

// This uses several values in turn, so it also fails if a server comes from a process with an earlier value.
func TestTheVariableDecidesWhichCallsCount(t *testing.T) {
	for setting, wanted := range map[string]string{"": "retry", "arrived": "first", "served": "retry"} {
		t.Run(setting, func(t *testing.T) {
			t.Setenv("RUSD_WAIT_FOR_CALL", setting)
			cluster := rusdtest.StartCluster(t, 3)
			leader := cluster.Leader()
			follower := (leader + 1) % 3
			first, retry := cluster.AddressFor("first"), cluster.AddressFor("retry")
			cluster.Pause(follower)
			responses := make(chan string, 1)
			go func() { responses <- put(first.URLs[follower], "a", "1") }()
			cluster.WaitForCall("write", rusdtest.Unserved(), patiently)
			put(retry.URLs[leader], "a", "2")
			want(t, cluster.WaitForCall("write", patiently).Client, wanted)
			cluster.Resume(follower)
			<-responses
		})
	}
}

func TestAWrongRuleForWaitsIsReported(t *testing.T) {
	t.Setenv("RUSD_WAIT_FOR_CALL", "wrong")
	wantText(t, outputOf(t, func(t testing.TB) { rusdtest.Start(t) }), "RUSD_WAIT_FOR_CALL must be")
	t.Setenv("RUSD_WAIT_FOR_CALL", "")
	rusdtest.Start(t)
}

// The recipes of docs/testing/recipes.md, which explains them. Put rusd on the path, and run "go test" here.

package recipes

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"rusd/rusdtest"
)

func TestFailover(t *testing.T) {
	etcd := rusdtest.Start(t)
	a, b := &Candidate{TTL: 60}, &Candidate{TTL: 60}
	start(t, a, etcd.AddressFor("a").Endpoints)
	eventually(t, "a leads", a.Elected.Load)
	start(t, b, etcd.AddressFor("b").Endpoints)
	etcd.WaitForCall("Watch/Watch", rusdtest.Client("b"))
	check(t, "b waits", !b.Elected.Load())

	etcd.ExpireLeases(rusdtest.Client("a"), rusdtest.Notify())
	eventually(t, "b leads", b.Elected.Load)
	eventually(t, "a steps down", a.Deposed.Load)
}

func TestCutOffLeader(t *testing.T) {
	etcd := rusdtest.Start(t)
	a, b := &Candidate{TTL: 3}, &Candidate{TTL: 60}
	start(t, a, etcd.AddressFor("a").Endpoints)
	eventually(t, "a leads", a.Elected.Load)
	etcd.WaitForCall("Lease/LeaseKeepAlive", rusdtest.Client("a"))
	start(t, b, etcd.AddressFor("b").Endpoints)
	etcd.WaitForCall("Watch/Watch", rusdtest.Client("b"))
	defer etcd.Outage(rusdtest.Silent, rusdtest.Client("a")).End()
	eventually(t, "b leads", b.Elected.Load)
	within(t, 2*time.Second, "a steps down", a.Deposed.Load)
}

func TestExpiry(t *testing.T) {
	etcd := rusdtest.Start(t)
	start(t, &Service{TTL: 60}, etcd.AddressFor("web").Endpoints)
	etcd.WaitForCall("write", rusdtest.Key("services/web"))
	defer etcd.Outage(rusdtest.Refused, rusdtest.Client("web")).End()
	check(t, "the key exists", len(etcd.Items("services/web")) == 1)
	etcd.Advance(60 * time.Second)
	check(t, "the key is gone", len(etcd.Items("services/web")) == 0)
}

func TestRenewal(t *testing.T) {
	etcd := rusdtest.Start(t, "--frozen-time")
	start(t, &Service{TTL: 3}, etcd.Endpoints)
	etcd.WaitForCall("write", rusdtest.Key("services/web"))
	leases := etcd.Leases(rusdtest.Key("services/web"))
	check(t, "the key has a lease", len(leases) == 1)
	for range 2 {
		etcd.ClearCalls()
		etcd.WaitForCall("Lease/LeaseKeepAlive", rusdtest.Timeout(3*time.Second))
		etcd.Advance(2 * time.Second)
	}
	check(t, "the lease lives", len(etcd.Leases(rusdtest.LeaseID(leases[0].ID))) == 1)
}

func TestCleanStop(t *testing.T) {
	etcd := rusdtest.Start(t)
	stop := start(t, &Service{TTL: 60}, etcd.Endpoints)
	etcd.WaitForCall("write", rusdtest.Key("services/web"))
	leases := etcd.Leases()
	check(t, "there is one lease of 60 s", len(leases) == 1 && leases[0].GrantedTTL == 60*time.Second)
	stop()
	check(t, "no lease is left", len(etcd.Leases()) == 0)
}

func TestDeletedKey(t *testing.T) {
	etcd := rusdtest.Start(t)
	start(t, &Service{TTL: 60}, etcd.Endpoints)
	etcd.WaitForCall("write", rusdtest.Key("services/web"))
	check(t, "the key is deleted", etcd.Delete("services/web") == 1)
	eventually(t, "the key is back", func() bool { return len(etcd.Items("services/web")) == 1 })
}

func TestBrokenWatch(t *testing.T) {
	etcd := rusdtest.Start(t)
	cache := &Cache{}
	start(t, cache, etcd.Endpoints)
	etcd.WaitForCall("Watch/Watch")
	held := etcd.HoldEvents()
	etcd.Put("config/a", "new")
	held.Wait()
	etcd.BreakWatches("no leader")
	held.Release()
	want := map[string]string{"config/a": "new"}
	eventually(t, "the cache is up to date", func() bool { return maps.Equal(cache.Items(), want) })
}

func TestCompaction(t *testing.T) {
	etcd := rusdtest.Start(t)
	etcd.Put("config/a", "old")
	cache := &Cache{}
	start(t, cache, etcd.Endpoints)
	etcd.WaitForCall("Watch/Watch")
	held := etcd.HoldEvents()
	etcd.Delete("config/a")
	etcd.Put("config/b", "new")
	held.Wait(rusdtest.Count(2))
	etcd.BreakWatches(rusdtest.Compacted)
	held.Release()
	want := map[string]string{"config/b": "new"}
	eventually(t, "the cache is up to date", func() bool { return maps.Equal(cache.Items(), want) })
}

func TestFailedWrite(t *testing.T) {
	etcd := rusdtest.Start(t)
	etcd.Fail("write", "request timed out")
	etcd.Fail("write", "request timed out", rusdtest.Applied())
	queue := Queue{connect(t, etcd.Endpoints, "", "")}
	must(t, queue.Submit("job"))
	check(t, "there is one job", len(etcd.Items("jobs/")) == 1)
}

func TestFailingWrites(t *testing.T) {
	etcd := rusdtest.Start(t)
	failure := etcd.Fail("write", "too many requests", rusdtest.Prefix("services/"), rusdtest.Always())
	start(t, &Service{TTL: 60}, etcd.Endpoints)
	etcd.WaitForCall("write", rusdtest.Key("services/web"), rusdtest.Count(3), rusdtest.Unserved())
	failure.End()
	etcd.WaitForCall("write", rusdtest.Key("services/web"))
}

func TestExpiredLogin(t *testing.T) {
	etcd := rusdtest.Start(t, "--auth")
	client := connect(t, etcd.Endpoints, etcd.User, etcd.Password)
	if status, err := client.Status(t.Context(), etcd.Endpoints[0]); err == nil && strings.HasPrefix(status.Version, "3.4.") {
		t.Skip("this client sends its expired token with the new login, which etcd 3.4 rejects")
	}
	queue := Queue{client}
	must(t, queue.Submit("first"))
	check(t, "a login expires", etcd.ExpireLogins() > 0)
	must(t, queue.Submit("second"))
	check(t, "there are two jobs", len(etcd.Items("jobs/")) == 2)
}

func TestServerDown(t *testing.T) {
	etcd := rusdtest.Start(t)
	service := &Service{TTL: 2}
	start(t, service, etcd.Endpoints)
	etcd.WaitForCall("write", rusdtest.Key("services/web"))
	outage := etcd.Outage(rusdtest.Down)
	eventually(t, "the service gives its lease up", service.LostLease.Load)
	outage.End()
	etcd.WaitForCall("write", rusdtest.Key("services/web"))
}

func TestSilentServer(t *testing.T) {
	etcd := rusdtest.Start(t)
	leader := &Candidate{TTL: 2}
	start(t, leader, etcd.Endpoints)
	eventually(t, "it leads", leader.Elected.Load)
	defer etcd.Outage(rusdtest.Silent).End()
	eventually(t, "it steps down", leader.Deposed.Load)
}

func TestDeadMember(t *testing.T) {
	cluster := rusdtest.StartCluster(t, 3, "--heartbeat-interval=20", "--election-timeout=200")
	queue := Queue{connect(t, cluster.Endpoints, "", "")}
	for member := range 3 {
		cluster.Kill(member)
		must(t, queue.Submit("job"))
		cluster.Restart(member)
	}
	check(t, "there are three jobs", len(cluster.Items("jobs/")) == 3)
}

func TestReplacedMember(t *testing.T) {
	cluster := rusdtest.StartCluster(t, 3)
	list := &MemberList{}
	start(t, list, cluster.Endpoints)
	eventually(t, "the list has three members", func() bool { return len(list.URLs()) == 3 })
	cluster.AddMember()
	cluster.RemoveMember((cluster.Leader() + 1) % 3)
	want := slices.Sorted(slices.Values(cluster.URLs))
	eventually(t, "the list is up to date", func() bool { return slices.Equal(list.URLs(), want) })
}

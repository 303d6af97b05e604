package rusdtest_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"testing"
	"time"

	"rusd/rusdtest"
)

func useRealEtcd(t *testing.T) {
	if os.Getenv("RUSDTEST_ETCD") == "" {
		t.Skip("RUSDTEST_ETCD is the path of a real etcd")
	}
	t.Setenv("RUSD_ETCD_BINARY", os.Getenv("RUSDTEST_ETCD"))
}

func wantSkip(t *testing.T, test func(*testing.T)) {
	t.Run("skipped", func(t *testing.T) {
		test(t)
		t.Error("the test was not skipped")
	})
}

func TestARealEtcdSkipsWhatNeedsRusd(t *testing.T) {
	rusdtest.Start(t) // its process must not be reused
	useRealEtcd(t)
	wantSkip(t, func(t *testing.T) { rusdtest.StartCluster(t, 1).AddMember() })
	wantSkip(t, func(t *testing.T) { rusdtest.Start(t, "--tls") })
	_, err := rusdtest.Launch("--frozen-time")
	want(t, errors.Is(err, rusdtest.ErrNeedsRusd), true)

	server, err := rusdtest.Launch()
	want(t, err, nil)
	defer server.Close()
	etcd := server.Use(t)
	etcd.Put("k", "v")
	want(t, server.Restart(), nil)
	wantItems(t, etcd, map[string]string{"k": "v"})
	wantSkip(t, func(t *testing.T) {
		etcd.For(t).Fail("write", "no leader") // is never triggered
		etcd.For(t).Advance(time.Hour)
	})
}

func TestASkippedSubtestDoesNotExcuseLaterFaults(t *testing.T) {
	useRealEtcd(t)
	wantText(t, outputOf(t, func(parent testing.TB) {
		etcd := rusdtest.Start(parent)
		wantSkip(t, func(t *testing.T) { etcd.For(t).Advance(time.Hour) })
		etcd.Fail("write", "no leader")
	}), "no matching call")
}

func TestEnvtestGetsTheRealEtcd(t *testing.T) {
	useRealEtcd(t)
	etcd := startAsEnvtestDoes(t).Use(t)
	etcd.Fail("write", "no leader")
	wantText(t, put(etcd.URL, "k", "v"), "no leader")
	response, err := http.Get(etcd.URL + "/metrics")
	want(t, err, nil)
	defer response.Body.Close()
	metrics, _ := io.ReadAll(response.Body)
	wantText(t, string(metrics), "go_memstats_mspan_inuse_bytes")
}

func TestRusdNeverStandsInForARealEtcd(t *testing.T) {
	t.Setenv("RUSD_ETCD_BINARY", t.TempDir()+"/missing")
	_, err := rusdtest.LaunchCluster(3)
	wantText(t, fmt.Sprint(err), "/missing")
	want(t, errors.Is(err, rusdtest.ErrNeedsRusd), false)
}

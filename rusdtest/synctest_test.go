//go:build go1.25

//go:debug asynctimerchan=0

package rusdtest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"rusd/rusdtest"
)

func TestProcessesAreSharedAcrossSynctestBubbles(t *testing.T) {
	launches(t, "") // so that a bubble launches the process
	inBubble := func(t *testing.T) {
		etcd := rusdtest.Start(t)
		time.Sleep(time.Hour)
		etcd.Put("a", "b")
	}
	for range 8 { // enough for prestarted servers
		synctest.Test(t, inBubble)
	}
	t.Run("outside", func(t *testing.T) { rusdtest.Start(t).Put("a", "b") })
	synctest.Test(t, inBubble)
}

func TestALaunchedServerOutlivesItsSynctestBubble(t *testing.T) {
	launches(t, "")
	var server *rusdtest.Server
	synctest.Test(t, func(t *testing.T) {
		var err error
		if server, err = rusdtest.Launch(); err != nil {
			t.Fatal(err)
		}
		server.Use(t).Put("a", "b")
	})
	synctest.Test(t, func(t *testing.T) { server.Use(t).Put("a", "c") })
	if err := server.Close(); err != nil {
		t.Fatal(err)
	}
}

package rusdtest

// This file is an optimization, and the package is correct without it. When several tests in a row ask for the same
// kind of server, two processes alternate: one prestarts the next server while a test uses the other. That halves the
// run time of a short test (see the "go_tests" benchmark).

import (
	"fmt"
	"regexp"
	"runtime"
	"slices"
	"time"
)

const (
	minStreak       = 5               // tests before prestarting begins, so that a small suite needs no second process
	maxTestDuration = time.Second / 4 // a longer test resets the count, because the gain would not be noticeable
	maxServerAge    = 2 * time.Second // a test could tell an older server from a new one, for example by its uptime
)

// harmlessFlag matches the flags that are safe for a prestarted server: it touches no file or fixed port, and does
// almost no work while it waits.
var harmlessFlag = regexp.MustCompile(`^--(members=\d+|log-level=error|frozen-time|auth)$`)

// A streak tracks the most recent consecutive tests that all asked for the same kind of server.
type streak struct {
	setting  setting
	flags    []string
	tests    int
	began    time.Time // when the latest test asked for its server
	hasSpare bool
}

// A prestartedServer is a prestarted server: the start request was sent, but its response has not been read.
type prestartedServer struct {
	link  *connection
	flags []string
	sent  time.Time
}

func noteStart(current setting, flags []string) {
	pool.Lock()
	defer pool.Unlock()
	if pool.streak.tests == 0 || !pool.streak.setting.equals(current) || !slices.Equal(pool.streak.flags, flags) {
		pool.streak = streak{setting: current, flags: flags}
	}
	if realNow().Sub(pool.streak.began) > maxTestDuration {
		pool.streak.tests = 0
	}
	pool.streak.tests++
	pool.streak.began = realNow()
}

// prestart asks a newly idle process to prestart a server for the next test. The pool must be locked.
func prestart(rusd *process) {
	if wantsRealEtcd() { // a spare etcd would still be running when the test program exits
		return
	}
	latest := &pool.streak
	isHarmful := func(flag string) bool { return !harmlessFlag.MatchString(flag) }
	if latest.tests < minStreak || !latest.setting.equals(rusd.setting) || slices.ContainsFunc(latest.flags, isHarmful) {
		return
	}
	if link, err := rusd.sendStart(latest.flags); err == nil {
		rusd.ahead = &prestartedServer{link, latest.flags, realNow()}
	}
	hasSibling := slices.ContainsFunc(pool.processes, func(other *process) bool {
		return other != rusd && other.setting.equals(rusd.setting)
	})
	if !hasSibling && !latest.hasSpare && runtime.GOMAXPROCS(0) > 1 {
		launchOnDemand(rusd.setting)
	}
	latest.hasSpare = true
}

// takeServer returns the prestarted server if it is fresh and has the right flags, and otherwise starts a new one.
func (rusd *process) takeServer(ahead *prestartedServer, flags []string) (file ready, err error) {
	if ahead != nil {
		err = rusd.receive(ahead.link, &file, startTimeout)
		if err == nil && slices.Equal(ahead.flags, flags) && realNow().Sub(ahead.sent) < maxServerAge {
			return file, nil
		}
		if err == nil {
			_, _, err = rusd.stopServer(file)
		}
		if err != nil { // not wrapped, so that it isn't mistaken for a refusal of the test's own flags
			return ready{}, fmt.Errorf("%v", err)
		}
	}
	return rusd.startServer(flags)
}

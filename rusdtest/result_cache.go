package rusdtest

// go test reuses a cached result unless a variable that the tests have read has changed. It logs those reads only during
// m.Run. So if TestMain starts the server, a run with RUSD_ETCD_BINARY would get the cached result of a run on rusd.

import (
	"os"
	"strings"
	"sync"
	"time"
)

// testLog returns the file in which m.Run logs the reads, or "" if go test won't cache this run.
func testLog() string {
	for _, word := range os.Args {
		if path, ok := strings.CutPrefix(word, "-test.testlogfile="); ok {
			return path
		}
	}
	return ""
}

// resultVariables are the variables with which rusd can give a test another result.
var resultVariables = []string{"RUSD_ETCD_BINARY", "RUSD_MAX_CALLS"}

// readVariables logs resultVariables during m.Run. Passing them on with os.Environ doesn't log them.
func readVariables() {
	for _, name := range resultVariables {
		os.Getenv(name)
	}
}

// logVariables adds resultVariables to the log, during or after m.Run.
func logVariables() {
	readVariables() // during m.Run, which overwrites the lines below
	if log, err := os.OpenFile(testLog(), os.O_WRONLY|os.O_APPEND, 0); err == nil {
		defer log.Close()
		for _, name := range resultVariables {
			log.WriteString("getenv " + name + "\n")
		}
	}
}

// logVariablesSoon reads resultVariables until m.Run has begun, for a TestMain that exits without calling Close.
// It uses timers, because m.Run has no hook, and a leak check would report a goroutine.
var logVariablesSoon = sync.OnceFunc(func() {
	path := testLog()
	if _, err := os.Stat(path); path == "" || err == nil {
		return
	}
	var poll func(remaining int)
	poll = func(remaining int) {
		readVariables()
		if _, err := os.Stat(path); err == nil {
			remaining--
		}
		if remaining > 0 {
			time.AfterFunc(time.Millisecond, func() { poll(remaining) })
		}
	}
	poll(100) // m.Run creates the file shortly before it begins to log
})

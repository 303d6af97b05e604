package rusdtest_test

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"rusd/rusdtest"
)

// TestReported is run as a subprocess by the other tests in this file.
func TestReported(t *testing.T) {
	switch os.Getenv("RUSDTEST_REPORTED") {
	case "":
		t.Skip("other tests run this one")
	case "panic":
		put(rusdtest.Start(t).URL, "last-key", "v")
		panic("on purpose")
	case "timeout":
		put(rusdtest.Start(t).URL, "last-key", "v")
		select {}
	case "busy":
		for range 2 {
			etcd := rusdtest.Start(t, "--log-level=debug")
			for number := range 600 {
				put(etcd.URL, fmt.Sprint("key-", number, "-of-many"), "v")
			}
		}
		t.Fail()
	case "warning":
		rusdtest.Start(t, "--peer-auto-tls")
	}
}

func reported(t *testing.T, kind string, flags ...string) string {
	program := exec.Command(os.Args[0], append(flags, "-test.run=^TestReported$")...)
	program.Env = append(os.Environ(), "RUSDTEST_REPORTED="+kind, "TMPDIR="+t.TempDir())
	output, _ := program.CombinedOutput()
	return string(output)
}

func TestAPanicShowsTheTimeline(t *testing.T) {
	output := reported(t, "panic")
	wantText(t, output, "last-key")
	wantText(t, output, "panic: on purpose")
}

func TestATimeoutShowsTheTimeline(t *testing.T) {
	t.Parallel()
	for _, limit := range []string{"4s", "16s", "64s"} { // a slow machine may not have started the server in time
		if output := reported(t, "timeout", "-test.timeout="+limit); strings.Contains(output, "last-key") {
			wantText(t, output, "TestReported is still running shortly before -timeout")
			return
		}
	}
	t.Fatal("no timeline was printed")
}

func TestABusyTestPrintsTheEndAndSavesTheRest(t *testing.T) {
	output := reported(t, "busy")
	if lines := strings.Count(output, "\n"); lines > 500 {
		t.Fatal("too many lines: ", lines)
	}
	wantText(t, output, "key-599-of-many")
	saved, _ := os.ReadFile(regexp.MustCompile(`the full text is in (.*)\)`).FindStringSubmatch(output)[1])
	wantText(t, string(saved), "key-0-of-many")
}

func TestAPassingTestShowsWarningsAboutFlags(t *testing.T) {
	for _, verbose := range []string{"-test.v=false", "-test.v"} {
		output := reported(t, "warning", verbose)
		wantText(t, output, "PASS")
		want(t, strings.Count(output, "--peer-auto-tls has no effect"), 1)
	}
}

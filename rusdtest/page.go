package rusdtest

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"strings"
	"testing"
)

const maxFailureLength = 4000

var (
	errNoPage     = errors.New("this rusd is too old for the timeline page: use a newer one")
	notInFileName = regexp.MustCompile(`[^A-Za-z0-9._-]+`)
)

// TimelineURL returns the URL of the live timeline page, which also works while the test is stopped at a breakpoint.
// The URL contains the control API's token. A member returns the page of its cluster.
func (etcd *Etcd) TimelineURL() string {
	etcd.t.Helper()
	if etcd.timelineURL == "" {
		etcd.check("TimelineURL", errNoPage)
	}
	return etcd.timelineURL
}

// TimelineURL is like [Etcd.TimelineURL]. It returns an error if rusd is too old to have the page.
func (launched *Server) TimelineURL() (string, error) {
	if launched.running.file.TimelineURL == "" {
		return "", fmt.Errorf("rusdtest: %w", errNoPage)
	}
	return launched.running.file.TimelineURL, nil
}

// savePage saves the timeline page if RUSD_TIMELINE_DIR is set, and returns the text to append to the timeline.
// A test that passes doesn't read the variable, so its result stays in go test's cache.
// failed is nil if the test is still running.
func (etcd *Etcd) savePage(test string, failed testing.TB) string {
	folder := os.Getenv("RUSD_TIMELINE_DIR")
	if folder == "" {
		return ""
	}
	if etcd.timelineURL == "" {
		return fmt.Sprint("\ntimeline page not saved: ", errNoPage)
	}
	values := etcd.showsValues() || os.Getenv("RUSD_TIMELINE_VALUES") == "1"
	title := url.QueryEscape(fmt.Sprintf("%.500s", test))
	route := fmt.Sprintf("timeline.html?title=%s&values=%t", title, values)
	failure := url.Values{"location": {failureLocation()}}
	if values && failed != nil {
		failure.Set("failure", logOf(failed))
	}
	page, err := etcd.request(http.MethodGet, route+"&"+failure.Encode(), nil)
	if err != nil { // an older rusd doesn't show failures
		page, err = etcd.request(http.MethodGet, route, nil)
	}
	if err != nil {
		return fmt.Sprintf("\ntimeline page not saved: %v; check that the server is still running", err)
	}
	if !filepath.IsAbs(folder) {
		folder = filepath.Join(moduleFolder(), folder)
	}
	name := strings.TrimLeft(notInFileName.ReplaceAllString(test, "-"), ".-")
	path, err := writeNewPage(folder, fmt.Sprintf("%.100s", cmp.Or(name, "test")), page)
	if err != nil {
		return fmt.Sprintf("\ntimeline page not saved: %v; set RUSD_TIMELINE_DIR to a writable folder", err)
	}
	return "\ntimeline page: " + path
}

// failureLocation returns the file and line of a Fatal or a panic, because a test's cleanups run on top of that call.
func failureLocation() string {
	callers := make([]uintptr, 256)
	frames, isEnding := runtime.CallersFrames(callers[:runtime.Callers(0, callers)]), false
	for frame, more := frames.Next(); more; frame, more = frames.Next() {
		isEnding = isEnding || frame.Function == "runtime.Goexit" || frame.Function == "runtime.gopanic"
		if isEnding && strings.HasSuffix(frame.File, "_test.go") {
			return fmt.Sprintf("%s:%d", filepath.Base(frame.File), frame.Line)
		}
	}
	return ""
}

// logOf returns the end of a test's log, for which package testing has no method. With -v, the log is not kept.
func logOf(t testing.TB) (text string) {
	defer func() { recover() }() // t may be of another type
	log := []rune(string(reflect.ValueOf(t).Elem().FieldByName("output").Bytes()))
	return string(log[max(len(log)-maxFailureLength, 0):])
}

// moduleFolder returns the folder of go.mod, or else the initial folder. go test runs each package in its own.
func moduleFolder() string {
	for folder := atStart.folder; folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		if _, err := os.Stat(filepath.Join(folder, "go.mod")); err == nil {
			return folder
		}
	}
	return atStart.folder
}

// writeNewPage writes NAME.html, or NAME-2.html and so on if that exists, and returns the path.
func writeNewPage(folder, name string, page []byte) (string, error) {
	if err := os.MkdirAll(folder, 0o777); err != nil {
		return "", err
	}
	for number, suffix := 2, ""; ; number, suffix = number+1, fmt.Sprint("-", number) {
		file, err := os.OpenFile(filepath.Join(folder, name+suffix+".html"), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
		if err == nil {
			_, err = file.Write(page)
			return file.Name(), errors.Join(err, file.Close())
		}
		if !errors.Is(err, os.ErrExist) {
			return "", err
		}
	}
}

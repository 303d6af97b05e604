package rusdtest_test

import (
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"rusd/rusdtest"
)

type renamed struct {
	testing.TB
	name string
}

func (t renamed) Name() string { return t.name }

func savedPage(t *testing.T, output, path string) string {
	t.Helper()
	wantText(t, output, "\ntimeline page: "+path+"\n")
	page, err := os.ReadFile(path)
	want(t, err, nil)
	info, _ := os.Stat(path)
	want(t, info.Mode().Perm(), os.FileMode(0o600))
	return string(page)
}

func TestTheTimelinePage(t *testing.T) {
	server, err := rusdtest.Launch()
	want(t, err, nil)
	defer server.Close()
	url, _ := server.TimelineURL()
	wantText(t, url, "/page#token=")
	folder := filepath.Join(t.TempDir(), "new", "folder")
	t.Setenv("RUSD_TIMELINE_DIR", folder)
	t.Setenv("RUSD_TIMELINE_VALUES", "")
	run := func(name string, end func(testing.TB, *rusdtest.Etcd)) string {
		return outputOf(t, func(t testing.TB) {
			etcd := server.Use(renamed{t, name})
			put(etcd.URL, "the-key", "the-value")
			end(t, etcd)
		})
	}
	pageOf := func(name, file string, end func(testing.TB, *rusdtest.Etcd)) string {
		return savedPage(t, run(name, end), filepath.Join(folder, file))
	}
	fail := func(t testing.TB, _ *rusdtest.Etcd) { t.Fatal("on purpose") }

	want(t, run("passes", func(t testing.TB, etcd *rusdtest.Etcd) { t.Logf("%s", etcd.TimelineURL()) }), url+"\n")
	_, err = os.Stat(folder)
	want(t, os.IsNotExist(err), true)

	page := pageOf("a/ü & #b", "a-b.html", fail)
	wantText(t, page, "the-key")
	want(t, strings.Contains(page, "the-value"), false)
	wantText(t, pageOf("a/b", "a-b-2.html", func(_ testing.TB, etcd *rusdtest.Etcd) {
		etcd.ShowValues = true
		etcd.Fail("write", "no leader")
	}), "the-value")
	wantText(t, pageOf("a b", "a-b-3.html", func(t testing.TB, etcd *rusdtest.Etcd) {
		etcd.Hold("write", rusdtest.Key("still-held"))
		etcd.ClearCalls() // so that only the list of active faults has the key
		t.Fatal("on purpose")
	}), "still-held")
	t.Setenv("RUSD_TIMELINE_VALUES", "1")
	wantText(t, pageOf(strings.Repeat("x", 100_000), strings.Repeat("x", 100)+".html", fail), "the-value")
	pageOf("测试", "test.html", fail)
	pageOf("../x", "x.html", fail)
	files, _ := os.ReadDir(folder)
	want(t, len(files), 6)

	t.Setenv("RUSD_TIMELINE_DIR", filepath.Join(folder, "a-b.html"))
	wantText(t, run("a", fail), "not a directory; set RUSD_TIMELINE_DIR to a writable folder\n")
}

func TestAPanicSavesThePageRelativeToTheModule(t *testing.T) {
	module, _ := filepath.EvalSymlinks(t.TempDir())
	os.WriteFile(filepath.Join(module, "go.mod"), nil, 0o600)
	program := exec.Command(os.Args[0], "-test.run=^TestReported$")
	program.Dir, _ = os.MkdirTemp(module, "package")
	program.Env = append(os.Environ(), "RUSDTEST_REPORTED=panic", "RUSD_TIMELINE_DIR=pages")
	output, _ := program.CombinedOutput()
	wantText(t, string(output), "timeline page: "+filepath.Join(module, "pages", "TestReported.html"))
}

func TestThePageShowsTheFailure(t *testing.T) {
	if os.Getenv("RUSDTEST_FAILS") != "" {
		rusdtest.Start(t)
		t.Fatal("the private reason")
	}
	for _, values := range []string{"0", "1"} {
		folder := t.TempDir()
		program := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		program.Env = append(os.Environ(), "RUSDTEST_FAILS=1", "RUSD_TIMELINE_DIR="+folder, "RUSD_TIMELINE_VALUES="+values)
		output, _ := program.CombinedOutput()
		page, _ := os.ReadFile(filepath.Join(folder, t.Name()+".html"))
		location, _, _ := strings.Cut(string(output[strings.Index(string(output), "page_test.go:"):]), ": ")
		wantText(t, string(page), `"location":"`+location+`"`)
		want(t, strings.Contains(string(page), "the private reason"), values == "1")
	}
}

func failInHelper[T any](t testing.TB, reason T) {
	t.Helper()
	t.Fatal(reason)
}

func TestThePageNamesTheSameLineAsGoTest(t *testing.T) {
	for name, fail := range map[string]func(*testing.T){
		"helper":  func(t *testing.T) { rusdtest.Start(t); failInHelper(t, 1) },
		"nested":  func(t *testing.T) { t.Helper(); rusdtest.Start(t); failInHelper(t, 1) },
		"wrapped": func(t *testing.T) { rusdtest.Start(renamed{t, "other"}); failInHelper(t, 1) },
		"subtest": func(t *testing.T) {
			t.Helper()
			t.Run("inner", func(t *testing.T) { t.Helper(); rusdtest.Start(t); failInHelper(t, 1) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			if os.Getenv("RUSDTEST_FAILS") != "" {
				fail(t)
				return
			}
			program := exec.Command(os.Args[0], "-test.v", "-test.run="+t.Name())
			program.Env = append(os.Environ(), "RUSDTEST_FAILS=1", "RUSD_TIMELINE_DIR="+t.TempDir())
			output, _ := program.CombinedOutput()
			found := regexp.MustCompile(`(?s)(page_test.go:\d+): 1\n.*timeline page: (.*?)\n`).FindSubmatch(output)
			page, _ := os.ReadFile(string(found[2]))
			want(t, string(regexp.MustCompile(`page_test.go:\d+`).Find(page)), string(found[1]))
		})
	}
}

func TestOpenWatchesAreListed(t *testing.T) {
	etcd := rusdtest.Start(t)
	request := strings.NewReader(`{"create_request": {"key": "YQ==", "range_end": "/w=="}}`)
	response, err := http.Post(etcd.AddressFor("worker").URL+"/v3/watch", "", request)
	want(t, err, nil)
	defer response.Body.Close()
	stream := json.NewDecoder(response.Body)
	stream.Decode(new(any))
	etcd.Put("b", "1")
	stream.Decode(new(any))
	found := etcd.Watches(rusdtest.Key("b"), rusdtest.Client("worker"))[0]
	want(t, found, rusdtest.Watch{ID: found.ID, Key: "a", RangeEnd: "\xff", Client: "worker", Events: 1})
	want(t, len(etcd.Watches(rusdtest.Prefix("A"))), 0)
	want(t, etcd.BreakWatches("no leader", rusdtest.WatchID(found.ID)), 1)
}

func TestEnvtestHasThePage(t *testing.T) {
	shared, folder := startAsEnvtestDoes(t), t.TempDir()
	t.Setenv("RUSD_TIMELINE_DIR", folder)
	output := outputOf(t, func(t testing.TB) {
		etcd := shared.Use(t)
		put(etcd.URL, "the-key", "v")
		t.Fatal(etcd.TimelineURL())
	})
	wantText(t, output, "/page#token=")
	wantText(t, savedPage(t, output, filepath.Join(folder, t.Name()+".html")), "the-key")
}

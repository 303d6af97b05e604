"""Parsing test names and results from Go and Ginkgo output, and building a test program's flags."""

import math
import re

import pytest

from rusd.explore.envtest.arguments import focused, kept_flags, without
from rusd.explore.envtest.output import GoOutputParser

GO = """\
=== RUN   TestA
=== RUN   TestA/one
=== RUN   TestA/two
    a_test.go:8: a line of the log
    wait.go:9: want 1
        got 2
    controller.go:5: "level"=0 "msg"="stopped"
--- FAIL: TestA (0.10s)
    --- PASS: TestA/one (0.05s)
    --- FAIL: TestA/two (0.05s)
=== RUN   TestCrash
panic: oh
"""
GINKGO = """\
=== RUN   TestAPIs
Running Suite: Controllers
Will run \x1b[1m2\x1b[0m of 2 specs
------------------------------
[BeforeSuite]
/src/suite_test.go:54
[BeforeSuite] PASSED [1.877 seconds]
------------------------------
App \x1b[38;5;243mscales (up)\x1b[0m
/src/app_test.go:77
• [0.1 seconds]
------------------------------
App
2026-01-01T10:00:00Z INFO a line of the controller
  scales (up)
  /src/app_test.go:90
• [FAILED] [1.0 seconds]
App [It] scales (up)
/src/app_test.go:90

  [FAILED] Expected
      <bool>: false
2026-01-01T10:00:01Z INFO a line of the controller
  to be true
  In [It] at: app_test.go:95 @ 10:00:01.5
------------------------------
You're using deprecated Ginkgo functionality:

Ran 2 of 2 Specs in 3 seconds
--- FAIL: TestAPIs (3.00s)
FAIL
"""
OLD_GINKGO = """\
=== RUN   TestAPIs
Running Suite: Controllers
Will run 1 of 1 specs

\x1b[1mSTEP\x1b[0m: bootstrapping test environment
App
  scales at 09:00:00
  /src/app_test.go:77

• Failure [1.0 seconds]
App
/src/app_test.go:70
  scales [It]
  /src/app_test.go:77

  Timed out after 1.000s.

  /src/app_test.go:80
------------------------------
FAIL
"""
DUMP = """\
=== RUN   TestA
SIGQUIT: quit

goroutine 7 gp=0xc0 m=nil [sync.Cond.Wait]:
k8s.io/client-go/util/workqueue.(*Typed[...]).Get(0x1)
\t/mod/queue.go:277 +0x86
sigs.k8s.io/controller-runtime/pkg/internal/controller.(*Controller[...]).processNextWorkItem(0x2)
\t/mod/controller.go:405 +0x48

goroutine 8 gp=0xc1 m=nil [chan send]:
runtime.gopark(0x0)
\t/go/proc.go:460 +0xce
{}(0x3)
\t/src/suite_test.go:91 +0x1d
sigs.k8s.io/controller-runtime/pkg/internal/controller.(*Controller[...]).processNextWorkItem(0x2)
\t/mod/controller.go:421 +0x1f8
"""


def read(text):
    parser = GoOutputParser()
    for number, line in enumerate(text.encode().splitlines(keepends=True)):
        for byte in line:
            parser.feed(bytes([byte]), number)
    parser.end()
    return parser.tests


@pytest.mark.parametrize(
    ("text", "failed"),
    [
        (GO, {"TestA": False, "TestA/one": False, "TestA/two": True, "TestCrash": True}),
        (GINKGO, {"App scales (up)": False, "App scales (up) (#2)": True}),
        (OLD_GINKGO, {"App scales at 09:00:00": True}),
    ],
    ids=["go", "ginkgo", "ginkgo-1"],
)
def test_each_test_has_its_own_verdict(text, failed):
    assert {name: report.has_failed for name, report in read(text).items()} == failed


@pytest.mark.parametrize(
    ("text", "test", "line", "message"),
    [
        (GO, "TestA/two", 4, "a_test.go:8: a line of the log wait.go:9: want 1 got 2"),
        (GO, "TestCrash", math.inf, "panic: oh"),
        (
            GINKGO,
            "App scales (up) (#2)",
            16,
            "[FAILED] Expected <bool>: false to be true In [It] at: app_test.go:95 @ 10:00:01.5",
        ),
        (OLD_GINKGO, "App scales at 09:00:00", 9, "Timed out after 1.000s. /src/app_test.go:80"),
    ],
    ids=["go", "panic", "ginkgo", "ginkgo-1"],
)
def test_a_failed_test_has_its_own_message_and_failure_time(text, test, line, message):
    report = read(text)[test]
    assert (report.failed_at, " ".join(map(str.strip, report.message))) == (line, message)


@pytest.mark.parametrize(
    ("function", "line"), [("example.com/app.Wrap.func1", "suite_test.go:91"), ("net/http.(*Client).do", "")]
)
def test_a_worker_is_blocked_unless_it_waits_for_work_or_for_the_api_server(function, line):
    assert read(DUMP.format(function))["TestA"].blocked_at == line


def test_the_focus_flag_selects_exactly_the_given_tests():
    assert focused(["x"], ["TestA/a+b", "TestB"]) == ["x", r"-test.run=^TestA$/^a\+b$|^TestB$"]
    [flag] = focused(["-ginkgo.focus=App"], ["App scales (up) [slow] (#2)", "App goes", "TestA"])
    pattern = flag.removeprefix("-ginkgo.focus=")
    assert re.search(pattern, "Controllers App scales (up)")
    assert re.search(pattern, "Controllers App goes")
    assert not re.search(pattern, "Controllers App scales (up) twice")


def test_the_fields_of_an_api_error_are_omitted():
    error = ["<*errors.StatusError | 0x1>:", 'pods "a" not found', "{", "    ErrStatus: {", "    },", "}"]
    text = OLD_GINKGO.replace("  Timed out after 1.000s.", "\n".join(f"{' ' * 12}{line}" for line in error))
    [report] = read(text).values()
    assert list(map(str.strip, report.message)) == [*error[:2], "/src/app_test.go:80"]


def test_a_spec_name_may_span_many_lines():
    assert list(read(OLD_GINKGO.replace("  scales at 09:00:00\n", "  goes\n" + "  on\n" * 5))) == [
        "App goes on on on on on"
    ]


def test_too_many_tests_for_one_argument_get_no_focus():
    assert focused(["x"], [f"a spec with the number {n}" for n in range(5000)]) == ["x"]


def test_skipping_a_test_preserves_the_users_skip_flag():
    assert without(["-test.skip=Slow"], "TestA")[-1] == "-test.skip=Slow|^TestA$"


def test_selection_flags_are_kept_and_report_flags_are_dropped():
    flags = ["-test.coverprofile", "c.out", "-test.run", "A", "--ginkgo.junit-report=j", "-own", "1"]
    assert kept_flags(flags) == ["-test.run=A", "-own", "1"]


def goroutine(*functions):
    return "goroutine 7 [select]:\n" + "".join(f"{each}(0x1)\n\t/src/a.go:1 +0x1\n" for each in functions)


REQUEST = "k8s.io/client-go/rest.(*Request).Do"
CLIENT = "sigs.k8s.io/controller-runtime/pkg/client.(*client)"
WORKER = "sigs.k8s.io/controller-runtime/pkg/internal/controller.(*Controller[...]).processNextWorkItem"
RUNNABLE = "sigs.k8s.io/controller-runtime/pkg/manager.(*runnableGroup).reconcile.func1"
TEST_READS = goroutine(REQUEST, f"{CLIENT}.Get", "testing.tRunner")
TEST_WRITES = goroutine(REQUEST, f"{CLIENT}.Create", "testing.tRunner")
WORKER_WRITES = goroutine(REQUEST, f"{CLIENT}.Create", WORKER)


@pytest.mark.parametrize(
    ("stacks", "is_controller"),
    [
        ([WORKER_WRITES, TEST_READS], True),
        ([goroutine(REQUEST, f"{CLIENT}.Update", RUNNABLE)], True),
        ([WORKER_WRITES, goroutine(REQUEST, "k8s.io/client-go/tools/record.recordEvent")], True),
        ([TEST_WRITES, goroutine(REQUEST, f"{CLIENT}.List", WORKER)], False),
        ([TEST_WRITES, WORKER_WRITES], False),
        ([goroutine(REQUEST, f"{CLIENT}.Update", "example.com/app.fakeKubelet")], None),
        ([goroutine(REQUEST, f"{CLIENT}.Create", "golang.org/x/sync/errgroup.(*Group).Go.func1")], None),
        ([goroutine(REQUEST, f"{CLIENT}.Create", "github.com/onsi/ginkgo/v2/internal.runNode")], False),
        ([TEST_READS, goroutine(REQUEST, "k8s.io/client-go/tools/leaderelection.renew", RUNNABLE)], None),
    ],
)
def test_a_dump_proves_that_a_write_is_the_controllers_only_if_nothing_else_writes(stacks, is_controller):
    tests = read("=== RUN   TestA\nSIGQUIT: quit\n\n" + "\n".join(stacks))
    assert tests["TestA"].is_controller_writing is is_controller

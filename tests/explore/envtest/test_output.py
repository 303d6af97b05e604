"""The names and verdicts of tests in the output of Go and Ginkgo, and the flags of a test program."""

import re

import pytest

from rusd.explore.envtest.output import Output, focus_on
from rusd.explore.envtest.suite import kept_flags

GO = """\
=== RUN   TestA
=== RUN   TestA/one
=== RUN   TestA/two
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
------------------------------
Ran 2 of 2 Specs in 3 seconds
--- FAIL: TestAPIs (3.00s)
FAIL
"""


@pytest.mark.parametrize(
    ("text", "failed"),
    [
        (GO, {"TestA": False, "TestA/one": False, "TestA/two": True, "TestCrash": True}),
        (GINKGO, {"App scales (up)": False, "App scales (up) (#2)": True}),
    ],
    ids=["go", "ginkgo"],
)
def test_each_test_has_its_own_verdict(text, failed):
    output = Output()
    for byte in text.encode():
        output.feed(bytes([byte]))
    output.end()
    assert {name: report.has_failed for name, report in output.tests.items()} == failed


def test_the_focus_selects_one_test():
    assert focus_on("TestA/a+b") == r"-test.run=^TestA$/^a\+b$"
    pattern = focus_on("App scales (up) [slow] (#2)").removeprefix("-ginkgo.focus=")
    assert re.search(pattern, "Controllers App scales (up)")
    assert not re.search(pattern, "Controllers App scales (up) twice")


def test_the_choice_of_tests_is_kept_but_no_report_is_overwritten():
    flags = ["-test.coverprofile", "c.out", "-test.run", "A", "--ginkgo.junit-report=j", "-own", "1"]
    assert kept_flags(flags) == ["-test.run=A", "-own", "1"]

"""Test suites as actors."""

import subprocess
import sys

import pytest

from rusd.explore.rules.suites import failed_tests

OUTPUTS = {
    "TestAdd": "--- FAIL: TestAdd (0.13s)\n    n_test.go:8: want 1\n--- FAIL: TestB (0s)\n    other\nFAIL",
    "TestVerbose": "=== RUN   TestB\n    other\n--- PASS: TestB (0s)\n=== RUN   TestVerbose\n    want 1\n"
    "--- FAIL: TestVerbose (0s)\nFAIL",
    "TestSub/one": "--- FAIL: TestSub (0s)\n    --- FAIL: TestSub/one (0s)\n        want 1\nFAIL\tother",
    "n::adds": "failures:\n---- n::adds stdout ----\nwant 1\nfailures:\n    other",
    "adds one": "ok 1 - other\nnot ok 2 - adds one\n# want 1\nok 3 other",
    "in node": "✖ in node (1.2ms)\n✔ other (1ms)\n✖ failing tests:\n✖ in node (1.2ms)\n  want 1",
    "in Jest": "  \x1b[31m● in Jest\x1b[0m\n    want 1\nTest Suites: other\nTests:       1 failed",
    "in RSpec": "Failures:\n  1) in RSpec\n     want 1\nFinished in other",
    "NTest.adds": "[ERROR] Tests run: 1 <<< FAILURE! -- in NTest\n[ERROR] NTest.adds -- 0.1 s <<< FAILURE!\n"
    "want 1\n[INFO] other",
    "NTest > adds()": "NTest > adds() FAILED\n    want 1\nother",
}


@pytest.mark.parametrize("name", OUTPUTS)
def test_a_failed_test_has_its_own_output(name):
    test = failed_tests(OUTPUTS[name].splitlines())[0]
    output = "\n".join(test.output)
    assert (test.name, "want 1" in output, "other" in output) == (name, True, False)


@pytest.mark.full
@pytest.mark.parametrize("runner", ["pytest", "pytest -q --tb=no", "unittest"])
def test_the_output_of_pythons_test_runners_is_understood(tmp_path, runner):
    code = "import unittest\nclass N(unittest.TestCase):\n  def test_n(self): self.fail('want ' + '1')"
    (tmp_path / "test_n.py").write_text(code)
    command = [sys.executable, "-m", *runner.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    (test,) = failed_tests((done.stdout + done.stderr).splitlines())
    assert test.name.endswith("test_n") and "want 1" in "\n".join(test.output)


def test_another_programs_log_is_not_mistaken_for_test_output():
    assert not failed_tests(
        ["ERROR: connect (refused)", "● etcd.service", "  1) retry", "AssertionError: no"]
    )


def test_a_log_line_is_not_mistaken_for_a_failed_test():
    assert failed_tests(["ERROR worker::etcd: put failed", "assertion failed: a == b"]) == ()

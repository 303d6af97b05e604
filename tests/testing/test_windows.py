"""On Windows, rusd says in one sentence that it can't run, and doesn't disturb pytest."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.installed_pytest import ROOT, run_pytest

SENTENCE = "rusd does not run on Windows: use WSL or a Linux container."

AS_ON_WINDOWS = """
import os, signal, sys, types
for module in ("fcntl", "resource", "termios", "pwd", "grp", "trio"):  # Trio here would need the others
    sys.modules[module] = None
del os.uname, signal.SIGPIPE, signal.SIGKILL, signal.SIGHUP
import rusd.version
# Only rusd sees the other platform, because the standard library would look for its Windows modules.
rusd.version.sys = types.SimpleNamespace(**vars(sys) | {"platform": "win32"})
"""

TESTS = """
def test_without_etcd(): pass
def test_etcd(etcd): pass
def test_session(etcd_session): pass
def test_cluster(etcd_cluster): pass
"""


def python(code: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", AS_ON_WINDOWS + code]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)


def test_only_the_tests_that_want_an_etcd_fail(tmp_path: Path) -> None:
    project = tmp_path / "project"
    project.mkdir()
    (project / "as_on_windows.py").write_text(AS_ON_WINDOWS)
    (project / "test_it.py").write_text(TESTS)
    plugins = ["-p", "as_on_windows", "-p", "rusd.testing.pytest_plugin"]
    options = ["-rN", "--etcd-option=max-txn-ops=5"]
    output = run_pytest(project, *plugins, *options, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1").output
    assert "1 passed, 3 errors" in output
    assert output.splitlines().count(SENTENCE) == 3
    assert "Error" not in output


def test_the_classes_for_tests_cannot_be_imported() -> None:
    assert python("from rusd.testing import Etcd").stderr.endswith(f"ImportError: {SENTENCE}\n")


@pytest.mark.parametrize("module", ["rusd.cli", "rusd.rusdutl.command"])
def test_the_commands_exit_with_the_message(module: str) -> None:
    done = python(f"from {module} import main; main()")
    assert (done.returncode, done.stderr) == (1, f"{SENTENCE}\n")

"""The plugin under the oldest pytest and pluggy that run on Python 3.11."""

import os
import sys

import pytest

from tests.explore.test_plugin import TESTS as EXPLORED
from tests.support.installed_pytest import run_pytest, with_rusd_installed
from tests.support.prepare import python_with
from tests.testing.test_pytest_plugin import UNITTEST

pytestmark = [
    pytest.mark.full,
    pytest.mark.skipif(sys.version_info >= (3, 14), reason="these versions of pytest need ast.Str"),
]


@pytest.mark.parametrize(
    ("version", "summary", "of_explorer"),
    [
        ("6.2.5", "5 failed, 1 passed, 1 skipped", "etcd.explore needs pytest 7.0 or later"),
        ("7.0.0", "4 failed, 2 passed, 1 skipped", "an increment is lost (run 3 of the search; no fault)"),
    ],
)
def test_the_fixtures_and_reports_work(version, summary, of_explorer, tmp_path):
    (packages,) = python_with([f"pytest=={version}", "pluggy==1.0.0"]).parents[1].glob("lib/*/site-packages")
    (project := tmp_path / "project").mkdir()
    (project / "test_case.py").write_text(UNITTEST)
    (project / "test_it.py").write_text(EXPLORED)
    old = {
        "PYTHONPATH": f"{packages}{os.pathsep}{with_rusd_installed(tmp_path)['PYTHONPATH']}",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    output = run_pytest(
        project,
        *("-p", "rusd.testing.pytest_plugin", "--etcd-restore", "-k", "test_case or good or bad"),
        **old,
    ).output
    assert f"pytest-{version}" in output and summary in output, output
    assert "jobs/test_fails" in output and of_explorer in output
    (project / "pytest.ini").touch()
    output = run_pytest(project, "-p", "rusd.testing.pytest_plugin", "--etcd-binary", "/bin/sh", **old).output
    assert "write --etcd-binary=/bin/sh" in output

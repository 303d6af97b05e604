"""The helper from ``rusd vendor java``, and the example that uses it, in one run of Maven."""

from __future__ import annotations

import os
import shutil
import subprocess
import textwrap
from pathlib import Path
from xml.etree import ElementTree

import pytest

from rusd.vendoring.command import main
from tests.interop.test_vendored_node import HELPERS, wait_until_no_process_has
from tests.support import hangs, prepare

pytestmark = pytest.mark.interop


def test_the_page_shows_code_of_the_example() -> None:
    block = (prepare.ROOT / "docs/testing/java.md").read_text().split("```java\n")[1].partition("```")[0]
    assert (
        textwrap.indent(block, "    ")
        in (prepare.JAVA_EXAMPLE / "src/test/java/example/GreetingsTest.java").read_text()
    )


def test_the_example_and_the_helper(tmp_path: Path) -> None:
    ignored = shutil.ignore_patterns("target", "rusd")
    project = shutil.copytree(prepare.JAVA_EXAMPLE, tmp_path / "project", ignore=ignored)
    assert main(["java", str(project / "src/test/java/example/rusd")]) == 0
    shutil.copy(HELPERS / "HelperTest.java", project / "src/test/java/example")
    path = f"{prepare.python_with(prepare.UV).parent}{os.pathsep}{os.environ['PATH']}"
    with hangs.paused():
        done = subprocess.run(
            [*prepare.maven(), "-Dtest=*Test"],
            cwd=project,
            env=os.environ | {"RUSD_BIN": "", "RUSD_CACHE_DIR": str(tmp_path / "cache"), "PATH": path},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=prepare.BUILD_SECONDS,
            check=False,
        )
    reports = (ElementTree.parse(report) for report in project.glob("target/surefire-reports/*.xml"))
    outcomes = {
        case.get("name"): {child.tag for child in case} & {"failure", "error", "skipped"}
        for report in reports
        for case in report.iter("testcase")
    }
    assert len(outcomes) == 14, done.stdout
    assert {name: outcome for name, outcome in outcomes.items() if outcome} == {
        "failsOnPurpose": {"failure"},
        "failsByItsTimeout": {"error"},
        "failsByAnUnmetFault": {"failure"},
        "isSkippedWithAnUnmetFault": {"skipped"},
    }, done.stdout
    assert done.stdout.count("etcd timeline") == 3
    assert "put key-of-failed" in done.stdout
    wait_until_no_process_has("RUSD_CACHE_DIR", str(tmp_path / "cache"))

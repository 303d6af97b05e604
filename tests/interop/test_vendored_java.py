"""The helper from ``rusd vendor java``, and the example that uses it."""

import os
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path
from xml.etree import ElementTree

import pytest

from rusd.vendoring import java
from rusd.vendoring.command import main
from tests.interop.test_vendored_node import HELPERS, saved_pages, wait_until_no_process_has
from tests.support import hangs, prepare
from tests.support.tools import etcd_binary, program

pytestmark = pytest.mark.interop

CONSOLE = "org.junit.platform:junit-platform-console-standalone:1.14.5"  # JUnit 6 needs Java 17
QUICK_JVM = {"JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"}
RUSD = str(Path(sys.executable).with_name("rusd"))


def run(command: list[str], folder: Path, *, must_pass: bool = False, **variables: str) -> str:
    with hangs.paused():
        done = subprocess.run(
            command,
            cwd=folder,
            env=QUICK_JVM | os.environ | {"RUSD_ETCD_BINARY": ""} | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=prepare.BUILD_SECONDS,
            check=False,
        )
    assert not (must_pass and done.returncode), done.stdout
    return done.stdout


def take_outcomes(reports: Path) -> dict[str, str]:
    """Return the outcome of each test, and remove the reports."""
    cases = [case for path in reports.glob("*.xml") for case in ElementTree.parse(path).iter("testcase")]
    shutil.rmtree(reports, ignore_errors=True)
    return {
        case.attrib["name"].replace("()", ""): next(
            (child.tag for child in case if child.tag in ("failure", "error", "skipped")), "passed"
        )
        for case in cases
    }


def not_passed(outcomes: dict[str, str]) -> dict[str, str]:
    return {name: outcome for name, outcome in outcomes.items() if outcome != "passed"}


@pytest.mark.parametrize(
    ("heading", "name"), [("# Tests in Java", "GreetingsTest"), ("## Spring", "WithEtcd")]
)
def test_the_page_shows_code_of_the_example(heading: str, name: str) -> None:
    section = (prepare.ROOT / "docs/testing/java.md").read_text().partition(heading)[2]
    block = section.split("```java\n")[1].partition("```")[0]
    source = (prepare.JAVA_EXAMPLE / f"src/test/java/example/{name}.java").read_text()
    assert textwrap.indent(block, "    ") in source


def test_the_example_and_the_helper(tmp_path: Path) -> None:
    ignored = shutil.ignore_patterns("target", "rusd")
    project = shutil.copytree(prepare.JAVA_EXAMPLE, tmp_path / "project", ignore=ignored)
    assert main(["java", str(project / "src/test/java/example/rusd")]) == 0
    shutil.copy(HELPERS / "HelperTest.java", project / "src/test/java/example")
    path = f"{prepare.python_with(prepare.UV).parent}{os.pathsep}{os.environ['PATH']}"
    variables = {"RUSD_BIN": "", "RUSD_CACHE_DIR": str(tmp_path / "cache"), "PATH": path}
    output = run([*prepare.maven(), "-Dtest=*Test"], project, RUSD_TIMELINE_DIR="new/pages", **variables)
    outcomes = take_outcomes(project / "target/surefire-reports")
    assert len(outcomes) == 17, output
    assert not_passed(outcomes) == {
        "failsOnPurpose": "failure",
        "failsByItsTimeout": "error",
        "failsByAnUnmetFault": "failure",
        "isSkippedWithAnUnmetFault": "skipped",
    }, output
    assert output.count("etcd timeline") == 3
    assert "put key-of-failed" in output
    pages = saved_pages(output, project / "new/pages")
    assert set(pages) == {"failsOnPurpose", "failsByItsTimeout", "failsByAnUnmetFault"}
    assert "key-of-failed" in pages["failsOnPurpose"]
    assert "value-of-failed" not in pages["failsOnPurpose"]
    assert '"failure":{"message":"","location":"HelperTest.java:' in pages["failsOnPurpose"]

    variables["RUSD_ETCD_BINARY"] = str(etcd_binary())
    output = run([*prepare.maven(), "-Dtest=!HelperTest*"], project, must_pass=True, **variables)
    outcomes = take_outcomes(project / "target/surefire-reports")
    assert len(outcomes) == 6, output
    assert not_passed(outcomes) == {"aLeaseExpiresAfterAnHour": "skipped"}
    wait_until_no_process_has("RUSD_CACHE_DIR", str(tmp_path / "cache"))


def console_jar(folder: Path) -> Path:
    """Return the jar with JUnit and its console launcher."""
    jar = prepare.CACHE / f"{'-'.join(CONSOLE.split(':')[1:])}.jar"
    with prepare.installing("java"):
        if not jar.exists():
            download = ["dependency:copy", f"-Dartifact={CONSOLE}", f"-DoutputDirectory={jar.parent}"]
            run([program("mvn"), "--batch-mode", *download], folder, must_pass=True)
    return jar


def compile_for_java_8(folder: Path, junit: str, test: str) -> list[str]:
    """Compile a test with the helper, and return the command that runs it without the JDK's HTTP module."""
    jar = console_jar(folder)
    helper = folder / "src/test/java/example/rusd"
    files = java.Helper.for_project(helper, 8, junit).helper_files(helper, [])
    for name, code in files.items():
        assert not re.search("jupiter|opentest4j" if junit == "4" else r"org\.junit\.(?!jupiter)", code)
        (folder / name).write_text(code)
    flags = ["--release=8", "-Xlint:all,-options", "-Werror", "-d", "classes", "-cp", str(jar)]
    run([program("javac"), *flags, *files, str(HELPERS / f"{test}.java")], folder, must_pass=True)
    console = [program("java"), "--limit-modules=java.sql,java.management", "-jar", str(jar), "execute"]
    return [*console, "-cp", "classes", "--reports-dir=reports", "--select-package=example"]


def test_the_extension_on_java_8_and_a_real_etcd(tmp_path: Path) -> None:
    command = compile_for_java_8(tmp_path, "5", "Extensions")
    settings = ("enabled=true", "config.strategy=fixed", "config.fixed.parallelism=4")
    command += [f"--config=junit.jupiter.execution.parallel.{each}" for each in settings]
    variables = {"RUSD_BIN": RUSD, "RUSD_ETCD_BINARY": str(etcd_binary()), "PROJECT": str(tmp_path)}
    (tmp_path / "pages").mkdir()
    (tmp_path / "pages/factory-fails.html").touch()
    output = run(command, tmp_path, RUSD_TIMELINE_DIR="pages", RUSD_TIMELINE_VALUES="1", **variables)
    page = saved_pages(output, tmp_path / "pages")["factory-fails-2"]
    assert "value-of-dynamic" in page
    assert re.search(r'"failure":{"message":"[\w.]+Error.*?","location":"Extensions.java:', page)
    outcomes = take_outcomes(tmp_path / "reports")
    assert len(outcomes) == 14, output
    assert not_passed(outcomes) == {
        "factory[1][1]": "failure",
        "failsBeforeTheSkip": "failure",
        "failsBeforeItsCleanupSkips": "failure",
        "factory[2]": "skipped",
        "catchesTheSkip": "skipped",
        "expectsAnotherException": "skipped",
        "needsTlsInItsConstructor": "skipped",
    }, output
    assert output.count("etcd timeline") == 3
    assert re.search(r"factory\(\) fails: etcd timeline:\n(.*\n){0,3}.*put key-of-dynamic", output)
    wait_until_no_process_has("PROJECT", str(tmp_path))


def test_the_rule_on_java_8_and_a_real_etcd(tmp_path: Path) -> None:
    command = compile_for_java_8(tmp_path, "4", "Rules")
    variables = {"RUSD_ETCD_BINARY": str(etcd_binary()), "PROJECT": str(tmp_path)}
    output = run(command, tmp_path, RUSD_BIN=RUSD, RUSD_TIMELINE_DIR="Etcd.java", **variables)
    assert output.count("set RUSD_TIMELINE_DIR to a writable folder") == 3, output
    outcomes = take_outcomes(tmp_path / "reports")
    assert len(outcomes) == 7, output
    assert not_passed(outcomes) == {
        "aFailure": "failure",
        "anUnmetFault": "failure",
        "anUnmetFaultOfTheClass": "failure",
        "needsTheClock": "skipped",
        "needsTls": "skipped",
    }, output
    assert output.count("etcd timeline") == 3
    assert "put key-of-failed" in output

    opened = [command[0], "--add-opens=java.base/java.util=ALL-UNNAMED", *command[1:]]
    output = run(
        [*opened, "--include-classname=.*ChangedVariable"], tmp_path, RUSD_BIN=RUSD, PROJECT=str(tmp_path)
    )
    assert take_outcomes(tmp_path / "reports") == {"reachesTheServer": "passed"}, output

    (old := tmp_path / "old").write_text("#!/bin/sh\n: >launched\necho '{}'\n")
    old.chmod(0o755)
    output = run([*command, "--include-classname=.*FirstUse"], tmp_path, RUSD_BIN=str(old), **variables)
    assert take_outcomes(tmp_path / "reports") == {"launchesEarlyAndRefusesAnOldRusd": "passed"}, output
    wait_until_no_process_has("PROJECT", str(tmp_path))

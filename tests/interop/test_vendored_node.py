"""The helper from ``rusd vendor node``, under each test runner, and the example that uses it."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import psutil
import pytest

from rusd.vendoring.command import main
from tests.interop.conftest import ROOT, RUN_SECONDS, run
from tests.support import prepare
from tests.support.tools import etcd_binary, program
from tests.support.waiting import eventually
from tests.vendoring.test_command import URL

pytestmark = pytest.mark.interop

HELPERS = Path(__file__).with_name("helpers")
IMPORT = "import { startEtcd } from './rusd/index.cjs';"
REQUIRE = "const { startEtcd } = require('./rusd/index.cjs');"
WITH_CONTEXT = "const run = (f) => (t) => f(t), timeout = (name, timeout, f) => test(name, { timeout }, f);"
WITHOUT_CONTEXT = "const run = (f) => () => f(), timeout = (name, limit, f) => test(name, f, limit);"
JEST = "node_modules/jest/bin/jest.js --verbose --cacheDirectory=cache --testRegex=test..js$ --transform={}"
VITEST = "node_modules/vitest/vitest.mjs run --reporter=verbose --no-cache"
NAMES = "import { afterEach, beforeEach, describe, test } from"
RUNNERS = {
    "node:test": ("--test --test-reporter=spec", "mjs", f"{NAMES} 'node:test'; {IMPORT}"),
    "Vitest": (VITEST, "mjs", f"{NAMES} 'vitest'; {IMPORT}"),
    "Vitest in threads": (f"{VITEST} --pool=threads", "mjs", f"{NAMES} 'vitest'; {IMPORT}"),
    "Jest": (JEST, "cjs", REQUIRE),
    "Jest with ES modules": (f"--experimental-vm-modules {JEST}", "mjs", IMPORT),
}
"""Node's arguments, the extension of the test file, and its imports."""


def rusd_bin(installed: dict[str, str]) -> dict[str, str]:
    return installed | {"RUSD_BIN": str(shutil.which("rusd", path=installed["PATH"]))}


def wait_until_no_process_has(variable: str, value: str) -> None:
    def is_left(process: psutil.Process) -> bool:
        return (process.info["environ"] or {}).get(variable) == value

    eventually(lambda: not any(map(is_left, psutil.process_iter(["environ"]))), "all processes have exited")


def saved_pages(output: str, folder: Path) -> dict[str, str]:
    """Return the timeline pages by name.  The output must name each file in ``folder`` that isn't empty."""
    paths = [path for path in folder.iterdir() if path.stat().st_size]
    assert sorted(re.findall(r"timeline page: (.*)", output)) == sorted(map(str, paths)), output
    assert all(path.stat().st_mode & 0o777 == 0o600 for path in paths)
    return {path.name.removesuffix(".html"): path.read_text() for path in paths}


@pytest.fixture
def project(tmp_path: Path) -> Path:
    assert main(["node", str(tmp_path / "project" / "rusd"), f"--from={URL}"]) == 0
    (tmp_path / "project" / "package.json").write_text("{}")
    return tmp_path / "project"


def test_the_example_installs_its_server_and_passes(tmp_path: Path, node_folder: Path) -> None:
    ignored = shutil.ignore_patterns("node_modules", "rusd")
    example = shutil.copytree(ROOT / "examples" / "testing" / "node", tmp_path / "example", ignore=ignored)
    assert main(["node", str(example / "rusd")]) == 0
    (example / "node_modules").symlink_to(node_folder / "node_modules")
    path = f"{prepare.python_with(prepare.UV).parent}{os.pathsep}{os.environ['PATH']}"
    variables = {"RUSD_BIN": "", "RUSD_CACHE_DIR": str(tmp_path / "cache"), "PATH": path}
    command = [program("node"), "--test", "--test-reporter=tap"]
    for binary, skipped in ("", 0), (str(etcd_binary()), 1):
        results = run(command, folder=example, extra=variables | {"RUSD_ETCD_BINARY": binary})
        assert (len(results), sum("# SKIP" in line for line in results)) == (4, skipped)


def test_the_test_on_the_page_passes(project: Path, node_folder: Path, installed: dict[str, str]) -> None:
    page = (ROOT / "docs" / "testing" / "node.md").read_text()
    (project / "a.test.mjs").write_text(page.split("```js\n")[1].partition("```")[0])
    (project / "node_modules").symlink_to(node_folder / "node_modules")
    assert run([program("node"), "--test", "--test-reporter=tap"], folder=project, extra=rusd_bin(installed))


def test_the_commands_work_and_have_the_right_types(project: Path, installed: dict[str, str]) -> None:
    shutil.copy(HELPERS / "commands.test.cts", project)
    compiler = prepare.node_test_runners() / "typescript" / "bin" / "tsc"
    flags = ("--strict", "--module", "node16", "--target", "es2022", "commands.test.cts")
    run([program("node"), str(compiler), *flags], folder=project)
    command = [program("node"), "--test", "--test-reporter=tap", "commands.test.cjs"]
    assert len(run(command, folder=project, extra=rusd_bin(installed))) == 6


def output_of(runner: str, tests: str, project: Path, installed: dict[str, str]) -> str:
    arguments, ending, imports = RUNNERS[runner]
    definitions = WITHOUT_CONTEXT if "Jest" in runner else WITH_CONTEXT
    (project / f"a.test.{ending}").write_text(f"{imports}\n{definitions}\n{(HELPERS / tests).read_text()}")
    (project / "node_modules").symlink_to(prepare.node_test_runners())
    done = subprocess.run(
        [program("node"), *arguments.split(), *(["--testTimeout=60000"] if runner != "node:test" else [])],
        cwd=project,
        env=os.environ | rusd_bin(installed) | {"MARK": str(project), "NO_COLOR": "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=RUN_SECONDS,
        check=False,
    )
    wait_until_no_process_has("MARK", str(project))
    return done.stdout


@pytest.mark.parametrize("runner", RUNNERS)
def test_the_end_of_a_test(runner: str, project: Path, installed: dict[str, str]) -> None:
    (project / "pages").mkdir()
    (project / "pages/hangs.html").touch()
    variables = {"RUSD_TIMELINE_DIR": "pages", "RUSD_TIMELINE_VALUES": "1" if runner == "Jest" else "0"}
    output = output_of(runner, "endings.js", project, installed | variables)
    pages = saved_pages(output, project / "pages")
    assert set(pages) == {"fails", "has-an-unmet-fault", "hangs-2"}
    assert "key-of-failed" in pages["fails"]
    assert ("value-of-failed" in pages["fails"]) == (runner == "Jest")
    message, location = re.search(r'"failure":{"message":"(.*?)","location":"(.*?)"', pages["fails"]).groups()
    assert bool(message) == (runner == "Jest")
    assert re.search(r"js:\d+$", location), location
    assert any(
        f"{total}\n" in output
        for total in (
            "pass 2\n\u2139 fail 2\n\u2139 cancelled 1",
            "3 failed | 2 passed (5)",
            "2 passed, 5 total",
        )
    ), output
    for text in (
        "put key-of-failed",
        "key-of-hung",
        "key-of-unmet",
        "but no matching call arrived",
        "breakWatches() found no watch",
    ):
        assert text in output, output
    assert "put key-of-passed" not in output
    assert runner != "node:test" or "the own hook has run" in output


@pytest.mark.parametrize("runner", ["node:test", "Vitest", "Jest"])
def test_a_real_etcd_skips_the_tests_that_need_rusd(runner: str, project: Path, installed) -> None:
    variables = {"RUSD_ETCD_BINARY": str(etcd_binary()), "RUSD_TIMELINE_DIR": str(project / "new/pages")}
    output = output_of(runner, "skips.js", project, installed | variables)
    assert len(saved_pages(output, project / "new/pages")) == 1
    totals = r"pass 1\n. fail 2\n. cancelled 0\n. skipped 6|2 failed\W+(1 passed\W+6 skipped|6 skipped, 1 )"
    assert re.search(totals, output), output
    assert output.count("needs rusd") == (5 if runner == "Vitest" else 6), output  # no reason if caught
    assert output.count("etcd timeline") == 1, output
    assert not re.search("it has continued$|no matching call", output, re.MULTILINE), output


def test_mocks_watch_mode_and_changing_variables(project: Path, installed: dict[str, str]) -> None:
    shutil.copy(HELPERS / "surroundings.test.cjs", project)
    command = [program("node"), "--test", "--test-reporter=tap"]
    assert len(run(command, folder=project, extra=rusd_bin(installed))) == 6


def test_hooks_subtests_and_skips_under_node_test(project: Path, installed: dict[str, str]) -> None:
    program("pgrep")
    shutil.copy(HELPERS / "hooks.test.mjs", project)
    command = [program("node"), "--test", "--test-reporter=spec"]
    variables = os.environ | rusd_bin(installed) | {"RUSD_TIMELINE_DIR": "package.json"}
    output = subprocess.run(
        command, cwd=project, env=variables, capture_output=True, text=True, check=False
    ).stdout
    for text in (
        "put key-of-hook",
        "put key-of-subtest",
        "set RUSD_TIMELINE_DIR to a writable folder",
        "rusd exited during the test",
        "pass 2\n",
        "fail 4\n",
    ):
        assert text in output, output
    assert "no matching call arrived" not in output


def test_jest_keeps_the_server_for_the_users_hooks_and_shares_its_process(project: Path, installed) -> None:
    program("pgrep")
    for name in "ab":
        shutil.copy(HELPERS / "shared.test.cjs", project / f"{name}.test.cjs")
    (project / "node_modules").symlink_to(prepare.node_test_runners())
    run(
        [program("node"), *JEST.split(), "--runInBand", "--testTimeout=60000"],
        folder=project,
        extra=rusd_bin(installed),
    )


def test_a_failed_install_fails_the_test_with_its_reason(project: Path, tmp_path: Path) -> None:
    script = "require('./rusd/index.cjs').launchEtcd().catch((e) => console.log('ok %j', e.message))"
    variables = {"RUSD_BIN": "", "RUSD_NO_DOWNLOAD": "1", "RUSD_CACHE_DIR": str(tmp_path)}
    assert "set RUSD_BIN" in run([program("node"), "-e", script], folder=project, extra=variables)[0]
    assert (
        "cannot run" in run([program("node"), "-e", script], folder=project, extra={"RUSD_BIN": "false"})[0]
    )

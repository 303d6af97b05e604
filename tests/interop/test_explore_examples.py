"""The explorer finds the bug in each program in examples/explore, and none in its fixed version."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.conftest import ROOT
from tests.support.installed_pytest import run_pytest
from tests.support.pages import fences
from tests.support.prepare import GO_WORKER, RUSD_AND_ETCD3GW, go_program, python_with
from tests.support.tools import etcd_binary

pytestmark = pytest.mark.interop

EXAMPLES = ROOT / "examples" / "explore"

PYTHON_HEADLINES = {
    "test_lost_update.py": "Two increments gave 1",
    "test_half_transfer.py": "The accounts have 70 of 100",
    "test_blind_retry.py": "Two increments gave 3",
    "test_late_write.py": "A finished job is shown as running",
}
HEADLINES = {
    "stm": "Two increments gave 1",
    "mutex": "Two increments gave 1",
    "stale-read": "a user that was just created does not exist",
    "broken-watch": "The source has",
    "compaction": "The source has",
    "claim": "Both workers own the name",
    "watch-gap": "The source has [1], and the copy has []",
    "move-job": "The job is neither waiting nor done",
}
BUDGETS = [8, pytest.param(300, marks=pytest.mark.long)]


def long_except(names, *sample):
    """Parametrize a test with ``names``, and mark all but the ``sample`` (one per language) as ``long``."""
    cases = [pytest.param(name, marks=() if name in sample else pytest.mark.long) for name in names]
    return pytest.mark.parametrize("name", cases)


COMMANDS = long_except(HEADLINES, "stm", "claim")


@pytest.fixture
def python():
    return python_with(RUSD_AND_ETCD3GW)


@pytest.fixture
def project(tmp_path):
    (tmp_path / "project").mkdir()
    return tmp_path / "project"


def fenced(page, language):
    return [block for kind, block in fences((ROOT / page).read_text()) if kind == language]


def test_the_guides_check_finds_the_tutorials_race(project, python):
    tutorial = next(block for block in fenced("docs/tutorials/explore.md", "python") if "increment" in block)
    increment = tutorial.partition("def test_")[0]
    (project / "test_count.py").write_text(increment + fenced("docs/explore.md", "python")[0])
    output = run_pytest(project, python=str(python)).output
    assert "An increment is lost (run 3 of the search; no fault)" in output, output


@long_except(PYTHON_HEADLINES, "test_half_transfer.py")
def test_a_bug_in_python_is_found_and_its_fix_passes(name, project, python):
    shutil.copy(ROOT / "pyproject.toml", project.parent)  # as in a checkout
    shutil.copy(EXAMPLES / "pytest.ini", project)
    shutil.copy(EXAMPLES / "python" / name, project)
    result = run_pytest(project, python=str(python))
    assert f"FAILED {name}::test_bug" in result.output, result.output
    assert PYTHON_HEADLINES[name] in result.output
    assert "1 failed, 1 passed" in result.output


@pytest.fixture
def explore(tmp_path, node_folder):
    folder = shutil.copytree(EXAMPLES, tmp_path / "explore", ignore=shutil.ignore_patterns("node_modules"))
    (folder / "node" / "node_modules").symlink_to(node_folder / "node_modules")
    path = [Path(sys.executable).parent, etcd_binary("etcdctl").parent, os.environ["PATH"]]
    variables = os.environ | {"PATH": os.pathsep.join(map(str, path))}

    (folder / "go" / "worker").unlink(missing_ok=True)
    (folder / "go" / "worker").symlink_to(go_program(GO_WORKER))

    def start(command):
        return subprocess.run(
            ["sh", "-c", command],
            cwd=folder,
            env=variables,
            capture_output=True,
            text=True,
            timeout=1800,
            check=False,
        )

    return start


def commands_of_the_page():
    page = (ROOT / "docs" / "explore.md").read_text()
    return re.findall(r"^    (rusd explore (?:.*\\\n)*.*)", page, re.MULTILINE)


def test_the_commands_of_the_page_find_their_bugs(explore):
    commands = commands_of_the_page()
    gateway = "unset ETCDCTL_ENDPOINTS; exec etcdctl --endpoints $2 watch --prefix svc/"
    explore(f"echo '{gateway}' >gateway; chmod +x gateway")
    table = explore(f"{commands.pop(0)} --faults break-watch,expire --depth 1 --patience 2")
    assert table.returncode == 0, table
    shown = fenced("docs/explore.md", "console")[0].replace("66 s", "11 s")  # for this patience
    assert set(shown.splitlines()[:2]) <= set(table.stdout.splitlines())
    assert "✓ its watch breaks" in table.stdout
    first, second = (explore(each) for each in commands if "--check" in each and "isolate" not in each)
    assert (first.returncode, second.returncode) == (1, 1), (first, second)
    for line in fenced("docs/explore.md", "text")[-1].splitlines():
        assert line.removesuffix(", …") in second.stdout, second.stdout


@pytest.mark.hang_seconds(600)
def test_the_pages_leader_keeps_working_when_it_is_cut_off(explore):
    (command,) = (each for each in commands_of_the_page() if "isolate" in each)
    done = explore(f"{command} --patience 6")
    assert done.returncode == 1, done
    assert "(isolate)   check: Two copies worked at once" in done.stdout, done
    assert 'outage("silent"' in done.stdout


@COMMANDS
def test_each_commands_bug_is_found(name, explore):
    done = explore(f"./run {name} --patience 2")
    assert done.returncode == 1, done
    assert HEADLINES[name] in done.stdout


@pytest.mark.parametrize("runs", BUDGETS)
@COMMANDS
def test_the_fixed_command_passes(name, runs, explore):
    done = explore(f"./run {name} repaired --runs {runs}")
    assert done.returncode == 0, done

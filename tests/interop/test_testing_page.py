"""The examples in docs/testing.md and its page for other languages.

Those in Python run as a project that has only rusd and its clients.
"""

import os
import re
import shutil
import subprocess
import textwrap
from pathlib import Path

import pytest

from tests.interop.conftest import ROOT
from tests.support.installed_pytest import run_pytest
from tests.support.pages import fences
from tests.support.prepare import RUSD_AND_CLIENTS, RUSD_AND_ETCD3GW, python_with
from tests.support.tools import etcd_binary, program
from tests.test_cli import Running, running
from tests.testing.test_on_demand import launched

pytestmark = pytest.mark.interop

PAGE = (ROOT / "docs" / "testing.md").read_text()
SPECIAL_CASES = (ROOT / "docs" / "reference" / "testing" / "python.md").read_text()
OTHER_LANGUAGES = (ROOT / "docs" / "testing" / "other-languages.md").read_text()
CRASH_POINTS = (ROOT / "docs" / "testing" / "crash-points.md").read_text()
WITHOUT_EXAMPLE = Path(__file__).parent / "python"


def indented(begin: str, page: str) -> list[str]:
    """Return the indented blocks of the page whose first line begins with ``begin``."""
    blocks = re.finditer(rf"^    {re.escape(begin)}.*\n(    .*\n)*", page, re.MULTILINE)
    return [textwrap.dedent(block[0]) for block in blocks]


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A project with the page's pytest settings."""
    settings = [block.removeprefix("[pytest]\n") for block in indented("[pytest]", PAGE + SPECIAL_CASES)]
    assert len(settings) == 2
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "pytest.ini").write_text("\n".join(["[pytest]", *settings]))
    return folder


def save_examples(page: str, project: Path) -> None:
    conftest, *examples = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    assert len(examples) >= 3
    (project / "conftest.py").write_text(conftest)
    for number, example in enumerate(examples):
        (project / f"test_{number}.py").write_text(example)


def check_on_rusd_and_on_etcd(project: Path, packages: list[str], needs_rusd: str) -> None:
    path = f"{etcd_binary('etcdctl').parent}{os.pathsep}{os.environ['PATH']}"
    for flags in ([], [f"--etcd-binary={etcd_binary()}"]):
        result = run_pytest(project, "-rs", *flags, python=str(python_with(packages)), PATH=path)
        assert result.status == pytest.ExitCode.OK, result.output
        assert (f"{needs_rusd} needs rusd" in result.output) is bool(flags), result.output
        assert ("skipped" in result.output) is bool(flags)
        assert "warnings summary" not in result.output


def test_the_examples_pass_on_rusd_and_on_etcd(project: Path) -> None:
    save_examples(PAGE + CRASH_POINTS, project)
    shutil.copy(WITHOUT_EXAMPLE / "fixture_with_json.py", project / "test_json.py")
    check_on_rusd_and_on_etcd(project, RUSD_AND_ETCD3GW, "advance")


def test_the_example_with_a_pause_passes_on_rusd_and_on_etcd_and_notices_a_missing_retry(
    tmp_path: Path,
) -> None:
    page = (ROOT / "docs" / "testing" / "timeline.md").read_text().partition("### A call that hangs")[2]
    (retrying,) = (code for language, code in fences(page) if language == "python")
    (tmp_path / "test_retrying.py").write_text(retrying)
    python = str(python_with(RUSD_AND_ETCD3GW))
    for flags in ([], [f"--etcd-binary={etcd_binary()}"]):
        result = run_pytest(tmp_path, *flags, python=python)
        assert "1 passed" in result.output

    broken = retrying.replace("in members:", "in members[:1]:").replace(
        '"jobs/1")\n', '"jobs/1", timeout=3)\n'
    )
    (tmp_path / "test_retrying.py").write_text(broken)
    assert (
        "InconclusiveError: no call succeeded"
        in run_pytest(tmp_path, "test_retrying.py", python=python).output
    )


def test_the_readme_example_fails_as_shown(tmp_path: Path) -> None:
    page = (ROOT / "README.md").read_text()
    example, shown = re.findall(r"^```(?:python|text)\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (tmp_path / "test_claim.py").write_text(example)
    result = run_pytest(tmp_path, python=str(python_with(RUSD_AND_ETCD3GW)))
    assert result.status == pytest.ExitCode.TESTS_FAILED, result.output
    for line in shown.splitlines():
        assert line.strip(" …-") in result.output


def test_grpc_clients_work_as_the_page_says(project: Path) -> None:
    variable = "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"
    assert f"{variable}=python" in SPECIAL_CASES
    (project / "conftest.py").write_text(f"import os\nos.environ[{variable!r}] = 'python'\n")
    shutil.copy(WITHOUT_EXAMPLE / "fixture_with_grpc.py", project / "test_grpc.py")
    check_on_rusd_and_on_etcd(project, RUSD_AND_CLIENTS, "frozen_time")


def test_the_race_example_fails_if_its_bug_is_introduced(project: Path) -> None:
    save_examples(PAGE.replace('client.replace("n", old, ', 'client.put("n", '), project)
    result = run_pytest(project, "-k", "no_increment_is_lost", python=str(python_with(RUSD_AND_ETCD3GW)))
    assert "assert b'1' == b'2'" in result.output


@pytest.mark.parametrize("value", ["done", "wrong"])
def test_the_unittest_example_shows_the_timeline_of_a_failure(project: Path, value: str) -> None:
    save_examples(PAGE.replace('client.put("jobs/1", "done")', f'client.put("jobs/1", "{value}")'), project)
    assert "`python -m unittest --buffer`" in PAGE
    done = subprocess.run(
        [python_with(RUSD_AND_ETCD3GW), "-m", "unittest", "--buffer"],
        cwd=project,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert "Ran 1 test" in done.stderr
    assert done.returncode == (value == "wrong"), done.stderr
    assert ("Put jobs/1" in done.stdout + done.stderr) == (value == "wrong")


def paste(begin: str, server: Running) -> str:
    """Run the commands that begin with ``begin``, and return their output."""
    (script,) = indented(begin, OTHER_LANGUAGES)
    script = script.replace("http://127.0.0.1:2390", server.ready["control_url"])
    done = subprocess.run(
        ["sh", "-eu", "-c", script], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done
    return done.stdout


def flags_after(begin: str) -> list[str]:
    (command,) = indented(begin, OTHER_LANGUAGES)
    return command.removeprefix(begin).replace("127.0.0.1:2390", "127.0.0.1:0").split()


def test_the_commands_for_other_languages_work(tmp_path: Path) -> None:
    program("curl")
    with running(tmp_path, *flags_after("rusd --data-dir :memory:"), data=":memory:") as server:
        output = paste("api=", server)
    assert output.startswith('{"result":1}{"result":2}')
    assert 'but no matching call arrived"]{}{"result":1}' in output


def test_the_commands_for_a_cluster_work(tmp_path: Path) -> None:
    program("curl")
    cluster = Running(tmp_path, "cluster", "--members", *flags_after("rusd cluster --members"))
    try:
        assert paste("cluster=", cluster).endswith('{"result":2}{}{}{"result":1}')
    finally:
        cluster.kill()


def test_the_commands_for_a_server_on_demand_work(tmp_path: Path) -> None:
    program("curl")
    flags = flags_after("rusd cluster --on-demand")
    with launched(*flags) as suite:
        assert re.search(r'"client_urls":.*"id":1}}{}$', paste("suite=", suite))

"""Scenarios on real processes."""

import re
import shlex
from pathlib import Path

import pytest

from benchmarks.chaos_bugs.__main__ import hunt
from benchmarks.chaos_bugs.server import BUGS
from chaos.__main__ import BROKEN, NOTHING, PASSED, main
from rusd.testing.process import this_rusd
from tests.support.tools import etcd_binary

PAGE = Path(__file__).parents[3] / "docs" / "chaos" / "scenarios.md"

pytestmark = pytest.mark.full


def play(folder: Path, *lines: str, arguments: tuple[str, ...] = ()) -> int:
    """Run a scenario with one member.  Its ``lines`` start at line 4."""
    head = 'from rusd.chaos.scenarios import *\n@scenario("mine", members=1)\nasync def mine(scene):'
    (folder / "mine.py").write_text("\n    ".join([head, *lines]))
    return main([f"--scenarios={folder / 'mine.py'}", f"--report={folder / 'report'}", *arguments])


def test_the_example_of_the_page_passes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, printed = re.findall(r"```(?:python|text)\n(.*?)```", PAGE.read_text(), re.DOTALL)
    (tmp_path / "mine.py").write_text(code)
    status = main([f"--scenarios={tmp_path / 'mine.py'}", f"--report={tmp_path / 'report'}"])
    said = capsys.readouterr().out
    assert (status, printed in said) == (PASSED, True), said


@pytest.mark.long
def test_the_examples_in_the_reference_pass(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    page = PAGE.parents[1] / "reference" / "python" / "scenarios.md"
    examples = re.findall(r"```python\n(@scenario.*?)```", page.read_text(), re.DOTALL)
    (tmp_path / "mine.py").write_text("\n".join(["from rusd.chaos.scenarios import *", *examples]))
    status = main([f"--scenarios={tmp_path / 'mine.py'}", f"--report={tmp_path / 'report'}"])
    said = capsys.readouterr().out
    assert (status, said.count("✓")) == (PASSED, len(examples)), said


def test_a_situation_that_is_not_reached_does_not_pass(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    junit = tmp_path / "junit.xml"
    assert (
        play(
            tmp_path, "scene.require(False, 'it rained')", "scene.reached()", arguments=(f"--junit={junit}",)
        )
        == NOTHING
    )
    assert re.search(r"\? mine +not reached, because it rained", capsys.readouterr().out)
    assert 'errors="1"' in junit.read_text()


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("await scene.kill(7)", "IndexError"),
        ("await scene.write(7)", "ValueError: there is no member 7"),
        ("scene.watch(0, '2')", "TypeError: start must be a revision"),
    ],
)
def test_an_error_in_a_running_scenario_is_reported_with_its_line(tmp_path, capsys, line, error):
    assert play(tmp_path, "scene.reached()", line) == NOTHING
    assert f"mine.py:5: {error}" in capsys.readouterr().err


def test_a_member_that_exits_fails_with_a_report_a_recording_and_a_command(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = tmp_path / "server"
    rusd = shlex.join(this_rusd().command)
    # The member exits with status 3 when the scenario creates the file `end`.
    server.write_text(
        f'#!/bin/sh\n[ "$1" = --version ] && exit\n{rusd} "$@" &\n'
        f"until rm {tmp_path}/end 2>/dev/null; do sleep 0.05; done\nkill -9 $!; wait; exit 3\n"
    )
    server.chmod(0o755)
    monkeypatch.setenv("PYTHONPATH", this_rusd().environment["PYTHONPATH"])
    lines = f"open('{tmp_path}/end', 'w').close()", "await scene.until(lambda: False, 'it lives')"
    arguments = (f"--etcd-binary={server}", "--seed=3", f"--junit={tmp_path / 'result.xml'}")
    assert play(tmp_path, *lines, arguments=arguments) == BROKEN
    said = capsys.readouterr().out
    assert re.search(r"✗ mine +exit: n0 exited without a fault \(status 3\)", said)
    assert (
        f"again:   rusd chaos --etcd-binary={server} --seed=3 --scenarios={tmp_path}/mine.py:mine\n" in said
    )
    report = Path(re.findall(r"report: +(.*)", said)[0])
    assert report.with_name("recording.html").exists()
    assert (
        f'href="{report.relative_to(tmp_path / "report")}"' in (tmp_path / "report/report.html").read_text()
    )
    assert '<failure message="exit: n0 exited' in (tmp_path / "result.xml").read_text()
    assert "linearizability search: " in (tmp_path / "result.xml").read_text()
    assert main(["check", str(tmp_path / "report" / "history.jsonl")]) == BROKEN


@pytest.mark.long
@pytest.mark.parametrize("server", ["rusd", "etcd"])
def test_a_correct_server_passes_every_scenario(
    server: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    which = f"--etcd-binary={etcd_binary()}" if server == "etcd" else "--server=rusd"
    status = main([which, "--scenarios=all", "--allow=all", f"--report={tmp_path}"])
    said = capsys.readouterr().out
    assert (status, "not reached" in said) == (PASSED, False), said


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str) -> None:
    result = hunt(BUGS[name], seed=1)
    assert result.finding, str(result)

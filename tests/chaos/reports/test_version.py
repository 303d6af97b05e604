"""Reports name the version of the tested server."""

from pathlib import Path

import attrs
import pytest

from chaos.checkers.judge import judge
from chaos.history import History, Recorder, Trouble
from chaos.members.server import find_server, version_of
from chaos.reports.junit import write_junit
from chaos.reports.results import as_played, print_result, write_pages
from chaos.runs.progress import Progress
from rusd.testing.process import Program
from rusd.version import RUSD_VERSION
from tests.chaos.histories import ModelServer


@pytest.mark.parametrize(
    ("output", "version"),
    [
        ("etcd Version: 3.6.0-rc.1\nGo Version: go1.23", "etcd 3.6.0-rc.1"),
        ("etcd Version: 3.7.4\nGo Version: go1.26 (rusd 0.7.0, pure Python)", "rusd 0.7.0"),
        ("usage: wrapper", ""),
    ],
)
def test_a_program_is_asked_for_its_version(output: str, version: str) -> None:
    assert version_of(Program("server", ("sh", "-c", f"echo '{output}'"))) == version


def test_this_rusd_has_its_own_version() -> None:
    assert version_of(find_server("rusd")) == f"rusd {RUSD_VERSION}"


def test_every_report_has_the_version(tmp_path: Path, capsys) -> None:
    run, *rest = ModelServer().history().records
    history = History([attrs.evolve(run, version="etcd 3.5.1"), *rest, Trouble(1, "n0 exited", True)])
    verdict = judge(history)
    write_pages(history, verdict, tmp_path)
    write_junit(tmp_path / "junit.xml", [as_played(verdict)], tmp_path)
    print_result(history, verdict, tmp_path, Progress())
    assert ["etcd 3.5.1" in path.read_text() for path in tmp_path.iterdir()] == [True] * 3
    assert "server:  etcd 3.5.1" in capsys.readouterr().out
    assert as_played(verdict).detail.endswith("not a known bug in etcd 3.7.5; this run tested etcd 3.5.1")


def test_a_rolling_upgrade_has_both_versions() -> None:
    recorder = Recorder(float)
    for number in ("3.5.1", "", "3.6.2", "3.5.1"):
        recorder.note_version(number)
    assert judge(recorder.history).version == "etcd 3.5.1 and 3.6.2, as reported by the members"

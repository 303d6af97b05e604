"""Each of these faults finds a planted bug that all the other faults miss."""

import shlex
import shutil
import sys
from pathlib import Path

import pytest

from chaos.__main__ import BROKEN, NOTHING, PASSED, main
from chaos.disks.syscalls import available
from rusd.testing.process import this_rusd
from tests.chaos.runs.test_run import played, short_faults

OTHERS = "all,-power-loss,-bit-flip,-clock,-crash-point"
BUGS = {
    "power-loss": "",
    "bit-flip": "skipped_checksum",
    "clock": "lease_on_wall_clock",
    "crash-point": "respond_before_sync",
}


def with_bug(fault: str, folder: Path) -> str:
    """The argument that makes the members have the bug which ``fault`` must find."""
    if not BUGS[fault]:
        return "--flag=--unsafe-no-fsync"
    program = folder / BUGS[fault]
    command = shlex.join([sys.executable, "-P", str(Path(__file__).with_name("planted.py")), BUGS[fault]])
    path = shlex.quote(this_rusd().environment["PYTHONPATH"])
    program.write_text(f'#!/bin/sh\nPYTHONPATH="$PYTHONPATH":{path} exec {command} "$@"\n')
    program.chmod(0o755)
    return f"--etcd-binary={program}"


@pytest.mark.long
@pytest.mark.parametrize("fault", BUGS)
@pytest.mark.parametrize("is_used", [True, False], ids=["found", "missed"])
def test_a_planted_bug_is_found_only_by_its_fault(
    fault: str, is_used: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    nodes = 3 if fault == "bit-flip" else 1  # Damage to old revisions shows only in a comparison.
    arguments = [with_bug(fault, tmp_path), f"--members={nodes}", "--duration=25", "--seed=1"]
    status, _ = played(tmp_path / "report", *arguments, f"--faults={fault if is_used else OTHERS}")
    assert status == (BROKEN if is_used else PASSED), capsys.readouterr().out


@pytest.mark.full
@pytest.mark.parametrize("fault", BUGS)
def test_a_correct_member_passes(fault: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    if fault == "power-loss" and not available():
        pytest.skip("no seccomp user notification here")
    arguments = [*short_faults(fault, 7), "--rate=30"]
    status, _ = played(tmp_path, *arguments, until=lambda so_far: bool(so_far.faults))
    said = capsys.readouterr().out
    assert status == PASSED, said
    assert f"faults={fault}" in said.splitlines()[-1]


def test_a_fault_that_cannot_work_with_the_server_is_left_out(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([f"--etcd-binary={shutil.which('true')}", "--faults=clock"]) == NOTHING
    assert "clock is left out: it works only inside rusd" in capsys.readouterr().err
    assert (
        main([f"--etcd-binary={shutil.which('true')}", "--faults=kill,crash-point", "--show-schedule"])
        == PASSED
    )
    said = capsys.readouterr()
    assert "crash-point is left out" in said.err
    assert "crash-point" not in said.out

"""Signals to whole runs on real processes."""

import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from chaos.__main__ import NOTHING, main
from chaos.faults import APPLICATION_FAULTS, FAULTS, TLS_FAULTS, obstacles
from chaos.faults.disk import ROOM_SECONDS
from chaos.history import Fault
from chaos.members.server import find_server
from tests.chaos.runs.test_run import members, played
from tests.support.processes import started
from tests.support.waiting import eventually

pytestmark = pytest.mark.full


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name == "quota" else pytest.mark.long) for name in FAULTS]
)
def test_a_signal_during_a_fault_ends_the_run_with_a_report(name, tmp_path: Path, monkeypatch) -> None:
    for reason in obstacles([name], find_server("rusd")).values():
        pytest.skip(reason)
    play, sent = type(FAULTS[name]).play, []

    async def interrupt(seconds: float) -> None:
        await trio.sleep(seconds)
        sent.append(time.monotonic())
        signal.raise_signal(signal.SIGTERM)

    async def interrupted(fault, stage, plan) -> str:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(interrupt, min(1, plan.seconds / 2))
            return await play(fault, stage, plan)

    monkeypatch.setattr(type(FAULTS[name]), "play", interrupted)
    needed = ["--tls"] * (name in TLS_FAULTS) + ["--serve-clients"] * (name in APPLICATION_FAULTS)
    status, happened = played(tmp_path, f"--faults={name}", "--seed=2", "--only=1@0.5", *needed)
    assert time.monotonic() - sent[0] < ROOM_SECONDS
    assert status == NOTHING
    assert [fault.name for fault in happened.of(Fault) if fault.number] == [name]
    found = "proves nothing" if name in APPLICATION_FAULTS else "no violation in what was recorded"
    assert found in (tmp_path / "report.html").read_text()
    assert main(["check", str(tmp_path / "history.jsonl")]) == NOTHING


def has_exited(pid: int) -> bool:
    with suppress(OSError):
        return not Path(f"/proc/{pid}/cmdline").read_bytes()  # a zombie has none
    return True


def test_a_second_signal_ends_a_run_that_hangs(tmp_path: Path, capfd) -> None:
    (tmp_path / "mine.py").write_text(
        "import threading\nfrom rusd.chaos.scenarios import scenario\n"
        "@scenario('it hangs', members=1)\n"
        "async def hangs(scene):\n    print('hanging', flush=True)\n    threading.Event().wait()\n"
    )
    flags = [f"--scenarios={tmp_path}/mine.py", f"--report={tmp_path}/out", f"--junit={tmp_path}/junit.xml"]
    with started([sys.executable, "-m", "chaos", *flags], stdout=subprocess.PIPE, text=True) as process:
        assert "hanging\n" in process.stdout
        (member,) = members(process.pid)
        eventually(lambda: process.terminate() or process.poll() is not None, "the run has ended")
    assert process.returncode == NOTHING
    said = capfd.readouterr().err
    assert "NOT TESTED: interrupted twice" in said
    assert f"{tmp_path}/out/scenarios/hangs-1/members\n" in said
    assert "interrupted twice" in (tmp_path / "junit.xml").read_text()
    assert '"it hangs"' in (tmp_path / "out/scenarios/hangs-1/history.jsonl").read_text()
    eventually(lambda: has_exited(member), "the member has exited")

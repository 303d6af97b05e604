"""Whole runs on real processes: one rusd in the full tests, a cluster of the real etcd in the long ones."""

import contextlib
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from unittest.mock import patch

import attrs
import pytest
import trio

from chaos import history
from chaos.__main__ import BROKEN, NOTHING, PASSED, main
from chaos.faults import FAULTS
from chaos.faults.schedule import make_schedule
from chaos.history import FORBIDDEN, OK, UNKNOWN, Call, Hash, History, Operation, Shrunk
from chaos.members.cluster import running
from chaos.members.server import find_server
from chaos.model import Compact, Delete, Put
from chaos.runs.run import run
from chaos.workloads import WORKLOADS
from rusd.testing.ports import free_port
from tests.support.processes import started
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually, until

PATIENCE = 90

pytestmark = pytest.mark.full


def played(
    folder: Path, *arguments: str, until: Callable[[History], bool] | None = None
) -> tuple[int, History]:
    """Run a command line, and return its exit status and history.

    With ``until``, the run lasts until its history has what the test needs, however slow the machine is.
    """
    if until is None:
        status = main([f"--report={folder}", *arguments])
    else:
        with patch(
            "chaos.command.local.run", lambda given, *more: run(attrs.evolve(given, until=until), *more)
        ):
            status = main([f"--report={folder}", f"--duration={PATIENCE}", *arguments])
    with (folder / "history.jsonl").open() as lines:
        return status, history.read(lines)


def short_faults(fault: str, seed: int) -> list[str]:
    """The flags for faults that begin soon and last about a second, in the shape of the seed's first one.

    A slow machine can miss a fault, so there are several.
    """
    plans = make_schedule(seed, 1, 3000, [FAULTS[fault]])
    numbers = [
        number
        for number, plan in enumerate(plans, 1)
        if plan.shape == plans[0].shape and 0.7 < plan.seconds < 1.2
    ]
    only = ",".join(f"{number}@{0.7 + 8 * index}" for index, number in enumerate(numbers[:8]))
    return ["--members=1", f"--seed={seed}", f"--faults={fault}", f"--only={only}"]


def gone(pid: int) -> bool:
    """Whether there is no such process."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False


def members(pid: int) -> list[int]:
    """The servers that this process started.  Trio starts another program while it is imported."""
    found = []
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with contextlib.suppress(OSError):  # it has exited
            if b"--data-dir" in Path(f"/proc/{child}/cmdline").read_bytes():
                found.append(int(child))
    return found


def test_a_member_that_is_killed_under_load_comes_back_and_passes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def is_enough(so_far: History) -> bool:
        return bool(so_far.faults) and len(so_far.of(Operation)) > 50

    status, happened = played(tmp_path, *short_faults("kill", 4), "--rate=100", until=is_enough)
    assert status == PASSED, capsys.readouterr().out
    assert {fault.name for fault in happened.faults} == {"kill"}
    assert len(happened.of(Operation)) > 50
    assert any(one.workload == "probe" and one.outcome != OK for one in happened.operations)
    assert len(happened.of(Hash)) == 1
    assert (tmp_path / "report.html").read_text().startswith("<!doctype html>")
    assert (tmp_path / "members" / "n0" / "server.log").exists()
    assert not (tmp_path / "members" / "n0" / "data").exists()


def test_a_member_that_is_killed_during_maintenance_comes_back_and_passes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def asked(so_far: History) -> set[type]:
        return {type(one.request) for one in so_far.of(Operation) if one.workload == "crash"}

    def is_enough(so_far: History) -> bool:
        return bool(so_far.faults) and Compact in asked(so_far)

    status, happened = played(tmp_path, *short_faults("crash", 4), "--rate=50", until=is_enough)
    assert status == PASSED, capsys.readouterr().out
    (fault, *_) = happened.faults
    assert re.match("kills during compact: [1-9]", fault.detail)
    assert asked(happened) == {Put, Delete, Compact}


def test_clients_work_with_certificates_and_limited_permissions(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def worked(so_far: History) -> set[str]:
        return {one.workload for one in so_far.of(Operation) if one.outcome == OK}

    def refusals(so_far: History) -> list[str]:
        # The end of the run interrupts calls, and a permission change can overtake a call.
        forbidden = [one for one in so_far.of(Operation) if one.note == FORBIDDEN]
        return [one.error for one in forbidden if one.outcome != UNKNOWN]

    def is_enough(so_far: History) -> bool:
        return worked(so_far) >= set(WORKLOADS) and any("denied" in error for error in refusals(so_far))

    arguments = ["--members=1", "--seed=4", "--faults=none", "--tls", "--auth", "--rate=100"]
    status, happened = played(tmp_path, *arguments, until=is_enough)
    assert status == PASSED, capsys.readouterr().out
    assert worked(happened) > set(WORKLOADS)
    refused = refusals(happened)
    assert any("permission denied" in error for error in refused)
    assert all("permission denied" in error or "revision of auth store is old" in error for error in refused)


def test_a_command_that_never_calls_the_cluster_proves_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert played(tmp_path, "--members=1", "--command=echo hello")[0] == NOTHING
    said = capsys.readouterr().out.splitlines()
    assert "hello" in said
    assert re.match("NOT TESTED .* the command made no call", said[-1])
    assert (tmp_path / "output.log").read_text() == "hello\n"
    assert main(["check", str(tmp_path / "history.jsonl")]) == NOTHING


@pytest.mark.parametrize("server", ["rusd", pytest.param("etcd", marks=pytest.mark.long)])
def test_a_commands_calls_are_recorded_and_a_fault_must_hit_them(
    server: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    script = """if True:
        import os, sys, grpc, urllib.request
        url = os.environ["ETCDCTL_ENDPOINTS"]
        urllib.request.urlopen(url + "/v3/kv/put", b'{"key": "YQ=="}').read()
        assert os.environ["MINE"] == os.environ["RUSD_ENDPOINT"] == "127.0.0.1:" + sys.argv[1]
        with grpc.insecure_channel(os.environ["MINE"]) as channel:
            channel.unary_unary("/etcdserverpb.KV/Range")(b"\\n\\1a")
    """
    which = "--server=rusd" if server == "rusd" else f"--etcd-binary={etcd_binary()}"
    port = str(free_port())
    command = shlex.join([sys.executable, "-c", script, port])
    flags = [which, "--members=1", "--faults=none", f"--port={port}", "--env=MINE"]
    status, happened = played(tmp_path, *flags, f"--command={command}")
    assert status == NOTHING
    assert "no fault hit the command" in capsys.readouterr().out.splitlines()[-1]
    calls = [(call.method, call.outcome, call.revision) for call in happened.of(Call)]
    assert calls == [("KV/Put", OK, 2), ("KV/Range", OK, 0)]


def test_a_port_in_use_ends_the_run_with_one_line(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        assert main(["--command=true", f"--port={port}", f"--report={tmp_path}"]) == NOTHING
    assert re.fullmatch(f"NOT RUN: port {port} is in use; .*\n", capsys.readouterr().err)


def test_shrinking_finds_that_a_command_fails_without_faults(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    status, happened = played(tmp_path, "--members=1", "--seed=1", "--shrink", "1", "--command=exit 3")
    assert status == BROKEN
    (shrunk,) = happened.of(Shrunk)
    assert (shrunk.faults, shrunk.total) == ((), 1)
    assert shrunk.command.endswith("--seed=1 '--command=exit 3' --duration=600 --only=none")
    assert "--shrink" not in shlex.split(shrunk.command)
    assert "exited with status 3" in capsys.readouterr().out
    assert "No fault is needed" in (tmp_path / "report.html").read_text()


@pytest.mark.long
def test_a_blind_retry_shrinks_to_few_faults_and_the_report_shows_the_repeated_call(tmp_path: Path) -> None:
    command = shlex.join([sys.executable, str(Path(__file__).parents[1] / "blind_retry.py"), "600"])
    arguments = ["--seed=1", "--faults=pause,compact,snapshot,clients", "--shrink", f"--command={command}"]
    status, happened = played(tmp_path, *arguments)
    assert status == BROKEN
    (shrunk,) = happened.of(Shrunk)
    assert 1 <= len(shrunk.faults) <= 2
    assert "The cluster made this change" in (tmp_path / (shrunk.report or "report.html")).read_text()


def test_a_run_that_is_terminated_leaves_nothing_behind(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "chaos", "--members=1", "--faults=none"]
    with started(
        command, env={**os.environ, "TMPDIR": str(tmp_path)}, stderr=subprocess.PIPE, text=True
    ) as process:
        pids = eventually(
            lambda: process.poll() is not None or members(process.pid), "a member runs", PATIENCE
        )
        assert process.poll() is None
        process.send_signal(signal.SIGTERM)
        assert "interrupted" in process.communicate(timeout=PATIENCE)[1]
    assert process.returncode == NOTHING
    assert all(gone(pid) for pid in pids)
    assert list(tmp_path.iterdir()) == []


def test_the_command_exits_when_the_terminal_is_closed(tmp_path: Path) -> None:
    terminal, device = os.openpty()
    arguments = [
        "--members=1",
        "--faults=none",
        f"--report={tmp_path}",
        "--command=echo pid=$$.; exec sleep 600",
    ]
    obey = partial(signal.signal, signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
    command = [sys.executable, "-m", "chaos", *arguments]
    with started(command, stdout=device, stderr=device, preexec_fn=obey) as process:
        os.close(device)
        said = b""
        while not (found := re.search(rb"pid=(\d+)\.", said)):
            said += os.read(terminal, 1000)
        os.close(terminal)
        process.send_signal(signal.SIGHUP)
        assert process.wait(PATIENCE) == NOTHING
    assert gone(int(found[1]))


async def test_a_cluster_leaves_no_process_behind(tmp_path: Path) -> None:
    with trio.fail_after(120):
        async with running(find_server("rusd"), 1, tmp_path) as cluster:
            pid = cluster.pids()[0]
            await cluster.kill(0)
            assert gone(pid)
            assert cluster.died() == []
            cluster.launch(0)
            cluster.pause(0)
            paused = cluster.pids()[0]
            await cluster.terminate(0)  # a stopped process must not hold it up
            assert gone(paused)
            cluster.launch(0)
            last = cluster.pids()[0]
            os.kill(last, 9)
            await until(cluster.died, every=0.01)
            cluster.launch(0)
            last = cluster.pids()[0]
        assert gone(last)


@pytest.mark.long
def test_three_etcds_pass_with_all_faults(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    arguments = ["--members=3", "--duration=60", "--seed=1"]
    status, happened = played(tmp_path, f"--etcd-binary={etcd_binary()}", *arguments)
    assert status == PASSED, capsys.readouterr().out
    assert len(happened.faults) > 5
    assert len({one.hash for one in happened.of(Hash)}) == 1


@pytest.mark.long
@pytest.mark.parametrize("server", ["rusd", "etcd"])
def test_a_proxy_that_serves_stale_reads_is_caught(
    server: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    which = "--server=rusd" if server == "rusd" else f"--etcd-binary={etcd_binary()}"
    arguments = ["--members=1", "--duration=10", "--seed=2", "--faults=none", "--stale-reads"]
    status, _ = played(tmp_path, which, *arguments)
    assert status == BROKEN
    assert "linearizability" in capsys.readouterr().out.splitlines()[-1]

"""``ServerProcess`` and ``EtcdProcess``, with scripts in place of etcd."""

import os
import shlex
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import rusd
from rusd.testing.etcd_process import EtcdProcess
from rusd.testing.ports import free_port
from rusd.testing.process import Program, ServerProcess, this_rusd
from rusd.testing.real_etcd import RealEtcd
from tests.support.installed_pytest import ROOT
from tests.testing.clients import Client

PATIENCE = 120.0

OLD_ETCD = """#!/bin/sh
# Refuses flags as an early etcd 3.4 does, and lets rusd do the rest.
for flag; do
    case $flag in --socket-* | --unsafe-no-fsync=* | --*log-format=* | --compaction-* | --feature*)
        flag=${flag#-}
        echo "flag provided but not defined: ${flag%%=*}" >&2
        seq 200 >&2
        exit 2
    esac
done
[ "$1" = --version ] && exit
echo "$@" >"$0.flags"
exec RUSD $(echo "$@" | sed s/--experimental-comp/--comp/)
"""


def shell(folder: Path, script: str) -> ServerProcess:
    return ServerProcess(folder=folder, program=Program("script", ("sh", "-c", script, "sh")))


@pytest.fixture
def old_etcd(tmp_path: Path) -> Path:
    path = tmp_path / "etcd"
    command = shlex.join(["env", f"PYTHONPATH={this_rusd().environment['PYTHONPATH']}", *this_rusd().command])
    path.write_text(OLD_ETCD.replace("RUSD", command))
    path.chmod(0o755)
    return path


def test_an_old_etcd_gets_only_flags_that_it_knows(old_etcd: Path) -> None:
    settings = {"compaction_batch_limit": 7, "feature_gates": "LeaseCheckpoint=true"}
    with RealEtcd(str(old_etcd), **settings) as etcd, Client(etcd.endpoint) as client:
        client.put(b"k", b"v")
        assert client.get(b"k") == b"v"
    flags = set(old_etcd.with_suffix(".flags").read_text().split())
    assert {"--experimental-compaction-batch-limit=7", "--experimental-enable-lease-checkpoint=true"} < flags


def test_a_setting_unknown_to_an_old_etcd_is_reported_without_its_help_text(old_etcd: Path) -> None:
    etcd = EtcdProcess(str(old_etcd), log_format="json")
    with (
        pytest.raises(rusd.StartError, match=r"status 2:\nflag provided but not defined: -log-format$"),
        etcd,
    ):
        pass
    assert not etcd.folder.exists()


def test_a_missing_program_is_named(tmp_path: Path) -> None:
    with pytest.raises(rusd.StartError, match="cannot run /nowhere/etcd: No such file"):
        ServerProcess(folder=tmp_path, program=Program("etcd", ("/nowhere/etcd",))).launch()
    with (
        pytest.raises(rusd.StartError, match="cannot run /nowhere/etcd: No such"),
        EtcdProcess("/nowhere/etcd"),
    ):
        pass


def test_variables_for_other_servers_are_not_passed_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("ETCD_DATA_DIR", "NOTIFY_SOCKET", "GREETING"):
        monkeypatch.setenv(name, "set")
    server = shell(tmp_path, 'echo "[$ETCD_DATA_DIR] [$NOTIFY_SOCKET] [$GREETING]"; exit 3')
    server.launch()
    with pytest.raises(rusd.StartError, match=r"script exited with status 3:\n\[\] \[\] \[set\]"):
        server.wait_until(lambda: False, PATIENCE)


def test_a_server_that_is_not_ready_in_time_is_killed(tmp_path: Path) -> None:
    server = shell(tmp_path, "exec sleep 1000")
    server.launch()
    with pytest.raises(rusd.StartError, match="script is still not ready after 0 s"):
        server.wait_until(lambda: False, 0)
    assert not server.running


def test_a_server_outlives_the_thread_that_launched_it_and_terminates_while_paused(tmp_path: Path) -> None:
    server = shell(tmp_path, "exec sleep 1000")
    with ThreadPoolExecutor(1) as thread:
        thread.submit(server.launch).result()
    server.send_signal(signal.SIGSTOP)
    assert server.paused
    assert server.terminate() == -signal.SIGTERM


@pytest.mark.parametrize("number", [signal.SIGCONT, signal.SIGSTOP])
def test_a_server_and_its_children_exit_when_their_parent_is_killed(tmp_path: Path, number: int) -> None:
    os.mkfifo(tmp_path / "server.log")  # Its reader sees EOF when all writers have exited.
    code = f"""
import os, pathlib, sys
from rusd.testing.process import Program, ServerProcess
script = Program("script", ("sh", "-c", "sleep 1000 & echo started; wait"))
server = ServerProcess(folder=pathlib.Path({str(tmp_path)!r}), program=script)
server.launch()
sys.stdin.read()
server.send_signal({number})
os.kill(os.getpid(), 9)
"""
    with (
        subprocess.Popen([sys.executable, "-c", code], cwd=ROOT, stdin=subprocess.PIPE) as parent,
        (tmp_path / "server.log").open() as log,
    ):
        assert log.readline() == "started\n"
        parent.communicate(timeout=100)
        assert log.read() == ""
    assert parent.returncode == -signal.SIGKILL


def test_no_port_is_handed_out_twice_before_its_server_starts() -> None:
    assert len({free_port() for _ in range(1000)}) == 1000


def test_an_isolated_python_starts_members_without_the_variables_of_another_python(tmp_path: Path) -> None:
    """The archive runs its Python with -I."""
    script = (
        f"import os, subprocess, sys; sys.path.insert(0, {str(ROOT)!r})\n"
        "from rusd.testing.process import this_rusd\n"
        "program = this_rusd()\n"
        "subprocess.run([*program.command, '--version'], env=os.environ | program.environment, check=True)"
    )
    foreign = {"PYTHONHOME": str(tmp_path), "PYTHONPATH": str(tmp_path)}
    subprocess.run([sys.executable, "-I", "-c", script], env=os.environ | foreign, check=True, timeout=60)

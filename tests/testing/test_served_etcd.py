"""``RUSD_ETCD_BINARY``: a real etcd behind ``rusd cluster`` and ``rusd run``."""

import json
import os
import signal
import socket
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from unittest import SkipTest

import grpc
import psutil
import pytest
import trio

from rusd import StartError
from rusd.testing import Cluster, Etcd
from rusd.testing.etcd_binary import VARIABLE, chosen_etcd
from rusd.testing.etcd_process import EtcdProcess
from rusd.testing.member_flags import read_settings
from rusd.testing.ports import free_port
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually
from tests.test_cli import run
from tests.testing.test_on_demand import api_of, client_of, launched

QUICK = ("--heartbeat-interval=10", "--election-timeout=100")


def etcds_in(folder):
    processes = psutil.process_iter(["cmdline"])
    return [each for each in processes if f"--data-dir={folder}/" in " ".join(each.info["cmdline"] or ())]


def refusal(ready, path, **body):
    api = api_of(ready)
    with pytest.raises(urllib.error.HTTPError, match="400") as caught:
        urllib.request.urlopen(urllib.request.Request(api.url + path, json.dumps(body).encode(), api.headers))
    with caught.value as response:
        return json.load(response)


def script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return str(path)


@contextmanager
def on_etcd(folder, program=None):
    """Run ``rusd cluster --on-demand``.  Kill it afterwards, and check that nothing is left."""
    with launched(*QUICK, TMPDIR=str(folder), RUSD_ETCD_BINARY=program or str(etcd_binary())) as process:
        yield process
    eventually(lambda: not etcds_in(folder) and not list(folder.glob("etcd-*")), "etcd and its data are gone")


@pytest.mark.full
def test_faults_restarts_and_flags_reach_the_real_etcd(tmp_path):
    url = f"http://127.0.0.1:{free_port()}"
    flags = ["--max-request-bytes=500", f"--listen-client-urls={url}", "--feature-gates=LeaseCheckpoint=true"]
    with on_etcd(tmp_path) as rusd:
        with rusd.server(*flags) as ready, client_of(ready) as client:
            api = api_of(ready)
            assert (ready["etcd_binary"], ready["client_urls"]) == (str(etcd_binary()), [url])
            assert "is in use" in rusd.api("/start", {"flags": flags})[1]
            api("/members/0/fail", {"method": "write", "error": "request timed out", "applied": True})
            assert len(api("/unmet")[1]) == 1
            with pytest.raises(grpc.RpcError, match="request timed out"):
                client.put(b"k", b"v")
            with pytest.raises(grpc.RpcError, match="too large"):
                client.put(b"k", bytes(1000))
            (before,) = etcds_in(tmp_path)
            with ThreadPoolExecutor() as pool:
                assert list(pool.map(api, ["/restart", "/members/0/restart"], [{}, {}])) == [(200, {})] * 2
            assert not before.is_running()
            assert client.get(b"k") == b"v"
            assert api("/outage", {"kind": "down"})[0] == 200
            assert not etcds_in(tmp_path)
            assert api("/clear-faults", {})[0] == 200
            assert api("/items", {})[1] == {"result": {"k": "v"}}
        assert not etcds_in(tmp_path) and not list(tmp_path.iterdir())
        with rusd.server("--auth", "--bcrypt-cost=4") as ready, client_of(ready) as client:
            assert ready["env"]["ETCDCTL_USER"] == f"root:{ready['password']}"
            assert api_of(ready)("/put", {"key": "k", "value": "v"})[0] == 200
            with pytest.raises(grpc.RpcError, match="user name is empty"):
                client.get(b"k")
            api_of(ready)("/outage", {"kind": "down"})  # which /stop must not take for a death


@pytest.mark.full
def test_only_what_needs_rusd_is_marked_for_skipping(tmp_path):
    with on_etcd(tmp_path) as rusd:
        server = rusd.start()  # still runs when rusd is killed
        flags = ["--tls", "--frozen-time", "--listen-client-urls=https://127.0.0.1:0"]
        flags.append("--listen-client-http-urls=http://127.0.0.1:0")
        for response in [
            *(refusal(rusd.ready, "/start", flags=[flag]) for flag in flags),
            refusal(server, "/advance", seconds=1),
            refusal(server, "/members/0/lose-leader", seconds=1),
            refusal(server, "/restart", member=0, wiped=True),
            refusal(server, "/add-member"),
        ]:
            assert response["needs_rusd"] is True
            assert response["error"].endswith("needs rusd, and RUSD_ETCD_BINARY runs a real etcd")
        assert list(refusal(rusd.ready, "/start", flags=["--election-timeout=1"])) == ["error"]
        assert list(refusal(server, "/restart", member=1)) == ["error"]


@pytest.mark.full
def test_no_member_outlives_the_process_even_if_it_is_paused(tmp_path):
    program = script(tmp_path / "wrapper", f'"{etcd_binary()}" "$@"; exit')  # etcd is only its child
    with on_etcd(tmp_path, program) as rusd:
        api = api_of(rusd.start("--members=3"))
        assert api("/pause", {"member": 1})[0] == 200
        paused = [each for each in etcds_in(tmp_path) if "--name=member1" in each.cmdline()]
        eventually(lambda: [each.status() for each in paused] == [psutil.STATUS_STOPPED] * 2, "it is paused")


def test_flags_are_not_judged_as_if_rusd_were_the_server():
    flags = ["--feature-gates=StopGRPCServiceOnDefrag=true", "--max-wals=9", "--unsafe-no-fsync=false"]
    flags += ["--experimental-compaction-batch-limit=7", "--enable-v2"]
    settings, warnings = read_settings(flags, 1, tls=False, for_etcd=True)
    assert warnings == ["--enable-v2 is not passed on: etcd 3.7 lacks it"]
    assert (settings["unsafe_no_fsync"], settings["max_wals"]) == (False, 9)


@pytest.mark.full
def test_a_stop_returns_the_log_or_the_death_of_etcd(tmp_path):
    with on_etcd(tmp_path) as rusd:
        ready = rusd.start("--log-level=info", keep_log=True)
        api_of(ready)("/restart", {})
        assert "became leader" in rusd.api("/stop", {"server": ready["id"]})[1]["result"]["log"]
        ready = rusd.start()
        (etcd,) = etcds_in(tmp_path)
        etcd.kill()
        with suppress(psutil.NoSuchProcess):  # rusd may have reaped it already
            eventually(
                lambda: (etcd.status(), etcd.num_threads()) == (psutil.STATUS_ZOMBIE, 1), "etcd is dead"
            )
        assert "exited with status -9" in rusd.api("/stop", {"server": ready["id"]})[1]


@pytest.mark.full
def test_a_signal_interrupts_a_start_that_hangs(tmp_path):
    program = script(tmp_path / "hanging", '[ "$1" = --version ] || sleep 1000; exit')
    with ThreadPoolExecutor() as pool, on_etcd(tmp_path, program) as rusd:
        pool.submit(rusd.start)
        eventually(lambda: etcds_in(tmp_path), "etcd is launched")
        rusd.process.terminate()
        assert rusd.process.wait() == -signal.SIGTERM


@pytest.mark.full
def test_a_command_gets_the_real_etcd_everywhere(tmp_path):
    etcd, port = str(etcd_binary()), free_port()
    variables = {VARIABLE: "etcd", "PATH": f"{etcd_binary().parent}:{os.defpath}", "TMPDIR": str(tmp_path)}
    command = "echo $TEST_ASSET_ETCD $OWN $RUSD_ETCD_BINARY $RUSD_ENDPOINT; etcd --version; etcdctl put k v"
    done = run(
        "run", f"--port={port}", "--env=OWN={etcd}", "-v", "sh", "-c", f"{command}; exit 7", **variables
    )
    assert not etcds_in(tmp_path) and not list(tmp_path.iterdir())
    version = subprocess.check_output([etcd, "--version"], text=True)
    assert (done.returncode, done.stdout) == (7, f"{etcd} {etcd} {etcd} 127.0.0.1:{port}\n{version}OK\n")
    assert "last calls to etcd" in done.stderr
    done = run("run", "--tls", "true", **variables)
    assert done.returncode == 2 and "--tls needs rusd" in done.stderr
    with socket.create_server(("127.0.0.1", 0)) as taken:
        done = run("run", f"--port={taken.getsockname()[1]}", "true", **variables)
    assert done.returncode == 125 and "is in use" in done.stderr


def test_the_variable_must_name_a_program_other_than_rusd(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    script(tmp_path / "disguised", f"cat <<END\n{run('--version').stdout}END")
    for value, problem in {
        "./missing": f"not an executable file in {tmp_path}",
        "missing-etcd": "not an executable file on PATH",
        str(tmp_path): "not an executable file;",
        "./disguised": "is rusd",
    }.items():
        monkeypatch.setenv(VARIABLE, value)
        with pytest.raises(ValueError, match=problem):
            chosen_etcd()
    monkeypatch.setenv(VARIABLE, "")
    assert chosen_etcd() == ""


@pytest.mark.parametrize("kind", [Etcd, Cluster])
@pytest.mark.full
def test_the_classes_run_the_etcd_of_the_variable(kind, monkeypatch):
    monkeypatch.setenv(VARIABLE, path := str(etcd_binary()))
    with kind(heartbeat_interval=20, election_timeout=200) as server:
        assert (server if kind is Etcd else server[0]).etcd_binary == path
        with pytest.raises(SkipTest, match=f"advance needs rusd, and {VARIABLE}"):
            server.advance(1)
    with pytest.raises(SkipTest, match="tls needs rusd"):
        kind(tls=True)
    with pytest.raises(ValueError, match="tls needs rusd"):
        kind(tls=True, etcd_binary=path)


def test_rusd_never_stands_in_for_the_etcd_of_the_variable(monkeypatch, tmp_path):
    class Own(Etcd):
        pass

    monkeypatch.setenv(VARIABLE, "/no/etcd")
    for kind in Etcd, Cluster, Own:
        with pytest.raises(ValueError, match="not an executable file"):
            kind()
    with Etcd(etcd_binary="", frozen_time=True) as etcd:
        etcd.advance(1)
    monkeypatch.setenv(VARIABLE, script(tmp_path / "etcd", ""))
    with pytest.raises(SkipTest, match="a subclass of Etcd needs rusd"):
        Own()


@pytest.mark.parametrize(
    ("version", "skips_fsync"),
    [("3.4.10", False), ("3.4.15", False), ("3.4.16", True), ("3.5.0-alpha.0", False), ("3.5.0", True)],
)
def test_fsync_stays_on_if_etcd_would_otherwise_write_nothing(tmp_path, version, skips_fsync):
    process = EtcdProcess(script(tmp_path / "etcd", f"echo etcd Version: {version}"))
    process.__exit__()
    assert ("--unsafe-no-fsync=true" in process.flags()) == skips_fsync


@pytest.mark.full
def test_a_failed_start_shows_the_log_of_etcd(tmp_path):
    program = script(tmp_path / "etcd", "echo starting; echo; echo the cause; exit 1")
    assert "the cause" in run("run", "true", **{VARIABLE: program}).stderr


def test_a_member_that_fails_while_its_cluster_closes_does_not_crash_the_thread(tmp_path, monkeypatch):
    crashes, polled = [], []

    async def raft_status(process):
        polled.append(process)
        try:
            if len(polled) == 1:
                await trio.sleep_forever()
        finally:
            raise StartError("bad flag")

    monkeypatch.setattr("threading.excepthook", crashes.append)
    monkeypatch.setattr(EtcdProcess, "raft_status", raft_status)
    with pytest.raises(StartError, match="bad flag"), Cluster(2, etcd_binary=script(tmp_path / "etcd", "")):
        pass
    assert not crashes

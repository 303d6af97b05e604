"""How the explorer manages and reports on processes, with and without ``/proc``."""

import os
import signal
import subprocess
import sys
import time

import pytest

from rusd.environment import system
from rusd.environment.system import sleep
from rusd.explore import ExploreError, run_test
from rusd.explore.programs import remarks
from tests.explore.programs import put
from tests.support.installed_pytest import run_pytest
from tests.support.processes import started
from tests.support.systems import needs_psutil
from tests.test_cli import environment
from tests.testing.test_commands import DAEMON, is_closed

PUT = """
import os, urllib.request
urllib.request.urlopen(os.environ["ETCDCTL_ENDPOINTS"] + "/v3/kv/put", b'{"key": "aw=="}').close()
"""
PUT_COMMAND = f'no_proxy=* {sys.executable} -Sc "$PUT"'


@pytest.fixture
def notices(monkeypatch):
    """The remarks that the explorer prints during the test."""
    monkeypatch.setenv("PUT", PUT)
    shown = []
    with remarks.redirected_to(shown.append):
        yield shown


def explore(actor, **options):
    return run_test(lambda etcd: etcd.explore(actor, **{"faults": [], "depth": 0} | options), remember=False)


def pause(address):
    put(address, "k", 1)
    time.sleep(1)
    put(address, "k", 2)


@pytest.mark.full
@pytest.mark.usefixtures("like_macos")
@pytest.mark.parametrize(
    ("actor", "processes"),
    [(pause, False), (pause, True), (f"{PUT_COMMAND}; sleep 1; {PUT_COMMAND}", False)],
    ids=["thread", "child", "command"],
)
def test_without_proc_a_long_sleep_is_not_a_hang(actor, processes, notices):
    assert explore(actor, processes=processes, patience=0.4).runs == 1
    assert [text.partition(",")[0] for text in notices] == [
        "This system has no schedstat in /proc"
    ] * isinstance(actor, str)


@pytest.mark.full
@pytest.mark.skipif(not system.HAS_PROC, reason="it needs /proc")
def test_a_sandbox_without_schedstat_needs_no_ps(monkeypatch, notices):
    monkeypatch.setattr(sleep, "HAS_EXACT_EVIDENCE", False)
    monkeypatch.setattr(subprocess, "run", lambda command, **_: pytest.fail(f"there is no {command[0]}"))
    assert explore(f"{PUT_COMMAND}; sleep 1; {PUT_COMMAND}", patience=0.4).runs == 1


@pytest.mark.usefixtures("like_macos")
def test_on_macos_a_child_does_not_ask_the_system_for_proxies(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)

    def actor(address):
        put(address, "k", 1)
        assert os.environ["no_proxy"] == "*"

    assert explore(actor, processes=True).runs == 1
    assert "no_proxy" not in os.environ


@pytest.mark.usefixtures("like_macos")
def test_a_child_that_macos_aborts_before_its_first_call_is_not_a_finding(notices):
    def actor(address):
        os.execv("/bin/sh", ["sh", "-c", "ulimit -c 0; kill -ABRT $$"])

    with pytest.raises(ExploreError, match="without processes=True"):
        explore(actor, processes=True)


@needs_psutil
def test_pytest_names_a_daemon_once_and_needs_no_cache(tmp_path):
    actor = f"({DAEMON} &) | read pid; {PUT_COMMAND}"
    (tmp_path / "test_it.py").write_text(f"def test_it(etcd): etcd.explore({actor!r}, faults=['late'])")
    (tmp_path / "file").touch()
    run = run_pytest(tmp_path, "-p", "cacheprovider", "-o", "cache_dir=file/cache", PUT=PUT)
    assert "1 passed" in run.output and "could not create cache" in run.output, run.output
    assert run.output.lower().count('killed the daemon "python') == 1, run.output


BUSY_WORKERS = """
import time
from rusd.explore.frontends.jobs import Jobs

def play(plan, mode):
    print("playing", flush=True)
    time.sleep(600)

with Jobs(play, 2) as jobs:
    jobs.play_many([None, None], None)
"""


def test_the_workers_exit_in_mid_run_when_the_explorer_is_killed():
    with started([sys.executable, "-c", BUSY_WORKERS], stdout=subprocess.PIPE, env=environment()) as explorer:
        assert explorer.stdout.read(16).count(b"playing") == 2
        explorer.send_signal(signal.SIGKILL)
        assert is_closed(explorer.stdout)

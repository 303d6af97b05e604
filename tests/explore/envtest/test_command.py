"""``rusd explore --envtest`` as a command."""

import os
import shlex
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from rusd.explore.frontends import envtest
from rusd.explore.frontends.command import main
from rusd.explore.frontends.flags import parse_flags
from tests.explore.envtest import simulated
from tests.support import hangs
from tests.support.envtest import OPERATOR, build_suite
from tests.support.tools import missing, program


def explore(command, folder, *flags):
    words = [sys.executable, "-m", "rusd", "explore", "--envtest", command, *flags]
    return subprocess.run(words, cwd=folder, capture_output=True, text=True, timeout=1800, check=False)


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (["--service", "x"], "--service can't be used with --envtest"),
        (["--faults", "lags"], "choose from lag, relist, timeout, conflict"),
        (["--replay", "a.1=lost"], "needs a token from an --envtest finding"),
    ],
)
def test_flags_that_do_not_apply_to_envtest_are_rejected(flags, words, capsys):
    with pytest.raises(SystemExit):
        parse_flags(["--envtest", "go test", *flags])
    assert words in capsys.readouterr().err


@pytest.mark.full
@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("exit 3", "exited with status 3 before any test started rusd's etcd"),
        ("true", "If they let envtest download its binaries, set DownloadBinaryAssets"),
        ("echo 'ok  example.com/app (cached)'", "pass -count=1 to go test"),
    ],
)
def test_the_error_explains_why_there_is_no_verdict(command, words, tmp_path):
    done = explore(command, tmp_path)
    assert done.returncode == 2
    assert words in done.stderr


API_SERVER = """
import base64, json, sys, urllib.request
body = json.dumps({"key": base64.b64encode(sys.argv[2].encode()).decode()}).encode()
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
opener.open(sys.argv[1].partition("=")[2] + "/v3/kv/put", body, timeout=60)
"""

TESTS = """
import os, pathlib, socket, subprocess, sys, time
with socket.create_server(("127.0.0.1", 0)) as free:
    address = free.getsockname()
url = "http://%s:%d" % address
flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--listen-peer-urls=http://127.0.0.1:0"]
etcd = subprocess.Popen([os.environ["TEST_ASSET_ETCD"], "--data-dir=data", *flags])
while etcd.poll() is None:
    with socket.socket() as probe:
        if probe.connect_ex(address) == 0:
            break
    time.sleep(0.02)
subprocess.run([sys.executable, "api_server.py", f"--etcd-servers={url}", sys.argv[1]])
"""


@pytest.mark.full
@pytest.mark.parametrize(
    ("prefix", "words"),
    [("registry", "started etcd, but --envtest needs Go tests"), ("other", "--etcd-prefix")],
)
def test_an_api_server_that_writes_no_lease_is_not_reported_as_failed(prefix, words, tmp_path):
    (tmp_path / "api_server.py").write_text(API_SERVER)
    (tmp_path / "tests.py").write_text(TESTS)
    done = explore(
        f"{sys.executable} tests.py /{prefix}/apiregistration.k8s.io/apiservices/v1.; true", tmp_path
    )
    assert words in done.stderr


def test_the_command_to_continue_keeps_all_flags_except_the_duration(capsys, monkeypatch, tmp_path):
    suite = simulated.Suite(simulated.ready, {"TestReady": simulated.gets_ready}, fixed_ports=(9443,))
    monkeypatch.setattr(envtest, "SuiteCommand", lambda *_: suite)
    monkeypatch.setattr(trio, "run", partial(trio.run, clock=trio.testing.MockClock(autojump_threshold=0)))
    monkeypatch.chdir(tmp_path)
    status = main(
        ["--duration", "1.5", "--envtest", "make test", "--faults=conflict,relist", "--allow", "flaky"]
    )
    assert status == 0
    assert (
        "Continue with:  rusd explore --envtest 'make test' --allow flaky --faults relist\n"
        in capsys.readouterr().out
    )


@pytest.fixture
def api_server():
    if not Path(os.environ.get("KUBEBUILDER_ASSETS", ""), "kube-apiserver").exists():
        missing("kube-apiserver is not in KUBEBUILDER_ASSETS")


@pytest.mark.long
@pytest.mark.parametrize("flaky", [0, 1])
def test_a_scaffold_with_a_manager_gets_a_verdict_and_its_flaky_test_is_reported(flaky, api_server):
    done = explore(f"FLAKY={flaky} go test ./scaffold", OPERATOR, "--faults", "conflict")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "✓ an update has a conflict" in done.stdout
    assert done.stdout.count('! "A widget can be painted" is flaky') == flaky


@pytest.mark.long
@pytest.mark.parametrize(("bug", "row"), [(1, "✗ the cache of Pods lags"), (0, "✓ the cache of Pods lags")])
def test_the_example_has_a_bug_that_can_be_switched_on(bug, row, api_server):
    done = explore(f"BUG={bug} go test ./pods", OPERATOR)
    assert done.returncode == bug, done.stdout + done.stderr
    assert row in done.stdout


@pytest.mark.full
@pytest.mark.hang_seconds(600)
def test_a_search_with_a_real_api_server_finds_the_bug_of_the_example(api_server):
    program("go")
    with hangs.paused():
        command = shlex.join(build_suite())
    done = explore(f"BUG=1 {command}", OPERATOR, "--faults", "lag")
    assert done.returncode == 1, done.stdout + done.stderr
    assert "✗ the cache of Pods lags" in done.stdout

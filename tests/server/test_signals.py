"""How the commands exit on a signal, even as PID 1 in a container.  The server's statuses match etcd's."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from signal import SIGHUP, SIGINT, SIGQUIT, SIGTERM

import pytest

from tests.support.tools import program
from tests.support.waiting import eventually

pytestmark = pytest.mark.full  # /proc and namespaces

IMPORT_PATH = {"PYTHONPATH": str(Path(__file__).parents[2])}
ANY = "http://127.0.0.1:0"
SERVER = ["rusd", "--unsafe-no-fsync", f"--listen-client-urls={ANY}", "--listen-peer-urls=unix://a:1"]
STAGES = {
    "reads its settings": (["rusd", "--config-file=pipe"], ""),
    "waits for a quorum": (
        [
            *SERVER,
            "--initial-advertise-peer-urls=unix://a:1",
            "--initial-cluster=default=unix://a:1,b=unix://b:1",
        ],
        "now serving peer",
    ),
    "serves": ([*SERVER, "--ready-file=ready"], "client_urls"),
    "cluster": (["rusd", "cluster", "--members=1", "--ready-file=ready"], "control_url"),
    "proxy": (
        [
            "rusd",
            "fault-proxy",
            f"--listen={ANY}",
            "--upstream=http://127.0.0.1:{port}",
            "--ready-file=ready",
        ],
        "control_url",
    ),
}
"""A command, and the text in its log or ready file that shows the stage.  Without one, it opens the pipe."""


def reset_signals() -> None:
    for number in (SIGHUP, SIGINT, SIGQUIT, SIGTERM):
        signal.signal(number, signal.SIG_DFL)


@contextlib.contextmanager
def at_stage(stage: str, folder: Path, wrapper: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    command, text = STAGES[stage]
    os.mkfifo(folder / "pipe")
    (folder / "ready").touch()
    with contextlib.ExitStack() as stack:
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        process = subprocess.Popen(
            [*wrapper, sys.executable, "-m", *(word.format(port=port) for word in command)],
            cwd=folder,
            env=os.environ | IMPORT_PATH,
            stderr=stack.enter_context((folder / "log").open("wb")),
            preexec_fn=reset_signals,  # noqa: PLW1509 - the run may be a job in the background
        )
        stack.callback(process.wait)
        stack.callback(process.kill)

        def has_got_there() -> bool:
            assert process.poll() is None, (folder / "log").read_text()
            try:
                if text:
                    return text in (folder / "log").read_text() or text in (folder / "ready").read_text()
                stack.callback(os.close, os.open(folder / "pipe", os.O_WRONLY | os.O_NONBLOCK))
            except OSError:
                return False
            return True

        eventually(has_got_there, stage)
        yield process


@pytest.mark.parametrize(
    ("stage", "number", "status"),
    [
        ("reads its settings", SIGINT, 2),
        ("waits for a quorum", SIGTERM, 2),
        ("serves", SIGTERM, 0),
        ("serves", SIGHUP, 2),
        ("cluster", SIGHUP, 129),
        ("proxy", SIGINT, 130),
    ],
)
def test_pid_1_exits_on_a_signal(stage: str, number: int, status: int, tmp_path: Path) -> None:
    unshare = [program("unshare"), "--user", "--map-root-user", "--pid", "--fork", "--kill-child"]
    if subprocess.run([*unshare, "true"], capture_output=True, check=False, timeout=100).returncode:
        pytest.skip("this system does not allow namespaces")
    with at_stage(stage, tmp_path, unshare) as process:
        os.kill(int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()), number)
        assert process.wait(60) == status


@pytest.mark.parametrize(("number", "status"), [(SIGTERM, -SIGTERM), (SIGQUIT, 2)])
def test_a_server_that_has_not_started_yet_exits_as_etcd_does(
    number: int, status: int, tmp_path: Path
) -> None:
    with at_stage("reads its settings", tmp_path, []) as process:
        process.send_signal(number)
        assert process.wait(60) == status


NOT_INTERRUPTED = """
import signal, sys, threading, rusd.cli

opening = threading.Event()

def send_signal():
    opening.wait()  # the GIL is free only when the server waits for the pipe
    signal.raise_signal(signal.SIGQUIT)

sys.setswitchinterval(1000)
sys.addaudithook(lambda event, details: event == "open" and str(details[0]) == "pipe" and opening.set())
threading.Thread(target=send_signal, daemon=True).start()
rusd.cli.main()
"""
"""A server in which another thread receives the signal.

The system call is then not interrupted, just as if the signal had come right before it.
"""


@pytest.mark.parametrize("flag", ["--config-file=pipe", "--log-outputs=pipe"])
def test_a_signal_just_before_the_wait_for_a_pipe_is_not_lost(flag: str, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "rusd").write_text(NOT_INTERRUPTED)
    command, variables = [sys.executable, "rusd", flag], os.environ | IMPORT_PATH
    done = subprocess.run(
        command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 2
    assert "most recent call first" in done.stderr

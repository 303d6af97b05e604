"""More connections, across all listeners, than the process may have open files."""

import os
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from rusd.testing.ports import free_ports
from tests.floods.conftest import FRAMES, request
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="counts the descriptors in /proc")

FILES = 256
CROWD = 90
NEVER = 120.0

OPENED = FRAMES.preface + FRAMES.settings() + FRAMES.settings_ack()
IDLE = [
    b"",
    b"GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n",
    b"GET /version HTTP/1.1\r\nHo",
    OPENED,
    OPENED + FRAMES.headers(1, request("/rusdpb.Peer/Probe")),
]
"""What the crowd's connections send before they go silent."""

LIMITED = f"""
import resource, runpy
resource.setrlimit(resource.RLIMIT_NOFILE, ({FILES}, {FILES}))
runpy.run_module("rusd", run_name="__main__")
"""


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def start(stack: ExitStack, folder: Path, name: str, *flags: str) -> int:
    """Start a member that may open ``FILES`` files, and return its process id."""
    log = stack.enter_context((folder / f"{name}.log").open("wb"))
    command = [sys.executable, "-c", LIMITED, f"--name={name}", f"--data-dir={folder / name}", *flags]
    process = stack.enter_context(subprocess.Popen(command, stderr=log))
    stack.callback(process.kill)
    return process.pid


def urls(*ports: int) -> str:
    return ",".join(f"http://127.0.0.1:{port}" for port in ports)


def crowd(stack: ExitStack, *ports: int, sending: list[bytes] = IDLE) -> None:
    for port in ports:
        for number in range(CROWD):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            connection.sendall(sending[number % len(sending)])


def test_crowds_leave_room_for_members_health_checks_and_the_log(stack: ExitStack, tmp_path: Path) -> None:
    peer, peer_2, client, client_2, http, metrics, metrics_2, control, other_peer, other_client = free_ports(
        10
    )
    cluster = f"--initial-cluster=a={urls(peer)},b={urls(other_peer)}"
    pid = start(
        stack,
        tmp_path,
        "a",
        cluster,
        f"--listen-peer-urls={urls(peer, peer_2)}",
        f"--initial-advertise-peer-urls={urls(peer)}",
        f"--listen-client-urls={urls(client, client_2)}",
        f"--advertise-client-urls={urls(client)}",
        f"--listen-client-http-urls={urls(http)}",
        f"--listen-metrics-urls={urls(metrics, metrics_2)}",
        f"--control=127.0.0.1:{control}",
    )
    log = tmp_path / "a.log"
    eventually(lambda: "now serving peer/client/metrics" in log.read_text(), "the server serves")
    crowd(stack, peer, peer_2)
    crowd(stack, metrics, metrics_2, sending=IDLE[:3])
    start(
        stack,
        tmp_path,
        "b",
        cluster,
        f"--listen-peer-urls={urls(other_peer)}",
        f"--initial-advertise-peer-urls={urls(other_peer)}",
        f"--listen-client-urls={urls(other_client)}",
        f"--advertise-client-urls={urls(other_client)}",
    )
    eventually(lambda: "tests can control this server" in log.read_text(), "the control API serves")
    crowd(stack, client, client_2, sending=[OPENED])
    crowd(stack, http, control, peer, sending=IDLE[1:2])
    for ports in ((client, client_2, http), (control,)):
        warnings = [f'allow more","address":"127.0.0.1:{port}"' for port in ports]
        eventually(lambda: any(each in log.read_text() for each in warnings), "a warning")  # noqa: B023

    for url in (f"{urls(metrics)}/health", f"{urls(peer)}/version", f"{urls(http)}/version"):
        with urllib.request.urlopen(url, timeout=NEVER) as response:
            assert response.status == 200
    assert len(os.listdir(f"/proc/{pid}/fd")) < FILES - 40
    assert "failed to accept" not in log.read_text()

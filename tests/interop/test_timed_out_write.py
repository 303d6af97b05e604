"""A write that times out although it was applied, as clients in Go, Python and Node see it.

To these clients, the error from :meth:`rusd.testing.Etcd.fail` must look like a real etcd cluster's.
"""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing import Etcd
from rusd.testing.ports import free_ports
from rusd.testing.real_etcd import RealEtcd
from tests.interop.test_python import DRIVERS
from tests.support.prepare import RUSD_AND_ETCD3, python_with
from tests.support.processes import Server
from tests.support.tools import etcd_binary, program
from tests.support.waiting import eventually
from tests.testing.clients import Client

pytestmark = pytest.mark.interop

SEEN = {
    "go": "rpctypes.EtcdError: etcdserver: request timed out, ErrTimeout: true",
    "python": "ConnectionFailedError: UNAVAILABLE: etcdserver: request timed out",
    "node": "GRPCUnavailableError: 14 UNAVAILABLE: etcdserver: request timed out",
}

Commands = Mapping[str, Sequence[str]]


@pytest.fixture
def commands(go_client: str, node_folder: Path) -> Commands:
    """For each language, a command that writes the key in its last argument.  ``URL`` is the server."""
    return {
        "go": [go_client, "URL", "timed-out", "go"],
        "python": [str(python_with(RUSD_AND_ETCD3)), str(DRIVERS / "timed_out.py"), "URL", "python"],
        "node": [program("node"), str(node_folder / "timed_out.cjs"), "URL", "node"],
    }


def see_timeouts(
    commands: Commands, url: str, begin: Callable[[], None], end: Callable[[], None]
) -> dict[str, str]:
    """Let all clients write between ``begin`` and ``end``.  Return their errors, if all were applied."""
    with ExitStack() as stack:
        clients = {
            language: stack.enter_context(started([url if part == "URL" else part for part in command]))
            for language, command in commands.items()
        }
        assert {client.readline() for client in clients.values()} == {"connected"}
        begin()
        for client in clients.values():
            client.next_step()
        errors = {language: client.readline() for language, client in clients.items()}
        end()
        for client in clients.values():
            client.next_step()
        assert {client.readline() for client in clients.values()} == {"1"}
    return errors


class RunningClient:
    """A client that waits for a line before each step, and then prints one."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def next_step(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write("\n")
        self._process.stdin.flush()

    def readline(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline().rstrip("\n")


@contextmanager
def started(command: Sequence[str]) -> Iterator[RunningClient]:
    pure = os.environ | {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=pure
    ) as process:
        try:
            yield RunningClient(process)
        finally:
            process.kill()


@pytest.mark.parametrize("kind", ["rusd", "etcd"])
def test_an_injected_error_looks_like_that_of_a_slow_cluster(commands: Commands, kind: str) -> None:
    with Etcd() if kind == "rusd" else RealEtcd(str(etcd_binary())) as etcd:

        def fail() -> None:
            etcd.fail("KV/Put", "request timed out", times=len(commands), applied=True)

        assert see_timeouts(commands, etcd.url, fail, etcd.clear_faults) == SEEN


@pytest.mark.long
def test_a_slow_etcd_cluster_produces_these_errors(commands: Commands, tmp_path: Path) -> None:
    """The follower is stopped, and so the leader has the writes in its log but can't commit them yet."""
    with ExitStack() as stack:
        leader, follower = start_pair(tmp_path, stack)

        def stop() -> None:
            os.kill(follower.pid, signal.SIGSTOP)
            os.waitpid(follower.pid, os.WUNTRACED)  # until all its threads have stopped

        def resume() -> None:
            os.kill(follower.pid, signal.SIGCONT)
            wait_for_leader(leader)

        assert see_timeouts(commands, leader.url, stop, resume) == SEEN


def wait_for_leader(server: Server) -> None:
    """Return when a new leader has committed the log of the old one."""

    def answers() -> bool:
        with suppress(grpc.RpcError):
            client.get(b"k")
            return True
        return False

    with Client(server.target) as client:
        eventually(answers, "a leader is elected")


def start_pair(folder: Path, stack: ExitStack) -> tuple[Server, Server]:
    """Start a cluster of two etcds, and return its leader and its follower."""
    peers = {name: f"http://127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}
    members = []
    for name, url in peers.items():
        (folder / name).mkdir()
        flags = [
            f"--name={name}",
            f"--listen-peer-urls={url}",
            f"--initial-advertise-peer-urls={url}",
            f"--initial-cluster={','.join('='.join(peer) for peer in peers.items())}",
            # The writes must reach the leader's log before it steps down, which takes an election timeout.
            "--heartbeat-interval=500",
            "--election-timeout=5000",
        ]
        member = Server("etcd", folder / name, flags, sync=False)
        stack.callback(member.kill)
        member.launch()
        members.append(member)
    for member in members:
        member.wait_until_ready()
    with Client(members[0].target) as client:
        status = client.call("Maintenance/Status", rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse)
    first, second = members
    return (first, second) if status.leader == status.header.member_id else (second, first)

"""The examples run, and the recipes do what they promise."""

import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing.ports import free_ports
from tests.support.client import Client
from tests.support.processes import Server, kind_under_test, started

ROOT = Path(__file__).parent.parent
EXAMPLES = sorted((ROOT / "examples").glob("*.py"))
RECIPES = ROOT / "examples" / "recipes"
TLS_CLUSTER = ROOT / "examples" / "tls" / "cluster.py"
ENVIRONMENT = {"PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1"}
STEADY_LEADER = {"ETCD_ELECTION_TIMEOUT": "10000", "ETCD_UNSAFE_NO_FSYNC": "true"}
"""A busy machine or disk must not depose the leader, because an election fails the writes in flight."""

WORKER = r"(ann|ben|cem)"
OUTPUTS = {
    "service_discovery": r"(instances: .*\n)*instances: 10.0.0.2:8000\n",
    "leader_election": rf"({WORKER} leads\n\2 steps down\n){{3}}",
    "fenced_lock": (
        "first client: writes True\nsecond client: writes True\n"
        "first client, awake again: writes False\napples: 7\n"
    ),
    "work_queue": rf"a worker dies while working on: job 1\n({WORKER} finished: job [1-5]\n){{5}}",
    "rate_limit": "(ann may send\n){3}ann must wait\nben may send\n",
}
"""What each recipe prints, as regular expressions."""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(kind_under_test(), tmp_path_factory.mktemp("server"), sync=False) as server:
        yield server


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.stem)
def test_the_example_runs(path: Path) -> None:
    assert run([sys.executable, "-W", "error", str(path)])


@pytest.mark.full
@pytest.mark.parametrize("name", OUTPUTS)
def test_the_recipe_does_what_it_promises(name: str, server: Server) -> None:
    pytest.importorskip("purerpc")
    output = run([sys.executable, str(RECIPES / f"{name}.py"), server.target])
    assert re.fullmatch(OUTPUTS[name], output), output


@pytest.mark.full
def test_a_followed_configuration_survives_a_crash_of_the_server(tmp_path: Path) -> None:
    pytest.importorskip("purerpc")
    with Server(kind_under_test(), tmp_path) as server:
        command = [sys.executable, str(RECIPES / "live_configuration.py"), server.target]
        with started(command, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as program:
            assert program.stdout is not None
            assert program.stdout.readline() == "configuration: {}\n"
            put(server, "colour", "blue")
            assert program.stdout.readline() == "configuration: {'colour': 'blue'}\n"
            server.kill()
            server.start()
            put(server, "colour", "red")
            put(server, "stop", "now")
            last = program.stdout.read().splitlines()[-1]
            assert last == "configuration: {'colour': 'red', 'stop': 'now'}"


@pytest.mark.full
def test_the_cluster_with_certificates_serves_alice(tmp_path: Path) -> None:
    port = first_of_six_free_ports()
    command = [sys.executable, str(TLS_CLUSTER), str(tmp_path), str(port)]
    with started(command, env=ENVIRONMENT | STEADY_LEADER, stdout=subprocess.PIPE, text=True) as program:
        assert program.stdout is not None
        assert "The cluster is running" in program.stdout.readline(), "see the logs of the members"
        ca, key, cert = ((tmp_path / name).read_bytes() for name in ("ca.crt", "alice.key", "alice.crt"))
        with grpc.secure_channel(f"localhost:{port}", grpc.ssl_channel_credentials(ca, key, cert)) as channel:
            request = rpc_pb2.PutRequest(key=b"k", value=b"v").SerializeToString()
            response = channel.unary_unary("/etcdserverpb.KV/Put")(request, timeout=30)
            assert rpc_pb2.PutResponse.FromString(response).header.revision == 2
        program.send_signal(signal.SIGINT)
    assert program.returncode == 0


@pytest.mark.full
def test_the_cluster_with_certificates_exits_if_its_first_member_cannot_get_a_majority(
    tmp_path: Path,
) -> None:
    port = first_of_six_free_ports()
    command = [sys.executable, str(TLS_CLUSTER), str(tmp_path), str(port)]
    with (
        socket.create_server(("127.0.0.1", port + 2)),
        socket.create_server(("127.0.0.1", port + 4)),
        started(command, env=ENVIRONMENT, stderr=subprocess.PIPE, text=True) as program,
    ):
        assert re.match("member [bc] did not start; see ", program.communicate(timeout=100)[1])
    assert program.returncode == 1


def first_of_six_free_ports() -> int:
    for first in free_ports(20):
        with suppress(OSError):
            for port in range(first, first + 6):
                socket.create_server(("127.0.0.1", port)).close()
            return first
    raise AssertionError("found no six free ports in a row")


def run(command: Sequence[str]) -> str:
    """Return what the command prints."""
    done = subprocess.run(
        command, cwd=ROOT, env=ENVIRONMENT, capture_output=True, text=True, timeout=100, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def put(server: Server, name: str, value: str) -> None:
    """Change the configuration."""
    with Client(server.target) as client:
        request = rpc_pb2.PutRequest(key=f"config/web/{name}".encode(), value=value.encode())
        assert client.call("KV/Put", request).ok

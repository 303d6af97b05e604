"""The examples run, and the recipes do what they promise."""

import re
import signal
import socket
import subprocess
import sys
import textwrap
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

STOPS = pytest.mark.parametrize("stop", ["terminate", "kill"])

OBSTACLES = b"elections/report-writer/0", b"locks/stock/0", b"queue/jobs/0", b"queue/claims/0"
"""Keys without a lease: a leader, a lock's holder and a worker that never finish."""

ENDLESS = {
    "leader_election": "await recipe.main(host, port)",
    "fenced_lock": "await recipe.main(host, port)",
    "work_queue": "await recipe.work(host, port, 'ann')",
    "rate_limit": (
        "async with recipe.purerpc.insecure_channel(host, port) as channel:\n"
        "    while True: await recipe.allow(channel, 'ann')"
    ),
}
"""For each recipe that doesn't reconnect, code that keeps it busy while :data:`OBSTACLES` exist."""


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
@STOPS
def test_a_followed_configuration_survives_a_restart_of_the_server(stop: str, tmp_path: Path) -> None:
    pytest.importorskip("purerpc")
    with Server(kind_under_test(), tmp_path) as server:
        command = [sys.executable, str(RECIPES / "live_configuration.py"), server.target]
        with started(command, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as program:
            assert program.stdout is not None
            assert program.stdout.readline() == "configuration: {}\n"
            put(server, "colour", "blue")
            assert program.stdout.readline() == "configuration: {'colour': 'blue'}\n"
            getattr(server, stop)()
            server.start()
            put(server, "colour", "red")
            put(server, "stop", "now")
            last = program.stdout.read().splitlines()[-1]
            assert last == "configuration: {'colour': 'red', 'stop': 'now'}"


@pytest.mark.full
@STOPS
def test_a_service_registers_again_after_a_restart_of_the_server(stop: str, tmp_path: Path) -> None:
    pytest.importorskip("purerpc")
    code = 'await recipe.serve_billing(host, port, "a", "10.0.0.1:8000")'
    with (
        Server(kind_under_test(), tmp_path) as server,
        started(with_recipe("service_discovery", code, server), env=ENVIRONMENT) as program,
    ):
        server.wait_until(lambda: bool(leases_of_instances(server)), 60)
        old = leases_of_instances(server)
        getattr(server, stop)()
        server.start()
        server.wait_until(lambda: program.poll() is not None or bool(leases_of_instances(server) - old), 60)
        assert program.poll() is None
        program.kill()


@pytest.mark.full
@STOPS
@pytest.mark.parametrize("name", ENDLESS)
def test_a_recipe_fails_instead_of_hanging_if_its_server_stops(name: str, stop: str, tmp_path: Path) -> None:
    pytest.importorskip("purerpc")
    with Server(kind_under_test(), tmp_path) as server:
        with Client(server.target) as client:
            for key in OBSTACLES:
                client.ok("KV/Put", rpc_pb2.PutRequest(key=key))
        command = with_recipe(name, ENDLESS[name], server)
        with started(command, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as program:
            server.wait_until(lambda: has_a_lease(server), 60)
            getattr(server, stop)()
            assert program.communicate(timeout=60)[0] == ""
        assert program.returncode == 1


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


def with_recipe(name: str, code: str, server: Server) -> list[str]:
    """Return a command that runs async code, which can use the names ``recipe``, ``host`` and ``port``."""
    lines = [
        f"import sys, trio; sys.path.append({str(RECIPES)!r}); import {name} as recipe",
        "async def main(host, port):",
        textwrap.indent(code, "    "),
        f"trio.run(main, *{server.host_and_port})",
    ]
    return [sys.executable, "-c", "\n".join(lines)]


def has_a_lease(server: Server) -> bool:
    with Client(server.target) as client:
        return bool(client.ok("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest()).leases)


def leases_of_instances(server: Server) -> set[int]:
    with Client(server.target) as client:
        found = client.ok("KV/Range", rpc_pb2.RangeRequest(key=b"services/", range_end=b"services0"))
        return {pair.lease for pair in found.kvs}

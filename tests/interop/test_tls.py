"""Who may use a server with certificates: the same clients get the same results from rusd and from etcd."""

import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs
import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing.certificates import CLIENT, SERVER, Authority, Issued
from rusd.testing.ports import free_ports
from tests.support.processes import Server
from tests.support.tools import etcd_binary, program

pytestmark = pytest.mark.interop

SECONDS = 60.0
REFUSAL_SECONDS = 1.0
"""The timeout for an etcdctl that should be refused, because it keeps retrying until then."""


@attrs.frozen
class Credentials:
    """What a client trusts, and the certificate that it presents."""

    ca: Path
    own: Issued | None = None


Client = Callable[[Server, Credentials], bool]


def succeeds(*command: str) -> bool:
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=False)
    return done.returncode == 0


def etcdctl(server: Server, credentials: Credentials, seconds: float = SECONDS / 2) -> bool:
    shown = (
        [] if credentials.own is None else [f"--cert={credentials.own.cert}", f"--key={credentials.own.key}"]
    )
    return succeeds(
        str(etcd_binary("etcdctl")),
        f"--endpoints={server.url}",
        f"--cacert={credentials.ca}",
        f"--command-timeout={seconds}s",
        *shown,
        *("get", "key"),
    )


def curl(server: Server, credentials: Credentials) -> bool:
    shown = (
        []
        if credentials.own is None
        else ["--cert", str(credentials.own.cert), "--key", str(credentials.own.key)]
    )
    return succeeds(
        program("curl"), "--fail", "--cacert", str(credentials.ca), *shown, f"{server.url}/health"
    )


NODE = """
const [url, ca, cert, key] = process.argv.slice(1);
const read = (path) => path && require("fs").readFileSync(path);
const options = { ca: read(ca), cert: read(cert), key: read(key) };
require("https").get(url + "/health", options, (answer) => process.exit(answer.statusCode == 200 ? 0 : 1));
"""


def node(server: Server, credentials: Credentials) -> bool:
    shown = [] if credentials.own is None else [str(credentials.own.cert), str(credentials.own.key)]
    return succeeds(program("node"), "-e", NODE, server.url, str(credentials.ca), *shown)


def grpcio(server: Server, credentials: Credentials) -> bool:
    key, cert = (None, None) if credentials.own is None else (credentials.own.key, credentials.own.cert)
    tls = grpc.ssl_channel_credentials(
        credentials.ca.read_bytes(), key and key.read_bytes(), cert and cert.read_bytes()
    )
    with grpc.secure_channel(server.target, tls) as channel:
        request = rpc_pb2.RangeRequest(key=b"key").SerializeToString()
        try:
            channel.unary_unary("/etcdserverpb.KV/Range")(request, timeout=SECONDS)
        except grpc.RpcError:
            return False
    return True


CLIENTS: Sequence[Client] = (etcdctl, grpcio, curl, node)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def credentials(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, Credentials]:
    strange = Authority(tmp_path_factory.mktemp("strange"), "strange")
    ca = authority.cert
    return {
        "no certificate": Credentials(ca),
        "right": Credentials(ca, authority.issue("alice", usages=[CLIENT])),
        "other name": Credentials(ca, authority.issue("bob", hosts=["bob.example"], usages=[CLIENT])),
        "of another CA": Credentials(ca, strange.issue("alice")),
        "expired": Credentials(ca, authority.issue("old", days=(-9, -1))),
        "revoked": Credentials(ca, authority.issue("revoked")),
        "only for servers": Credentials(ca, authority.issue("web", usages=[SERVER])),
        "distrusts the server": Credentials(strange.cert, authority.issue("carol")),
    }


@pytest.fixture(params=["rusd", "etcd"])
def start(
    request: pytest.FixtureRequest, tmp_path: Path, authority: Authority
) -> Iterator[Callable[..., Server]]:
    """Start a server with a certificate for ``hosts``, and with further flags."""
    servers: list[Server] = []

    def start(*flags: str, hosts: Sequence[str] = ("localhost", "127.0.0.1")) -> Server:
        issued = authority.issue("server", hosts=hosts, file=f"server-{request.param}")
        certificate = [f"--cert-file={issued.cert}", f"--key-file={issued.key}"]
        servers.append(Server(request.param, tmp_path, [*certificate, *flags], sync=False, secure=True))
        servers[-1].start()
        return servers[-1]

    yield start
    for server in servers:
        server.kill()


def assert_served(
    server: Server, credentials: Mapping[str, Credentials], expected: Mapping[str, set[str]]
) -> None:
    """Check which clients are served, depending on the certificate that they present."""

    def is_served(name: str, client: Client) -> bool:
        if client is etcdctl and "etcdctl" not in expected[name]:
            return etcdctl(server, credentials[name], REFUSAL_SECONDS)
        return client(server, credentials[name])

    cases = [(name, client) for name in credentials for client in CLIENTS]
    with ThreadPoolExecutor(4) as pool:
        answers = pool.map(lambda case: is_served(*case), cases)
        found: dict[str, set[str]] = {name: set() for name in credentials}
        for (name, client), answered in zip(cases, answers, strict=True):
            if answered:
                found[name].add(client.__name__)
    assert found == expected


ALL = {client.__name__ for client in CLIENTS}
NONE: set[str] = set()


def test_a_server_that_asks_for_no_certificates_serves_everyone_who_trusts_it(
    start: Callable[..., Server], credentials: Mapping[str, Credentials]
) -> None:
    expected = {name: NONE if name == "distrusts the server" else ALL for name in credentials}

    assert_served(start(), credentials, expected)


def test_a_server_that_checks_certificates_serves_only_the_right_ones(
    start: Callable[..., Server], credentials: Mapping[str, Credentials], authority: Authority
) -> None:
    revoked = credentials["revoked"].own
    assert revoked is not None
    server = start(
        "--client-cert-auth",
        f"--trusted-ca-file={authority.cert}",
        f"--client-crl-file={authority.revoke(revoked)}",
        "--client-cert-allowed-hostname=localhost",
    )

    assert_served(server, credentials, {name: ALL if name == "right" else NONE for name in credentials})


def test_no_client_accepts_a_certificate_for_another_host(
    start: Callable[..., Server], credentials: Mapping[str, Credentials]
) -> None:
    server = start(hosts=["elsewhere.example", "10.1.1.1"])

    assert_served(server, {"right": credentials["right"]}, {"right": NONE})


def test_a_generated_certificate_is_valid_for_the_address(
    start: Callable[..., Server], tmp_path: Path
) -> None:
    server = start("--cert-file=", "--key-file=", "--auto-tls")
    generated = Credentials(server.data_dir / "fixtures" / "client" / "cert.pem")

    # The key that etcd generates is on a curve that grpcio does not support.
    expected = ALL if server.kind == "rusd" else ALL - {"grpcio"}
    assert_served(server, {"": generated}, {"": expected})


@pytest.mark.parametrize("kind", ["etcd", "rusd"])
def test_ports_without_grpc_serve_both_versions_of_http(kind: str, tmp_path: Path) -> None:
    """Prometheus and curl choose HTTP/2 if the server offers it."""
    authority = Authority(tmp_path)
    own = authority.issue("server")
    http, metrics = (f"https://127.0.0.1:{port}" for port in free_ports(2))
    flags = [f"--cert-file={own.cert}", f"--key-file={own.key}"]
    flags += [f"--listen-client-http-urls={http}", f"--listen-metrics-urls={metrics}"]
    command = [program("curl"), "-s", "--retry-connrefused", "--retry", "9", "--cacert", str(authority.cert)]
    command += ["-o", str(tmp_path / "body"), "-w", "%{http_version} %{http_code}"]

    with Server(kind, tmp_path, flags, sync=False, secure=True):
        for url in (f"{http}/health", f"{metrics}/metrics"):
            for version in ("1.1", "2"):
                answer = subprocess.check_output([*command, f"--http{version}", url], text=True, timeout=600)
                assert answer == f"{version} 200"

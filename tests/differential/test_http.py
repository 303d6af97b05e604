"""Plain HTTP on both ports: the same status, headers and body for every path and method."""

import http.client
import json
import urllib.request
from collections.abc import Iterator
from typing import Any

import attrs
import pytest

from tests.support.processes import Server, kind_under_test

CLIENT_PATHS = [
    *("/", "/version", "/version/", "/version?x=1", "/health", "/health/", "/health?serializable=true"),
    *("/health?exclude=NOSPACE", "/livez", "/livez?verbose", "/livez/serializable_read", "/livez/unknown"),
    *("/readyz", "/readyz?verbose", "/readyz?exclude=data_corruption&verbose", "/readyz?exclude=unknown"),
    *("/readyz/", "/readyz/data_corruption", "/readyz/linearizable_read?verbose", "/readyz/unknown"),
    *("/v2/keys", "/members", "/unknown", "/config/local/log", "/debug/", "/debug/pprof/", "/debug/requests"),
]
PEER_PATHS = [
    *("/", "/version", "/members", "/members/", "/members?linearizable=false", "/members/promote/1"),
    *("/members/promote/x", "/leases", "/downgrade/enabled", "/health", "/unknown"),
]
METHODS = ["GET", "HEAD", "POST", "PUT", "OPTIONS"]


@attrs.frozen
class Response:
    """A response without its Date header."""

    status: int
    headers: dict[str, str]
    body: str


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, Server]]:
    """The reference and the server under test."""
    folders = [tmp_path_factory.mktemp(name) for name in ("reference", "actual")]
    with (
        Server("etcd", folders[0], sync=False) as reference,
        Server(kind_under_test(), folders[1], sync=False) as actual,
    ):
        yield reference, actual


def ask(address: tuple[str, int], method: str, path: str) -> Response:
    """Make one request on a new connection."""
    connection = http.client.HTTPConnection(*address, timeout=30)
    try:
        connection.request(method, path)
        response = connection.getresponse()
        headers = {name.lower(): value for name, value in response.getheaders() if name.lower() != "date"}
        # etcd runs the checks of /readyz in random order.
        lines = sorted(response.read().decode().splitlines(keepends=True))
        return Response(response.status, headers, "".join(lines))
    finally:
        connection.close()


@pytest.mark.parametrize("path", CLIENT_PATHS)
def test_the_client_port_answers_alike(servers: tuple[Server, Server], path: str) -> None:
    for method in METHODS:
        reference, actual = (ask(server.host_and_port, method, path) for server in servers)
        assert actual == reference, method


@pytest.mark.parametrize("alarm", ["NOSPACE", "CORRUPT"])
def test_the_health_checks_answer_alike_during_an_alarm(servers: tuple[Server, Server], alarm: str) -> None:
    def change(action: str) -> None:
        request = json.dumps({"action": action, "alarm": alarm, "memberID": "1"}).encode()
        for server in servers:
            urllib.request.urlopen(f"{server.url}/v3/maintenance/alarm", request, timeout=30).close()

    change("ACTIVATE")
    try:
        for path in [path for path in CLIENT_PATHS if path.startswith(("/health", "/livez", "/readyz"))]:
            reference, actual = (ask(server.host_and_port, "GET", path) for server in servers)
            assert actual == reference, path
        assert ask(servers[1].host_and_port, "GET", "/health").status == 503
    finally:
        change("DEACTIVATE")


@pytest.mark.parametrize("path", PEER_PATHS)
def test_the_peer_port_answers_alike(servers: tuple[Server, Server], path: str) -> None:
    for method in METHODS:
        reference, actual = (ask(server.peer_host_and_port, method, path) for server in servers)
        assert actual == reference, method


def test_debug_vars_have_the_same_form(servers: tuple[Server, Server]) -> None:
    reference, actual = (variables(server) for server in servers)
    del reference["memstats"]
    assert form(actual) == form(reference)


def variables(server: Server) -> dict[str, Any]:
    """Return ``/debug/vars``, without the member id in ``progress``."""
    with urllib.request.urlopen(f"{server.url}/debug/vars", timeout=30) as response:
        shown: dict[str, Any] = json.load(response)
    status = shown["raft.status"]
    status["progress"] = status["progress"][status["id"]]
    return shown


def form(value: Any) -> Any:
    """Return the types in a JSON value."""
    return {name: form(part) for name, part in value.items()} if isinstance(value, dict) else type(value)

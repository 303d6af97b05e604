"""The JSON gateway with both access control and client certificates."""

import http.client
import json
import ssl
from collections.abc import Iterator
from typing import Any

import pytest

from rusd.testing.certificates import CLIENT, Authority, Issued
from tests.support.processes import Server, kind_under_test

READ = {"key": "aw=="}
LOGIN = {"name": "root", "password": "p"}
SET_UP = [
    ("user/add", LOGIN),
    ("role/add", {"name": "root"}),
    ("user/grant", {"user": "root", "role": "root"}),
    ("enable", {}),
]


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module", params=["etcd", kind_under_test()])
def server(
    request: pytest.FixtureRequest, authority: Authority, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Server]:
    issued = authority.issue("server")
    flags = [f"--cert-file={issued.cert}", f"--key-file={issued.key}", "--client-cert-auth"]
    flags.append(f"--trusted-ca-file={authority.cert}")
    with Server(request.param, tmp_path_factory.mktemp("server"), flags, sync=False, secure=True) as server:
        yield server


class Client:
    """Makes requests with one certificate, each on a new connection."""

    def __init__(self, server: Server, authority: Authority, issued: Issued) -> None:
        self._address = server.host_and_port
        self._context = ssl.create_default_context(cafile=authority.cert)
        self._context.load_cert_chain(issued.cert, issued.key)

    def ask(self, path: str, body: Any = None, token: str = "") -> tuple[int, str]:
        """Send a GET request, or a POST request if there is a ``body``.  Return the status and the body."""
        connection = http.client.HTTPSConnection(*self._address, timeout=60, context=self._context)
        # Without this header, etcd uses the name in the server's own certificate as the user.
        headers = {"Accept": "*/*"} | ({"Authorization": token} if token else {})
        try:
            if body is None:
                connection.request("GET", path, headers=headers)
            else:
                connection.request("POST", path, json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()


def test_the_gateway_refuses_certificates_with_a_name(server: Server, authority: Authority) -> None:
    named = Client(server, authority, authority.issue("root", usages=[CLIENT]))
    nameless = Client(server, authority, authority.issue("", usages=[CLIENT], file="nameless"))
    for path, body in SET_UP:  # without access control, the name doesn't matter
        assert named.ask(f"/v3/auth/{path}", body)[0] == 200

    status, answer = nameless.ask("/v3/auth/authenticate", LOGIN)
    assert status == 200
    token = json.loads(answer)["token"]
    assert nameless.ask("/v3/kv/range", READ, token)[0] == 200
    assert "user name is empty" in nameless.ask("/v3/kv/range", READ)[1]

    refusal = (
        400,
        "CommonName of client sending a request against gateway will be ignored and not used as expected\n",
    )
    assert named.ask("/v3/kv/range", READ, token) == refusal
    assert named.ask("/v3beta/kv/range", READ, token) == refusal
    assert named.ask("/v3/auth/authenticate", LOGIN) == refusal
    assert named.ask("/v%33/kv/range", READ, token) == refusal
    assert named.ask("/v3/unknown") == refusal
    assert named.ask("/version")[0] == 200

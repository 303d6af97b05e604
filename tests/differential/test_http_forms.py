"""Unusual requests, as people and odd clients write them: paths, headers, framing and JSON."""

import http.client
import json
import socket
from collections.abc import Iterator
from typing import Any

import attrs
import pytest

from rusd.testing.ports import free_ports
from tests.differential.test_gateway import comparable, parsed
from tests.support.processes import Server, kind_under_test

BODY = b'{"key":"aw=="}'
CHUNKS = b"E;name=value\r\n%s\r\n0\r\nTrailer: value\r\n\r\n" % BODY


def post(*headers: bytes, target: bytes = b"/v3/kv/range", body: bytes = BODY) -> bytes:
    lines = (b"POST %s HTTP/1.1" % target, b"Host: x", *headers, b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


def get(target: str) -> bytes:
    return f"GET {target} HTTP/1.1\r\nHost: x\r\n\r\n".encode()


def nested(levels: int) -> bytes:
    return b'{"success":[{"request_txn":' * levels + b"{}" + b"}]}" * levels


PATHS = [
    *(
        "//health",
        "/./health",
        "/a/../health",
        "/..",
        "/a//b/",
        "//health?a=1&b=%20",
        "/health/",
        "/%68ealth",
    ),
    *("/%2Fhealth", "/%2e%2e/health", "/readyz//data_corruption", "/readyz/data%5Fcorruption", "/health?é"),
    *("//version", "/v%65rsion", "//members", "/v3", "/v3?a", "/v3beta", "http://y:1/health?a"),
]

REQUESTS = {
    "two slashes": post(target=b"//v3/kv/range"),
    "two slashes after the old prefix": post(target=b"/v3beta//kv/range"),
    "escapes": post(target=b"/%763/kv%2Frange"),
    "a whole URL": post(target=b"http://x/v3/kv/range"),
    "a cookie of 70 kB": post(b"Cookie: a=" + b"x" * 70_000),
    "a header of 1 MiB": post(b"A: " + b"x" * 1_048_000),
    "450 headers": post(*[b"A: b"] * 450),  # an etcd that is built with Go 1.27 refuses more than 500
    "a long token": post(b"Authorization: " + b"x" * 70_000),
    "long metadata": post(b"Grpc-Metadata-A: " + b"x" * 200_000),
    "a length as metadata": post(b"Grpc-Metadata-Content-Length: 5"),
    "malformed binary metadata": post(b"Grpc-Metadata-A-Bin: !"),
    "folded, empty and non-ASCII headers": post(b"A: b\r\n c", b"B:", "C: é".encode()),
    "the length twice": post(b"Content-Length: %d" % len(BODY)),
    "line feeds alone": post().replace(b"\r\n", b"\n"),
    "HTTP/1.0 without a host": post().replace(b"1.1\r\nHost: x", b"1.0"),
    "Expect": post(b"Expect: 100-continue"),
    "an upgrade to h2c": post(b"Connection: Upgrade, HTTP2-Settings", b"Upgrade: h2c", b"HTTP2-Settings:"),
    "chunks": b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: Chunked\r\n\r\n" + CHUNKS,
    "text after a request of a stream": post(target=b"/v3/lease/keepalive", body=b'{"ID":1}x'),
    "commas in a string": post(body=b'{"key":"aw==","x":"%s"}' % (b"," * 200_000)),
    "a long number": post(body=b'{"key":"aw==","x":%s}' % (b"9" * 5000)),
    "a deep unknown field": post(body=b'{"key":"aw==","x":%s}' % (b"[" * 600 + b"]" * 600)),
    **{f"{n} nested transactions": post(target=b"/v3/kv/txn", body=nested(n)) for n in (60, 127, 129, 200)},
}

BODIES = [
    *(BODY + b"\xff", b"\xef\xbb\xbf" + BODY, b"{'key':1}", rb'{"x":"\u12"}', rb'{"k\u0065y":"aw=="}'),
    *(rb'{"key":"YWJj\nYQ"}', rb'{"key":"YWJj\r\nYQ==\r\n"}', rb'{"key":"aw==\n"}', b'{"key":"YWJj===="}'),
]

NUMBERS = [
    *("1e2", '"1e2"', "100e-2", "-0", "0e999", "9007199254740993.0", "9.223372036854775807e18", '"1 2"'),
    *("1e-1", "1.00000000000000000001", "1e999", "1e99999999999999999999", '"+1"', '"01"', '" 1"', '"1x"'),
]


@attrs.frozen
class Ports:
    client: int
    peer: int
    metrics: int


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Ports]]:
    """The reference and the server under test."""
    ports = free_ports(2)
    reference, actual = (
        Server(kind, tmp_path_factory.mktemp("forms"), [f"--listen-metrics-urls=http://127.0.0.1:{port}"])
        for kind, port in zip(("etcd", kind_under_test()), ports, strict=True)
    )
    with reference, actual:
        yield [
            Ports(server.host_and_port[1], server.peer_host_and_port[1], port)
            for server, port in zip((reference, actual), ports, strict=True)
        ]


def ask(port: int, *requests: bytes) -> list[tuple[int, str | None, Any]]:
    """Send the requests on one connection.  Return the status, the location and the body of each response."""
    answers = []
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        for request in requests:
            connection.sendall(request)
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                body = parsed(response.read().decode())
                answers.append((response.status, response.getheader("Location"), body))
    return answers


def compare(servers: list[Ports], *requests: bytes, listener: str = "client") -> None:
    reference, actual = (
        [(*head, comparable_text(body)) for *head, body in ask(getattr(ports, listener), *requests)]
        for ports in servers
    )
    assert actual == reference


def comparable_text(body: Any) -> str:
    return "versions" if "etcdcluster" in body else json.dumps(comparable(body))


@pytest.mark.parametrize("listener", ["client", "peer", "metrics"])
@pytest.mark.parametrize("path", PATHS)
def test_paths_are_cleaned_alike(servers: list[Ports], path: str, listener: str) -> None:
    compare(servers, get(path), listener=listener)


@pytest.mark.parametrize("name", REQUESTS)
def test_requests_are_answered_alike(servers: list[Ports], name: str) -> None:
    compare(servers, REQUESTS[name])


def test_a_line_break_may_follow_a_body(servers: list[Ports]) -> None:
    compare(servers, post() + b"\r\n", post(), b"\r\n" + post())


@pytest.mark.parametrize("body", BODIES)
def test_json_is_read_alike(servers: list[Ports], body: bytes) -> None:
    compare(servers, post(body=body))


@pytest.mark.parametrize("number", NUMBERS)
def test_numbers_are_read_alike(servers: list[Ports], number: str) -> None:
    compare(servers, post(target=b"/v3/lease/timetolive", body=b'{"ID":%s}' % number.encode()))


@pytest.mark.parametrize(
    "sent",
    [get("/%zz"), get("health"), post(body=b"[" * 20_000)],
    ids=["a bad escape", "no slash", "too deep"],
)
def test_refusals_have_the_same_status(servers: list[Ports], sent: bytes) -> None:
    reference, actual = (ask(ports.client, sent)[0][0] for ports in servers)
    assert actual == reference >= 400

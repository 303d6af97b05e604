"""Unusual paths, headers and bodies get etcd's responses.  tests/differential asks etcd itself."""

import json

import pytest

from rusd.api.gateway import ClientNameCheck
from rusd.api.gateway.clean_paths import CleanPaths
from rusd.rpc.net import HttpRequest, HttpResponse
from tests.api.gateway.json_client import first_response
from tests.support.access import enable, log_in
from tests.support.http import ask
from tests.support.inprocess import running


async def echo(request):
    return HttpResponse(200, (), request.target.encode())


@pytest.mark.parametrize(
    ("target", "status", "result"),
    [
        ("/", 200, "/"),
        ("/a/?//", 200, "/a/?//"),
        ("/%68e%2D%5f%7E%2F%20?%68", 200, "/he-_~%2F%20?%68"),
        ("//a/./b/../c?d=%", 307, "/a/c?d=%"),
        ("/a//b/", 307, "/a/b/"),
        ("/..", 307, "/"),
        ("/v3?a", 307, "/v3/?a"),
        ("//\\host", 307, "/%5Chost"),
        ("/%4z", 400, None),
        ("health", 400, None),
    ],
)
async def test_a_path_is_cleaned(target, status, result):
    response = await CleanPaths(echo, ["/v3"])(HttpRequest("POST", target, (), b"", "client"))
    assert response.status == status
    if status == 307:
        assert (list(response.headers), response.body) == ([(b"Location", result.encode())], b"")
    elif status == 200:
        assert response.body.decode() == result


@pytest.mark.parametrize(
    ("method", "body"),
    [("GET", b'<a href="/&lt;&gt;&amp;&#34;&#39;">Temporary Redirect</a>.\n\n'), ("HEAD", b"")],
)
async def test_a_redirect_for_a_browser_has_an_escaped_link(method, body):
    response = await CleanPaths(echo)(HttpRequest(method, "//<>&\"'", (), b"", "client"))
    assert (response.headers[1], response.body) == ((b"Content-Type", b"text/html; charset=utf-8"), body)


@pytest.mark.parametrize(
    ("name", "path", "is_enabled", "status"),
    [
        ("root", "/v3/kv/put", True, 400),
        ("root", "/%763beta/kv/put", True, 400),
        ("root", "/v3/kv/put", False, 200),
        ("root", "/health", True, 200),
        ("", "/v3/kv/put", True, 200),
    ],
)
async def test_the_gateway_refuses_a_certificate_that_names_a_user(name, path, is_enabled, status):
    request = HttpRequest("POST", path, (), b"", "client", identity=name)
    assert (await ClientNameCheck(echo, lambda: is_enabled)(request)).status == status


def error(code, message):
    return {"code": code, "message": message}


NO_KEY = error(3, "etcdserver: key is not provided")
EOF = error(3, "unexpected EOF")


@pytest.mark.parametrize("over_websocket", [False, True])
async def test_a_malformed_call_is_refused(over_websocket):
    bad_binary = "invalid binary header Grpc-Metadata-A-Bin: illegal base64 data at input byte 0"
    cases = [
        ("/v3/nosuch", b"{}", "A: b", 404, error(5, "Not Found")),
        ("/v3beta/kv%2Fput", b"", "Grpc-Timeout:", 400, NO_KEY),
        ("/v3/kv/put", b"{}{", "Grpc-Timeout: 0S", 400, NO_KEY),
        ("/v3/kv/put", b"{}", "Grpc-Metadata-A-Bin: YQ\r\nGrpc-Metadata-B-Bin: é", 400, NO_KEY),
        ("/v3/kv/put", b"{", "A: b", 400, EOF),
        ("/v3/kv/put", b"{}", "Grpc-Timeout: 1", 400, error(3, "invalid grpc-timeout: 1")),
        ("/v3/kv/put", b"{}", "Grpc-Metadata-A-Bin: !", 400, error(3, bad_binary)),
        ("/v3/watch", b"{", "A: b", 400, {"error": EOF}),
        ("/v3/election/observe", b"{", "A: b", 400, {"error": EOF} if over_websocket else EOF),
    ]  # fmt: skip
    async with running() as etcd:
        for path, body, header, status, expected in cases:
            head, response = await first_response(
                etcd.environment,
                etcd.server.client_urls[0],
                path,
                body,
                header,
                over_websocket=over_websocket,
            )
            assert (int(head.split()[1]), response) == (101 if over_websocket else status, expected)


async def test_the_status_and_headers_fit_the_response():
    async with running() as etcd:

        async def post(path, body=b"", *headers, method="POST"):
            response = await ask(etcd.environment, etcd.server.client_urls[0], path, method, body, headers)
            shown = ("content-type", "grpc-metadata-content-type", "www-authenticate")
            return response.status, [response.headers.get(name) for name in shown], response.body

        failed, succeeded = ["application/json", None, None], ["application/json", "application/grpc", None]
        not_allowed = '{"code":12,"message":"Method Not Allowed"}'
        assert await post("/v3/kv/put", method="GET") == (501, failed, not_allowed)
        assert await post("/v3/lease/keepalive") == (200, [None] * 3, "")
        assert await post("/v3/maintenance/defragment") == (200, succeeded, "{}")
        *head, lines = await post("/v3/lease/keepalive", b'{"ID":1}{"ID":2}x{"ID":3}')
        assert head == [200, succeeded]
        assert [json.loads(line)["result"]["ID"] for line in lines.splitlines()] == ["1", "2"]
        await enable(etcd)
        invalid = "etcdserver: invalid auth token"
        *head, line = await post("/v3/maintenance/snapshot", b"", ("Authorization", "x"))
        assert head == [401, ["application/json", None, invalid]]
        assert line == f'{{"error":{{"code":16,"message":"{invalid}"}}}}\n'


@pytest.mark.parametrize(
    ("header", "over_websocket", "is_accepted"),
    [
        ("Authorization: Bearer {}", False, True),
        (
            "Grpc-Metadata-Token: {}\r\nGrpc-Metadata-Token: x\r\nGrpc-Metadata-A: " + "x" * 50_000,
            False,
            True,
        ),
        ("Token: {}", False, False),
        ("Cookie: token={}", False, False),
        ("Authorization: {}", True, True),
        ("Sec-WebSocket-Protocol: Bearer, {}", True, True),
        ("Cookie: token={}", True, True),
        ('Cookie: a=b; token="{}"; c=d', True, True),
        ("Cookie: other_token={}", True, False),
    ],
    ids=lambda value: str(value)[:30],
)
async def test_where_a_client_may_put_its_token(header, over_websocket, is_accepted):
    async with running() as etcd:
        await enable(etcd)
        ((_, token),) = (await log_in(etcd, "root", "r"))["metadata"]
        call = etcd.server.client_urls[0], "/v3/auth/user/list", b"{}", header.format(token.decode())
        head, response = await first_response(etcd.environment, *call, over_websocket=over_websocket)
    no_user = error(3, "etcdserver: user name is empty")
    assert response.get("users", response) == (["root"] if is_accepted else no_user)
    assert ("sec-websocket-protocol: bearer" in head.lower()) == header.startswith("Sec-")

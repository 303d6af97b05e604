"""``--host-whitelist`` and ``--cors``: which requests from web pages are served."""

import pytest

from rusd.api.gateway.browsers import BrowserChecks, host_name
from rusd.base.logs import make_logger
from rusd.rpc.net import HttpRequest, HttpResponse
from rusd.testing import ListSink, ManualClock
from tests.support.http import Answer, ask
from tests.support.inprocess import Etcd, running

PAGE = "http://page.example:80"
CORS = {
    "access-control-allow-methods": "POST, GET, OPTIONS, PUT, DELETE",
    "access-control-allow-headers": "accept, content-type, authorization",
}


async def request(
    etcd: Etcd, method: str = "GET", *, host: str = "test", origin: str | None = None, url: str = ""
) -> Answer:
    headers = [] if origin is None else [("Origin", origin)]
    url = url or etcd.server.client_urls[0]
    return await ask(etcd.environment, url, "/version", method, headers=headers, host=host)


def cors_headers(answer: Answer) -> dict[str, str]:
    return {name: value for name, value in answer.headers.items() if name.startswith("access-control-")}


@pytest.mark.parametrize("method", ["GET", "OPTIONS", "POST"])
async def test_a_host_that_is_not_in_the_whitelist_is_misdirected(method: str) -> None:
    async with running(host_whitelist=("good.example", "::1")) as etcd:
        for host in ("evil.example", "evil.example:2379", "GOOD.example", ""):
            response = await request(etcd, method, host=host)
            assert response.status == 421
            name = host.partition(":")[0]
            assert f'--host-whitelist="{name}"' in response.body
            assert cors_headers(response) == {}
            message = "rejecting HTTP request to prevent DNS rebinding attacks"
            assert etcd.sink.events(message)[-1]["host"] == name
        for host in ("good.example", "good.example:1", "[::1]:2379"):
            assert (await request(etcd, method, host=host)).status != 421


async def test_grpc_and_the_peer_port_accept_any_host() -> None:
    async with running(host_whitelist=("good.example",)) as etcd:
        assert await etcd.put(b"k")
        response = await request(etcd, host="evil.example", url=etcd.server.peer_urls[0])
        assert response.status == 200


async def test_with_tls_any_host_is_served() -> None:
    async def handler(_: HttpRequest) -> HttpResponse:
        return HttpResponse(200)

    log = make_logger(ListSink(), ManualClock())
    checks = BrowserChecks(handler, hosts=["good.example"], origins=[], log=log)
    for secure, status in ((False, 421), (True, 200)):
        request = HttpRequest("GET", "/", [(b"host", b"evil.example")], b"", "", secure=secure)
        response = await checks(request)
        assert isinstance(response, HttpResponse)
        assert response.status == status


async def test_only_listed_origins_may_read_responses() -> None:
    async with running(cors=(PAGE, "https://other.example:8443")) as etcd:
        for method in ("GET", "OPTIONS"):
            response = await request(etcd, method, origin=PAGE)
            assert response.status == 200
            assert cors_headers(response) == {**CORS, "access-control-allow-origin": PAGE}
            for origin in ("http://evil.example:80", "http://page.example", None):
                response = await request(etcd, method, origin=origin)
                assert response.status == 200
                assert cors_headers(response) == {}


@pytest.mark.parametrize(
    ("origin", "status"),
    [
        (PAGE, 200),
        ("http://page.example", 200),
        (None, 200),
        ("http://etcd:2379", 200),
        ("https://page.example", 403),
        ("http://evil.example", 403),
        ("null", 403),
    ],
)
async def test_only_listed_origins_may_open_a_websocket(origin: str | None, status: int) -> None:
    async def handler(_: HttpRequest) -> HttpResponse:
        return HttpResponse(200)

    log = make_logger(ListSink(), ManualClock())
    headers = [(b"host", b"etcd:2379"), (b"connection", b"Upgrade"), (b"upgrade", b"websocket")]
    if origin is not None:
        headers.append((b"origin", origin.encode()))
    request = HttpRequest("GET", "/v3/watch", headers, b"", "")
    for origins, expected in (([PAGE], status), (["*"], 200)):
        response = await BrowserChecks(handler, hosts=[], origins=origins, log=log)(request)
        assert isinstance(response, HttpResponse)
        assert response.status == expected


@pytest.mark.parametrize("origins", [("*",), ("*", PAGE), ()])
async def test_a_star_allows_any_origin(origins: tuple[str, ...]) -> None:
    async with running(cors=origins) as etcd:
        response = await request(etcd, origin="http://evil.example:80")
        assert cors_headers(response) == {**CORS, "access-control-allow-origin": "*"}


@pytest.mark.parametrize(
    ("authority", "host"),
    [
        ("name", "name"),
        ("name:1", "name"),
        ("name:", "name"),
        ("[::1]:1", "::1"),
        ("[::1]", "[::1]"),
        ("::1", "::1"),
        ("a:1:2", "a:1:2"),
        ("", ""),
    ],
)
def test_the_host_is_split_from_the_port_as_in_go(authority: str, host: str) -> None:
    assert host_name(authority) == host

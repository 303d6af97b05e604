"""The HTTP requests that a joining member makes before it has a cluster."""

import json
from collections.abc import Awaitable, Callable
from typing import Any

import attrs
import pytest
import trio

from rusd.environment import real_environment
from rusd.member.peers import PeerError, fetch_members, fetch_version
from rusd.member.peers.http import fetch_downgrade_enabled, fetch_removed
from rusd.rpc.net import HttpRequest, HttpResponse
from rusd.store.state.members import Member
from rusd.testing import make_environment
from tests.support.channels import channel_pair

# The response of etcd 3.5.1, byte for byte.
MEMBERS = (
    b'[{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"name":"default",'
    b'"clientURLs":["http://localhost:2379"]},'
    b'{"id":3,"peerURLs":["http://localhost:2390","http://localhost:2391"],"isLearner":true}]\n'
)


def answering(
    body: bytes, *, status: int = 200, cluster: bytes = b"cdf818194e3a8c32"
) -> Callable[[HttpRequest], Awaitable[HttpResponse]]:
    async def answer(request: HttpRequest) -> HttpResponse:
        assert request.method == "GET"
        assert request.header(b"host")
        headers = [(b"Content-Type", b"application/json")]
        if request.target == "/members":
            headers.append((b"X-Etcd-Cluster-ID", cluster))
        return HttpResponse(status, headers, body)

    return answer


async def test_the_member_list_comes_from_the_first_peer_that_responds(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1, http=answering(MEMBERS))
        number, members = await fetch_members(a.environment, ["http://127.0.0.1:1", a.url])
        assert number == 0xCDF818194E3A8C32
        assert members == [
            Member(
                10276657743932975437, ("http://localhost:2380",), "default", ("http://localhost:2379",), False
            ),
            Member(3, ("http://localhost:2390", "http://localhost:2391"), is_learner=True),
        ]


async def test_the_version_includes_the_server_and_cluster_versions(kit: Any, autojump_clock: Any) -> None:
    body = b'{"etcdserver":"3.5.1","etcdcluster":"not_decided"}'
    async with kit.running(buffer_bytes=16) as cluster:  # the request takes several writes
        a = await cluster.start(1, http=answering(body))
        assert await fetch_version(a.environment, a.url) == ("3.5.1", "not_decided")


@pytest.mark.parametrize(
    ("handler", "reason"),
    [
        (answering(b"Not Found", status=404), "unexpected http status 404"),
        (answering(b"[]"), "failed to get raft cluster member"),
        (answering(b"nonsense"), "is not JSON"),
        (answering(b"{}"), "failed to get raft cluster member"),
        (answering(b'["x"]'), "malformed member"),
        (answering(b'[{"peerURLs":[]}]'), "malformed member"),
        (answering(b'[{"id":true,"peerURLs":[]}]'), "malformed member"),
        (answering(b'[{"id":-1,"peerURLs":[]}]'), "malformed member"),
        (answering(b'[{"id":18446744073709551616,"peerURLs":[]}]'), "malformed member"),
        (answering(b'[{"id":1,"peerURLs":[7]}]'), "malformed member"),
        (answering(b'[{"id":1,"peerURLs":[],"clientURLs":7}]'), "malformed member"),
        (answering(b'[{"id":1,"peerURLs":[],"name":{}}]'.replace(b"{}", b'{"a":1}')), "malformed member"),
        (answering(b"[" * 1_000_000), "is not JSON"),
        (answering(MEMBERS, cluster=b"none"), "no cluster id"),
        (answering(MEMBERS, cluster=b"-1"), "no cluster id"),
        (answering(MEMBERS, cluster=b"1" * 17), "no cluster id"),
        (answering(b" " * 5_000_000), "exceeds"),
    ],
)
async def test_an_invalid_response_is_an_error_that_says_why(
    kit: Any, autojump_clock: Any, handler: Any, reason: str
) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1, http=handler)
        with pytest.raises(PeerError, match="could not retrieve cluster information") as caught:
            await fetch_members(a.environment, [a.url])
        assert reason in str(caught.value)
        assert a.url in str(caught.value)


async def test_fields_that_go_omits_or_writes_as_null_are_empty(kit: Any, autojump_clock: Any) -> None:
    body = b'[{"id":1,"peerURLs":null,"clientURLs":null},{"id":2,"peerURLs":["http://\\ud800:1"]}]'
    async with kit.running() as cluster:
        a = await cluster.start(1, http=answering(body))
        _, members = await fetch_members(a.environment, [a.url])
        assert members == [Member(1, ()), Member(2, ("http://?:1",))]


@pytest.mark.parametrize(
    "body",
    [b"[]", b"{}", b'{"etcdserver":"3.6.0"}', json.dumps({"etcdserver": 3, "etcdcluster": "x"}).encode()],
)
async def test_an_invalid_version_response_is_an_error(kit: Any, autojump_clock: Any, body: bytes) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1, http=answering(body))
        with pytest.raises(PeerError, match="no version"):
            await fetch_version(a.environment, a.url)


@pytest.mark.parametrize(
    ("fetch", "path", "valid", "invalid"),
    [
        (fetch_removed, "/members/removed", {b"[]": [], b"[1,7]": [1, 7]}, [b"{}", b"7", b'[1,"7"]']),
        (fetch_downgrade_enabled, "/downgrade/enabled", {b"true": True, b"false": False}, [b"", b"1"]),
    ],
)
async def test_a_value_is_returned_only_if_it_is_valid(kit, autojump_clock, fetch, path, valid, invalid):
    bodies = iter([*valid, *invalid])

    async def answer(request):
        return HttpResponse(200 if request.target == path else 404, [], next(bodies))

    async with kit.running() as cluster:
        a = await cluster.start(1, http=answer)
        assert [await fetch(a.environment, a.url) for _ in valid] == list(valid.values())
        for _ in invalid:
            with pytest.raises(PeerError, match="the response is"):
                await fetch(a.environment, a.url)


async def test_a_request_to_a_silent_peer_times_out(kit: Any, autojump_clock: Any) -> None:
    async def hang(_: HttpRequest) -> HttpResponse:
        await trio.sleep_forever()
        raise AssertionError

    async with kit.running() as cluster:
        a = await cluster.start(1, http=hang)
        b = await cluster.start(2, http=answering(MEMBERS))
        began = trio.current_time()
        number, _ = await fetch_members(b.environment, [a.url, b.url])
        assert number
        assert trio.current_time() - began == pytest.approx(10)


async def test_a_disconnect_in_the_middle_of_the_response_is_an_error(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1)
        listener = await a.environment.transport.listen("127.0.0.1", 0)

        async def answer() -> None:
            channel = await listener.accept()
            channel.try_send(b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n[")
            channel.close()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer)
            with pytest.raises(PeerError):
                await fetch_members(a.environment, [f"http://127.0.0.1:{listener.address[1]}"])
        listener.close()


@pytest.mark.parametrize("host", ["a..b", ".", "a" * 70, "\u0130" * 40])
async def test_an_invalid_host_name_counts_as_not_found(host: str) -> None:
    with pytest.raises(PeerError, match="bad host name"):
        await fetch_version(real_environment(), f"http://{host}:1")


@pytest.mark.parametrize(
    "url", ["ftp://h:1", "unixs://", "unix://", "http://h", "https://h:99999", "h:1", ""]
)
async def test_unreachable_urls_are_named_in_the_error(kit: Any, url: str) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1)
        with pytest.raises(PeerError, match="peer URL"):
            await fetch_version(a.environment, url)


async def test_a_connection_that_is_made_as_the_request_is_cancelled_is_closed() -> None:
    here, there = channel_pair()

    class Cancelling:
        async def connect(self, host: str, port: int):
            scope.cancel()
            return here

    with trio.CancelScope() as scope:
        await fetch_version(attrs.evolve(make_environment(), transport=Cancelling()), "http://peer:1")

    assert there.try_receive(100) == b""

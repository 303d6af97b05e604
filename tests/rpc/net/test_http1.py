import random
from collections.abc import AsyncGenerator
from typing import Any

import pytest
import trio
import trio.testing

from rusd.rpc.net import ConnectionLimits, HttpRequest, HttpResponse
from rusd.rpc.net.slots import Slots
from rusd.testing.clock import ManualClock


class Site:
    """An HTTP handler that keeps its requests.  The path decides how it answers."""

    def __init__(self) -> None:
        self.requests: list[HttpRequest] = []
        self.parts_closed = trio.Event()

    async def __call__(self, request: HttpRequest) -> HttpResponse:
        self.requests.append(request)
        if request.target == "/crash":
            raise RuntimeError("broken")
        if request.target == "/parts":
            return HttpResponse(200, [(b"content-type", b"text/plain")], self.parts())
        if request.target == "/lines":
            return HttpResponse(200, (), self.lines(), whole_lines=True)
        if request.target == "/endless":
            return HttpResponse(200, (), self.endless())
        if request.target == "/odd":
            return HttpResponse(499, [(b"x", b"a\r\nb: c")])
        if request.target == "/half":
            return HttpResponse(200, (), self.half())
        return HttpResponse(200, [(b"x-kind", b"echo")], request.body or b"nothing")

    async def parts(self) -> AsyncGenerator[bytes]:
        for part in (b"one ", b"two ", b"three"):
            yield part

    async def lines(self) -> AsyncGenerator[bytes]:
        for part in (b"a", b"b\n", b"c\n", *[bytes(1 << 18)] * 16):
            yield part

    async def half(self) -> AsyncGenerator[bytes]:
        yield b"half"
        raise RuntimeError("broken")

    async def endless(self) -> AsyncGenerator[bytes]:
        try:
            yield b"first"
            await trio.sleep_forever()
        finally:
            self.parts_closed.set()


@pytest.fixture
def site() -> Site:
    return Site()


@pytest.fixture
async def running(serve: Any, site: Site, network: Any) -> Any:
    limits = ConnectionLimits(max_body_bytes=1000)
    async with serve(None, site, transport=network, limits=limits, clock=ManualClock()) as running:
        yield running


async def exchange(running: Any, data: bytes) -> bytes:
    """Send ``data``, and return the response once all tasks wait."""
    channel = await running.connect()
    response = await on(channel, data)
    channel.close()
    return response


async def on(channel: Any, data: bytes) -> bytes:
    while data:
        await channel.wait_writable()
        data = data[channel.try_send(data) :]
    await trio.testing.wait_all_tasks_blocked()
    return channel.try_receive(1 << 20) or b""


def get(path: bytes, *more: bytes, method: bytes = b"GET", body: bytes = b"") -> bytes:
    lines = [method + b" " + path + b" HTTP/1.1", b"host: x", *more]
    if body:
        lines.append(b"content-length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


async def test_a_request_reaches_the_handler_whole(running: Any, site: Site) -> None:
    response = await exchange(
        running, get(b"/v3/kv/range?x=1", b"X-Name: v", method=b"POST", body=b"payload")
    )
    (request,) = site.requests
    assert (request.method, request.target, request.body) == ("POST", "/v3/kv/range?x=1", b"payload")
    assert request.header(b"x-name") == b"v"
    assert request.peer.startswith("127.0.0.1:")
    head, _, body = response.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200")
    assert b"content-length: 7" in head.lower()
    assert b"x-kind: echo" in head.lower()
    assert body == b"payload"


async def test_a_connection_is_kept_for_further_requests(running: Any, site: Site) -> None:
    channel = await running.connect()
    for _ in range(3):
        assert (await on(channel, get(b"/"))).endswith(b"nothing")
    assert (await on(channel, get(b"/a") + get(b"/b"))).count(b"nothing") == 2, "pipelined"
    assert len(site.requests) == 5
    channel.close()


@pytest.mark.parametrize(("buffered_bytes", "is_whole"), [(8 << 20, True), (3 << 20, False)])
async def test_a_line_is_one_chunk_unless_memory_is_low(
    serve: Any, site: Site, network: Any, buffered_bytes: int, is_whole: bool
) -> None:
    limits = ConnectionLimits(buffered_bytes=buffered_bytes)
    async with serve(None, site, transport=network, limits=limits, clock=ManualClock()) as running:
        channel = await running.connect()
        response = await on(channel, get(b"/lines"))
        while more := await on(channel, b""):
            response += more
        channel.close()
    assert b"\r\n\r\n3\r\nab\n\r\n2\r\nc\n\r\n" in response
    assert response.count(0) == 4 << 20
    assert (b"\r\n400000\r\n" in response) is is_whole


async def test_head_gets_the_length_and_no_body(running: Any) -> None:
    response = await exchange(running, get(b"/", method=b"HEAD"))
    assert b"content-length: 7" in response.lower()
    assert response.endswith(b"\r\n\r\n")


async def test_a_client_that_waits_for_100_continue_gets_it(running: Any) -> None:
    channel = await running.connect()
    response = await on(channel, get(b"/", b"expect: 100-continue", b"content-length: 2", method=b"POST"))
    assert response.startswith(b"HTTP/1.1 100")
    assert (await on(channel, b"hi")).endswith(b"hi")
    channel.close()


async def test_a_body_over_the_limit_is_413(running: Any, site: Site) -> None:
    response = await exchange(running, get(b"/", method=b"POST", body=bytes(1001)))
    assert response.startswith(b"HTTP/1.1 413")
    assert b"connection: close" in response.lower()
    assert not site.requests


async def test_bytes_that_are_not_http_are_400(running: Any, site: Site) -> None:
    response = await exchange(running, b"\0\1\2 what?\r\n\r\n")
    assert response.startswith(b"HTTP/1.1 400")
    assert not site.requests


async def test_connect_is_refused_before_a_handler_can_make_a_tunnel_of_it(running: Any, site: Site) -> None:
    response = await exchange(running, get(b"x:1", method=b"CONNECT"))
    assert response.startswith(b"HTTP/1.1 405")
    assert site.requests == []


async def test_a_crashing_handler_is_500_and_logged(running: Any) -> None:
    channel = await running.connect()
    assert (await on(channel, get(b"/crash"))).startswith(b"HTTP/1.1 500")
    assert (await on(channel, get(b"/"))).startswith(b"HTTP/1.1 200")
    (line,) = running.sink.lines
    assert (line["msg"], line["path"]) == ("http handler failed", "/crash")
    channel.close()


async def test_a_response_body_may_be_streamed(running: Any) -> None:
    channel = await running.connect()
    response = await on(channel, get(b"/parts"))
    assert b"transfer-encoding: chunked" in response.lower()
    assert response.endswith(b"4\r\none \r\n4\r\ntwo \r\n5\r\nthree\r\n0\r\n\r\n")
    assert (await on(channel, get(b"/"))).endswith(b"nothing")
    channel.close()


async def test_a_disconnect_cancels_the_streamed_body(running: Any, site: Site) -> None:
    channel = await running.connect()
    assert (await on(channel, get(b"/endless"))).endswith(b"5\r\nfirst\r\n")
    channel.close()
    await site.parts_closed.wait()
    await trio.testing.wait_all_tasks_blocked()
    assert running.server.connections == 0


async def test_a_connection_with_half_a_request_is_eventually_closed(running: Any) -> None:
    channel = await running.connect()
    await on(channel, get(b"/")[:-1])
    running.environment.clock.advance(300)
    await trio.testing.wait_all_tasks_blocked()
    assert channel.try_receive(10) == b""
    assert running.server.connections == 0


async def test_a_large_response_waits_for_its_reader(serve: Any, network: Any) -> None:
    body = random.Random(0).randbytes(1_000_000)

    async def large(_: HttpRequest) -> HttpResponse:
        return HttpResponse(200, (), body)

    async with serve(None, large, transport=network, clock=ManualClock()) as running:
        channel = await running.connect()
        received = await on(channel, get(b"/"))
        assert len(received) < len(body), "the connection must be too small for the response"
        while piece := await on(channel, b""):
            received += piece
            await trio.testing.wait_all_tasks_blocked()
            running.environment.clock.advance(ConnectionLimits().stall_timeout * 0.9)
        assert received.partition(b"\r\n\r\n")[2] == body
        channel.close()


async def test_head_does_not_generate_a_streamed_body(running: Any) -> None:
    channel = await running.connect()
    response = await on(channel, get(b"/parts", method=b"HEAD"))
    assert response.startswith(b"HTTP/1.1 200")
    assert b"one" not in response
    assert (await on(channel, get(b"/"))).endswith(b"nothing")
    channel.close()


async def test_a_body_that_fails_halfway_aborts_the_connection(running: Any) -> None:
    channel = await running.connect()
    assert (await on(channel, get(b"/half"))).endswith(b"4\r\nhalf\r\n")
    assert channel.try_receive(10) == b"", "and not as if it were complete"
    assert running.sink.messages() == ["http handler failed"]
    channel.close()


async def test_pipelined_requests_count_towards_the_memory_budget(
    serve: Any, site: Site, network: Any
) -> None:
    limits = ConnectionLimits(buffered_bytes=1_000_000)
    async with serve(None, site, transport=network, limits=limits) as running:
        greedy, modest = await running.connect(), await running.connect()
        for channel in (greedy, modest):
            assert (await on(channel, get(b"/endless"))).endswith(b"first\r\n")
        await on(modest, get(b"/", method=b"POST", body=bytes(400_000)))
        assert running.sink.messages() == []
        with pytest.raises(OSError, match=r"closed|pipe|reset"):
            await on(greedy, get(b"/", method=b"POST", body=bytes(1_500_000)))
        await trio.testing.wait_all_tasks_blocked()
        assert running.sink.messages() == ["closing a connection"]
        assert running.server.connections == 1
        modest.close()


async def test_a_head_may_arrive_byte_by_byte_after_an_empty_line(running: Any) -> None:
    channel = await running.connect()
    responses = [await on(channel, bytes([octet])) for octet in b"\r\n" + get(b"/")]
    assert not any(responses[:-1])
    assert responses[-1].startswith(b"HTTP/1.1 200")
    channel.close()


@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize(
    ("sent", "seen", "is_kept"),
    [
        (get(b"/\xc3\xa4", body=b"x" * 1000), ("/%C3%A4", b"x" * 1000), True),
        (get(b"/", b"connection: x, Close", method=b"PUT", body=b"ab"), ("/", b"ab"), False),
        (get(b"/", b"connection: Close", body=b"ab"), ("/", b"ab"), False),
        (get(b"/", b"transfer-encoding: chunked") + b"1\r\na\r\n1\r\nb\r\n0\r\n\r\n", ("/", b"ab"), True),
        (get(b"/", *[b"content-length: %d" % n for n in (1, 2)]) + b"ab", None, False),
        (get(b"/", b"content-length: -1"), None, False),
        (b"GET / HTTP/1.1\r\n\r\n", None, False),
        (b"GET /parts HTTP/1.0\r\n\r\n", ("/parts", b""), False),
    ],
    ids=["full", "close in a list", "close", "chunked", "two lengths", "negative", "no host", "HTTP 1.0"],
)
async def test_a_request_ends_where_its_headers_say(running, site, sent, seen, is_kept, is_split) -> None:
    channel = await running.connect()
    at = len(sent) - 1 if is_split and seen else 0
    response = await on(channel, sent[:at]) + await on(channel, sent[at:] + get(b"/next"))

    expected = ([seen] if seen else []) + ([("/next", b"")] if is_kept else [])
    assert [(request.target, request.body) for request in site.requests] == expected
    assert response.startswith(b"HTTP/1.1 200 OK\r\n" if seen else b"HTTP/1.1 400 Bad Request\r\n")
    assert (b"Connection: close" in response, b"chunked" in response) == (not is_kept, False)
    assert channel.try_receive(100) == (None if is_kept else b"")


@pytest.mark.parametrize("is_real", [False, True])
async def test_a_handler_can_tell_that_its_client_has_left(serve, site, network, is_real) -> None:
    async with serve(None, site, transport=None if is_real else network) as running:
        channel = await running.connect()
        channel.try_send(get(b"/endless"))
        await channel.wait_readable()
        await trio.testing.wait_all_tasks_blocked()  # the body may start later than the head
        assert not site.requests[0].is_abandoned()
        channel.close()
        await site.parts_closed.wait()
        assert site.requests[0].is_abandoned()


async def test_a_client_keeps_its_slot_while_it_sends_requests(serve, site, network) -> None:
    slots = Slots(10, closes_idle=True, grace_seconds=0, spares_active=True)
    async with serve(None, site, transport=network, slots=slots) as running:
        channel = await running.connect()
        await on(channel, get(b"/"))
        for _ in range(2):
            assert await on(channel, get(b"/"))
            slots.make_room(running.environment.clock.monotonic())
            assert channel.try_receive(1) is None
        slots.make_room(running.environment.clock.monotonic())
        assert channel.try_receive(1) == b""


async def test_a_header_cannot_add_lines_and_any_status_has_a_reason(running: Any) -> None:
    assert (await exchange(running, get(b"/odd"))).startswith(
        b"HTTP/1.1 499 status code 499\r\nx: a  b: c\r\n"
    )


async def test_draining_closes_a_connection_after_its_current_request(running: Any, nursery: Any) -> None:
    channel = await running.connect()
    await on(channel, get(b"/", body=b"ab")[:-1])
    nursery.start_soon(running.server.drain, running.environment.clock.monotonic() + 5)
    await trio.testing.wait_all_tasks_blocked()
    assert (await on(channel, b"b")).endswith(b"Connection: close\r\n\r\nab")
    assert running.server.connections == 0


async def test_an_absolute_url_sets_the_host(running: Any, site: Site) -> None:
    await exchange(running, get(b"http://user@other:1/a?b"))
    assert (site.requests[0].target, site.requests[0].header(b"host")) == ("/a?b", b"other:1")


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (get(b"/", b"a: " + b"x" * 2_000_000), b"431"),
        (get(b"/", *[b"a:"] * 10_001), b"431"),
        (get(b"/", b"upgrade: " + b"x" * 9000), b"431"),
        (get(b"/" * 70_000), b"414"),
        (get(b"/", method=b"POST", body=bytes(2_000_000)), b"413"),
    ],
    ids=["long header", "many headers", "long framing", "long URL", "long body"],
)
async def test_a_client_that_sends_too_much_can_read_why(running: Any, sent: bytes, status: bytes) -> None:
    assert (await exchange(running, sent)).split()[1] == status


@pytest.mark.parametrize(
    "sent",
    [
        get(b"/", b"a:" + b" " * 1_000_000 + b"\0"),
        get(b"/", b"host:" + b" " * 1_000_000 + b"\x0b"),
        get(b"/", b"transfer-encoding: chunked") + b"0\r\na:" + b" " * 60_000 + b"\0\r\n\r\n",
        get(b"/", b"a : b"),
        get(b"/", b"a"),
        get(b"/", b"a: b\rc"),
        b"GET / HTTP/1.1\r\n host: x\r\n\r\n",
    ],
    ids=["spaces", "spaces for h11", "spaces in a trailer", "name", "no colon", "return", "folded first"],
)
async def test_malformed_headers_are_refused_without_a_long_search(running: Any, sent: bytes) -> None:
    assert (await exchange(running, sent)).split()[1] in (b"400", b"431")


async def test_headers_are_unfolded_and_stripped(running: Any, site: Site) -> None:
    await exchange(running, get(b"/", b"A:\t one", b"  two ", b"B:"))
    assert site.requests[0].headers == [(b"host", b"x"), (b"a", b"one two"), (b"b", b"")]


async def test_a_body_counts_as_long_as_its_response_lasts(serve: Any, site: Site, network: Any) -> None:
    async with serve(None, site, transport=network) as running:
        channel = await running.connect()
        data = b"POST /endless HTTP/1.1\r\nHost: h\r\nContent-Length: 100000\r\n\r\n" + bytes(100_000)
        while data := data[channel.try_send(data) :]:
            await channel.wait_writable()
        await channel.wait_readable()
        assert running.server.budget.total > 100_000
        channel.close()

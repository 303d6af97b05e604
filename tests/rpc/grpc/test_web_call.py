"""Requests that are not gRPC, on a connection for gRPC."""

from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing

from rusd.base.logs import make_logger
from rusd.rpc.grpc import StatusError
from rusd.rpc.grpc.web_call import WebCall
from rusd.rpc.net import HttpResponse, web
from rusd.testing import ListSink, TrioClock

PLAIN = (b"content-type", b"te")


def started(pair: Any) -> WebCall:
    (call,) = pair.started
    assert isinstance(call, WebCall)
    return call


async def test_a_request_is_charged_more_than_a_stream_while_its_handler_runs(
    make_pair: Callable[..., Any],
) -> None:
    pair, clock, weights = make_pair(web_bytes=100), TrioClock(), []

    async def handler(_request: object) -> HttpResponse:
        weights.append(pair.server.held.weigh())
        return HttpResponse(200)

    pair.request(drop=PLAIN, path=b"/v3/lock/lock")
    await web.answer(started(pair), handler, clock, make_logger(ListSink(), clock))
    assert weights[0] > 0
    assert pair.server.held.weigh() == 0


def test_a_body_is_collected_even_if_it_looks_like_a_grpc_message(make_pair: Callable[..., Any]) -> None:
    pair = make_pair(web_bytes=100)
    stream_id = pair.request(b"\0\0\0\0\1x", end=False, drop=PLAIN, path=b"/v3/kv/put")
    assert not pair.started
    pair.send(stream_id, b"rest", end=True)

    assert bytes(started(pair).body) == b"\0\0\0\0\1xrest"


def test_a_body_that_is_too_large_is_not_kept(make_pair: Callable[..., Any]) -> None:
    pair = make_pair(web_bytes=100)
    stream_id = pair.request(b"x" * 101, end=False, drop=PLAIN)
    call = started(pair)
    for _ in range(10):
        pair.send(stream_id, b"x" * 1000)

    assert call.too_large
    assert len(call.body) == 101
    call.begin([(b":status", b"413")])
    call.end()
    pair.exchange()
    assert pair.streams[stream_id].fields[b":status"] == b"413"


def test_a_response_without_content_has_its_headers(make_pair: Callable[..., Any]) -> None:
    pair = make_pair(web_bytes=100)
    stream_id = pair.request(drop=PLAIN, method=b"HEAD")
    call = started(pair)
    call.begin([(b":status", b"204")])
    call.end()
    pair.exchange()

    assert pair.streams[stream_id].fields == {b":status": b"204"}
    assert pair.streams[stream_id].ended


@pytest.mark.parametrize("is_streamed", [False, True])
async def test_a_response_counts_until_its_client_has_read_it(make_pair, nursery, is_streamed) -> None:
    pair, clock, body = make_pair(web_bytes=100), TrioClock(), bytes(1_000_000)

    async def handler(_request):
        streamed = HttpResponse(200, (), parts(*[body[:50_000]] * 20), held_bytes=len(body))
        return streamed if is_streamed else HttpResponse(200, (), body)

    stream = pair.streams[pair.request(b"body", drop=PLAIN)]
    nursery.start_soon(web.answer, started(pair), handler, clock, make_logger(ListSink(), clock))
    await trio.testing.wait_all_tasks_blocked()
    assert len(body) < pair.server.held.weigh() < 1.5 * len(body)
    while not stream.ended:
        await trio.testing.wait_all_tasks_blocked()
        pair.exchange()
    assert pair.server.held.weigh() == 0


def test_a_client_that_resets_the_request_cancels_it(make_pair: Callable[..., Any]) -> None:
    pair = make_pair(web_bytes=100)
    stream_id = pair.request(drop=PLAIN)
    pair.client.sender.reset_stream(stream_id, 8)
    pair.exchange()

    assert started(pair).cancelled
    started(pair).end()  # harmless


def test_web_requests_are_refused_where_only_grpc_is_served(make_pair: Callable[..., Any]) -> None:
    pair = make_pair()
    stream_id = pair.request(drop=PLAIN)

    assert pair.streams[stream_id].fields[b":status"] == b"415"


def test_a_lost_connection_drops_a_waiting_request_at_once_and_its_streams_gradually(make_pair) -> None:
    later = []
    pair = make_pair(web_bytes=100, gradually=lambda calls, action: later.append((calls, action)))
    for _ in range(40):
        pair.request(path=b"/test.Test/Stream", end=False)
    pair.request(drop=PLAIN, path=b"/v3/lock/lock")
    pair.server.lost()
    assert [call.cancelled for call in pair.started] == [False] * 40 + [True]
    ((calls, action),) = later
    for call in calls:
        action(call)
    assert pair.server.open_calls == 0


def test_the_body_of_a_stream_is_passed_on_as_it_arrives(make_pair) -> None:
    pair = make_pair(web_bytes=100, open_body_paths=frozenset({"/v3/watch"}))
    stream_id = pair.request(b"one", drop=PLAIN, path=b"/v3/%77atch?q", end=False)
    call = started(pair)
    assert (call.take(2), call.take(10), call.ended) == (b"on", b"e", False)
    pair.send(stream_id, b"two", end=True)
    assert (call.take(10), call.ended, pair.server.held.weigh()) == (b"two", True, 0)


async def parts(*listed):
    for part in listed:
        yield part


@pytest.mark.parametrize("method", [b"POST", b"HEAD"])
@pytest.mark.parametrize(
    ("sent", "make_body", "status", "length", "data"),
    [
        (b"hi", lambda: bytes(range(251)) * 600, b"201", b"150600", bytes(range(251)) * 600),
        (b"x" * 100, lambda: parts(b"a\nb\nc", b"\n"), b"201", None, b"a\nb\nc\n"),
        (b"x" * 101, lambda: b"", b"413", b"22", b"request body too large"),
        (b"hi", lambda: 1 / 0, b"500", b"22", b"Internal Server Error\n"),
    ],
    ids=["large", "lines", "too large", "crash"],
)
async def test_a_handler_gets_the_request_and_the_client_its_response(
    make_pair, nursery, method, sent, make_body, status, length, data
) -> None:
    pair, clock, seen = make_pair(web_bytes=100), TrioClock(), []

    async def handler(request):
        seen.append((request.method, request.target, request.headers, request.body, request.receive_body))
        assert (request.peer, request.secure, request.identity) == ("10.0.0.1:4711", True, "alice")
        return HttpResponse(201, [(b"X-A", b"b"), (b"Connection", b"close")], make_body(), whole_lines=True)

    stream = pair.streams[pair.request(sent, drop=PLAIN, method=method, path=b"/a?b", token=b"t")]
    nursery.start_soon(web.answer, started(pair), handler, clock, make_logger(ListSink(), clock))
    for _ in range(4):
        await trio.testing.wait_all_tasks_blocked()
        pair.exchange()

    headers = [(b"token", b"t"), (b"host", b"localhost")]
    assert seen == ([] if status == b"413" else [(method.decode(), "/a?b", headers, sent, None)])
    fields = stream.fields
    assert (fields[b":status"], fields.get(b"content-length"), pair.server.open_calls) == (status, length, 0)
    assert (fields.get(b"x-a") == b"b", fields[b"date"][-3:]) == (status == b"201", b"GMT")
    assert stream.data == (b"" if method == b"HEAD" else data)
    assert stream.ended or method == b"HEAD"  # our client expects content whenever there is a length
    assert all(b"\n" not in frame[:-1] for frame in stream.frames) or length


async def test_a_streamed_body_is_read_while_the_response_is_sent(make_pair, nursery) -> None:
    pair, clock = make_pair(web_bytes=100, open_body_paths=frozenset({"/v3/watch"})), TrioClock()

    async def echo(request):
        while data := await request.receive_body():
            yield data
        raise ConnectionAbortedError

    async def handler(request):
        return HttpResponse(200, (), echo(request))

    async def answer():
        with pytest.raises(StatusError, match="incomplete"):
            await web.answer(started(pair), handler, clock, make_logger(ListSink(), clock))
        done.set()

    stream_id, done = pair.request(drop=PLAIN, path=b"/v3/watch", end=False), trio.Event()
    nursery.start_soon(answer)
    for number in range(1, 11):  # more than a window
        await trio.testing.wait_all_tasks_blocked()
        assert not done.is_set()
        pair.send(stream_id, bytes([number]) * 20_000, end=number == 10)
    await trio.testing.wait_all_tasks_blocked()
    pair.exchange()
    assert done.is_set()
    assert pair.streams[stream_id].data == b"".join(bytes([number]) * 20_000 for number in range(1, 11))

"""Requests that are not gRPC, on a connection for gRPC."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rusd.base.logs import make_logger
from rusd.rpc.grpc.web_call import WebCall
from rusd.rpc.net import HttpResponse, web
from rusd.testing import ListSink, TrioClock

PLAIN = (b"content-type", b"te")


def started(pair: Any) -> WebCall:
    (call,) = pair.started
    assert isinstance(call, WebCall)
    return call


def test_a_request_without_a_body_is_answered(make_pair: Callable[..., Any]) -> None:
    pair = make_pair(web_bytes=100)
    stream_id = pair.request(drop=PLAIN, method=b"GET", path=b"/health")
    call = started(pair)
    call.begin([(b":status", b"200"), (b"content-length", b"2")])
    call.send_part(b"ok")
    call.end()
    pair.exchange()

    stream = pair.streams[stream_id]
    assert (call.path, stream.fields[b":status"], stream.data, stream.ended) == (
        "/health",
        b"200",
        b"ok",
        True,
    )
    assert pair.server.open_calls == 0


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


def test_memory_held_for_a_response_counts_until_the_call_ends(make_pair: Callable[..., Any]) -> None:
    pair = make_pair(web_bytes=100)
    pair.request(b"body", drop=PLAIN)
    call = started(pair)
    before = pair.server.held.weigh()
    call.hold(1_000_000)
    assert pair.server.held.weigh() == before + 1_000_000
    call.begin([(b":status", b"200")])
    call.end()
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

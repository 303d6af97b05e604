"""Streams that are answered without a task until a request has to wait."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from rusd.rpc.grpc import Call, Code, Method, Registry, Shortcut, StatusError
from rusd.rpc.http2 import ErrorCode, Settings

PATH = b"/test.Test/Short"

Message = Callable[..., bytes]


def accepts(call: Call) -> bool:
    if call.header(b"token") == b"bad":
        raise StatusError(Code.UNAUTHENTICATED, "bad token")
    return call.header(b"token") != b"slow"


def echo(_call: Call, request: StringValue) -> bytes | None:
    if request.value == "refuse":
        raise StatusError(Code.PERMISSION_DENIED, "refused")
    if request.value == "crash":
        raise KeyError(request.value)
    return None if request.value == "slow" else request.SerializeToString()


@pytest.fixture(autouse=True)
def method(registry: Registry) -> Method:
    handler = registry.methods[b"/test.Test/Stream"].handler
    registry.stream(PATH.decode(), StringValue, handler, open_ended=True, shortcut=Shortcut(accepts, echo))
    return registry.methods[PATH]


def test_a_whole_stream_is_served_and_counted_without_a_task(
    pair: Any, method: Method, message: Message
) -> None:
    stream = pair.request(message("a"), path=PATH, end=False)
    assert pair.streams[stream].values == ["a"]
    pair.send(stream, message("b"))
    pair.send(stream, b"", end=True)
    assert (pair.streams[stream].values, pair.streams[stream].status) == (["a", "b"], (0, ""))
    assert not pair.started
    counts = method.counts
    assert (counts.received, counts.received_bytes, counts.sent, counts.ended[Code.OK]) == (2, 6, 2, 1)


@pytest.mark.parametrize("words", [[], ["a"]])
def test_a_stream_may_end_with_its_first_frames(pair: Any, message: Message, words: list[str]) -> None:
    stream = pair.request(message(*words) if words else None, path=PATH)
    assert (pair.streams[stream].values, pair.streams[stream].status) == (words, (0, ""))


def test_the_handler_gets_the_first_request_that_has_to_wait_and_all_later_ones(
    pair: Any, message: Message
) -> None:
    stream = pair.request(message("a"), path=PATH, end=False)
    pair.send(stream, message("slow"))
    pair.send(stream, message("b"), end=True)
    assert pair.streams[stream].values == ["a"]
    assert not pair.streams[stream].ended
    [call] = pair.started
    assert [call.take().value, call.take().value] == ["slow", "b"]


def test_the_handler_gets_frames_that_are_not_one_valid_message(pair: Any, message: Message) -> None:
    pair.request(message("a") + message("b"), path=PATH)
    pair.send(pair.request(message("c")[:6], path=PATH, end=False), message("c")[6:])
    pair.request(message(b"\x0a\xff"), path=PATH)
    two, divided, broken = pair.started
    assert [two.take().value, two.take().value, divided.take().value] == ["a", "b", "c"]
    with pytest.raises(StatusError, match="failed to unmarshal"):
        broken.take()


def test_the_handler_starts_at_once_for_a_call_that_is_not_accepted(pair: Any, message: Message) -> None:
    pair.request(message("a"), path=PATH, token=b"slow")
    [call] = pair.started
    assert call.take().value == "a"


@pytest.mark.parametrize(
    ("token", "word", "code"),
    [
        (b"bad", "a", Code.UNAUTHENTICATED),
        (b"", "refuse", Code.PERMISSION_DENIED),
        (b"", "crash", Code.UNKNOWN),
    ],
)
def test_an_error_ends_the_stream(pair: Any, message: Message, token: bytes, word: str, code: Code) -> None:
    stream = pair.request(message(word), path=PATH, token=token, end=False)
    assert pair.streams[stream].status[0] == code
    assert len(pair.crashes) == (code is Code.UNKNOWN)
    assert not pair.started


def test_responses_do_not_pile_up_for_a_client_that_does_not_read(make_pair: Any, message: Message) -> None:
    pair = make_pair(client_settings=Settings(initial_window_size=0))
    stream = pair.request(path=PATH, end=False)
    for _ in range(20):
        pair.send(stream, message("x" * 10_000))
    assert len(pair.started) == 1
    assert pair.server.sender.queued_bytes < pair.server.sender.low_water_mark + 11_000


def test_a_stream_without_a_task_can_send_more_than_its_window(pair: Any, message: Message) -> None:
    stream = pair.request(path=PATH, end=False)
    count = 2 * pair.client.sender.peer_settings.initial_window_size // 10_000
    for _ in range(count):
        pair.send(stream, message("x" * 10_000))
    assert len(pair.streams[stream].values) == count
    assert not pair.started


def test_a_deadline_and_a_stopping_server_end_a_stream_without_a_task(pair: Any, message: Message) -> None:
    late = pair.request(message("a"), path=PATH, grpc_timeout=b"1S", end=False)
    endless = pair.request(message("a"), path=PATH, end=False)
    pair.pass_time(2)
    pair.server.drain()
    pair.exchange()
    assert pair.streams[late].status[0] == Code.DEADLINE_EXCEEDED
    assert pair.streams[endless].status[0] == Code.UNAVAILABLE


@pytest.mark.full
@pytest.mark.parametrize("half_close", [True, False])
def test_resetting_each_stream_after_its_response_is_not_a_flood(
    pair: Any, message: Message, half_close: bool
) -> None:
    for _ in range(2500):  # more than all limits, and the clock stands still
        stream = pair.request(message("a"), path=PATH, end=False)
        pair.client.ping(b"estimate")  # as grpc-go does after each response
        if half_close:
            pair.client.sender.send_data(stream, b"", end_stream=True)
        pair.client.sender.reset_stream(stream, ErrorCode.CANCEL)
    pair.exchange()
    assert not pair.goaways
    assert pair.server.open_calls == 0


def test_only_a_wrapper_that_replaces_the_handler_removes_the_shortcut(
    registry: Registry, method: Method
) -> None:
    registry.wrap_handlers(lambda each: each.handler)
    registry.wrap_handlers(lambda each: partial(each.handler), keep_shortcuts=True)
    assert method.shortcut is not None
    registry.wrap_handlers(lambda each: partial(each.handler))
    assert method.shortcut is None

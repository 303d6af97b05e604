"""The server's engine against a client's HTTP/2 connection: calls, errors, ends.

The expected texts were taken from grpc-go 1.82.1, the release etcd 3.6.14 is
built with.
"""

import gzip
import struct
from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from rusd.rpc.grpc import Call, Code, EndOfRequests, LongAnswer, PendingAnswer, Registry, StatusError
from rusd.rpc.grpc.bounds import BOUNDS
from rusd.rpc.http2 import ErrorCode, Settings
from tests.rpc.grpc.conftest import REQUEST

OK = (0, "")


def test_a_unary_call_gets_headers_a_message_and_trailers(pair: Any, message: Any) -> None:
    stream = pair.streams[pair.request(message("hi"))]
    assert stream.headers == [
        [(b":status", b"200"), (b"content-type", b"application/grpc")],
        [(b"grpc-status", b"0"), (b"grpc-message", b"")],
    ]
    assert stream.values == ["hi"]
    assert stream.ended
    assert pair.server.open_calls == 0
    assert len(pair.server.http2.sender.streams) == 0


def test_a_request_may_arrive_byte_by_byte(pair: Any, message: Any) -> None:
    stream_id = pair.request(end=False)
    for byte in message("slowly"):
        pair.send(stream_id, bytes((byte,)))
    assert pair.streams[stream_id].values == ["slowly"]


def test_a_unary_call_is_answered_before_the_client_half_closes(pair: Any, message: Any) -> None:
    stream_id = pair.request(message("hi"), end=False)
    assert pair.streams[stream_id].status == OK
    assert pair.streams[stream_id].reset is None
    pair.send(stream_id, b"", end=True)
    assert len(pair.server.http2.sender.streams) == 0


def test_only_the_first_of_two_messages_in_a_unary_call_is_served(pair: Any, message: Any) -> None:
    stream = pair.streams[pair.request(message("one") + message("two"))]
    assert stream.values == ["one"]
    assert stream.status == OK


def test_the_content_subtype_is_echoed(pair: Any, message: Any) -> None:
    for sent, answered in [
        (b"application/grpc+proto", b"application/grpc+proto"),
        (b"application/grpc;x", b"application/grpc+x"),
        (b"application/grpc+", b"application/grpc"),
    ]:
        stream = pair.streams[pair.request(message("hi"), content_type=sent)]
        assert stream.fields[b"content-type"] == answered
        assert stream.status == OK


# -- refusals ---------------------------------------------------------------------------------


def test_a_wrong_content_type_is_http_415(pair: Any, message: Any) -> None:
    stream = pair.streams[pair.request(message("hi"), content_type=b"text/plain")]
    assert stream.fields[b":status"] == b"415"
    assert stream.status == (3, 'invalid gRPC request content-type "text/plain"')
    assert len(stream.headers) == 1


def test_no_content_type_is_http_415(pair: Any, message: Any) -> None:
    stream = pair.streams[pair.request(message("hi"), drop=[b"content-type"])]
    assert stream.status == (3, 'invalid gRPC request content-type ""')


def test_a_wrong_method_is_http_405(pair: Any) -> None:
    stream = pair.streams[pair.request(method=b"GET")]
    assert stream.fields[b":status"] == b"405"
    assert stream.status == (13, 'Received a HEADERS frame with :method "GET" which should be POST')


@pytest.mark.parametrize(
    ("path", "text"),
    [
        (b"/test.Test/Nope", "unknown method Nope for service test.Test"),
        (b"/a.b/c", "unknown service a.b"),
        (b"/a/b/c", "unknown service a/b"),
        (b"/test.Test", 'malformed method name: "/test.Test"'),
        (b"test.Test/Echo", 'malformed method name: "test.Test/Echo"'),
    ],
)
def test_unknown_paths_are_unimplemented(pair: Any, message: Any, path: bytes, text: str) -> None:
    stream = pair.streams[pair.request(message("hi"), path=path)]
    assert stream.fields[b":status"] == b"200"
    assert stream.status == (12, text)


def test_malformed_headers_are_http_400(pair: Any, message: Any) -> None:
    bad_timeout = pair.streams[pair.request(message("hi"), grpc_timeout=b"later")]
    assert bad_timeout.fields[b":status"] == b"400"
    assert bad_timeout.status == (
        13,
        'malformed grpc-timeout: transport: timeout unit is not recognized: "later"',
    )
    bad_binary = pair.streams[pair.request(message("hi"), x_bin=b"a!k")]
    assert bad_binary.fields[b":status"] == b"400"
    assert bad_binary.status[1].endswith("illegal base64 data at input byte 1")


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b"", (2, "EOF")),
        (b"\0\0", (2, "EOF")),
        (b"\0\0\0\0\4abc", (2, "unexpected EOF")),
        (
            b"\0\0\0\0\2\x0a\xff",
            (13, "grpc: error unmarshalling request: proto: cannot parse invalid wire-format data"),
        ),
        (b"\1\0\0\0\0", (13, "grpc: compressed flag set with identity or empty encoding")),
        (b"\2\0\0\0\0", (13, "grpc: received unexpected payload format 2")),
        (struct.pack(">BI", 0, 2097153), (8, "grpc: received message larger than max (2097153 vs. 2097152)")),
    ],
)
def test_an_invalid_request_gets_grpc_gos_status(pair: Any, body: bytes, status: tuple[int, str]) -> None:
    stream = pair.streams[pair.request(body)]
    assert stream.status == status
    assert len(stream.headers) == 1, "trailers only"


def test_a_call_without_any_content_is_answered(pair: Any) -> None:
    assert pair.streams[pair.request()].status == (2, "EOF")


def test_a_message_that_is_too_large_is_stopped_at_once(pair: Any) -> None:
    stream_id = pair.request(struct.pack(">BI", 0, 1 << 30), end=False)
    assert pair.streams[stream_id].status[0] == 8
    assert pair.streams[stream_id].reset == ErrorCode.NO_ERROR


@pytest.mark.parametrize("flag", [0, 1])
def test_a_gzip_request_gets_a_gzip_response(pair: Any, message: Any, flag: int) -> None:
    plain = StringValue(value="squeezed").SerializeToString()
    body = message(gzip.compress(plain) if flag else plain, flag)
    stream = pair.streams[pair.request(body, grpc_encoding=b"gzip")]
    assert stream.fields[b"grpc-encoding"] == b"gzip"
    assert stream.data[0] == 1
    assert gzip.decompress(stream.payloads[0]) == plain
    assert stream.status == OK


def test_a_large_response_is_not_compressed(pair: Any, message: Any) -> None:
    stream = pair.streams[pair.request(message("x" * 100_000), grpc_encoding=b"gzip")]
    assert stream.data[0] == 0
    assert stream.values == ["x" * 100_000]


def test_accepting_gzip_does_not_enable_compression(pair: Any, message: Any) -> None:
    stream = pair.streams[pair.request(message("hi"), grpc_accept_encoding=b"gzip")]
    assert b"grpc-encoding" not in stream.fields
    assert stream.values == ["hi"]


def test_other_encodings_are_unimplemented_and_the_supported_ones_are_named(pair: Any, message: Any) -> None:
    stream = pair.streams[pair.request(message("hi"), grpc_encoding=b"snappy")]
    assert stream.status == (12, 'grpc: Decompressor is not installed for grpc-encoding "snappy"')
    assert stream.fields[b"grpc-accept-encoding"] == b"identity,gzip"


def test_a_call_that_wants_a_leader_fails_without_one(pair: Any, message: Any) -> None:
    assert pair.streams[pair.request(message("hi"), hasleader=b"true")].status == OK
    pair.has_leader = False
    assert pair.streams[pair.request(message("hi"), hasleader=b"true")].status == (
        14,
        "etcdserver: no leader",
    )
    assert pair.streams[pair.request(message("hi"), hasleader=b"True")].status == OK
    assert pair.streams[pair.request(message("hi"))].status == OK


# -- handlers -----------------------------------------------------------------------------------


def test_a_handler_sees_the_call_and_its_client(pair: Any, registry: Registry, message: Any) -> None:
    calls: list[Call] = []

    def handler(call: Call, _: Any) -> bytes:
        calls.append(call)
        return b""

    registry.inline("/test.Test/Look", StringValue, handler)
    pair.request(message("hi"), path=b"/test.Test/Look", token=b"t", x_bin=b"AAE", grpc_timeout=b"2S")
    (call,) = calls
    assert (call.path, call.peer, call.deadline) == ("/test.Test/Look", "10.0.0.1:4711", 102.0)
    assert call.metadata.get("token") == b"t"
    assert call.metadata.get("x-bin") == b"\0\1"
    assert call.metadata.get(":authority") == b"localhost"
    assert call.identity == "alice"  # the common name of the client's certificate
    assert not call.cancelled


def test_a_status_error_becomes_trailers_with_its_metadata(
    pair: Any, registry: Registry, message: Any
) -> None:
    def handler(*_: Any) -> bytes:
        raise StatusError(Code.NOT_FOUND, "schlüssel fehlt: 100%", [("why", b"because"), ("x-bin", b"\xff")])

    registry.inline("/test.Test/Fail", StringValue, handler)
    stream = pair.streams[pair.request(message("hi"), path=b"/test.Test/Fail")]
    assert stream.headers == [
        [
            (b":status", b"200"),
            (b"content-type", b"application/grpc"),
            (b"grpc-status", b"5"),
            (b"grpc-message", b"schl%C3%BCssel fehlt: 100%25"),
            (b"why", b"because"),
            (b"x-bin", b"/w"),
        ]
    ]


def test_a_handler_crash_gives_unknown_and_the_connection_survives(
    pair: Any, registry: Registry, message: Any
) -> None:
    registry.inline("/test.Test/Crash", StringValue, lambda *_: {}["missing"])  # type: ignore[misc]
    stream = pair.streams[pair.request(message("hi"), path=b"/test.Test/Crash")]
    assert stream.status[0] == Code.UNKNOWN
    assert isinstance(pair.crashes[0], KeyError)
    assert pair.streams[pair.request(message("on"))].values == ["on"]


@pytest.mark.parametrize("answer", [None, "text", bytearray(b"x")])
def test_a_response_of_the_wrong_type_counts_as_a_handler_crash(
    pair: Any, registry: Registry, message: Any, answer: Any
) -> None:
    registry.inline("/test.Test/Wrong", StringValue, lambda *_: answer)
    assert pair.streams[pair.request(message("hi"), path=b"/test.Test/Wrong")].status[0] == Code.UNKNOWN
    assert isinstance(pair.crashes[0], TypeError)


@pytest.fixture
def pendings(registry: Registry) -> list[PendingAnswer]:
    """The pending answers of ``/test.Test/Later``."""
    made: list[PendingAnswer] = []

    def handler(*_: Any) -> PendingAnswer:
        made.append(PendingAnswer())
        return made[-1]

    registry.inline("/test.Test/Later", StringValue, handler)
    return made


def test_a_pending_response_is_sent_when_it_settles(
    pair: Any, pendings: list[PendingAnswer], message: Any
) -> None:
    stream_id = pair.request(message("hi"), path=b"/test.Test/Later")
    assert pair.streams[stream_id].headers == []
    pendings[0].settle(StringValue(value="late").SerializeToString())
    assert pair.marks == 1, "the network layer must be notified"
    pair.exchange()
    assert pair.streams[stream_id].values == ["late"]


def test_a_pending_response_settles_only_once(pair: Any, pendings: list[PendingAnswer], message: Any) -> None:
    stream_id = pair.request(message("hi"), path=b"/test.Test/Later")
    pendings[0].fail(StatusError(Code.UNAVAILABLE, "etcdserver: no leader"))
    pendings[0].settle(b"")
    pendings[0].fail(StatusError(Code.INTERNAL))
    pair.exchange()
    assert pair.streams[stream_id].status == (14, "etcdserver: no leader")


def test_a_response_that_is_not_bytes_fails_only_its_call(
    pair: Any, pendings: list[PendingAnswer], message: Any
) -> None:
    stream_id = pair.request(message("hi"), path=b"/test.Test/Later")
    pendings[0].settle(5)  # type: ignore[arg-type]
    pair.exchange()
    assert pair.streams[stream_id].status[0] == Code.UNKNOWN
    assert len(pair.crashes) == 1


def test_an_already_settled_response_is_sent_immediately(pair: Any, registry: Registry, message: Any) -> None:
    def handler(*_: Any) -> PendingAnswer:
        pending = PendingAnswer()
        pending.settle(b"")
        return pending

    registry.inline("/test.Test/Now", StringValue, handler)
    assert pair.streams[pair.request(message("hi"), path=b"/test.Test/Now")].payloads == [b""]
    assert pair.marks == 0


def test_a_deadline_fails_a_pending_call_and_drops_its_response(
    pair: Any, pendings: list[PendingAnswer], message: Any
) -> None:
    stream_id = pair.request(message("hi"), path=b"/test.Test/Later", grpc_timeout=b"3S")
    pair.pass_time(2.9)
    assert not pair.streams[stream_id].ended
    pair.pass_time(0.1)
    assert pair.streams[stream_id].status == (4, "context deadline exceeded")
    assert pendings[0].on_settled is None
    pendings[0].settle(b"")
    pair.exchange()
    assert pair.streams[stream_id].payloads == []
    assert len(pair.deadlines) == 0


def test_a_call_that_ends_in_time_leaves_no_deadline(
    pair: Any, pendings: list[PendingAnswer], message: Any
) -> None:
    pair.request(message("hi"), grpc_timeout=b"3S")
    assert len(pair.deadlines) == 0
    pair.request(message("hi"), path=b"/test.Test/Later", grpc_timeout=b"3S")
    assert len(pair.deadlines) == 1
    pendings[0].settle(b"")
    assert len(pair.deadlines) == 0


def test_a_deadline_also_ends_a_call_whose_request_never_arrives(pair: Any) -> None:
    stream_id = pair.request(end=False, grpc_timeout=b"1S")
    pair.pass_time(1)
    assert pair.streams[stream_id].status[0] == 4


@pytest.fixture
def long_call(make_pair: Callable[..., Any], registry: Registry, message: Any) -> Any:
    """Return a call whose long response has started, and its pair.  The client reads nothing."""

    async def never(_: object) -> None:
        raise AssertionError("this host starts nothing")

    registry.inline("/test.Test/Long", StringValue, lambda *_: LongAnswer(never))
    pair = make_pair(client_settings=Settings(initial_window_size=10))
    pair.acknowledging = False
    pair.request(message("hi"), path=b"/test.Test/Long", grpc_timeout=b"3S")
    call, _ = pair.long[0]
    call.begin_answer(100)
    call.send_part(bytes(50))
    pair.exchange()
    return pair, call


def test_a_deadline_inside_a_message_resets_the_stream(long_call: Any) -> None:
    """Trailers there would be an "unexpected EOF", and not a deadline, to Go's client."""
    pair, call = long_call
    pair.pass_time(3)
    assert call.cancelled
    stream = pair.streams[call.stream_id]
    assert (stream.reset, stream.ended) == (ErrorCode.CANCEL, False)
    assert pair.server.sender.queued_bytes == 0


def test_an_error_inside_a_message_resets_the_stream(long_call: Any) -> None:
    pair, call = long_call
    pair.server.fail(call, StatusError(Code.UNAVAILABLE, "too late to say so"))
    pair.exchange()
    stream = pair.streams[call.stream_id]
    assert (stream.reset, stream.ended) == (ErrorCode.INTERNAL_ERROR, False)


def test_a_deadline_does_not_wait_behind_unread_messages(make_pair: Callable[..., Any]) -> None:
    pair = make_pair(client_settings=Settings(initial_window_size=20))
    pair.acknowledging = False
    streams = [pair.request(path=b"/test.Test/Stream", end=False, grpc_timeout=b"3S") for _ in range(2)]
    read, unread = pair.started
    read.send(b"short")
    unread.send(bytes(50))
    pair.exchange()
    pair.pass_time(3)
    assert pair.streams[streams[0]].status == (4, "context deadline exceeded")
    assert pair.streams[streams[1]].reset == ErrorCode.CANCEL


def test_a_deadline_of_zero_expires_immediately(pair: Any, message: Any) -> None:
    stream = pair.streams[pair.request(message("hi"), grpc_timeout=b"0S")]
    assert stream.status == (4, "context deadline exceeded")


def test_a_reset_drops_the_pending_response(pair: Any, pendings: list[PendingAnswer], message: Any) -> None:
    stream_id = pair.request(message("hi"), path=b"/test.Test/Later")
    pair.client.sender.reset_stream(stream_id, ErrorCode.CANCEL)
    pair.exchange()
    assert pendings[0].on_settled is None
    assert pair.server.open_calls == 0
    pendings[0].settle(b"")
    pair.exchange()
    assert pair.streams[stream_id].headers == []


def test_a_lost_connection_cancels_every_call(pair: Any, pendings: list[PendingAnswer], message: Any) -> None:
    pair.request(message("hi"), path=b"/test.Test/Later", grpc_timeout=b"9S")
    pair.request(message("hi"), path=b"/test.Test/Stream")
    heard: list[str] = []
    (stream,) = pair.started
    stream.on_cancelled = lambda: heard.append("cancelled")
    pair.server.lost()
    assert pendings[0].on_settled is None
    assert heard == ["cancelled"]
    assert stream.cancelled
    assert len(pair.deadlines) == 0


def test_a_task_gets_its_request_and_answers_later(pair: Any, message: Any) -> None:
    stream_id = pair.request(message("hi"), path=b"/test.Test/Task")
    (call,) = pair.started
    assert call.request == StringValue(value="hi")
    pair.server.answer(call, call.request.SerializeToString())
    pair.exchange()
    assert pair.streams[stream_id].values == ["hi"]


# -- streams --------------------------------------------------------------------------------------


def start_stream(pair: Any, path: bytes = b"/test.Test/Stream", **fields: Any) -> tuple[int, Any]:
    stream_id = pair.request(end=False, path=path, **fields)
    return stream_id, pair.started[-1]


def test_a_stream_carries_messages_both_ways(pair: Any, message: Any) -> None:
    stream_id, call = start_stream(pair)
    assert call.take() is None
    pair.send(stream_id, message("a") + message("b")[:4])
    assert call.take().value == "a"
    assert call.take() is None
    pair.send(stream_id, message("b")[4:], end=True)
    call.send(StringValue(value="x").SerializeToString())
    assert call.take().value == "b"
    with pytest.raises(EndOfRequests):
        call.take()
    call.send(StringValue(value="y").SerializeToString())
    pair.server.finish(call)
    pair.exchange()
    stream = pair.streams[stream_id]
    assert stream.values == ["x", "y"]
    assert stream.status == OK
    assert len(pair.server.http2.sender.streams) == 0


def test_a_stream_without_responses_ends_with_trailers_only(pair: Any) -> None:
    stream_id, call = start_stream(pair)
    pair.server.finish(call)
    pair.exchange()
    assert pair.streams[stream_id].headers == [
        [
            (b":status", b"200"),
            (b"content-type", b"application/grpc"),
            (b"grpc-status", b"0"),
            (b"grpc-message", b""),
        ]
    ]


def test_a_stream_that_fails_after_a_response_has_its_status_in_the_trailers(pair: Any) -> None:
    stream_id, call = start_stream(pair)
    call.send(b"")
    pair.server.fail(call, StatusError(Code.UNAVAILABLE, "etcdserver: no leader"))
    pair.exchange()
    assert [len(section) for section in pair.streams[stream_id].headers] == [2, 2]
    assert pair.streams[stream_id].status == (14, "etcdserver: no leader")


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"\0\0\0\0\4abc", "unexpected EOF"),
        (
            b"\0\0\0\0\2\x0a\xff",
            "grpc: failed to unmarshal the received message: proto: cannot parse invalid wire-format data",
        ),
    ],
)
def test_an_invalid_message_in_a_stream_is_internal(pair: Any, body: bytes, text: str) -> None:
    stream_id, call = start_stream(pair)
    pair.send(stream_id, body, end=True)
    with pytest.raises(StatusError) as caught:
        call.take()
    assert (caught.value.code, caught.value.message) == (Code.INTERNAL, text)


def test_a_client_that_may_send_one_message_must_send_exactly_one(pair: Any, message: Any) -> None:
    stream_id, call = start_stream(pair, b"/test.Test/Down")
    pair.send(stream_id, message("only"))
    assert call.take() is None, "there might be another"
    pair.send(stream_id, b"", end=True)
    assert call.take().value == "only"
    with pytest.raises(EndOfRequests):
        call.take()

    stream_id, call = start_stream(pair, b"/test.Test/Down")
    pair.send(stream_id, message("one") + message("two"), end=True)
    with pytest.raises(StatusError, match="received multiple request messages for non-client-streaming RPC"):
        call.take()

    stream_id, call = start_stream(pair, b"/test.Test/Down")
    pair.send(stream_id, b"", end=True)
    with pytest.raises(StatusError, match="received no request message from non-client-streaming RPC"):
        call.take()


def test_unread_requests_are_limited_by_the_window(make_pair: Callable[..., Any], message: Any) -> None:
    pair = make_pair()
    stream_id, call = start_stream(pair)
    one = message("x" * 1000)
    pair.send(stream_id, one * 200)
    assert pair.client.sender.queued(stream_id) > 0, "the client has to wait"
    received = 0
    while (request := call.take()) is not None:
        assert len(request.value) == 1000
        received += 1
        pair.exchange()
    assert received == 200
    assert pair.client.sender.queued(stream_id) == 0


@pytest.mark.parametrize("method", ["Task", "Later", "Stream", "Down"])
def test_calls_that_wait_block_no_other_call(
    pair: Any, message: Any, registry: Registry, method: str
) -> None:
    registry.inline("/test.Test/Later", StringValue, lambda *_: PendingAnswer())
    for _ in range(300):  # more than the connection's window
        pair.request(message("x" * 4000), path=f"/test.Test/{method}".encode(), end=method != "Stream")
    assert pair.streams[pair.request(message("other"))].values == ["other"]
    assert pair.server.held.weigh() > 300 * 4000


@pytest.mark.parametrize("backlog", [0, 65_530], ids=["at once", "behind a full window"])
def test_each_message_of_a_stream_has_its_own_frame(pair: Any, message: Any, backlog: int) -> None:
    stream_id, call = start_stream(pair)
    call.send(bytes(backlog))
    call.send_many([b"created", b"first", [b"se", b"cond"]])
    call.send(b"third")
    assert bool(pair.server.sender.queued(stream_id)) == bool(backlog)
    pair.exchange()
    assert pair.streams[stream_id].frames[-4:] == list(
        map(message, (b"created", b"first", b"second", b"third"))
    )


def test_a_message_larger_than_the_window_arrives(pair: Any, message: Any) -> None:
    stream_id, call = start_stream(pair)
    pair.send(stream_id, message("x" * 1_000_000))
    assert len(call.take().value) == 1_000_000


def test_a_slow_client_makes_its_stream_unwritable_until_it_reads(pair: Any) -> None:
    pair.acknowledging = False
    stream_id, call = start_stream(pair)
    rung: list[bool] = []
    call.on_writable(lambda: rung.append(call.writable))
    assert call.writable
    call.send(bytes(200_000))
    pair.exchange()
    assert not call.writable
    assert rung == []
    pair.acknowledging = True
    pair.client.acknowledge(stream_id, len(pair.streams[stream_id].data))
    pair.exchange()
    assert rung == [True]
    assert len(pair.streams[stream_id].data) == 200_005


def test_an_ended_stream_no_longer_blocks_its_handler(pair: Any) -> None:
    pair.acknowledging = False
    stream_id, call = start_stream(pair)
    rung: list[bool] = []
    call.on_writable(lambda: rung.append(call.writable))
    call.send(bytes(200_000))
    pair.exchange()
    pair.client.sender.reset_stream(stream_id, ErrorCode.CANCEL)
    pair.exchange()
    assert call.cancelled
    assert call.writable
    assert rung == [True]
    with pytest.raises(StatusError):
        call.take()


def test_a_deadline_ends_a_stream(pair: Any) -> None:
    stream_id, call = start_stream(pair, grpc_timeout=b"1S")
    heard: list[str] = []
    call.on_cancelled = lambda: heard.append("cancelled")
    call.send(b"")
    pair.pass_time(1)
    assert pair.streams[stream_id].status == (4, "context deadline exceeded")
    assert heard == ["cancelled"]
    pair.server.finish(call)
    pair.server.fail(call, StatusError(Code.INTERNAL))


# -- clients that send after the response
# -----------------------------------------------------------------------------


def test_a_client_may_finish_its_request_after_the_response(pair: Any, message: Any) -> None:
    stream_id = pair.request(path=b"/no.Such/Method", end=False)
    assert pair.streams[stream_id].status[0] == 12
    pair.send(stream_id, message("hi"))
    pair.send(stream_id, b"", end=True)
    assert pair.streams[stream_id].reset is None
    assert len(pair.server.http2.sender.streams) == 0


@pytest.mark.parametrize("ending", ["refused", "answered", "finished", "failed", "web"])
def test_a_client_that_never_stops_sending_is_reset(make_pair: Any, message: Any, ending: str) -> None:
    pair = make_pair(web_bytes=1)
    method = {"refused": b"No", "answered": b"Echo"}.get(ending, b"Stream")
    drop = [b"content-type"] if ending == "web" else []
    body = None if ending == "refused" else message("a")
    stream_id = pair.request(body, path=b"/test.Test/" + method, end=False, drop=drop)
    if ending == "finished":
        pair.server.finish(pair.started[0])
    elif ending == "failed":
        pair.server.fail(pair.started[0], StatusError(Code.ABORTED, ""))
    elif ending == "web":
        pair.started[0].begin([(b":status", b"413")])
        pair.started[0].end()
    for _ in range(4):
        pair.send(stream_id, bytes(BOUNDS.lingering_bytes // 4))
    assert pair.streams[stream_id].reset is None
    pair.send(stream_id, b"x")
    assert pair.streams[stream_id].reset == ErrorCode.NO_ERROR


def test_trailers_end_the_requests_of_any_open_stream(pair: Any) -> None:
    for stream_id in [pair.request(path=b"/test.Test/Stream", end=False) for _ in range(2)]:
        pair.client.sender.send_headers(stream_id, [(b"x", b"y")], end_stream=True)
    pair.exchange()
    assert [call.ended for call in pair.started] == [True, True]


def test_the_number_of_lingering_streams_is_limited(pair: Any) -> None:
    ids = [pair.request(path=b"/no.Such/Method", end=False) for _ in range(BOUNDS.lingering_streams + 3)]
    assert [i for i in ids if pair.streams[i].reset is not None] == ids[:3]


def test_responses_may_be_read_late(make_pair: Callable[..., Any], message: Any) -> None:
    pair = make_pair(client_settings=Settings(initial_window_size=1000))
    for _ in range(60):
        stream_id = pair.request(message("x" * 5000))
        assert pair.streams[stream_id].status == OK
    assert not pair.server.http2.closed


# -- draining ------------------------------------------------------------------------------------


def test_draining_warns_first_and_then_names_the_last_stream(
    pair: Any, pendings: list[PendingAnswer], message: Any
) -> None:
    stream_id = pair.request(message("hi"), path=b"/test.Test/Later")
    pair.server.drain()
    assert not pair.server.drained
    pair.exchange()
    assert pair.goaways == [(2**31 - 1, ErrorCode.NO_ERROR), (stream_id, ErrorCode.NO_ERROR)]
    assert not pair.server.drained, "a call is still open"
    pendings[0].settle(b"")
    pair.exchange()
    assert pair.streams[stream_id].status == OK
    assert not pair.server.drained, "the response may still be in flight"
    pair.exchange()
    assert pair.server.drained


def test_an_unexpected_ping_ack_does_not_start_a_shutdown(pair: Any, message: Any) -> None:
    pair.client.sender.out.append(b"\0\0\x08\6\1\0\0\0\0rusd-bye")
    assert (pair.streams[pair.request(message("hi"))].status, pair.goaways) == (OK, [])


def test_draining_ends_open_ended_calls(pair: Any, registry: Registry, message: Any) -> None:
    registry.stream("/test.Test/Watch", StringValue, lambda *_: None, open_ended=True)
    registry.task("/test.Test/Wait", StringValue, lambda *_: None, open_ended=True)
    before = [
        pair.request(path=b"/test.Test/Watch", end=False),
        pair.request(message("hi"), path=b"/test.Test/Wait"),
    ]
    other = pair.request(path=b"/test.Test/Stream", end=False)
    pair.server.drain()
    late = pair.client.open_stream([*REQUEST[:2], (b":path", b"/test.Test/Watch"), *REQUEST[3:]])
    pair.exchange()
    stopped = (14, "etcdserver: server stopped")
    assert [pair.streams[stream_id].status for stream_id in (*before, late)] == [stopped] * 3
    assert [call.cancelled for call in pair.started] == [True, True, False]
    assert not pair.streams[other].ended


def test_draining_does_not_wait_for_a_watch_that_is_not_read(
    make_pair: Callable[..., Any], registry: Registry
) -> None:
    registry.stream("/test.Test/Watch", StringValue, lambda *_: None, open_ended=True)
    pair = make_pair(client_settings=Settings(initial_window_size=20))
    pair.acknowledging = False
    stream_id = pair.request(path=b"/test.Test/Watch", end=False)
    pair.started[0].send(bytes(50))
    pair.exchange()
    pair.server.drain()
    pair.exchange()
    assert pair.streams[stream_id].reset == ErrorCode.REFUSED_STREAM, "UNAVAILABLE for gRPC's clients"
    assert pair.started[0].cancelled
    pair.exchange()
    assert pair.server.drained


def test_a_client_that_does_not_answer_the_ping_is_still_told_the_last_stream(pair: Any) -> None:
    pair.server.drain()
    pair.server.http2.sender.data_to_send()  # lost in transit
    pair.pass_time(4.9)
    assert not pair.server.drained
    pair.pass_time(0.2)
    assert pair.goaways == [(0, ErrorCode.NO_ERROR)]
    assert pair.server.drained


def test_a_status_over_the_clients_header_limit_becomes_a_reset(
    make_pair: Callable[..., Any], message: Any
) -> None:
    pair = make_pair(client_settings=Settings(max_header_list_size=250))
    long = pair.streams[pair.request(message("hi"), path=b"/" + b"Service" * 50 + b"/Method")]
    assert long.reset == ErrorCode.INTERNAL_ERROR
    assert pair.streams[pair.request(message("hi"))].status == OK


def test_a_connection_without_calls_is_drained_after_one_round_trip(pair: Any) -> None:
    pair.server.drain()
    pair.server.drain()
    pair.exchange()
    assert pair.server.drained


@pytest.mark.parametrize(("size", "callbacks"), [(100, 1), (100_000, 3)])
def test_a_read_callback_ends_after_decompressing_a_lot_of_data(
    pair: Any, message: Any, size: int, callbacks: int
) -> None:
    body = message(gzip.compress(StringValue(value="x" * size).SerializeToString()), 1)
    for stream_id in [pair.request(end=False, grpc_encoding=b"gzip") for _ in range(3)]:
        pair.client.sender.send_data(stream_id, body, end_stream=True)
    data = pair.client.sender.data_to_send()
    for _ in range(callbacks - 1):
        assert pair.server.receive(data)
        data = b""
    assert not pair.server.receive(data)
    assert pair.server.open_calls == 0


@pytest.mark.parametrize(
    ("path", "more", "code"),
    [
        (b"/\xff/Echo", [], Code.UNIMPLEMENTED),
        (b"/test.Test/\xff", [], Code.UNIMPLEMENTED),
        (b"/test.Test/Task", [(b"host", b"a"), (b"host", b"b")], Code.INTERNAL),
        (b"/test.Test/Task", [(b"grpc-timeout", b"0m")], Code.DEADLINE_EXCEEDED),
        (b"/test.Test/Task", [(b"grpc-timeout", b"x")], Code.INTERNAL),
    ],
)
def test_a_refused_request_starts_no_call(pair: Any, path: bytes, more: Any, code: Code) -> None:
    headers = [
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", path),
        (b"content-type", b"application/grpc"),
    ]
    stream_id = pair.client.open_stream(headers + more)
    pair.exchange()
    assert (pair.streams[stream_id].status[0], pair.server.open_calls) == (code, 0)
    if (b"host", b"b") in more:
        assert pair.streams[stream_id].status[1] == (
            "num values of :authority: 0, num values of host: 2, "
            "both must only have 1 value as per HTTP/2 spec"
        )

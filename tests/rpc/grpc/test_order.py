"""Unary requests wait for the second half of a read callback, but no later event overtakes them."""

import gzip

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from rusd.rpc.grpc import Code, StatusError
from rusd.rpc.http2 import ErrorCode
from tests.rpc.grpc.conftest import REQUEST, message


@pytest.fixture
def served(registry):
    """The requests that the method ``Note`` has received."""
    values = []

    def note(_call, request):
        values.append(request.value)
        if request.value == "refuse":
            raise StatusError(Code.NOT_FOUND, "refused")
        return b"x" * 40_000 * (request.value == "large")

    registry.inline("/test.Test/Note", StringValue, note)
    return values


def queue(pair, body, *more_headers, method=b"Note"):
    """Make a call that the server has yet to receive."""
    headers = [(name, b"/test.Test/" + method if name == b":path" else value) for name, value in REQUEST]
    stream_id = pair.client.open_stream([*headers, *more_headers], end_stream=False)
    pair.client.sender.send_data(stream_id, body, end_stream=True)
    return stream_id


def test_handlers_are_called_in_the_second_half(served, pair):
    calls = [queue(pair, message(value)) for value in "ab"]
    assert not pair.server.parse(pair.client.sender.data_to_send(), 256)
    assert not served
    pair.server.serve()
    pair.wrote()  # the caller of serve() flushes
    pair.exchange()
    assert served == ["a", "b"]
    assert [pair.streams[each].status for each in calls] == [(0, "")] * 2


def test_a_compressed_request_keeps_its_place(served, pair):
    queue(pair, message("a"))
    queue(pair, message(gzip.compress(message("b")[5:]), 1), (b"grpc-encoding", b"gzip"))
    queue(pair, message("c"))
    pair.exchange()
    assert served == ["a", "b", "c"]


def test_a_stream_starts_after_the_calls_before_it(pair):
    calls = [queue(pair, message("x"), method=method) for method in (b"Task", b"Stream", b"Task")]
    pair.exchange()
    assert [call.stream_id for call in pair.started] == calls


def test_a_web_request_starts_after_the_calls_before_it(make_pair):
    pair = make_pair(web_bytes=100)
    calls = [queue(pair, message("x"), method=b"Task"), pair.request(drop=[b"content-type"], method=b"GET")]
    assert [call.stream_id for call in pair.started] == calls


def test_a_response_allows_the_ping_that_follows_its_request(served, pair):
    for _ in range(5):
        queue(pair, message("a"))
        pair.client.ping(bytes(8))
    pair.exchange()
    assert len(served) == 5 and not pair.goaways


@pytest.mark.parametrize("value", ["small", "large", "refuse"])
def test_a_request_is_served_before_its_reset(served, pair, value):
    pair.client.sender.reset_stream(queue(pair, message(value)), ErrorCode.CANCEL)
    later = queue(pair, message("later"))
    pair.exchange()
    assert served == [value, "later"]
    assert pair.streams[later].status == (0, "")
    assert not pair.crashes and not pair.server.open_calls


def test_a_connection_that_is_lost_between_the_halves_serves_nothing(served, pair):
    queue(pair, message("a"), (b"grpc-timeout", b"1S"))
    pair.server.parse(pair.client.sender.data_to_send(), 256)
    pair.server.lost()
    pair.server.serve()
    assert not served and not pair.deadlines

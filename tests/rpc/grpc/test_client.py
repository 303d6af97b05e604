"""The client's side of a connection against a server that breaks the protocol, without a network."""

import contextlib

import pytest

from rusd.rpc.grpc import Code, Deadlines, StatusError
from rusd.rpc.grpc.client import ClientConnection
from rusd.rpc.http2 import Connection, Role, Settings


class Server:
    """The other end: a bare HTTP/2 connection."""

    def __init__(self) -> None:
        self.http2 = Connection(Role.SERVER, self)
        self.http2.initiate()

    def on_headers(self, stream_id: int, headers: list[tuple[bytes, bytes]], end_stream: bool) -> None: ...
    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None: ...
    def on_window(self, stream_id: int) -> None: ...
    def on_ping_ack(self, payload: bytes) -> None: ...
    def on_goaway(self, last_stream_id: int, error_code: int, debug: bytes) -> None: ...
    def on_closed(self, error_code: int, reason: str) -> None: ...
    def on_reset(self, stream_id: int, error_code: int) -> None: ...


class IdleHost:
    """A host whose clock stands still."""

    def monotonic(self) -> float:
        return 0.0

    def wrote(self) -> None: ...


def exchange(client: ClientConnection, server: Server) -> None:
    """Pass bytes in both directions until neither side has more."""
    while (up := client.http2.sender.data_to_send()) + (down := server.http2.sender.data_to_send()):
        assert not server.http2.receive(up)
        assert not client.http2.receive(down)


GRPC = {":status": "200", "content-type": "application/grpc"}
OK = {"grpc-status": "0"}
HI = b"\0\0\0\0\2hi"
# The gRPC code for each HTTP status, and for each error code of RST_STREAM.
HTTP_CODES = {400: 13, 401: 16, 403: 7, 404: 12, 429: 14, 500: 2, 502: 14, 503: 14, 504: 14, 599: 2}
RESET_CODES = {0: 13, 2: 13, 3: 8, 7: 14, 8: 1, 11: 8, 12: 7, 99: 13}


@pytest.mark.parametrize(
    ("frames", "messages", "code", "text"),
    [
        ([{":status": "103"}, GRPC, HI, HI, OK], [b"hi", b"hi"], Code.OK, ""),
        ([GRPC, HI, {"grpc-status": "5", "grpc-message": "a%20b"}], [b"hi"], Code.NOT_FOUND, "a b"),
        *(([GRPC | {"grpc-status": status}], [], Code.UNKNOWN, "") for status in ("", "17", "-1")),
        ([GRPC, HI], [b"hi"], Code.INTERNAL, "server closed the stream without sending trailers"),
        ([GRPC, b"\0\0\0\3\xe9", None], [], Code.RESOURCE_EXHAUSTED, "(1001 vs. 1000)"),
        (
            [GRPC | {"grpc-encoding": "zip"}, HI, OK],
            [],
            Code.INTERNAL,
            'not installed for grpc-encoding "zip"',
        ),
        ([GRPC | {"x-bin": "#"}, HI, OK], [], Code.INTERNAL, "x-bin"),
        ([{":status": "200", "content-type": "a/b"}, HI, OK], [], Code.UNKNOWN, "200 (OK); transport:"),
        *(
            ([{":status": str(http)}], [], code, "missing HTTP content-type")
            for http, code in HTTP_CODES.items()
        ),
        *(([GRPC, HI, reset], [b"hi"], code, "RST_STREAM") for reset, code in RESET_CODES.items()),
    ],
)
def test_any_response_ends_the_call_as_in_grpc_go_and_leaves_nothing(frames, messages, code, text) -> None:
    """A dict is sent as headers, bytes as data, and a number as RST_STREAM.  None leaves the stream open."""
    server, deadlines, received, progress = Server(), Deadlines(), [], []
    client = ClientConnection(
        IdleHost(),
        deadlines,
        authority="localhost",
        max_receive_bytes=1000,
        settings=Settings(),
        connection_window=65_535,
    )
    client.http2.initiate()
    call, sender = client.start("/test.Test/Stream", timeout=5), server.http2.sender
    call.on_progress = lambda: progress.append(call.ended)
    exchange(client, server)
    for number, frame in enumerate(frames, 1):
        if isinstance(frame, dict):
            headers = [(name.encode(), value.encode()) for name, value in frame.items()]
            sender.send_headers(1, headers, end_stream=number == len(frames))
        elif isinstance(frame, bytes):
            sender.send_data(1, frame, end_stream=number == len(frames))
        elif frame is not None:
            sender.reset_stream(1, frame)
    exchange(client, server)
    with contextlib.suppress(StatusError):
        while (message := call.take()) is not None:
            received.append(message)
    exchange(client, server)

    error = call.error or StatusError(Code.OK, "")
    assert (received, error.code, progress[-1]) == (messages, code, True)
    assert text in error.message
    is_grpc = any(each.get("content-type") == "application/grpc" for each in frames if isinstance(each, dict))
    assert call.is_foreign is not is_grpc
    assert not (client.open_calls or deadlines or client.http2.sender.streams or sender.streams)

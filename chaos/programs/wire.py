"""Extracts requests and responses from HTTP/2, HTTP/1.1 and WebSocket connections.

The readers are passive.  They send nothing, so the application and the member talk to each other exactly as
they would without them.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Protocol

import h11
import hpack
from wsproto.connection import CLIENT, SERVER
from wsproto.connection import Connection as WebSocket
from wsproto.events import Message

from rusd.rpc.http2 import frames
from rusd.rpc.http2.errors import ConnectionViolationError

Headers = Mapping[bytes, bytes]
"""HTTP headers with lower-case names, including HTTP/2-style ``:method``, ``:path`` and ``:status``."""

UNREADABLE = (h11.ProtocolError, hpack.HPACKError, ConnectionViolationError)
"""The exceptions that a reader raises for data that it can't parse.  The reader is unusable afterwards."""

_MAX_HEADER_BYTES = 1 << 20


class Exchange(Protocol):
    """Receives the parts of one request and its response."""

    def request_data(self, data: bytes) -> None: ...

    def response_head(self, headers: Headers) -> None:
        """Called with the response's headers or trailers."""

    def response_data(self, data: bytes) -> None: ...

    def finish(self) -> None:
        """Called when the response is complete."""

    def abort(self, *, by_client: bool) -> None:
        """Called when the client or the server aborts the exchange."""


Begin = Callable[[Headers], Exchange]
"""A callback that receives each request's headers, and returns the :class:`Exchange` for that request."""


class _Frames:
    """Parses the frames in one direction of an HTTP/2 connection, ignoring the first ``skip`` bytes."""

    def __init__(self, skip: int = 0) -> None:
        self._skip = skip
        self._buffer = bytearray()
        self._decoder = hpack.Decoder(_MAX_HEADER_BYTES)
        self._decoder.max_allowed_table_size = _MAX_HEADER_BYTES  # the two ends agree on the real limit
        self._block = b""
        self._ends = False

    def read(self, data: bytes) -> Iterator[tuple[int, Headers | bytes | None, bool]]:
        """Yield (stream id, part, end of stream), where the part is headers, data, or None for a reset."""
        self._buffer += data[self._skip :]
        self._skip = max(0, self._skip - len(data))
        for kind, flags, stream, payload in self._whole_frames():
            content = payload
            if kind in (frames.DATA, frames.HEADERS):
                self._ends = bool(flags & frames.FLAG_END_STREAM)
                if flags & frames.FLAG_PADDED:
                    content = frames.strip_padding(content)
            if kind == frames.HEADERS and flags & frames.FLAG_PRIORITY:
                content = frames.strip_priority(content)
            if kind == frames.DATA:
                yield stream, content, self._ends
            elif kind == frames.RST_STREAM:
                yield stream, None, True
            elif kind in (frames.HEADERS, frames.CONTINUATION):
                self._block += content
                if len(self._block) > _MAX_HEADER_BYTES:
                    raise hpack.HPACKError("the header block is too large")
                if flags & frames.FLAG_END_HEADERS:
                    block, self._block = self._block, b""
                    fields = self._decoder.decode(block, raw=True)
                    yield stream, {bytes(name): bytes(value) for name, value in fields}, self._ends

    def _whole_frames(self) -> Iterator[tuple[int, int, int, bytes]]:
        while len(self._buffer) >= frames.HEAD_LENGTH:
            word, flags, stream = frames.HEAD.unpack_from(self._buffer)
            end = frames.HEAD_LENGTH + (word >> 8)
            if len(self._buffer) < end:
                return
            payload = bytes(self._buffer[frames.HEAD_LENGTH : end])
            del self._buffer[:end]
            yield word & 0xFF, flags, stream & frames.STREAM_ID_MASK, payload


class Http2Reader:
    """Parses an HTTP/2 connection, starting with the client preface."""

    def __init__(self, begin: Begin) -> None:
        self._begin = begin
        self._requests = _Frames(skip=len(frames.PREFACE))
        self._responses = _Frames()
        self._open: dict[int, Exchange] = {}
        self._last_stream = 0

    def from_client(self, data: bytes) -> None:
        """Parse data sent by the client."""
        for stream, part, _ in self._requests.read(data):
            if stream > self._last_stream and isinstance(part, Mapping):
                self._last_stream = stream
                self._open[stream] = self._begin(part)
            elif stream not in self._open:
                continue
            elif part is None:
                self._open.pop(stream).abort(by_client=True)
            elif isinstance(part, bytes):
                self._open[stream].request_data(part)

    def from_server(self, data: bytes) -> None:
        """Parse data sent by the server."""
        for stream, part, ends in self._responses.read(data):
            if stream not in self._open:
                continue
            if part is None:
                self._open.pop(stream).abort(by_client=False)
                continue
            if isinstance(part, bytes):
                self._open[stream].response_data(part)
            else:
                self._open[stream].response_head(part)
            if ends:
                self._open.pop(stream).finish()


class Http1Reader:
    """Reads an HTTP/1 connection, which may become a WebSocket.

    Each request and response gets its own parser, because h11 reuses a parser only after it has sent the
    other half of the exchange.
    """

    def __init__(self, begin: Begin) -> None:
        self._begin = begin
        self._request = h11.Connection(h11.SERVER)
        self._sending: Exchange | None = None
        self._waiting: deque[tuple[Exchange, h11.Connection]] = deque()
        self._websocket: tuple[Exchange, WebSocket, WebSocket] | None = None

    def from_client(self, data: bytes) -> None:
        """Parse data sent by the client."""
        if self._websocket is not None:
            exchange, requests, _ = self._websocket
            exchange.request_data(_messages(requests, data))
            return
        self._request.receive_data(data)
        while isinstance(event := self._request.next_event(), h11.Event):
            if isinstance(event, h11.Request):
                headers = dict(event.headers) | {b":method": event.method, b":path": event.target}
                self._sending = self._begin(headers)
                self._waiting.append((self._sending, _response_parser(headers)))
            elif isinstance(event, h11.Data) and self._sending is not None:
                self._sending.request_data(bytes(event.data))
            else:
                rest, _ = self._request.trailing_data
                self._request = h11.Connection(h11.SERVER)
                if not rest:
                    return
                self._request.receive_data(rest)

    def from_server(self, data: bytes) -> None:
        """Parse data sent by the server."""
        while data and self._waiting:
            data = self._read_response(data)
        if data and self._websocket is not None:
            exchange, _, responses = self._websocket
            exchange.response_data(_messages(responses, data))

    def _read_response(self, data: bytes) -> bytes:
        """Parse the response to the oldest pending request.  Return the bytes that follow it."""
        exchange, parser = self._waiting[0]
        parser.receive_data(data)
        while isinstance(event := parser.next_event(), h11.Event):
            if isinstance(event, h11.Data):
                exchange.response_data(bytes(event.data))
            elif isinstance(event, h11.Response):
                exchange.response_head(dict(event.headers) | {b":status": b"%d" % event.status_code})
            elif isinstance(event, h11.InformationalResponse):
                if event.status_code == 101:
                    self._websocket = exchange, WebSocket(SERVER), WebSocket(CLIENT)
                    break
            else:
                exchange.finish()
                break
        else:
            return b""
        self._waiting.popleft()
        return parser.trailing_data[0]


def _response_parser(request: Headers) -> h11.Connection:
    """Return a parser that expects the response to ``request``."""
    parser = h11.Connection(h11.CLIENT)
    headers = [(b"host", b"member")]
    if b"upgrade" in request:
        headers.append((b"upgrade", request[b"upgrade"]))
    parser.send(h11.Request(method=request[b":method"], target=b"/", headers=headers))
    parser.send(h11.EndOfMessage())
    return parser


def _messages(receiver: WebSocket, data: bytes) -> bytes:
    """Return the content of the WebSocket messages in ``data``."""
    if receiver.state.name == "CLOSED":
        return b""
    receiver.receive_data(data)
    parts = [event.data for event in receiver.events() if isinstance(event, Message)]
    return b"".join(part.encode() if isinstance(part, str) else bytes(part) for part in parts)

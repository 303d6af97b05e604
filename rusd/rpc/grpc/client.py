"""The client side of a gRPC connection.

This is sans-IO, like :mod:`rusd.rpc.grpc.server`: bytes go through :attr:`ClientConnection.http2`, and
:attr:`ClientCall.on_progress` notifies the caller of changes.  Messages are bytes in both directions; the
caller encodes and decodes them.  Responses that violate the protocol are handled as in grpc-go's client.
"""

from collections.abc import Callable, Iterable
from http import HTTPStatus
from typing import Protocol

from rusd.rpc.grpc.deadlines import Deadline, Deadlines
from rusd.rpc.grpc.framing import MessageReader, frame, supported_encoding
from rusd.rpc.grpc.metadata import Header, Metadata, encode_timeout, from_headers, to_headers
from rusd.rpc.grpc.quote import quote
from rusd.rpc.grpc.request_checks import GRPC, is_grpc
from rusd.rpc.grpc.status import (
    CANCELLED_TEXT,
    Code,
    StatusError,
    code_from_http_status,
    code_from_reset,
    deadline_exceeded,
    decode_message,
)
from rusd.rpc.http2 import Connection, ErrorCode, NoNewStreamsError, Role, Settings

_NO_METADATA = Metadata()


class ClientHost(Protocol):
    """The owner of a :class:`ClientConnection`, which provides the socket and the clock."""

    def monotonic(self) -> float:
        """Return the monotonic time in seconds."""

    def wrote(self) -> None:
        """Schedule a flush, because output was queued outside the connection's read callback."""


class _NoHost:
    """A no-op host that replaces the real one after the connection is closed."""

    def monotonic(self) -> float:
        return 0.0

    def wrote(self) -> None: ...


_NO_HOST = _NoHost()


class ClientCall:
    """The client-side state of one gRPC call."""

    def __init__(self, connection: ClientConnection, max_receive_bytes: int) -> None:
        self.stream_id = 0
        self.headers = _NO_METADATA
        """The server's initial metadata.  Empty until it arrives."""
        self.trailers = _NO_METADATA
        """The server's trailing metadata.  Empty until the call ends."""
        self.ended = False
        """Whether the call has ended, so that its status is known."""
        self.error: StatusError | None = None
        """The call's status, if it failed."""
        self.on_progress: Callable[[], None] | None = None
        """Called when there may be a message, a status, or room to send."""
        self.accepted = False
        """Whether the server has accepted the call by sending its initial metadata."""
        self.is_foreign = False
        """Whether the response was something other than gRPC, such as a proxy's error page."""
        self.has_server_status = False
        """Whether the status came from the server, rather than from a local failure.

        A lost connection is an example of a local failure.
        """
        self.entry: Deadline | None = None
        self._connection = connection
        self._max_receive_bytes = max_receive_bytes
        self._reader = MessageReader(max_receive_bytes)
        self._half_closed = False

    # -- requests ----------------------------------------------------------------

    def send(self, payload: bytes) -> None:
        """Queue a message.  Does nothing if the call has ended."""
        if not self.ended:
            self._connection.http2.sender.send_data(self.stream_id, frame(payload))
            self._connection.wrote()

    def end(self) -> None:
        """Tell the server that there are no more messages."""
        if not self.ended and not self._half_closed:
            self._half_closed = True
            self._connection.http2.sender.send_data(self.stream_id, b"", end_stream=True)
            self._connection.wrote()

    def send_last(self, payload: bytes) -> None:
        """Queue the last message and half-close the stream, in the same frame."""
        if not self.ended:
            self._half_closed = True
            self._connection.http2.sender.send_data(self.stream_id, frame(payload), end_stream=True)
            self._connection.wrote()

    @property
    def writable(self) -> bool:
        """Whether the send queue is short enough to accept more messages.

        Always true after the call ends.
        """
        sender = self._connection.http2.sender
        return self.ended or sender.queued(self.stream_id) < sender.low_water_mark

    def cancel(self) -> None:
        """Cancel the call by resetting its stream."""
        self._abandon(StatusError(Code.CANCELLED, CANCELLED_TEXT))

    # -- responses -------------------------------------------------------------------

    @property
    def has_unread_bytes(self) -> bool:
        """Whether a complete or partial message is buffered."""
        return self._reader.size > 0

    def take(self) -> bytes | None:
        """Return the next message, or ``None`` if none is buffered.

        More messages may arrive unless :attr:`ended` is set.  A malformed message ends the call and raises
        :class:`StatusError`.
        """
        try:
            payload = self._reader.next_message()
        except StatusError as error:
            self._reader.clear()
            self._abandon(error)
            raise
        if payload is not None:
            self._acknowledge()
        return payload

    def on_headers(self, headers: list[Header], end_stream: bool) -> None:
        """Handle the server's headers or trailers."""
        fields = dict(headers)
        status = fields.get(b":status", b"")
        if status.startswith(b"1"):  # informational; the final headers follow
            return
        try:
            if not self.accepted:
                _check_response(fields, status)
            metadata = from_headers(headers)
        except StatusError as error:
            self.is_foreign = not self.accepted and not is_grpc(fields.get(b"content-type", b""))
            self._abandon(error)
            return
        if not end_stream:
            encoding = fields.get(b"grpc-encoding", b"")
            if not supported_encoding(encoding):
                text = f"grpc: Decompressor is not installed for grpc-encoding {quote(encoding)}"
                self._abandon(StatusError(Code.INTERNAL, text))
                return
            self.accepted = True
            self._reader = MessageReader(self._max_receive_bytes, encoding)
            self.headers = metadata
        else:
            self.trailers = metadata
            self.has_server_status = not self.ended
            self._end(_status(fields, metadata))
        self._progress()

    def on_data(self, data: bytes, end_stream: bool) -> None:
        """Handle a DATA frame from the server."""
        self._reader.feed(data)
        self._acknowledge()
        if end_stream:
            self._end(StatusError(Code.INTERNAL, "server closed the stream without sending trailers"))
        self._progress()

    def fail(self, error: StatusError) -> None:
        """End the call with an error that was generated locally."""
        self._end(error)
        self._progress()

    def expire(self) -> None:
        """End the call, because its deadline has passed."""
        self._abandon(deadline_exceeded())

    def _abandon(self, error: StatusError) -> None:
        if self.ended:
            return
        self._end(error)
        self._connection.http2.sender.reset_stream(self.stream_id, ErrorCode.CANCEL)
        self._connection.wrote()
        self._progress()

    def _end(self, error: StatusError | None) -> None:
        if self.ended:
            return
        self.ended = True
        self.error = error
        self._connection.forget(self)

    def _acknowledge(self) -> None:
        credit = self._reader.take_credit()
        if credit:
            self._connection.http2.acknowledge(self.stream_id, credit)
            self._connection.wrote()

    def _progress(self) -> None:
        if self.on_progress is not None:
            self.on_progress()


class ClientConnection:
    """One connection to a server.  Implements :class:`rusd.rpc.http2.Events`.

    ``authority`` is the server's name, usually ``host:port``.
    """

    def __init__(
        self,
        host: ClientHost,
        deadlines: Deadlines,
        *,
        authority: str,
        max_receive_bytes: int,
        settings: Settings,
        connection_window: int,
        output_limit: int | None = None,
    ) -> None:
        self.http2 = Connection(
            Role.CLIENT, self, settings, connection_window, output_limit=output_limit, now=host.monotonic
        )
        self.deadlines = deadlines
        self._host = host
        self._authority = authority.encode()
        self._max_receive_bytes = max_receive_bytes
        self._calls: dict[int, ClientCall] = {}
        self._in_read_callback = False
        self._lost: str | None = None  # why no new calls can be started
        self.on_going_away: Callable[[], None] | None = None
        """Called when the server sends GOAWAY.  Open calls continue."""

    def start(
        self,
        path: str,
        metadata: Iterable[tuple[str, bytes]] = (),
        timeout: float | None = None,
    ) -> ClientCall:
        """Start a call.  Its headers are sent with the next write.

        Raises :class:`StatusError` (UNAVAILABLE) if the connection doesn't accept new calls.
        """
        headers = [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", path.encode()),
            (b":authority", self._authority),
            (b"content-type", GRPC),
            (b"te", b"trailers"),
        ]
        if timeout is not None:
            headers.append((b"grpc-timeout", encode_timeout(timeout)))
        headers.extend(to_headers(metadata))
        if self._lost is not None:
            raise StatusError(Code.UNAVAILABLE, self._lost)
        call = ClientCall(self, self._max_receive_bytes)
        try:
            call.stream_id = self.http2.open_stream(headers)
        except NoNewStreamsError as error:
            raise StatusError(Code.UNAVAILABLE, str(error)) from None
        self._calls[call.stream_id] = call
        if timeout is not None:
            call.entry = self.deadlines.add(self._host.monotonic() + timeout, call.expire)
        return call

    def forget(self, call: ClientCall) -> None:
        """Drop a call that has ended."""
        self._calls.pop(call.stream_id, None)
        if call.entry is not None:
            self.deadlines.cancel(call.entry)
            call.entry = None

    # -- the read callback ---------------------------------------------------------------

    def receive(self, data: bytes = b"", max_frames: int = 256) -> bool:
        """Parse bytes from the server.  Return whether complete frames remain to be parsed.

        The owner must flush the output afterwards, because frames queued during this call don't schedule a
        flush.
        """
        self._in_read_callback = True
        more = self.http2.receive(data, max_frames)
        self._in_read_callback = False
        return more

    def wrote(self) -> None:
        """Schedule a flush of newly queued output, unless the read callback is about to flush anyway."""
        if not self._in_read_callback:
            self._host.wrote()

    def lost(self, reason: str = "the connection is closed") -> None:
        """End all calls, because the connection is gone."""
        if self._lost is None:
            self._lost = reason
        for call in list(self._calls.values()):
            call.fail(StatusError(Code.UNAVAILABLE, self._lost))

    def dispose(self) -> None:
        """Break the reference cycle with the host, so that both are freed without the garbage collector."""
        self.lost()
        self._host = _NO_HOST
        self.on_going_away = None

    @property
    def accepts_calls(self) -> bool:
        """Whether new calls can start.  False once the connection is lost or the server is going away."""
        return self._lost is None

    @property
    def open_calls(self) -> int:
        """The number of calls that have not ended yet."""
        return len(self._calls)

    # -- HTTP/2 events -------------------------------------------------------------------

    def on_headers(self, stream_id: int, headers: list[Header], end_stream: bool) -> None:
        call = self._calls.get(stream_id)
        if call is not None:
            call.on_headers(headers, end_stream)
            if end_stream:
                # A server that answers early does not want the rest of the requests.
                self.http2.sender.reset_stream(stream_id, ErrorCode.NO_ERROR)

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        call = self._calls.get(stream_id)
        if call is not None:
            call.on_data(data, end_stream)
            if end_stream:  # without trailers, which is an error, and our side is still open
                self.http2.sender.reset_stream(stream_id, ErrorCode.NO_ERROR)
        else:
            self.http2.acknowledge(stream_id, len(data))

    def on_reset(self, stream_id: int, error_code: int) -> None:
        call = self._calls.get(stream_id)
        if call is not None:
            text = f"stream terminated by RST_STREAM with error code: {_reset_name(error_code)}"
            call.fail(StatusError(code_from_reset(error_code), text))

    def on_window(self, stream_id: int) -> None:
        call = self._calls.get(stream_id)
        if call is not None and call.on_progress is not None:
            call.on_progress()

    def on_ping(self) -> None:
        """Do nothing: a server may ping as often as it likes."""

    def on_ping_ack(self, payload: bytes) -> None:
        """Do nothing, because the watchdog already notices any received data."""

    def on_goaway(self, last_stream_id: int, error_code: int, debug: bytes) -> None:
        if self._lost is None:
            self._lost = "the server is going away"
        if self.on_going_away is not None:
            self.on_going_away()

    def on_closed(self, error_code: int, reason: str) -> None:
        self.lost(f"connection error: {reason}")


def _reset_name(error_code: int) -> str:
    try:
        return ErrorCode(error_code).name
    except ValueError:
        return str(error_code)


def _check_response(fields: dict[bytes, bytes], status: bytes) -> None:
    """Raise :class:`StatusError` unless these are the headers of a gRPC response."""
    content_type = fields.get(b"content-type")
    if content_type is not None and is_grpc(content_type):
        return
    if content_type is None:
        problem = "malformed header: missing HTTP content-type"
    else:
        problem = f"transport: received unexpected content-type {quote(content_type)}"
    number = int(status) if status.isdigit() else 0
    try:
        phrase = HTTPStatus(number).phrase
    except ValueError:
        phrase = ""
    text = f"unexpected HTTP status code received from server: {number} ({phrase}); {problem}"
    raise StatusError(code_from_http_status(number), text)


def _status(fields: dict[bytes, bytes], trailers: Metadata) -> StatusError | None:
    """Return the status in a server's trailers, or ``None`` for OK."""
    value = fields.get(b"grpc-status", b"")
    if value == b"0":
        return None
    message = decode_message(fields.get(b"grpc-message", b""))
    try:
        code = Code(int(value)) if value.isdigit() else Code.UNKNOWN
    except ValueError:
        code = Code.UNKNOWN
    return StatusError(code, message, tuple(trailers.pairs()))

"""WebSocket connections, which browsers use for the JSON gateway's streams.

trio-websocket accepts the connection, receives messages, and answers pings and the client's Close
frame.  It is imported lazily, because most servers never see a WebSocket.

This module adds features that trio-websocket doesn't expose, partly by using the underlying wsproto:

* memory accounting for partly received messages, and a size limit in bytes instead of characters;
* sending a message in fragments, so that a large JSON response is never fully in memory;
* sending many messages at once, so that a watch keeps up with the writers;
* telling the client what was wrong with its handshake or its frames.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import h11
import trio
from wsproto import ConnectionType, WSConnection
from wsproto.connection import Connection
from wsproto.frame_protocol import CloseReason, FrameProtocol, Opcode
from wsproto.utilities import RemoteProtocolError
lazy from trio_websocket import ConnectionClosed, WebSocketConnection, wrap_server_stream

from rusd.environment import Channel
from rusd.rpc.net.http import HttpRequest
from rusd.rpc.net.limits import ConnectionLimits

_HANDSHAKE_HEADERS = (b"connection", b"host", b"sec-websocket-", b"upgrade")
_HANDSHAKE_BYTES = 16 * 1024  # limited, because the handshake is parsed three more times

_FINAL = 0x80  # in the first byte of a frame (RFC 6455, section 5.2)
_OPCODE = 0x0F
_PIECE_BYTES = 100  # the overhead of each piece of an unfinished message, which is an object in a list


class HandshakeError(Exception):
    """A WebSocket upgrade request has a missing or malformed header."""


def _checked_handshake(request: HttpRequest) -> bytes:
    """Validate and serialize the upgrade ``request``.

    ``wrap_server_stream`` would hang on an invalid one.
    """
    headers = [field for field in request.headers if field[0].startswith(_HANDSHAKE_HEADERS)]
    if sum(len(name) + len(value) for name, value in headers) > _HANDSHAKE_BYTES:
        raise HandshakeError(f"the handshake headers exceed {_HANDSHAKE_BYTES} bytes")
    try:
        head = h11.Request(method="GET", target=request.target, headers=headers)
        data = h11.Connection(h11.CLIENT).send(head) or b""
        WSConnection(ConnectionType.SERVER).receive_data(data)
    except (RemoteProtocolError, h11.LocalProtocolError, UnicodeError) as error:
        raise HandshakeError(str(error)) from None
    return data


def _clear_parsers(owner: object) -> None:
    """Empty the frame parsers inside ``owner``, which are found by type, because their names are private."""
    for part in vars(owner).values():
        if isinstance(part, FrameProtocol):
            vars(part).clear()
        elif isinstance(part, (WSConnection, Connection)):
            _clear_parsers(part)


class FrameStream(trio.abc.Stream):
    """The byte stream that trio-websocket uses for a connection.

    It first replays the upgrade ``request`` and the bytes already ``received``, then reads from ``channel``.

    Each read returns at most one frame, so the stream can track how much of a message trio-websocket has
    buffered.

    ``send_all`` writes to ``channel``, with backpressure.  ``report`` is called with the number of bytes
    buffered for the client.  Raises :class:`HandshakeError` if ``request`` is not a valid WebSocket upgrade.

    ``wait_readable`` and ``close`` override the channel's methods, for an owner that uses a poller.
    """

    def __init__(
        self,
        request: HttpRequest,
        received: bytes,
        channel: Channel,
        *,
        send_all: Callable[[bytes], Awaitable[None]],
        limits: ConnectionLimits,
        report: Callable[[int], None],
        wait_readable: Callable[[], Awaitable[None]] | None = None,
        close: Callable[[], None] | None = None,
    ) -> None:
        self._handshake = _checked_handshake(request)
        self._buffer = bytearray(received)
        self._channel = channel
        self._wait_readable = wait_readable or channel.wait_readable
        self._close = close or channel.close
        self._has_ended = False  # a poller can't report the end of a TLS stream a second time
        self._send_all = send_all
        self._limits = limits
        self._report = report
        self._accepted = trio.Event()
        self._sending = trio.Lock()  # because trio-websocket is not the only sender
        self._close_sent = False
        self._reading = True
        self._first_byte = 0  # the first byte of the current frame
        self._remaining_bytes = 0  # the payload bytes left in that frame
        self._message_bytes = 0
        self._overhead_bytes = 0
        self._is_text = False
        self._handler_bytes = 0
        self.lost = False
        """Whether sending has failed."""

    @property
    def too_large(self) -> bool:
        """Whether the current message has too many bytes, or too many pieces."""
        return max(self._message_bytes, self._overhead_bytes) > self._limits.max_body_bytes

    def hold(self, handler_bytes: int) -> None:
        """Report the memory in use: ``handler_bytes`` plus the partly received message."""
        self._handler_bytes = handler_bytes
        width = 4 if self._is_text else 1  # one emoji makes Python use 4 bytes for each character of a string
        self._report(handler_bytes + self._message_bytes * width + self._overhead_bytes)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return the next piece of a frame.  ``max_bytes`` must be ``None``."""
        assert max_bytes is None
        if self._handshake:
            handshake, self._handshake = self._handshake, b""
            return handshake
        await self._accepted.wait()  # also lets other tasks run between two frames
        if not self._reading:
            raise trio.ClosedResourceError
        if _FINAL <= self._first_byte < _FINAL | Opcode.CLOSE and not self._remaining_bytes:
            self._message_bytes = self._overhead_bytes = 0  # the handler has taken the message
            self.hold(self._handler_bytes)
        try:
            header, payload = await self._next_piece()
        except OSError, EOFError:
            return b""
        opcode = self._first_byte & _OPCODE
        if opcode < Opcode.CLOSE:
            if opcode != Opcode.CONTINUATION:
                self._is_text = opcode == Opcode.TEXT
            self._message_bytes += len(payload)
            self._overhead_bytes += _PIECE_BYTES
            self.hold(self._handler_bytes)
        return b"" if self.too_large else header + payload

    async def skip_to_close(self) -> None:
        """Drop frames until the client has sent its Close frame, or has closed the connection."""
        with suppress(EOFError):
            while self._first_byte & _OPCODE != Opcode.CLOSE or self._remaining_bytes:
                await trio.lowlevel.checkpoint()
                await self._next_piece()

    async def _next_piece(self) -> tuple[bytes, bytes]:
        """Return the next piece of a frame as ``(header, payload)``.

        The payload is as much as has arrived so far.  The header is empty unless the piece starts a frame.
        """
        header = b""
        if self._remaining_bytes:
            await self._fill(1)
        else:
            await self._fill(2)
            masked, length = divmod(self._buffer[1], 128)
            end = {126: 4, 127: 10}.get(length, 2)  # where the length field ends
            await self._fill(end + 4 * masked)
            header = self._take(end + 4 * masked)
            self._first_byte = header[0]
            self._remaining_bytes = int.from_bytes(header[2:end]) if end > 2 else length
        payload = self._take(self._remaining_bytes)
        self._remaining_bytes -= len(payload)
        return header, payload

    async def _fill(self, size: int) -> None:
        while len(self._buffer) < size:
            if self._has_ended:
                raise EOFError
            await self._wait_readable()
            data = self._channel.try_receive(self._limits.receive_bytes)
            self._has_ended = data == b""
            self._buffer += data or b""

    def _take(self, size: int) -> bytes:
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send the handshake response, or whole frames.  Frames after a Close frame are dropped.

        If the connection is lost, close it and set :attr:`lost`.
        """
        async with self._sending:
            self._accepted.set()
            if self._close_sent:
                return
            self._close_sent = data[0] == _FINAL | Opcode.CLOSE
            try:
                await self._send_all(bytes(data))
            except OSError, trio.ClosedResourceError:
                self.lost = True
                self._close()

    async def wait_send_all_might_not_block(self) -> None:
        await self._channel.wait_writable()

    async def aclose(self) -> None:
        """Stop trio-websocket from reading.  The channel stays open, because a Close frame may follow."""
        self._reading = False
        await trio.lowlevel.checkpoint()

    async def accept(self, nursery: trio.Nursery, subprotocol: str | None) -> ServerWebSocket:
        """Accept the WebSocket connection, and start a task in ``nursery`` that reads from it.

        ``subprotocol`` is selected only if the client offered it.
        """
        request = await wrap_server_stream(
            nursery,
            self,
            message_queue_size=0,  # backpressure: reading stops until the handler has taken the message
            max_message_size=self._limits.max_body_bytes,
            receive_buffer_size=None,
        )
        chosen = subprotocol if subprotocol in request.proposed_subprotocols else None
        return ServerWebSocket(await request.accept(subprotocol=chosen), self)


class ServerWebSocket:
    """The server's side of one WebSocket.  Implements :class:`rusd.rpc.net.http.WebSocket`."""

    def __init__(self, connection: WebSocketConnection, stream: FrameStream) -> None:
        self._connection = connection
        self._stream = stream
        self._frames = FrameProtocol(client=False, extensions=[])
        self._message_bytes = 0  # the size of the last message, which the handler may still hold
        self._response_bytes = 0

    def hold(self, size: int) -> None:
        self._response_bytes = size
        self._stream.hold(self._message_bytes + size)

    async def receive(self) -> bytes | None:
        try:
            message = await self._connection.get_message()
        except ConnectionClosed:
            await self.close()
            return None
        data = message.encode() if isinstance(message, str) else message
        self._message_bytes = len(data)
        self.hold(self._response_bytes)
        return data

    async def send(self, text: str, *, last: bool = True) -> None:
        await self._send_frames(self._frames.send_data(text, fin=last))

    async def send_lines(self, text: str) -> None:
        await self._send_frames(self._frames_of_lines(text))

    def _frames_of_lines(self, text: str) -> bytes:
        *lines, rest = text.split("\n")
        frames = [self._frames.send_data(line) for line in lines]
        if rest:
            frames.append(self._frames.send_data(rest, fin=False))
        return b"".join(frames)

    async def _send_frames(self, frames: bytes | bytearray) -> None:
        if self._connection.closed is not None:
            await trio.lowlevel.checkpoint()  # the client would not read them
        else:
            await self._stream.send_all(frames)
        if self._stream.lost:
            raise BrokenPipeError("the WebSocket connection was lost")

    async def close(self) -> None:
        """Send a Close frame with the appropriate status code, unless one was already sent."""
        # Avoid aclose(): it sends nothing after a malformed frame, and a ping after it crashes the reader.
        closed = self._connection.closed
        code: int = CloseReason.NORMAL_CLOSURE
        if self._stream.too_large:
            code = CloseReason.MESSAGE_TOO_BIG
        elif closed is not None and closed.code != CloseReason.ABNORMAL_CLOSURE:
            code = closed.code
        await self._stream.send_all(self._frames.close(code))

    def dispose(self) -> None:
        """Break the cycle between each of wsproto's parsers and its generator, once the reader has ended."""
        _clear_parsers(self)
        _clear_parsers(self._connection)

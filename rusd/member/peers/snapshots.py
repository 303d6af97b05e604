"""Sending a snapshot from one member to another, on a dedicated connection.

It is one gRPC call, in which the client sends a stream of messages::

    head                                    see rusd.member.peers.codec
    PIECE 1 │ last of its chunk 1 │ checksum 4 │ data     … until all chunks are sent
    END 1 │ checksum 4 │ chunks 8 │ bytes 8

Each checksum (CRC-32C) covers everything from the head up to that piece.  So a piece that is lost, repeated,
out of order or from another snapshot is detected immediately, and so is a missing end.  The receiver gets the
same chunks as the sender had.

The sender reads the next chunk only when the previous one is almost sent, and the receiver reads the next
piece only when it is needed.  HTTP/2's flow control does the rest.  The receiver ends the call when it has
stored the snapshot.

On a slow network, one piece can take minutes, and buffers hide its progress from the sender.  So the receiver
sends an empty response at short intervals while data arrives.  Each of these responses restarts the timeouts.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import closing
from struct import Struct
from typing import Final, Protocol

import google_crc32c

from rusd.base.tasks.signal import Signal
from rusd.member.formats import format_of_snapshot
from rusd.member.peers.codec import Encoder, decode_head
from rusd.member.peers.context import SNAPSHOT_PATH, PeerContext
from rusd.member.peers.identity import NEWCOMER_METADATA
from rusd.member.replica.peers import Inbox, PeerError
from rusd.raft import Message
from rusd.rpc.grpc import EndOfRequests, Requests, StatusError
lazy from rusd.member.peers.channel import PeerChannel
lazy from rusd.rpc.grpc.server_call import StreamCall

PIECE_BYTES = 1024 * 1024
"""The maximum number of data bytes per message.  Checksumming them takes well under a millisecond.

A typical chunk fits in one message.  Each extra message costs a busy leader another event loop iteration.
"""

MAX_CHUNK_BYTES = 256 * 1024 * 1024
"""The maximum chunk size that the receiver accepts.

Chunks are usually 1 MiB, but a large value is never split.
"""

_PIECE: Final = 1
_END: Final = 2
_PIECE_HEAD = Struct("<BBI")
_END_BODY = Struct("<BIQQ")


# -- sending ---------------------------------------------------------------------------


async def send(
    channel: PeerChannel,
    message: Message,
    header: bytes,
    chunks: AsyncIterator[bytes],
    context: PeerContext,
) -> None:
    """Send a snapshot, and wait until the peer has stored it.

    Raises :class:`PeerError` on failure, or :class:`StatusError` if there is no connection.  Exceptions from
    ``chunks`` propagate.
    """
    context.formats.use(format_of_snapshot(header))  # it can be newer than all entries in the log
    async with channel.connect() as client:
        more = () if context.data_loss.has_started(channel.peer) else NEWCOMER_METADATA
        call = client.engine.start(SNAPSHOT_PATH, (*channel.metadata, *more))
        await send_to(call, message, header, chunks, context)


class Outlet(Protocol):
    """A call that a snapshot can be sent on, such as a :class:`~rusd.rpc.grpc.client.ClientCall`."""

    ended: bool
    error: StatusError | None
    on_progress: Callable[[], None] | None

    @property
    def writable(self) -> bool: ...

    def send(self, payload: bytes) -> None: ...

    def end(self) -> None: ...

    def take(self) -> bytes | None: ...

    def cancel(self) -> None: ...


async def send_to(
    call: Outlet, message: Message, header: bytes, chunks: AsyncIterator[bytes], context: PeerContext
) -> None:
    """Send a snapshot on an existing call.  Otherwise the same as :func:`send`."""
    with closing(_Sender(call, context)) as sender:
        head = Encoder().head(message, header)
        pieces = Pieces(head)
        await sender.send(head)
        async for chunk in chunks:
            for piece in pieces.of(chunk):
                await sender.send(piece)
        await sender.send(pieces.end())
        await sender.finish()


class _Sender:
    """Sends the messages of one snapshot.  Its methods raise :class:`PeerError`."""

    def __init__(self, call: Outlet, context: PeerContext) -> None:
        self._call = call
        self._context = context
        self._progress = Signal()
        call.on_progress = self._progress.set

    async def send(self, payload: bytes) -> None:
        """Send a message.  If the buffer is full, wait until there is room."""
        call = self._call
        # Without a checkpoint, a busy leader sends a chunk in each iteration of its event loop.  A member
        # catches up in a quarter less time (benchmark "catch-up").
        had_room = call.writable
        call.send(payload)
        if not had_room:
            timeout = self._context.timing.snapshot_message_timeout
            await self._wait_until(lambda: call.writable, timeout, "the peer stopped reading the snapshot")
        if call.error is not None:
            raise PeerError(call.error.message)
        if call.ended:
            raise PeerError("the peer ended the call before it had the whole snapshot")

    async def finish(self) -> None:
        """Wait until the peer has stored the snapshot."""
        call = self._call
        call.end()
        problem = "the peer did not confirm in time that it stored the snapshot"
        await self._wait_until(lambda: call.ended, self._context.timing.snapshot_answer_timeout, problem)
        if call.error is not None:
            raise PeerError(call.error.message)

    async def _wait_until(self, is_done: Callable[[], bool], timeout: float, problem: str) -> None:
        """Wait until ``is_done()``.  Fails if the peer reports no progress for ``timeout`` seconds."""
        while not is_done():
            try:
                with self._context.within(timeout):
                    await self._progress.wait()
            except TimeoutError as error:
                raise PeerError(problem) from error
            while self._call.take() is not None:
                pass

    def close(self) -> None:
        """Cancel the call if it is still open."""
        self._call.cancel()


class Pieces:
    """Encodes the messages that follow a snapshot's ``head``."""

    def __init__(self, head: bytes, *, piece_bytes: int = PIECE_BYTES) -> None:
        self.checksum: int = google_crc32c.value(head)
        """The checksum of everything so far."""
        self._piece_bytes = piece_bytes
        self._chunks = 0
        self._bytes = 0

    def of(self, chunk: bytes) -> Iterator[bytes]:
        """Return the messages for one chunk."""
        for start in range(0, len(chunk) or 1, self._piece_bytes):
            piece = chunk[start : start + self._piece_bytes]
            last = start + self._piece_bytes >= len(chunk)
            self.checksum = _extended(self.checksum, last, piece)
            yield _PIECE_HEAD.pack(_PIECE, last, self.checksum) + piece
        self._chunks += 1
        self._bytes += len(chunk)

    def end(self) -> bytes:
        """Return the last message."""
        return _END_BODY.pack(_END, self.checksum, self._chunks, self._bytes)


def _extended(checksum: int, last: int, piece: bytes) -> int:
    """Return ``checksum`` updated to include ``piece``."""
    return int(google_crc32c.extend(google_crc32c.extend(checksum, bytes((last,))), piece))


# -- receiving -------------------------------------------------------------------------


async def receive(
    requests: Requests, sender: int, inbox: Inbox, context: PeerContext, call: StreamCall | None = None
) -> None:
    """Receive a snapshot and pass it on to ``inbox``.  If ``call`` is given, report progress on it.

    Raises :class:`PeerError` and :class:`MalformedError`.
    """
    if call is None:
        incoming = Incoming(requests.receive, context)
    else:
        incoming = Incoming(
            requests.receive,
            context,
            is_arriving=lambda: bool(call.reader.size or call.connection.http2.unfinished),
            send=call.send,
        )
    await receive_after(await incoming.next_payload(), incoming, sender, inbox, context)


async def receive_after(
    head: bytes, incoming: Source, sender: int, inbox: Inbox, context: PeerContext
) -> None:
    """Receive the rest of a snapshot whose ``head`` was already read.  See :func:`receive`."""
    message, header = decode_head(head, sender, context.identity.member_id)
    await inbox.receive_snapshot(message, header, Chunks(incoming, Pieces(head).checksum))


class Incoming:
    """Reads a snapshot's messages by calling ``receive``, with timeouts and progress reports.

    ``is_arriving`` returns whether a message is partially received.  ``send`` reports progress to the sender.
    """

    def __init__(
        self,
        receive: Callable[[], Awaitable[bytes]],
        context: PeerContext,
        *,
        is_arriving: Callable[[], bool] = lambda: False,
        send: Callable[[bytes], None] = lambda _payload: None,
    ) -> None:
        self._receive = receive
        self._is_arriving = is_arriving
        self._send = send
        self._context = context
        self._reported_at = context.now()

    async def next_payload(self) -> bytes:
        """Return the next message.  Raises :class:`PeerError` if it doesn't start arriving in time.

        There is no time limit after that, because a connection that goes silent is closed anyway.
        """
        context = self._context
        deadline = context.now() + context.timing.snapshot_message_timeout
        while True:
            try:
                with context.within(context.timing.ping_interval):
                    payload = await self._receive()
            except TimeoutError as error:
                if self._is_arriving():
                    self._report_progress()
                elif context.now() >= deadline:
                    raise PeerError("the sender stopped sending in the middle of the snapshot") from error
            except (EndOfRequests, StatusError) as error:
                raise PeerError("the sender ended the call before the end of the snapshot") from error
            else:
                self._report_progress()
                return payload

    def _report_progress(self) -> None:
        now = self._context.now()
        if now - self._reported_at >= self._context.timing.ping_interval:
            self._reported_at = now
            self._send(b"")


class Source(Protocol):
    """Supplies a snapshot's messages in order."""

    async def next_payload(self) -> bytes:
        """Return the next message.  Raises :class:`PeerError` if none arrives."""


class Chunks:
    """An async iterator over a snapshot's chunks that verifies their checksums.

    ``checksum`` is the head's checksum.  Raises :class:`PeerError` if a piece is missing or damaged.
    """

    def __init__(self, incoming: Source, checksum: int) -> None:
        self._incoming = incoming
        self._checksum = checksum
        self._chunks = 0
        self._bytes = 0
        self._over = False

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        if self._over:
            raise StopAsyncIteration
        pieces: list[bytes] = []
        size = 0
        while True:
            payload = await self._incoming.next_payload()
            kind = payload[0] if payload else 0
            if kind == _END and not pieces:
                self._check_end(payload)
                self._over = True
                raise StopAsyncIteration
            if kind != _PIECE or len(payload) < _PIECE_HEAD.size:
                raise PeerError("the snapshot contains a malformed message")
            last, piece = self._piece(payload)
            pieces.append(piece)
            size += len(piece)
            if size > MAX_CHUNK_BYTES:
                raise PeerError(f"a snapshot chunk exceeds {MAX_CHUNK_BYTES} bytes")
            if last:
                self._chunks += 1
                self._bytes += size
                return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def _piece(self, payload: bytes) -> tuple[bool, bytes]:
        _, last, checksum = _PIECE_HEAD.unpack_from(payload)
        piece = payload[_PIECE_HEAD.size :]
        self._checksum = _extended(self._checksum, last, piece)
        if checksum != self._checksum:
            raise PeerError("a piece of the snapshot was damaged or lost")
        return bool(last), piece

    def _check_end(self, payload: bytes) -> None:
        expected = _END_BODY.pack(_END, self._checksum, self._chunks, self._bytes)
        if payload != expected:
            raise PeerError("some of the snapshot was lost")

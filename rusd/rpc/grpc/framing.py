"""gRPC message framing: each message is preceded by a compression flag and its length.

The format is "Length-Prefixed-Message" in gRPC's "PROTOCOL-HTTP2" document.  Limits and error messages match
grpc-go's.

As in etcd, a gzip request gets a gzip response.  Large responses are an exception, because compressing them
would block the event loop.  The protocol leaves that choice to the sender.
"""

import gzip
import zlib
from collections.abc import Sequence
from struct import Struct
from typing import Final

from rusd.rpc.grpc.quote import quote
from rusd.rpc.grpc.status import Code, StatusError

PREFIX_SIZE: Final = 5
PREFIX: Final = Struct(">BI")

_SHORT_BYTES: Final = 1024
_SHORT_PREFIXES: Final = [PREFIX.pack(0, size) for size in range(_SHORT_BYTES)]
"""Precomputed prefixes for short messages.  They raise event throughput by 7 % (benchmark "fan-out")."""

Payload = bytes | list[bytes]
"""An encoded message.  A large one may be a list of pieces."""

_GZIP_WINDOW_BITS: Final = 31  # tells zlib to use the gzip format
_GZIP_HEADER_SIZE: Final = 10
_MAX_GZIP_MEMBERS: Final = 16
"""The maximum number of concatenated gzip members in a message.  Real clients send one.

The remaining data is copied after each member, so 100,000 empty members would take seconds.
"""

_LARGEST_COMPRESSED: Final = 64 * 1024
"""The size in bytes of the largest message to compress.  Compressing it takes about 2 ms."""

_JOINED_BYTES: Final = 16_384
"""The largest DATA frame that every peer must accept (RFC 9113 §6.5.2)."""

_MIN_PIECE_BYTES: Final = 4096
"""Message fragments smaller than this are copied into one buffer, to avoid per-object memory overhead."""

ACCEPTED_ENCODINGS: Final = b"identity,gzip"


def frame(payload: bytes, encoding: bytes = b"") -> bytes:
    """Add gRPC's prefix to ``payload``, compressing it if ``encoding`` is gzip and it isn't too large."""
    if encoding == b"gzip" and 0 < len(payload) <= _LARGEST_COMPRESSED:
        compressed = gzip.compress(payload, mtime=0)
        return PREFIX.pack(1, len(compressed)) + compressed
    return prefix(len(payload)) + payload


def prefix(size: int) -> bytes:
    """Return the flag and the length that precede an uncompressed message of ``size`` bytes."""
    return _SHORT_PREFIXES[size] if size < _SHORT_BYTES else PREFIX.pack(0, size)


def frames(payloads: Sequence[Payload], encoding: bytes = b"") -> list[bytes]:
    """Add gRPC's prefix to each of ``payloads``, and return the result as chunks for DATA frames.

    A chunk never spans two messages.  gRPC allows that, but etcd never does it, and the Erlang client eetcd
    reads only the first message in a frame.  A small message becomes one chunk.  A large one is not copied.
    """
    chunks: list[bytes] = []
    for payload in payloads:
        if isinstance(payload, list):
            length = sum([len(piece) for piece in payload])
            if PREFIX_SIZE + length <= _JOINED_BYTES:
                chunks.append(b"".join([prefix(length), *payload]))
            else:
                chunks.append(prefix(length))
                chunks += [piece for piece in payload if piece]
        elif encoding:
            chunks.append(frame(payload, encoding))
        elif (length := len(payload)) < _SHORT_BYTES:  # avoids a function call for most events
            chunks.append(_SHORT_PREFIXES[length] + payload)
        elif PREFIX_SIZE + length <= _JOINED_BYTES:
            chunks.append(prefix(length) + payload)
        else:
            chunks += (prefix(length), payload)
    return chunks


def piecewise(payloads: Sequence[Payload]) -> list[Payload]:
    """Return ``payloads`` with each piece of a multi-piece payload as a separate message.

    An empty message marks the start and the end of each payload's pieces.

    This is not standard gRPC.  It is for clients in the same event loop, which must avoid concatenating a
    large message.
    """
    messages: list[Payload] = []
    for payload in payloads:
        if isinstance(payload, list):
            messages += [b"", *payload, b""]
        else:
            messages.append(payload)
    return messages


class MessageReader:
    """Splits a stream's bytes into messages, and tracks consumed bytes for flow control.

    ``limit`` is the maximum message size in bytes, both before and after decompression.  ``encoding`` is the
    value of ``grpc-encoding``.  After an error, only :meth:`clear` and :meth:`take_credit` may be called.
    """

    __slots__ = ("_buffer", "_encoding", "_limit", "_owed", "_piece_bytes", "_pieces", "_wanted")

    def __init__(self, limit: int, encoding: bytes = b"") -> None:
        self._limit = limit
        self._encoding = encoding
        self._buffer = bytearray()
        # The first fragments of a large message.  Logically they sit between the prefix and the rest of the
        # buffer.  They are kept separately because a growing buffer would be copied many times.
        self._pieces: list[bytes] = []
        self._piece_bytes = 0
        self._wanted = PREFIX_SIZE  # the buffer size needed before a message can be complete
        self._owed = 0  # bytes that were fed and not yet returned by take_credit

    def feed(self, data: bytes) -> None:
        """Add the next bytes of the stream."""
        self._owed += len(data)
        if not _MIN_PIECE_BYTES <= len(data) < self._wanted - len(self._buffer):
            self._buffer += data
            return
        if len(self._buffer) > PREFIX_SIZE:
            self._add_piece(bytes(self._buffer[PREFIX_SIZE:]))
            del self._buffer[PREFIX_SIZE:]
        self._add_piece(data)

    def _add_piece(self, piece: bytes) -> None:
        self._pieces.append(piece)
        self._piece_bytes += len(piece)
        self._wanted -= len(piece)

    @property
    def size(self) -> int:
        """The number of buffered bytes."""
        return len(self._buffer) + self._piece_bytes

    def clear(self) -> None:
        """Discard the buffered data when the call has ended."""
        self._buffer.clear()
        self._pieces.clear()
        self._piece_bytes = 0
        self._wanted = PREFIX_SIZE

    def take_credit(self) -> int:
        """Return the flow-control credit to give back: the number of bytes consumed since the last call.

        A complete message counts as consumed only once it has been read.  An incomplete one counts
        immediately, because otherwise a message larger than the window could never arrive.
        """
        credit = self._owed - (self.size if self.complete else 0)
        if credit <= 0:
            return 0
        self._owed -= credit
        return credit

    def check(self) -> None:
        """Assert that flow-control credit is returned exactly once for each consumed byte."""
        assert self._owed >= 0, "more credit was returned than bytes were received"
        waiting = self.size if self.complete else 0
        assert self._owed <= waiting, "the credit for consumed bytes was not returned"

    @property
    def complete(self) -> bool:
        """Whether :meth:`next_message` would return a message or raise an error."""
        if len(self._buffer) < self._wanted:
            return False
        if self._wanted > PREFIX_SIZE:
            return True
        flag, length = PREFIX.unpack_from(self._buffer)
        if flag > 1 or length > self._limit:
            return True
        self._wanted = PREFIX_SIZE + int(length)
        return len(self._buffer) >= self._wanted

    def next_message(self) -> bytes | None:
        """Return the next message, decompressed, or ``None`` if more bytes are needed.

        Raises :class:`StatusError` if the message is malformed or too large.
        """
        if not self.complete:
            return None
        flag, length = PREFIX.unpack_from(self._buffer)
        if length > self._limit:
            raise too_large(length, self._limit)
        if flag > 1:
            raise StatusError(Code.INTERNAL, f"grpc: received unexpected payload format {flag}")
        end = self._wanted
        payload = bytes(memoryview(self._buffer)[PREFIX_SIZE:end])
        if self._pieces:
            payload = b"".join([*self._pieces, payload])
            self._pieces.clear()
            self._piece_bytes = 0
        del self._buffer[:end]
        self._wanted = PREFIX_SIZE
        return decompress(payload, self._encoding, self._limit) if flag else payload

    @property
    def inside_message(self) -> bool:
        """Whether the buffered data ends in the middle of a message, after its prefix.

        As in grpc-go, an incomplete prefix doesn't count.
        """
        return len(self._buffer) >= PREFIX_SIZE


def too_large(length: int, limit: int) -> StatusError:
    """Return the error for a message whose ``length`` exceeds ``limit`` bytes."""
    return StatusError(
        Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({length} vs. {limit})"
    )


# -- compression ------------------------------------------------------------------------


def supported_encoding(encoding: bytes) -> bool:
    """Return whether this ``grpc-encoding`` is supported."""
    return encoding in (b"", b"identity", b"gzip")


def is_compressed(encoding: bytes) -> bool:
    """Return whether responses to a request with this ``grpc-encoding`` may be compressed."""
    return encoding == b"gzip"


def unsupported_encoding(encoding: bytes) -> StatusError:
    """Return the error for an unsupported ``grpc-encoding``.  Its trailers list the supported ones."""
    return StatusError(
        Code.UNIMPLEMENTED,
        f"grpc: Decompressor is not installed for grpc-encoding {quote(encoding)}",
        [("grpc-accept-encoding", ACCEPTED_ENCODINGS)],
    )


def decompress(data: bytes, encoding: bytes, limit: int) -> bytes:
    """Decompress a message.

    Raises :class:`StatusError` if the data is corrupt or expands to more than ``limit`` bytes.  Decompression
    stops one byte past the limit, however large the result would be.
    """
    if encoding in (b"", b"identity"):
        raise StatusError(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
    if encoding != b"gzip":
        raise unsupported_encoding(encoding)
    _check_gzip_start(data, "grpc: failed to decompress the message")
    out: list[bytes] = []
    room = limit + 1
    while data:  # gzip data may have several members, one after the other
        if len(out) == _MAX_GZIP_MEMBERS:
            raise StatusError(
                Code.RESOURCE_EXHAUSTED, f"grpc: a message can have at most {_MAX_GZIP_MEMBERS} gzip members"
            )
        part, data = _gzip_member(data, room)
        out.append(part)
        room -= len(part)
        if room == 0:
            raise StatusError(
                Code.RESOURCE_EXHAUSTED, f"grpc: received message after decompression larger than max {limit}"
            )
        if data:
            _check_gzip_start(data, "grpc: failed to read decompressed data")
    return b"".join(out)


def _gzip_member(data: bytes, room: int) -> tuple[bytes, bytes]:
    """Decompress the first gzip member in ``data``, and return its contents and the remaining input.

    ``room`` is the maximum number of bytes to produce.
    """
    decoder = zlib.decompressobj(_GZIP_WINDOW_BITS)
    try:
        part = decoder.decompress(data, room)
    except zlib.error as error:
        reason = "gzip: invalid checksum" if "incorrect" in str(error) else "flate: corrupt input"
        raise StatusError(Code.INTERNAL, f"grpc: failed to read decompressed data: {reason}") from error
    if len(part) < room and not decoder.eof:
        raise StatusError(Code.INTERNAL, "grpc: failed to read decompressed data: unexpected EOF")
    return part, decoder.unused_data


def _check_gzip_start(data: bytes, what: str) -> None:
    if not data:
        raise StatusError(Code.INTERNAL, f"{what}: EOF")
    if len(data) < _GZIP_HEADER_SIZE:
        raise StatusError(Code.INTERNAL, f"{what}: unexpected EOF")
    if data[:3] != b"\x1f\x8b\x08":
        raise StatusError(Code.INTERNAL, f"{what}: gzip: invalid header")

"""Writes protobuf's wire format by hand, for the few messages that are built on every call.

rusd keeps each ``KeyValue`` as its encoded bytes and concatenates them into responses, so it needs only the
functions below.  Reading is left to protobuf, except for the requests in :mod:`rusd.store.mvcc.requests`.
The format is described in protobuf's "Encoding" specification.
"""

from collections.abc import Callable
from typing import Final

_ONE_BYTE: Final = tuple(bytes((n,)) for n in range(128))
_CONTINUED: Final = tuple(bytes((0x80 | n,)) for n in range(128))  # seven bits, and more bytes follow

VARINT: Final = 0
LENGTH_DELIMITED: Final = 2


def varint(value: int) -> bytes:
    """Return ``value`` as a base-128 varint.  A negative number is written as 64-bit two's complement."""
    if value < 128:
        if value >= 0:
            return _ONE_BYTE[value]
        value += 1 << 64
    elif value < 0x4000:  # most lengths and revisions take two or three bytes
        return _CONTINUED[value & 0x7F] + _ONE_BYTE[value >> 7]
    elif value < 0x20_0000:
        return _CONTINUED[value & 0x7F] + _CONTINUED[value >> 7 & 0x7F] + _ONE_BYTE[value >> 14]
    # Four bytes at a time.  A loop over single bytes took 5 % of a renewal (benchmark "lease").
    low, rest = value & 0xFFF_FFFF, value >> 28
    spread = low & 0x7F | (low & 0x3F80) << 1 | (low & 0x1F_C000) << 2 | (low & 0xFE0_0000) << 3
    if not rest:
        return (spread | 0x80_8080).to_bytes(4, "little")
    return (spread | 0x8080_8080).to_bytes(4, "little") + varint(rest)


def tag(field_number: int, wire_type: int) -> bytes:
    """Return the encoded tag that precedes a field's value."""
    return varint(field_number << 3 | wire_type)


def length_delimited(key: bytes, data: bytes) -> bytes:
    """Encode a bytes, string or message field as its :func:`tag`, length and data."""
    length = len(data)
    return key + (_ONE_BYTE[length] if length < 128 else varint(length)) + data


def varint_field(key: bytes, value: int) -> bytes:
    """Encode an integer field as its :func:`tag` and value.  0 is omitted, because it is proto3's default."""
    if 0 < value < 128:
        return key + _ONE_BYTE[value]
    return key + varint(value) if value else b""


def varint_heads(encode: Callable[[int], bytes]) -> list[bytes]:
    """Precompute the prefixes of a message that ends in a varint.

    ``encode(number)`` returns the whole message.  Item *n* of the result holds the bytes that precede the
    varint when the varint is *n* bytes long.  With this table, a message in which only that number changes
    can be encoded without computing any lengths.
    """
    return [b"", *[encode(1 << 7 * (length - 1))[:-length] for length in range(1, 11)]]

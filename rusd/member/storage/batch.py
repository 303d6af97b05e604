"""The format of a batch, which is the unit that the write-ahead log writes and syncs.

A batch fills whole sectors of 512 bytes.  This module packs a payload into sectors and unpacks it
again.  It doesn't know what the payload means (see :mod:`rusd.member.storage.record`), and it opens no
files.

After a crash, the end of the log may not be readable.  The format makes it possible to tell why:

* The space was never written.  The log simply ends there.
* The last write was cut short by the crash (a *torn write*).  It was never acknowledged, so it can
  be dropped.
* The batch was complete, and was damaged later, for example by a flipped bit.  It may have been
  acknowledged, so the server must not start without it.

A batch begins at the start of a sector, so that later writes never touch a sector with acknowledged
data::

    first sector:        magic 3 │ version 1 │ length 4 │ number 8 │ previous 4 │ checksum 4
                         │ header checksum 4 │ payload 483 │ END
    every other sector:  CONTINUATION │ payload 510 │ END

The numbers are sizes in bytes.  ``length`` is the length of the payload, which is padded with zeros
to fill the last sector.  The format has three properties:

* **A sector of a complete batch is never empty.**  Space that was not written reads as zeros.
  Every sector of a batch begins and ends with a byte that isn't zero, whatever the payload is.  So
  a missing sector is recognized by its zeros, and an incomplete one by the missing ``END``.  Damage
  to a single byte never looks like either of the two.
* **The header can be checked without the payload.**  It has a checksum of its own, so its length
  and number can be trusted even if the payload is incomplete.  A payload can't be mistaken for a
  header, because its sectors begin with ``CONTINUATION``.
* **The batches form a chain.**  ``checksum`` is the CRC-32C (RFC 3720, B.4) of everything between
  the header and the last byte.  The calculation starts from ``previous``, which is the checksum of
  the batch before.

The checksum leaves out the last byte of the batch.  If only that byte is missing, all of the
payload is there, and the batch counts as complete.  Otherwise damage to this one byte would look
like a torn write, and an acknowledged batch would be dropped.
"""

from collections.abc import Callable, Iterator, Sequence
from struct import Struct
from typing import Final, NamedTuple

import google_crc32c

SECTOR_BYTES: Final = 512
FORMAT_VERSION: Final = 1
"""The format version of a batch that uses no newer features (:mod:`rusd.member.formats`)."""
MAGIC_NAME: Final = b"RWB"
MAGIC: Final = MAGIC_NAME + bytes((FORMAT_VERSION,))

# Neither is zero, all ones, or a single bit away from zero.  So one flipped bit, or a byte with all its bits
# flipped, never turns one of them into zero, or zero into one of them.
CONTINUATION: Final = b"\xc3"
END: Final = b"\xe7"
_SEAM: Final = END + CONTINUATION

_FIELDS: Final = Struct("<3sBIQII")
_CHECKSUM: Final = Struct("<I")
HEADER_BYTES: Final = _FIELDS.size + _CHECKSUM.size
FIRST_BYTES: Final = SECTOR_BYTES - HEADER_BYTES - 1  # payload in the first sector
LATER_BYTES: Final = SECTOR_BYTES - 2  # payload in every other sector

SLICE_SECTORS: Final = 512
"""A batch with more sectors than this is encoded and written in slices of this size."""

_ZERO_SECTOR: Final = bytes(SECTOR_BYTES)

_extend: Final = google_crc32c.extend
_value: Final = google_crc32c.value


class Header(NamedTuple):
    """The verified header of a batch."""

    length: int  # the length of the payload in bytes
    number: int
    previous: int  # the previous batch's checksum
    checksum: int
    size: int  # the size on disk in bytes, a multiple of the sector size


def disk_size(length: int) -> int:
    """Return how many bytes a batch with ``length`` bytes of payload takes on disk."""
    if length <= FIRST_BYTES:
        return SECTOR_BYTES
    return SECTOR_BYTES * (1 + (length - FIRST_BYTES + LATER_BYTES - 1) // LATER_BYTES)


def encode_batch(
    number: int, previous: int, payload: bytes, version: int = FORMAT_VERSION
) -> tuple[bytes, int]:
    """Encode a batch, and return its sectors and checksum.

    Pass the checksum as ``previous`` for the next batch.  ``number`` is a 64-bit integer.  ``payload`` must
    be smaller than 4 GiB.
    """
    length = len(payload)
    if length <= FIRST_BYTES:
        body = payload.ljust(FIRST_BYTES, b"\0")
    else:
        pieces = [payload[at : at + LATER_BYTES] for at in range(FIRST_BYTES, length, LATER_BYTES)]
        pieces[-1] = pieces[-1].ljust(LATER_BYTES, b"\0")
        pieces.insert(0, payload[:FIRST_BYTES])
        body = _SEAM.join(pieces)
    checksum = _extend(previous, body)
    return _with_header(body, version, length, number, previous, checksum=checksum), checksum


def encode_in_slices(
    number: int,
    previous: int,
    parts: Sequence[bytes],
    version: int,
    write: Callable[[int, bytes], None],
    *,
    slice_sectors: int = SLICE_SECTORS,
) -> int:
    """Encode the same sectors as :func:`encode_batch` for the joined ``parts``, and return the checksum.

    ``write(offset, sectors)`` is called for each slice.  The first sector has the checksum, so it is written
    second to last.  The last slice follows it, because recovery treats a partly written sector as damage if
    the end of the batch is present.

    :func:`encode_batch` needs four temporary copies of the payload.  For megabytes, the C library takes their
    memory from the system each time, and the page faults take longer than the copying.
    """
    slices = _cut(parts, FIRST_BYTES, slice_sectors * LATER_BYTES)
    first = next(slices)
    length, offset = len(first), SECTOR_BYTES
    first = first.ljust(FIRST_BYTES, b"\0")
    checksum = _extend(previous, first)
    sectors = b""
    for data in slices:
        if sectors:
            write(offset, sectors)
            offset += len(sectors)
        pieces = [data[at : at + LATER_BYTES] for at in range(0, len(data), LATER_BYTES)]
        pieces[0] = CONTINUATION + pieces[0]
        pieces[-1] += bytes(-len(data) % LATER_BYTES) + END
        sectors = _SEAM.join(pieces)
        # The checksum leaves out the last END of the batch, so each END is added with the next slice.
        checksum = _extend(_extend(checksum, END), sectors[:-1])
        length += len(data)
    write(0, _with_header(first, version, length, number, previous, checksum=checksum))
    if sectors:
        write(offset, sectors)
    return int(checksum)


def _cut(parts: Sequence[bytes], first_bytes: int, later_bytes: int) -> Iterator[bytes]:
    """Yield the concatenated ``parts`` in slices of the given sizes.  The last slice may be shorter."""
    taken: list[bytes] = []
    room = first_bytes
    for part in parts:
        at = 0
        while len(part) - at > room:
            taken.append(part[at : at + room])
            yield b"".join(taken)
            at += room
            taken, room = [], later_bytes
        taken.append(part[at:] if at else part)
        room -= len(part) - at
    yield b"".join(taken)


def _with_header(
    body: bytes, version: int, length: int, number: int, previous: int, *, checksum: int
) -> bytes:
    fields = _FIELDS.pack(MAGIC_NAME, version, length, number, previous, checksum)
    return b"".join((fields, _CHECKSUM.pack(_value(fields)), body, END))


def read_header(data: bytes, offset: int = 0) -> Header | None:
    """Return the header at ``offset``, or ``None`` if it is missing or damaged."""
    end = offset + _FIELDS.size
    if len(data) < end + _CHECKSUM.size or data[offset : offset + 3] != MAGIC_NAME:
        return None
    if _CHECKSUM.unpack_from(data, end)[0] != _value(data[offset:end]):
        return None
    _, _, length, number, previous, checksum = _FIELDS.unpack_from(data, offset)
    return Header(length, number, previous, checksum, disk_size(length))


def other_version(data: bytes) -> int | None:
    """Return the format version if ``data`` starts with a valid header for a version other than 1."""
    end = _FIELDS.size
    if len(data) < HEADER_BYTES or data[:3] != MAGIC_NAME or data[3] == FORMAT_VERSION:
        return None
    if _CHECKSUM.unpack_from(data, end)[0] != _value(data[:end]):
        return None
    return data[3]


def body_is_intact(data: bytes, offset: int, header: Header) -> bool:
    """Return whether the batch at ``offset`` is undamaged, except perhaps for its last byte."""
    end = offset + header.size - 1
    if end > len(data):
        return False
    # int(), because google_crc32c has no type information.
    return int(_extend(header.previous, data[offset + HEADER_BYTES : end])) == header.checksum


def batch_is_intact(data: bytes, offset: int, header: Header) -> bool:
    """Return whether every byte of the batch at ``offset`` is undamaged."""
    end = offset + header.size
    return body_is_intact(data, offset, header) and data[end - 1 : end] == END


def payload_of(data: bytes, offset: int, length: int) -> bytes:
    """Return the ``length``-byte payload of the intact batch at ``offset``."""
    start = offset + HEADER_BYTES
    if length <= FIRST_BYTES:
        return data[start : start + length]
    first = offset + SECTOR_BYTES + 1  # after the CONTINUATION of the second sector
    pieces = [data[start : start + FIRST_BYTES]]
    pieces += [data[at : at + LATER_BYTES] for at in range(first, offset + disk_size(length), SECTOR_BYTES)]
    padding = FIRST_BYTES + LATER_BYTES * (len(pieces) - 1) - length
    if padding:
        pieces[-1] = pieces[-1][:-padding]
    return b"".join(pieces)


def is_zero(data: bytes) -> bool:
    """Return whether ``data`` is empty or all zeros."""
    return data == bytes(len(data))


def written_sectors(data: bytes, offset: int) -> Iterator[int]:
    """Yield the offset of every nonzero sector, starting at ``offset``."""
    block = 1 << 20  # large blocks make this fast: there may be many MiB of zeros
    for start in range(offset, len(data), block):
        part = data[start : start + block]
        if is_zero(part):
            continue
        for at in range(0, len(part), SECTOR_BYTES):
            if part[at : at + SECTOR_BYTES] != _ZERO_SECTOR:
                yield start + at


def has_unwritten_part(data: bytes) -> bool:
    """Return whether a damaged batch was cut short by a crash.  ``data`` holds all of its sectors.

    A batch was cut short if its last byte is zero or any of its sectors is all zeros.
    """
    if data[-1] == 0:
        return True
    return any(data[at : at + SECTOR_BYTES] == _ZERO_SECTOR for at in range(0, len(data), SECTOR_BYTES))

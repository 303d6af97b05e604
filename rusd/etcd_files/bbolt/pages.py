"""The bbolt page layout.  Numbers are little-endian, and sizes are in bytes::

    page:            own number 8 │ kind 2 │ count of elements 2 │ overflow pages 4 │ body
    leaf element:    flags 4 │ position 4 │ key length 4 │ value length 4
    branch element:  position 4 │ key length 4 │ child page 8

All elements come first, then their keys and values in the same order.  ``position`` is the distance from the
element itself to its key.  The value follows the key.
"""

from struct import Struct, pack
from typing import Final

import attrs

PAGE_BYTES: Final = 4096
"""The usual page size, which is also used for new files."""

BRANCH: Final = 0x01
LEAF: Final = 0x02
META: Final = 0x04
BUCKET_FLAG: Final = 0x01
"""Marks a leaf element whose value describes a bucket."""

PAGE_HEADER: Final = Struct("<QHHI")
BUCKET_HEADER: Final = Struct("<QQ")
"""The value of a bucket: its root page, and a counter that etcd doesn't use.

If the root page is 0, the bucket is *inline*: its only leaf page follows."""

ELEMENT_BYTES: Final = 16
MAX_ELEMENTS: Final = 0xFFFF

_META: Final = Struct("<4I5Q")
_CHECKSUM: Final = Struct("<Q")
META_BYTES: Final = _META.size + _CHECKSUM.size
_MAGIC: Final = 0xED0CDAED
_VERSION: Final = 2
_NO_FREE_LIST: Final = 0xFFFF_FFFF_FFFF_FFFF


class DatabaseError(Exception):
    """The file is damaged, or is not a bbolt database."""


@attrs.frozen
class Meta:
    """The contents of a meta page.  ``pages`` is the number of pages in use, including the meta pages."""

    page_bytes: int
    root: int
    pages: int
    transaction: int


def encode_meta(meta: Meta, number: int) -> bytes:
    """Encode meta page ``number``, which is 0 or 1.

    No free list is written.  bbolt finds the free pages when it opens the file.
    """
    body = _META.pack(
        _MAGIC, _VERSION, meta.page_bytes, 0, meta.root, 0, _NO_FREE_LIST, meta.pages, meta.transaction
    )
    page = PAGE_HEADER.pack(number, META, 0, 0) + body + _CHECKSUM.pack(_fnv1a(body))
    return page.ljust(meta.page_bytes, b"\0")


def decode_meta(body: bytes) -> Meta | None:
    """Decode the body of a meta page, without its header.  Return None if it is invalid."""
    if len(body) != META_BYTES:
        return None
    magic, version, page_bytes, _, root, _, _, pages, transaction = _META.unpack_from(body)
    if (magic, version) != (_MAGIC, _VERSION) or body[_META.size :] != _CHECKSUM.pack(
        _fnv1a(body[: _META.size])
    ):
        return None
    return Meta(page_bytes, root, pages, transaction)


def encode_leaf(number: int, entries: list[tuple[bytes, bytes]], flags: int, further_pages: int) -> bytes:
    """Encode a leaf page without padding.  ``flags`` applies to all elements."""
    count = len(entries)
    numbers = [flags] * (4 + 4 * count)
    numbers[:4] = number, LEAF, count, further_pages
    parts = [b""]
    position, at = ELEMENT_BYTES * count, 4
    for key, value in entries:
        key_length, value_length = len(key), len(value)
        numbers[at + 1] = position
        numbers[at + 2] = key_length
        numbers[at + 3] = value_length
        at += 4
        position += key_length + value_length - ELEMENT_BYTES  # positions are relative to each element
        parts.append(key)
        parts.append(value)
    parts[0] = pack(f"{PAGE_HEADER.format}{4 * count}I", *numbers)
    return b"".join(parts)


def encode_branch(number: int, children: list[tuple[bytes, int]], further_pages: int) -> bytes:
    """Encode a branch page without padding, given each child's first key and page number."""
    numbers: list[int] = []
    position = ELEMENT_BYTES * len(children)
    for key, child in children:
        numbers += (position, len(key), child)
        position += len(key) - ELEMENT_BYTES
    return b"".join(
        (
            PAGE_HEADER.pack(number, BRANCH, len(children), further_pages),
            Struct("<" + "IIQ" * len(children)).pack(*numbers),
            *(key for key, _ in children),
        )
    )


def _fnv1a(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash."""
    value = 0xCBF2_9CE4_8422_2325
    for byte in data:
        value = (value ^ byte) * 0x100_0000_01B3 & 0xFFFF_FFFF_FFFF_FFFF
    return value

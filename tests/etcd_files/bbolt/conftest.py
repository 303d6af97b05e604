"""Fixtures that build bbolt files in memory."""

import struct
from collections.abc import Callable, Iterable, Mapping

import pytest

from rusd.etcd_files.bbolt import PAGE_BYTES, Writer

BRANCH, LEAF, META = 1, 2, 4

Buckets = Mapping[bytes, Iterable[tuple[bytes, bytes]]]


def write_file(buckets: Buckets, page_bytes: int = PAGE_BYTES) -> bytes:
    writer = Writer(page_bytes)
    for name, entries in buckets.items():
        bucket = writer.begin_bucket(name)
        bucket.put(entries)
        bucket.end()
    meta_pages = writer.finish()
    content = meta_pages + b"".join(writer.take())
    assert len(meta_pages) == writer.body_offset
    assert len(content) == writer.size
    check_pages(content, page_bytes)
    return content


def check_pages(content: bytes, page_bytes: int) -> None:
    """Check what ``bbolt check`` requires of the pages, which is more than rusd's reader does."""

    def header(number: int) -> tuple[int, ...]:
        own_number, *rest = struct.unpack_from("<QHHI", content, number * page_bytes)
        assert own_number == number
        return tuple(rest)

    assert header(0) == header(1) == (META, 0, 0)
    root, _, _, count, transaction = struct.unpack_from("<5Q", content, 32)
    assert count * page_bytes == len(content)
    assert transaction % 2 == 0  # bbolt writes the next transaction to the other meta page
    assert struct.unpack_from("<Q", content, page_bytes + 64) == (transaction - 1,)
    reached, waiting = [0, 1], [root]
    while waiting:
        number = waiting.pop()
        kind, elements, further_pages = header(number)
        assert kind in (BRANCH, LEAF)
        reached += range(number, number + 1 + further_pages)
        start = number * page_bytes + 16
        for at in range(start, start + 16 * elements, 16):
            if kind == BRANCH:
                waiting += struct.unpack_from("<Q", content, at + 8)
            elif content[at]:  # a bucket, whose root is 0 if it is inline
                position, key_bytes = struct.unpack_from("<II", content, at + 4)
                waiting += filter(None, struct.unpack_from("<Q", content, at + position + key_bytes))
    assert sorted(reached) == list(range(count))


@pytest.fixture
def write() -> Callable[..., bytes]:
    """Return a function that builds a file from ``{bucket name: sorted entries}``."""
    return write_file

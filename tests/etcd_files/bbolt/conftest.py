"""Fixtures that build bbolt files in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

import pytest

from rusd.etcd_files.bbolt import PAGE_BYTES, Writer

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
    return content


@pytest.fixture
def write() -> Callable[..., bytes]:
    """Return a function that builds a file from ``{bucket name: sorted entries}``."""
    return write_file

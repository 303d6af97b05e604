"""Read a bbolt file.  Every value is validated before use, because the file may be damaged."""

from collections.abc import Iterator
from mmap import mmap
from struct import Struct

from rusd.etcd_files.bbolt.pages import (
    BRANCH,
    BUCKET_FLAG,
    BUCKET_HEADER,
    ELEMENT_BYTES,
    LEAF,
    META_BYTES,
    PAGE_HEADER,
    DatabaseError,
    Meta,
    decode_meta,
)

_PAGE_SIZES = [1 << bits for bits in range(10, 25)]
"""The possible offsets of the second meta page, which are searched in case the first is damaged."""

_MAX_LEVELS = 64

Entries = list[tuple[bytes, bytes]]


class Database:
    """A read-only bbolt database.

    ``data`` is the file's contents: bytes, or a :class:`mmap.mmap` for a large file.  Raises
    :class:`DatabaseError` if it isn't a database or is truncated.  Other damage is detected when the damaged
    page is read.
    """

    def __init__(self, data: bytes | mmap) -> None:
        self._data = data
        self._meta = meta = self._newest_meta()
        self.size = meta.pages * meta.page_bytes
        """The number of bytes in use in the file."""
        if self.size > len(data):
            raise DatabaseError(
                f"the file is truncated: expected {self.size} bytes, found {len(data)}; copy it again"
            )
        self.buckets = self._read_buckets()
        """The buckets, keyed and sorted by name."""

    def _newest_meta(self) -> Meta:
        found = (self._meta_at(offset) for offset in (0, *_PAGE_SIZES))
        valid = [meta for meta in found if meta is not None]
        if not valid:
            raise DatabaseError("this is not an etcd snapshot or database, or its header is damaged")
        return max(valid, key=lambda meta: meta.transaction)

    def _meta_at(self, offset: int) -> Meta | None:
        start = offset + PAGE_HEADER.size
        meta = decode_meta(self._data[start : start + META_BYTES])
        # The second meta page begins where the first one ends.
        is_in_place = meta is not None and meta.page_bytes in _PAGE_SIZES and offset in (0, meta.page_bytes)
        return meta if is_in_place else None

    def _read_buckets(self) -> dict[bytes, Bucket]:
        buckets: dict[bytes, Bucket] = {}
        for flags, entries in self.leaves(self._meta.root):
            for name, value in entries:
                if flags != BUCKET_FLAG or len(value) < BUCKET_HEADER.size:
                    raise DatabaseError(f"{name!r} should be a bucket, but is not")
                root = BUCKET_HEADER.unpack_from(value)[0]
                buckets[name] = Bucket(self, root, value[BUCKET_HEADER.size :])
        return buckets

    def leaves(self, root: int) -> Iterator[tuple[int, Entries]]:
        """Yield the flags and entries of each leaf page under ``root``, in order.

        All entries on a page must have the same flags.
        """
        last_key = b""
        seen: set[int] = set()
        seen_bytes = 0
        path = [iter([(b"", root)])]
        while path:
            child = next(path[-1], None)
            if child is None:
                path.pop()
                continue
            first_key, number = child
            if number in seen or len(path) > _MAX_LEVELS:
                raise _damaged(number, "it appears twice in the tree")
            seen.add(number)
            kind, count, start, end = self._open_page(number)
            seen_bytes += end - start
            if seen_bytes > self.size:
                raise _damaged(number, "it overlaps with other pages")
            if kind == BRANCH:
                children = _read_branch(self._data, start, end, count, number)
                path.append(iter(children))
                continue
            flags, entries = read_leaf(self._data, start, end, count, number)
            if entries:
                if entries[0][0] < first_key or (last_key and entries[0][0] <= last_key):
                    raise _damaged(number, "its keys are out of order")
                last_key = entries[-1][0]
            yield flags, entries

    def last_leaf(self, root: int) -> Entries:
        """Return the entries on the last leaf page under ``root``."""
        number = root
        for _ in range(_MAX_LEVELS):
            kind, count, start, end = self._open_page(number)
            if kind == LEAF:
                return read_leaf(self._data, start, end, count, number)[1]
            number = _read_branch(self._data, start, end, count, number)[-1][1]
        raise _damaged(root, "the tree below it has no end")

    def _open_page(self, number: int) -> tuple[int, int, int, int]:
        """Return a page's kind, its element count, and the start and end offsets of its body."""
        page_bytes, pages = self._meta.page_bytes, self._meta.pages
        if not 2 <= number < pages:
            raise _damaged(number, f"there is no such page; the file has {pages}")
        offset = number * page_bytes
        own_number, kind, count, further_pages = PAGE_HEADER.unpack_from(self._data, offset)
        if own_number != number:
            raise _damaged(number, f"it claims to be page {own_number}")
        if kind not in {BRANCH, LEAF}:
            raise _damaged(number, f"it should have keys, but is of kind {kind:#x}")
        if number + further_pages >= pages:
            raise _damaged(number, "it extends past the end of the file")
        return kind, count, offset + PAGE_HEADER.size, offset + (1 + further_pages) * page_bytes


class Bucket:
    """A bbolt bucket.  ``root`` is its root page, or 0 if it is stored entirely in the ``inline`` page."""

    def __init__(self, database: Database, root: int, inline: bytes) -> None:
        self._database = database
        self._root = root
        self._inline = inline

    def pages(self) -> Iterator[Entries]:
        """Yield a list of key-value pairs for each page.  Raises :class:`DatabaseError`."""
        if not self._root:
            yield self._inline_entries()
            return
        for flags, entries in self._database.leaves(self._root):
            if flags:
                raise DatabaseError(f"{entries[0][0]!r} is a nested bucket, which etcd never creates")
            yield entries

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        for entries in self.pages():
            yield from entries

    def last(self) -> tuple[bytes, bytes] | None:
        """Return the last key and its value, or None if the bucket is empty.  O(log n)."""
        entries = self._database.last_leaf(self._root) if self._root else self._inline_entries()
        return entries[-1] if entries else None

    def _inline_entries(self) -> Entries:
        page = self._inline
        if len(page) < PAGE_HEADER.size:
            raise DatabaseError("an inline bucket is truncated")
        _, kind, count, _ = PAGE_HEADER.unpack_from(page)
        if kind != LEAF:
            raise DatabaseError(f"an inline bucket should have keys, but is of kind {kind:#x}")
        return read_leaf(page, PAGE_HEADER.size, len(page), count, 0)[1]


def read_leaf(
    data: bytes | mmap, start: int, end: int, count: int, number: int
) -> tuple[int, list[tuple[bytes, bytes]]]:
    """Return the flags and entries of page ``number``, whose body is between ``start`` and ``end``."""
    if start + count * ELEMENT_BYTES > end:
        raise _damaged(number, f"it is too small for {count} entries")
    numbers = Struct(f"<{4 * count}I").unpack_from(data, start)
    entries: Entries = []
    flags = numbers[0] if count else 0
    last_key = b""
    element = start
    value_end = start + count * ELEMENT_BYTES
    for index in range(0, 4 * count, 4):
        key_start = element + numbers[index + 1]
        if key_start < value_end:  # otherwise a small file could yield gigabytes of entries
            raise _damaged(number, "its entries overlap")
        value_start = key_start + numbers[index + 2]
        value_end = value_start + numbers[index + 3]
        if value_end > end or numbers[index] != flags:
            raise _damaged(number, "an entry is truncated")
        key = data[key_start:value_start]
        if key <= last_key:
            raise _damaged(number, "its keys are out of order")
        last_key = key
        entries.append((key, data[value_start:value_end]))
        element += ELEMENT_BYTES
    return flags, entries


def _read_branch(
    data: bytes | mmap, start: int, end: int, count: int, number: int
) -> list[tuple[bytes, int]]:
    """Return the first key and page number of each child of page ``number``."""
    if not count or start + count * ELEMENT_BYTES > end:
        raise _damaged(number, f"it can't have {count} child pages")
    numbers = Struct("<" + "IIQ" * count).unpack_from(data, start)
    children: list[tuple[bytes, int]] = []
    key_end = start + count * ELEMENT_BYTES
    for index in range(count):
        position, key_length, child = numbers[3 * index : 3 * index + 3]
        key_start = start + index * ELEMENT_BYTES + position
        if key_start < key_end:
            raise _damaged(number, "its keys overlap")
        key_end = key_start + key_length
        if key_end > end:
            raise _damaged(number, "a key is truncated")
        children.append((data[key_start:key_end], child))
    return children


def _damaged(page: int, problem: str) -> DatabaseError:
    return DatabaseError(f"the file is damaged at page {page}: {problem}; use another copy")

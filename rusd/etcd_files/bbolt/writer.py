"""Write a new bbolt file sequentially, without holding it in memory.

A bucket's entries arrive in order, so its pages are written from the bottom up: first the leaf pages, and
each time enough of them are written, a branch page above them.  Only the meta pages are written last,
although they are at the beginning, because they point to the root page.  To get them up front when streaming
the file, do a dry run with :meth:`BucketWriter.skip`.
"""

from collections.abc import Callable, Iterable
from typing import Final

from rusd.etcd_files.bbolt.pages import (
    BUCKET_FLAG,
    BUCKET_HEADER,
    ELEMENT_BYTES,
    MAX_ELEMENTS,
    PAGE_BYTES,
    PAGE_HEADER,
    Meta,
    encode_branch,
    encode_leaf,
    encode_meta,
)

_META_PAGES: Final = 2
_HEADER_BYTES: Final[int] = PAGE_HEADER.size

_MIN_CHILDREN: Final = 2
"""The minimum number of children of a branch page.

bbolt panics when it deletes keys below a branch page with a single child.
"""


class Writer:
    """Generates the pages of a new bbolt file.

    Write the buckets one at a time, in any order::

        writer = Writer()
        bucket = writer.begin_bucket(b"key")
        bucket.put(entries)
        bucket.end()
        meta_pages = writer.finish()

    From time to time, call :meth:`take` and append the pages to the file.  The first ones belong at the
    offset ``body_offset``, and the result of :meth:`finish` at offset 0.
    """

    def __init__(self, page_bytes: int = PAGE_BYTES) -> None:
        self.page_bytes = page_bytes
        self.body_offset = _META_PAGES * page_bytes
        self._next_page = _META_PAGES
        self._pages: list[bytes] = []
        self._buckets: dict[bytes, bytes] = {}  # name → the value that describes the bucket

    @property
    def size(self) -> int:
        """The size of the file so far, in bytes."""
        return self._next_page * self.page_bytes

    def begin_bucket(self, name: bytes) -> BucketWriter:
        """Start a bucket after ending the previous one.  Raises :class:`ValueError` if the name is taken."""
        if name in self._buckets:
            raise ValueError(f"bucket {name!r} already exists")
        self._buckets[name] = b""
        return BucketWriter(self, name)

    def end_bucket(self, name: bytes, description: bytes) -> None:
        """Record a finished bucket's entry for the root tree.  Called by :class:`BucketWriter`."""
        self._buckets[name] = description

    def take(self) -> list[bytes]:
        """Return the pages generated since the last call.  They are contiguous in the file."""
        pages, self._pages = self._pages, []
        return pages

    def finish(self) -> bytes:
        """Write the root tree and return the two meta pages.

        Call this after the last bucket has ended, and then call :meth:`take` for the remaining pages.
        """
        root = _Tree(self, BUCKET_FLAG)
        root.put(sorted(self._buckets.items()))
        root_page = root.end()
        return b"".join(
            encode_meta(Meta(self.page_bytes, root_page, self._next_page, transaction), number)
            for number, transaction in ((0, 2), (1, 1))  # the higher transaction id wins
        )

    def pages_for(self, size: int) -> int:
        """Return how many overflow pages a page of ``size`` bytes needs."""
        return (size - 1) // self.page_bytes

    def add_page(self, page: bytes, further_pages: int) -> None:
        """Append ``page`` as page number :attr:`next_page`."""
        count = 1 + further_pages
        self._pages.append(page.ljust(count * self.page_bytes, b"\0"))
        self._next_page += count

    def skip_page(self, size: int) -> int:
        """Reserve space for a page of ``size`` bytes, and return its page number."""
        number = self._next_page
        self._next_page += 1 + self.pages_for(size)
        return number

    @property
    def next_page(self) -> int:
        """The number of the next page."""
        return self._next_page


class BucketWriter:
    """Writes a single bucket's entries."""

    def __init__(self, writer: Writer, name: bytes) -> None:
        self._writer = writer
        self._name = name
        self._tree = _Tree(writer, flags=0)

    def put(self, entries: Iterable[tuple[bytes, bytes]]) -> None:
        """Add key-value pairs to the bucket.

        Keys must be added in ascending order.  Raises :class:`ValueError` otherwise.
        """
        self._tree.put(entries)

    def skip(self, sizes: Iterable[int], key_at: Callable[[int], bytes]) -> None:
        """Reserve space for entries during a dry run.  This is several times as fast as :meth:`put`.

        ``sizes`` gives each entry's combined key and value length, and ``key_at(n)`` returns the nth entry's
        key.  The file's size and meta pages are then the same as after :meth:`put`, but its other pages are
        useless.
        """
        self._tree.skip(sizes, key_at)

    def end(self) -> None:
        """Finish writing the bucket."""
        inline = self._tree.as_inline_page()
        description = BUCKET_HEADER.pack(0 if inline else self._tree.end(), 0) + inline
        self._writer.end_bucket(self._name, description)


class _Tree:
    """A B+ tree that grows at its right edge."""

    def __init__(self, writer: Writer, flags: int) -> None:
        self._writer = writer
        self._flags = flags
        self._room = writer.page_bytes - _HEADER_BYTES
        self._entries: list[tuple[bytes, bytes]] = []  # the entries on the unwritten leaf page
        self._size = 0  # their total size
        self._last_key = b""
        self._levels: list[_Level] = []  # the branch pages that aren't written yet, from the bottom up

    def put(self, entries: Iterable[tuple[bytes, bytes]]) -> None:
        new = list(entries)
        last_key, size, room = self._last_key, self._size, self._room
        start = 0  # the first entry on the unfinished page
        for position, (key, value) in enumerate(new):
            if key <= last_key:
                raise ValueError(
                    f"keys must be unique and in ascending order, but {key!r} follows {last_key!r}"
                )
            last_key = key
            entry_size = ELEMENT_BYTES + len(key) + len(value)
            if size + entry_size > room and size:
                self._entries += new[start:position]
                self._size = size
                self._write_leaf()
                start, size = position, 0
            size += entry_size
        self._entries += new[start:]
        self._last_key, self._size = last_key, size

    def skip(self, sizes: Iterable[int], key_at: Callable[[int], bytes]) -> None:
        size, room = self._size, self._room
        first_key = self._entries[0][0] if self._entries else b""
        for position, length in enumerate(sizes):
            if size + ELEMENT_BYTES + length > room and size:
                self._add_child(0, first_key, self._writer.skip_page(_HEADER_BYTES + size))
                size = 0
            if not size:
                first_key = key_at(position)
            size += ELEMENT_BYTES + length
        if size:  # one placeholder of the same size stands in for the unfinished page's entries
            self._entries = [(first_key, bytes(size - ELEMENT_BYTES - len(first_key)))]
            self._size = size

    def as_inline_page(self) -> bytes:
        """Encode the whole tree as an inline bucket's page, or return ``b""`` if it is too large."""
        if self._levels or _HEADER_BYTES + self._size > self._writer.page_bytes // 4:
            return b""
        return encode_leaf(0, self._entries, self._flags, further_pages=0)

    def end(self) -> int:
        """Write the remaining pages, and return the root page number."""
        if self._entries or not self._levels:
            self._write_leaf()
        height = 0
        while True:
            level = self._levels[height]
            if len(level.children) == 1:  # only the highest level can have a single child
                return level.children[0][1]
            self._write_branch(height, level.children)
            height += 1

    def _write_leaf(self) -> None:
        entries, size = self._entries, _HEADER_BYTES + self._size
        self._entries, self._size = [], 0
        number, further_pages = self._writer.next_page, self._writer.pages_for(size)
        self._writer.add_page(encode_leaf(number, entries, self._flags, further_pages), further_pages)
        self._add_child(0, entries[0][0] if entries else b"", number)

    def _add_child(self, height: int, first_key: bytes, number: int) -> None:
        if height == len(self._levels):
            self._levels.append(_Level())
        level = self._levels[height]
        level.add(first_key, number)
        if (full := level.take_full_page(self._room)) is not None:
            self._write_branch(height, full)

    def _write_branch(self, height: int, children: list[tuple[bytes, int]]) -> None:
        size = _HEADER_BYTES + sum(ELEMENT_BYTES + len(key) for key, _ in children)
        number, further_pages = self._writer.next_page, self._writer.pages_for(size)
        self._writer.add_page(encode_branch(number, children, further_pages), further_pages)
        self._add_child(height + 1, children[0][0], number)


class _Level:
    """The pages at one level of the tree that have no parent branch page yet."""

    def __init__(self) -> None:
        self.children: list[tuple[bytes, int]] = []  # each child's first key and page number
        self._size = 0
        self._fitting = 0  # how many of the children fit into one page

    def add(self, first_key: bytes, number: int) -> None:
        self.children.append((first_key, number))
        self._size += ELEMENT_BYTES + len(first_key)

    def take_full_page(self, room: int) -> list[tuple[bytes, int]] | None:
        """Remove and return the children of the next branch page, or return None if it isn't full.

        Enough children are always left over for one more page.
        """
        if self._size <= room and len(self.children) < MAX_ELEMENTS:
            self._fitting = len(self.children)
            return None
        count = max(self._fitting, _MIN_CHILDREN)
        if len(self.children) < count + _MIN_CHILDREN:
            return None
        full, self.children = self.children[:count], self.children[count:]
        self._size = sum(ELEMENT_BYTES + len(key) for key, _ in self.children)
        self._fitting = len(self.children)
        return full

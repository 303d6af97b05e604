"""Serialize a store's history as chunks of bytes, and load it back.

A dump contains all changes up to its starting revision, in order.  It is read in slices.  Writes continue in
the meantime, and so do the compactions that came before the dump.  Later ones wait.  Changes that a
compaction drops are left out even if they haven't been removed yet.  So members with the same history have
the same dump.

The first byte of a chunk is its kind:

* ``H``, the first chunk: format version, current revision, compact revision
* ``R``: records, each with a fixed header and its ``field``
* ``E``, the last chunk: the number of records

Numbers are little-endian.  :mod:`rusd.member.storage.snapshot` writes the chunks to files, with checksums.
"""

import struct
from typing import TYPE_CHECKING, Final  # noqa: TID251

from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import Steps, TimeBudget
from rusd.store.mvcc.errors import SnapshotFormatError
from rusd.store.mvcc.history import Cursor, History, LostChanges
from rusd.store.mvcc.record import Record

if TYPE_CHECKING:
    from rusd.store.mvcc.store import Pin, Store

FORMAT_VERSION: Final = 1

_HEADER: Final = struct.Struct("<cBqq")
# mod revision, create revision, version, lease, sub revision, key length, field length, key offset within the
# field
_RECORD: Final = struct.Struct("<QQQqIIIB")
_END: Final = struct.Struct("<cQ")


class Dump:
    """A store's history up to a fixed revision, read in slices.  It must be closed after use."""

    def __init__(self, store: Store) -> None:
        self.current_revision = store.current_revision
        self.compact_revision = store.compact_revision
        self._store = store
        self._pin: Pin | None = store.pin(store.compact_revision)
        self._cursor = Cursor(store.history, store.current_revision, store.sizes)
        self._started = False
        self._ended = False
        self._count = 0

    def take(self, budget: int = SIZES.chunk_records) -> list[Record]:
        """Return the next batch of up to ``budget`` records, or an empty list at the end.

        The batch's size in bytes is also limited; see :meth:`Cursor.take`.
        """
        while (records := self.take_some(budget)) is not None:
            if records:
                return records
        return []

    def take_some(self, budget: int) -> list[Record] | None:
        """Return the dump's next few records, or ``None`` at the end.

        Unlike :meth:`take`, this is always quick, because it returns an empty list for a slice of garbage.
        """
        records = self._cursor.take(budget)
        if not records:
            return None
        if self._store.compactions and records[0].mod_revision <= self.compact_revision:
            retained, cut = self._store.retained, self.compact_revision
            return [record for record in records if retained(record, cut)]
        return records

    def next_chunk(self, budget: int | None = None) -> bytes | None:
        """Return the next chunk, or ``None`` after the last one.

        It has at most ``budget`` records and about 1 MiB, or a single larger record.  It is empty if a
        compaction dropped all of its records.
        """
        if not self._started:
            self._started = True
            return encode_header(self.current_revision, self.compact_revision)
        if self._ended:
            return None
        records = self.take_some(budget or self._store.sizes.chunk_records)
        if records is not None:
            self._count += len(records)
            return encode_records(records) if records else b""
        self._ended = True
        return encode_end(self._count)

    def close(self) -> None:
        """Unpin the history, so that compactions can continue."""
        pin, self._pin = self._pin, None
        if pin is not None:
            pin.release()


def encode_header(current_revision: int, compact_revision: int) -> bytes:
    """Encode the header chunk that starts a dump."""
    return _HEADER.pack(b"H", FORMAT_VERSION, current_revision, compact_revision)


def encode_end(count: int) -> bytes:
    """Encode the final chunk of a dump that contains ``count`` records."""
    return _END.pack(b"E", count)


def encode_records(records: list[Record]) -> bytes:
    """Encode records as a chunk."""
    pack = _RECORD.pack
    parts = [b"R"] * (1 + 2 * len(records))
    parts[1::2] = [
        pack(
            record.mod_revision,
            record.create_revision,
            record.version,
            record.lease,
            record.sub,
            len(key := record.key),
            len(field := record.field),
            field.index(key, 2),
        )
        for record in records
    ]
    parts[2::2] = [record.field for record in records]
    return b"".join(parts)


class Loader:
    """Builds a store from a dump.  Call :meth:`feed` with each chunk in order, then :meth:`finish_steps`."""

    def __init__(self, sizes: Sizes = SIZES) -> None:
        self._sizes = sizes
        self._store: Store | None = None
        self._records: list[Record] = []
        self._last = (0, 0)
        self._lost = LostChanges(0)
        self._complete = False
        self.leased: dict[bytes, int] = {}
        """Maps each leased key to its lease id."""

    def feed(self, chunk: bytes) -> None:
        """Load the next chunk.  Raises :class:`SnapshotFormatError`."""
        kind = chunk[:1]
        if self._complete:
            raise SnapshotFormatError("there are more chunks after the end of the dump")
        if kind == b"H":
            self._begin(chunk)
        elif self._store is None:
            raise SnapshotFormatError("the dump does not begin with its header")
        elif kind == b"R":
            self.add(_decode_records(chunk))
        elif kind == b"E":
            self._end(chunk)
        else:
            raise SnapshotFormatError(f"unknown kind of chunk {kind!r}")

    def finish_steps(self, budget: TimeBudget) -> Steps[Store]:
        """Return the store.  Raises :class:`SnapshotFormatError` if the dump is not complete."""
        store = self._store
        if store is None or not self._complete:
            raise SnapshotFormatError("the dump is not complete")
        # Sorting all keys once is faster than inserting each key in order.
        yield from store.index.order_steps(budget)
        store.history = History(self._records, store.current_revision)
        store.history.lost = self._lost
        return store

    def _begin(self, chunk: bytes) -> None:
        from rusd.store.mvcc.store import Store  # noqa: PLC0415

        if self._store is not None or len(chunk) != _HEADER.size:
            raise SnapshotFormatError("the header is malformed")
        _, version, current_revision, compact_revision = _HEADER.unpack(chunk)
        if version != FORMAT_VERSION:
            raise SnapshotFormatError(
                f"the dump has format version {version}, and this rusd reads only version {FORMAT_VERSION}"
            )
        if not -1 <= compact_revision <= current_revision or current_revision < 1:
            raise SnapshotFormatError("impossible revisions in the header")
        self._store = Store(self._sizes)
        self._store.current_revision = current_revision
        self._store.compact_revision = compact_revision
        self._lost = LostChanges(compact_revision)

    def add(self, records: list[Record]) -> None:
        """Load records that need no decoding, in place of a chunk.  Raises :class:`SnapshotFormatError`."""
        store = self._store
        assert store is not None, "the header comes first"
        last, last_sub = self._last
        for record in records:
            revision, sub = record.mod_revision, record.sub
            if revision < last or (revision == last and sub <= last_sub):
                raise SnapshotFormatError(f"revision {(revision, sub)} comes after {(last, last_sub)}")
            last, last_sub = revision, sub
        if last > store.current_revision:
            raise SnapshotFormatError(f"revision {(last, last_sub)} is beyond the current one")
        self._last = (last, last_sub)
        self._records += records
        store.bytes_in_use += store.account(records)
        self._note_leases(records)
        self._lost.note_loaded(records)
        store.reclaimable.add_loaded(records, store.index.load(records))

    def _note_leases(self, records: list[Record]) -> None:
        leased = self.leased
        for record in records:
            if record.lease:
                leased[record.key] = record.lease
            elif leased:
                leased.pop(record.key, None)

    def _end(self, chunk: bytes) -> None:
        if len(chunk) != _END.size or _END.unpack(chunk)[1] != len(self._records):
            raise SnapshotFormatError("the dump's record count does not match its records")
        self._complete = True


def _decode_records(chunk: bytes) -> list[Record]:
    unpack, header_size, size = _RECORD.unpack_from, _RECORD.size, len(chunk)
    records: list[Record] = []
    position = 1
    # Without these annotations, the compiled build would do its arithmetic on Python objects.
    mod: int
    create: int
    key_length: int
    length: int
    key_start: int
    while position < size:
        if position + header_size > size:
            raise SnapshotFormatError("a record is truncated")
        mod, create, version, lease, sub, key_length, length, key_start = unpack(chunk, position)
        position += header_size
        end = position + length
        key_end = position + key_start + key_length
        if end > size or key_end > end:
            raise SnapshotFormatError("a record is truncated")
        key = chunk[position + key_start : key_end]
        # If both revisions are equal, one int object is enough for both.
        created = mod if create == mod else create
        records.append(Record(key, created, mod, sub, version, lease, chunk[position:end]))
        position = end
    return records

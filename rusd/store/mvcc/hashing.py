"""Compute HashKV, a hash of the history.  Members with the same history have the same hash.

The result is the same as in etcd.  It is the CRC-32C of the bucket name ``key``, followed by all
changes up to the requested revision.  Each change is represented by its revision key and its
``KeyValue``.  The revision key is the main revision (8 bytes, big-endian), ``_``, the sub revision
(8 bytes), and ``t`` if the change is a tombstone.

Some changes at or below the compact revision are left out:

* A change is included only if it can be read at the *requested* revision.  If no key exists at that
  revision, all are included.
* A tombstone at the compact revision is never included.

So the hash doesn't depend on how many of the compacted changes have already been removed.

The hashes from the most recent compactions are cached.  A request for one of their revisions gets the cached
hash, which was computed with the previous compact revision.  So two hashes can be compared only if all three
values of :class:`HashKv` are known.  Snapshots don't contain these hashes.  As in etcd, a restart can
lose them.

For a revision without keys, etcd remembers a hash that differs from the one it
returned before the compaction.  Here it stays the same.

Source: ``server/storage/mvcc/hash.go`` and ``key_index.go`` in etcd.
"""

import struct
from collections.abc import Sequence
from typing import TYPE_CHECKING  # noqa: TID251

import google_crc32c

from rusd.base.values import frozen
from rusd.store.mvcc.history import Cursor
from rusd.store.mvcc.record import Record

if TYPE_CHECKING:
    from rusd.store.mvcc.store import Pin, Store

REMEMBERED_HASHES = 10
"""The number of compaction hashes to cache (etcd's ``hashStorageMaxSize``)."""

_JOINED_RECORDS = 32

_pack_revision = struct.Struct(">QcQ").pack


@frozen
class HashKv:
    """A hash of the history up to ``hash_revision``, and the compact revision when it was computed.

    ``other_hash`` is the hash that etcd returns after compacting this revision.  It is None if
    that hash is the same as ``hash``.
    """

    hash: int
    compact_revision: int
    hash_revision: int
    other_hash: int | None = None


def revision_key(record: Record) -> bytes:
    """Return the key that etcd's backend uses to store ``record``."""
    key = _pack_revision(record.mod_revision, b"_", record.sub)
    return key if record.version else key + b"t"


def _extend(checksum: int, records: Sequence[Record]) -> int:
    """Add the revision keys and ``KeyValue``s to ``checksum``.

    The records are joined in small groups, because large buffers take longer to allocate than to hash.
    """
    for first in range(0, len(records), _JOINED_RECORDS):
        some = records[first : first + _JOINED_RECORDS]
        parts = [b""] * (2 * len(some))
        parts[::2] = [
            _pack_revision(record.mod_revision, b"_", record.sub) if record.version else revision_key(record)
            for record in some
        ]
        parts[1::2] = [
            field[2:] if (field := record.field)[1] < 128 else field[3:] if field[2] < 128 else record.encoded
            for record in some
        ]
        checksum = int(google_crc32c.extend(checksum, b"".join(parts)))
    return checksum


class KvHasher:
    """Hashes records in revision order.

    Initially, we don't know whether a compaction at ``revision`` would keep any record.  So there are two
    checksums until the first such record: one over the kept records, and one over all records.
    """

    def __init__(self, compact_revision: int, revision: int) -> None:
        self._compact_revision = compact_revision
        self._revision = revision
        self._strict = self._lenient = int(google_crc32c.value(b"key"))
        self.anything_kept = False

    def feed(self, records: Sequence[Record], keep: Sequence[bool]) -> None:
        """Hash the next records.  ``keep[i]`` is true if a compaction would keep ``records[i]``."""
        compacted = self._compact_revision
        strict = [
            record
            for record, kept in zip(records, keep, strict=True)
            if record.mod_revision > compacted
            or (kept and (record.version or record.mod_revision != compacted))
        ]
        if not self.anything_kept:
            self.anything_kept = any(
                kept and record.version for record, kept in zip(records, keep, strict=True)
            )
        if not self.anything_kept:
            lenient = [record for record in records if record.version or record.mod_revision != compacted]
            self._lenient = _extend(self._lenient, lenient)
        self._strict = _extend(self._strict, strict)

    @property
    def needs_keep(self) -> bool:
        """Whether the result still depends on which records above the compact revision would be kept."""
        return not self.anything_kept and self._lenient != self._strict

    def feed_newer(self, records: Sequence[Record]) -> None:
        """Fast path of :meth:`feed` for records above the compact revision.

        Valid only if :attr:`needs_keep` is false.  Most records take this path, and all of them are hashed.
        """
        self._strict = self._lenient = _extend(self._strict, records)

    def result(self) -> HashKv:
        """Return the hash."""
        if self.anything_kept or self._lenient == self._strict:
            return HashKv(self._strict, self._compact_revision, self._revision)
        return HashKv(self._lenient, self._compact_revision, self._revision, self._strict)


class HashKvJob:
    """Computes a HashKV in slices.  ``result`` is None until it is done.

    Later compactions wait until then, or until :meth:`close`.
    """

    def __init__(self, store: Store, revision: int) -> None:
        self.current_revision = store.current_revision
        self.result: HashKv | None = None
        self._store = store
        self._revision = revision
        self._compact_revision = store.compact_revision
        self._cursor = Cursor(store.history, revision, store.sizes)
        self._hasher = KvHasher(store.compact_revision, revision)
        self._pin: Pin | None = store.pin(store.compact_revision)

    def step(self, budget: int = 1000) -> bool:
        """Hash up to ``budget`` records, and return whether the job is done."""
        if self.result is not None:
            return True
        records = self._cursor.take(budget)
        if not records:
            self.result = self._hasher.result()
            self.close()
            return True
        store, revision, compact_revision = self._store, self._revision, self._compact_revision
        if records[0].mod_revision <= compact_revision and store.compactions:
            records = [record for record in records if store.retained(record, compact_revision)]
        if not self._hasher.needs_keep and records and records[0].mod_revision > compact_revision:
            self._hasher.feed_newer(records)
            return False
        newest_is = store.index.newest_is
        keep = [record.version > 0 and newest_is(record, revision) for record in records]
        self._hasher.feed(records, keep)
        return False

    def close(self) -> None:
        """Unpin the history.  Call this if the job isn't finished."""
        pin, self._pin = self._pin, None
        if pin is not None:
            pin.release()


class RememberedHash(HashKvJob):
    """An already finished job that holds a cached hash."""

    def __init__(self, store: Store, result: HashKv) -> None:
        self.current_revision = store.current_revision
        self.result = result
        self._pin = None


def hash_kv(store: Store, revision: int) -> HashKvJob:
    """Start computing the hash up to ``revision``.  See ``Store.hash_kv``."""
    for remembered in store.compaction_hashes:
        if revision and remembered.hash_revision == revision:  # 0 means current, even after Compact(0)
            return RememberedHash(store, remembered)
    store.check_readable(revision)
    # etcd accepts a negative revision.  No change is that old, so this hashes an empty history.
    return HashKvJob(store, revision or store.current_revision)


def remember(store: Store, result: HashKv) -> None:
    """Cache a compaction's hash, evicting the one with the lowest revision if the cache is full."""
    hashes = sorted([*store.compaction_hashes, result], key=lambda item: item.hash_revision)
    store.compaction_hashes = hashes[-REMEMBERED_HASHES:]

"""Compute what ``etcdutl snapshot status`` shows."""

import attrs
import google_crc32c
from google.protobuf.message import DecodeError

from etcdpb import kv_pb2
from rusd.etcd_files.bbolt import DatabaseError
lazy from rusd.etcd_files.bbolt import Database

_REVISION_BYTES = 8
_PUT_KEY_BYTES = 17


@attrs.frozen
class Status:
    """The summary of a snapshot that ``etcdutl snapshot status`` shows.

    ``hash`` is the CRC-32C of all buckets, ``size`` is in bytes, and ``version`` is the storage version.
    """

    hash: int
    revision: int
    keys: int
    size: int
    version: str


def examine(database: Database) -> Status:
    """Read the whole database and return its status.  Raises :class:`DatabaseError` if it is damaged."""
    checksum = 0
    revision = 0
    keys: set[bytes] = set()
    for name, bucket in database.buckets.items():
        checksum = google_crc32c.extend(checksum, name)
        for entries in bucket.pages():
            checksum = google_crc32c.extend(checksum, b"".join([key + value for key, value in entries]))
            if name == b"key" and entries:
                revision = int.from_bytes(entries[-1][0][:_REVISION_BYTES], "big")
                _apply_changes(keys, entries)
    meta = dict(database.buckets[b"meta"]) if b"meta" in database.buckets else {}
    version = meta.get(b"storageVersion", b"").decode(errors="replace")
    return Status(checksum, revision, len(keys), database.size, version)


def _apply_changes(keys: set[bytes], entries: list[tuple[bytes, bytes]]) -> None:
    """Apply the changes in ``entries`` to the set of existing ``keys``."""
    for revision, value in entries:
        try:
            key = kv_pb2.KeyValue.FromString(value).key
        except DecodeError as error:
            raise DatabaseError(f"the change {revision!r} is damaged; use another copy") from error
        if len(revision) == _PUT_KEY_BYTES:
            keys.add(key)
        else:
            keys.discard(key)

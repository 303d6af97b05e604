"""Open an etcd snapshot, or a stopped etcd member's database."""

import fcntl
import hashlib
import mmap
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO

from rusd.etcd_files.backend import Backend
from rusd.etcd_files.bbolt import Database
from rusd.etcd_files.errors import RefusedError
from rusd.version import CLUSTER_VERSION, parse_version

HASH_BYTES = 32
_SECTOR_BYTES = 512
"""The size of a disk sector.

A database's size is always a multiple of this, so 32 extra bytes indicate an appended hash.
"""

LOCK_POLL_SECONDS = 0.05


@contextmanager
def open_database(path: str, *, timeout: float, check_hash: bool = False) -> Iterator[Database]:
    """Open the file at ``path``.

    Waits up to ``timeout`` seconds if etcd has the file locked; 0 means forever.  If ``check_hash`` is true,
    the file must have the hash that ``etcdctl snapshot save`` appends.

    Raises :class:`RefusedError`, :class:`~rusd.etcd_files.bbolt.DatabaseError` or :class:`OSError`.
    """
    with open(path, "rb") as file:
        _lock(file.fileno(), path, timeout)
        with map_database(file, path) as data:
            if check_hash:
                _check_hash(data, path)
            yield Database(data)


def map_database(file: BinaryIO, path: str) -> mmap.mmap:
    """Memory-map ``file`` read-only.  Raises :class:`RefusedError` if it is empty."""
    if not os.fstat(file.fileno()).st_size:
        raise RefusedError(f"{path} is empty; use another copy")
    return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)


def read_backend(database: Database) -> Backend:
    """Decode the buckets in ``database``.

    Raises :class:`RefusedError` if a newer etcd wrote them, and :class:`~rusd.etcd_files.bbolt.DatabaseError`
    if they are damaged.
    """
    backend = Backend(database)
    version, newest = parse_version(backend.storage_version), parse_version(CLUSTER_VERSION)
    if version is not None and newest is not None and version > newest:
        raise RefusedError(
            f"the data is from etcd {backend.storage_version}, and this rusd reads versions up to "
            f"{CLUSTER_VERSION}; use a newer rusd"
        )
    return backend


def _lock(descriptor: int, path: str, timeout: float) -> None:
    deadline = time.monotonic() + timeout
    while True:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            if timeout and time.monotonic() > deadline:
                raise RefusedError(
                    f"etcd is using {path}; stop it first, or take a snapshot with 'etcdctl snapshot save'"
                ) from None
            time.sleep(LOCK_POLL_SECONDS)
        else:
            return


def _check_hash(data: mmap.mmap, path: str) -> None:
    if len(data) % _SECTOR_BYTES != HASH_BYTES:
        raise RefusedError(
            f"snapshot missing hash but --skip-hash-check=false: {path} was truncated, or copied from a "
            "data directory; in the second case, use --skip-hash-check"
        )
    with memoryview(data) as view, view[:-HASH_BYTES] as content:
        actual = hashlib.sha256(content).digest()
    expected = data[-HASH_BYTES:]
    if actual != expected:
        raise RefusedError(
            f"expected sha256 {expected.hex()}, got {actual.hex()}: {path} is damaged; use another copy"
        )

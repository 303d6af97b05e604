"""The write-ahead log (WAL) and the snapshot files of one member.

``batch`` explains the format of the log, and is the best place to start reading.  ``record`` says how a
batch replaces conflicting entries.  :mod:`rusd.member.replica.write_loop` decides when to write and sync.

================  ======================================================================
``datadir``       The data directory: its layout, its lock, and which snapshot to load
``wal``           The log that the replica uses: create, open, write, sync, read, release
``recovery``      Reads the log after a restart, and tells a torn write from damage
``files``         The segment files of an open log
``space``         How far a segment file is filled with zeros ahead of its end
``segment``       The name of a segment file, and reading its batches
``positions``     In which file, and where in it, each entry is
``record``        The contents of a batch (sans-IO)
``batch``         How a batch is laid out in sectors, and why (sans-IO)
``snapshot``      Writes and reads snapshot files
================  ======================================================================
"""

from rusd.member.storage import wal
from rusd.member.storage.datadir import DataDir
from rusd.member.storage.errors import (
    CorruptionError,
    DataDirLockedError,
    FormatError,
    MissingLogError,
    MissingSnapshotError,
    StorageError,
    WalFailedError,
)
from rusd.member.storage.record import SnapshotMarker
from rusd.member.storage.snapshot import SnapshotName, SnapshotReader, SnapshotWriter
from rusd.member.storage.wal import Recovered, Wal

__all__ = [
    "CorruptionError",
    "DataDir",
    "DataDirLockedError",
    "FormatError",
    "MissingLogError",
    "MissingSnapshotError",
    "Recovered",
    "SnapshotMarker",
    "SnapshotName",
    "SnapshotReader",
    "SnapshotWriter",
    "StorageError",
    "Wal",
    "WalFailedError",
    "wal",
]

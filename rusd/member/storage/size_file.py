"""The file that remembers the database size, including freed space, as of each recent snapshot.

A snapshot has only the data that is in use.  Without this file, a restart would act as a defragmentation.
The size is not a part of the snapshot, because each member is defragmented on its own.  Numbers are
little-endian, and sizes are in bytes::

    magic "RUSDSIZE" 8 │ version 4
    index 8 │ term 8 │ database size 8           … for each snapshot
    CRC-32C of all the above 4

The file holds no data of clients.  So if it is missing, damaged or of an unknown version, the member starts
as if it had been defragmented at its snapshot.
"""

import contextlib
import posixpath
from struct import Struct

import google_crc32c

from rusd.environment import Disk
from rusd.member.storage.segment import TEMPORARY_SUFFIX
from rusd.member.storage.snapshot import SnapshotName

_VERSION = 1
_START = b"RUSDSIZE" + _VERSION.to_bytes(4, "little")
_ROW = Struct("<QQQ")
_CHECKSUM_BYTES = 4


class SizeFile:
    """The file ``db-size`` in ``directory``.  Its methods raise :class:`OSError`."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self._path = posixpath.join(directory, "db-size")

    def read(self) -> dict[SnapshotName, int]:
        """Return the database size for each snapshot that has one."""
        if not self._disk.exists(self._path):
            return {}
        with contextlib.closing(self._disk.open(self._path)) as file:
            data = file.read_at(0, file.size())
        rows = data[len(_START) : -_CHECKSUM_BYTES]
        if data != _framed(rows):
            return {}
        return {SnapshotName(index, term): size for index, term, size in _ROW.iter_unpack(rows)}

    def write(self, sizes: dict[SnapshotName, int]) -> None:
        """Replace the file's contents, atomically and durably."""
        if sizes == self.read():
            return
        disk, temporary = self._disk, self._path + TEMPORARY_SUFFIX
        if disk.exists(temporary):
            disk.remove(temporary)
        rows = b"".join(_ROW.pack(name.index, name.term, size) for name, size in sizes.items())
        with contextlib.closing(disk.open(temporary, create=True)) as file:
            file.write_at(0, _framed(rows))
            file.sync()
        disk.rename(temporary, self._path)
        disk.sync_directory(self._directory)


def _framed(rows: bytes) -> bytes:
    data = _START + rows
    return data + int(google_crc32c.value(data)).to_bytes(_CHECKSUM_BYTES, "little")

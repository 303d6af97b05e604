"""Snapshot files: writing them, and reading them with all their checksums.

A snapshot is a header and a series of chunks.  The version depends on the parts that the header has
(:mod:`rusd.member.formats`).  Numbers are little-endian, and sizes are in bytes::

    magic "RUSDSNAP" 8 │ version 4 │ index 8 │ term 8 │ header length 4 │ header │ checksum 4
    chunk length 4 (not 0) │ checksum 4 │ chunk                                   … repeated
    0 4 │ number of chunks 8 │ their length 8 │ last chunk's checksum 4 │ checksum 4

The checksums are CRC-32C.  Each calculation starts from the previous checksum, so a missing,
repeated or moved chunk is noticed.  The checksum of a chunk includes its length.  Without any
chunks, the footer repeats the checksum of the header.

A snapshot is written under a temporary name, and renamed after it was synced.  So a file with a
final name is complete.  It is used only if the log has a marker for it
(:meth:`rusd.member.storage.wal.Wal.mark_snapshot`).
"""

import contextlib
import re
from collections.abc import Callable, Iterator
from struct import Struct

import attrs
import google_crc32c

from rusd.environment import Disk, DiskFile
from rusd.member.formats import format_of_snapshot, newest_snapshot_format
from rusd.member.storage.errors import CorruptionError, require_known_format
from rusd.member.storage.segment import TEMPORARY_SUFFIX

CHUNK_BYTES = 1 << 20  # the recommended size of a chunk
MAX_CHUNK_BYTES = 1 << 30

_MAGIC = b"RUSDSNAP"
_START = Struct("<8sIQQI")
_CHUNK = Struct("<II")
_FOOTER = Struct("<IQQI")
_CHECKSUM = Struct("<I")
_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.snap")

_ADVICE = (
    "rusd uses an older snapshot if the log still has all entries after it; otherwise remove this member "
    "from the cluster and add it again with an empty data directory"
)


@attrs.frozen(order=True)
class SnapshotName:
    """A snapshot's index and term, which together form its file name."""

    index: int
    term: int

    @property
    def name(self) -> str:
        """The file name in etcd's snapshot format: the term and index in hexadecimal."""
        return f"{self.term:016x}-{self.index:016x}.snap"


def list_snapshots(disk: Disk, directory: str) -> list[SnapshotName]:
    """Return the snapshot files in ``directory``, oldest first.  They are not opened."""
    matches = (_NAME.fullmatch(name) for name in disk.list_directory(directory))
    return sorted(SnapshotName(index=int(m[2], 16), term=int(m[1], 16)) for m in matches if m)


class SnapshotWriter:
    """Writes one snapshot file, chunk by chunk.

    ``header`` is arbitrary data from the caller.  :class:`SnapshotReader` returns it.  ``reach`` is called
    with the name of each crash point.

    The snapshot doesn't exist until :meth:`finish` has returned.  After an :class:`OSError`, call
    :meth:`abort`, and start again with a new writer.  :meth:`sync` and :meth:`finish` can take
    long, so they may be called in a worker thread, one call at a time.
    """

    def __init__(
        self,
        disk: Disk,
        directory: str,
        name: SnapshotName,
        header: bytes = b"",
        *,
        reach: Callable[[str], object] = lambda _point: None,
    ) -> None:
        self._reach = reach
        self._disk = disk
        self._directory = directory
        self._name = name
        self._temporary = f"{directory}/{name.name}{TEMPORARY_SUFFIX}"
        if disk.exists(self._temporary):
            disk.remove(self._temporary)
        self._file: DiskFile | None = disk.open(self._temporary, create=True)
        start = _START.pack(_MAGIC, format_of_snapshot(header), name.index, name.term, len(header)) + header
        self._checksum: int = google_crc32c.value(start)
        self._pending = [start, _CHECKSUM.pack(self._checksum)]
        self._pending_bytes = len(start) + _CHECKSUM.size
        self._offset = 0
        self._chunks = 0
        self.bytes_written = 0  # the length of all chunks so far

    @property
    def path(self) -> str:
        """The file's final path."""
        return f"{self._directory}/{self._name.name}"

    def write(self, chunk: bytes) -> None:
        """Append a chunk.  The reader returns the same chunks; :data:`CHUNK_BYTES` is a good size.

        Raises :class:`OSError`, or :class:`ValueError` if the chunk is empty or longer than
        :data:`MAX_CHUNK_BYTES`.
        """
        if not 0 < len(chunk) <= MAX_CHUNK_BYTES:
            raise ValueError(f"a chunk must have 1 to {MAX_CHUNK_BYTES} bytes, not {len(chunk)}")
        length = len(chunk).to_bytes(4, "little")
        self._checksum = google_crc32c.extend(google_crc32c.extend(self._checksum, length), chunk)
        self._pending += (length, _CHECKSUM.pack(self._checksum), chunk)
        self._pending_bytes += _CHUNK.size + len(chunk)
        self._chunks += 1
        self.bytes_written += len(chunk)
        if self._pending_bytes >= CHUNK_BYTES:
            self._flush()

    def sync(self) -> None:
        """Make everything written so far durable, so that :meth:`finish` takes less time."""
        self._flush()
        self._open_file().sync()

    def finish(self) -> None:
        """Complete the file and give it its final name.  Both are durable when this returns.

        Raises :class:`OSError`.
        """
        footer = _FOOTER.pack(0, self._chunks, self.bytes_written, self._checksum)
        self._pending += (footer, _CHECKSUM.pack(google_crc32c.extend(self._checksum, footer)))
        self._flush()
        file = self._open_file()
        self._reach("snapshotBeforeSync")
        file.sync()
        file.close()
        self._file = None
        self._reach("snapshotBeforeRename")
        self._disk.rename(self._temporary, self.path)
        self._reach("snapshotBeforeDirSync")
        self._disk.sync_directory(self._directory)

    def abort(self) -> None:
        """Remove the unfinished file.  After :meth:`finish`, this does nothing.

        It never raises :class:`OSError`.  A file that can't be removed now is removed at the next
        start.
        """
        if self._file is not None:
            self._file.close()
            self._file = None
        with contextlib.suppress(OSError):
            if self._disk.exists(self._temporary):
                self._disk.remove(self._temporary)

    def _flush(self) -> None:
        data = b"".join(self._pending)
        self._open_file().write_at(self._offset, data)
        self._offset += len(data)
        self._pending.clear()
        self._pending_bytes = 0

    def _open_file(self) -> DiskFile:
        if self._file is None:
            raise ValueError("the snapshot is finished or was aborted")
        return self._file


class SnapshotReader:
    """Reads a snapshot file and verifies its checksums.

    ``header`` is available immediately.  The constructor raises :class:`OSError`, :class:`CorruptionError`,
    or :class:`FormatError` if the file has another format version.
    """

    def __init__(self, disk: Disk, directory: str, name: SnapshotName) -> None:
        self.path = f"{directory}/{name.name}"
        self.name = name
        self._file = disk.open(self.path)
        try:
            self.header = self._read_start()
        except BaseException:
            self._file.close()
            raise

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks as they were written.

        The snapshot is only known to be complete once iteration finishes without an error.  Raises
        :class:`CorruptionError` or :class:`OSError`.
        """
        at, checksum = self._body_at, self._start_checksum
        count = total = 0
        while True:
            length, expected = _CHUNK.unpack(self._read(at, _CHUNK.size))
            if length == 0:
                break
            chunk = self._read(at + _CHUNK.size, length)
            checksum = google_crc32c.extend(
                google_crc32c.extend(checksum, length.to_bytes(4, "little")), chunk
            )
            if checksum != expected:
                raise self._corruption(at, "the checksum of this chunk is wrong")
            yield chunk
            at += _CHUNK.size + length
            count += 1
            total += length
        self._check_footer(at, _FOOTER.pack(0, count, total, checksum), checksum)

    @property
    def size(self) -> int:
        """The size of the file in bytes."""
        return self._file.size()

    def verify(self) -> None:
        """Read the whole file.  Raises :class:`CorruptionError` if it is damaged or incomplete."""
        for _ in self.chunks():
            pass

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def _read_start(self) -> bytes:
        start = self._read(0, _START.size)
        magic, version, index, term, length = _START.unpack(start)
        if magic != _MAGIC:
            raise self._corruption(0, "this is not a rusd snapshot")
        if length > MAX_CHUNK_BYTES:
            raise self._corruption(0, "the header is damaged")
        end = _START.size + length
        start = self._read(0, end)
        self._start_checksum: int = google_crc32c.value(start)
        if self._read(end, _CHECKSUM.size) != _CHECKSUM.pack(self._start_checksum):
            raise self._corruption(0, "the header is damaged")
        require_known_format(self.path, "snapshot", version, newest_snapshot_format())
        if (index, term) != (self.name.index, self.name.term):
            raise self._corruption(
                0, f"the file was renamed; it contains the snapshot of index {index}, term {term}"
            )
        self._body_at = end + _CHECKSUM.size
        return start[_START.size :]

    def _check_footer(self, at: int, footer: bytes, checksum: int) -> None:
        expected = footer + _CHECKSUM.pack(google_crc32c.extend(checksum, footer))
        if self._read(at, len(expected)) != expected:
            raise self._corruption(at, "the footer is damaged")
        if self._file.size() != at + len(expected):
            raise self._corruption(at + len(expected), "there is data after the footer")

    def _read(self, offset: int, length: int) -> bytes:
        data = b"" if length > MAX_CHUNK_BYTES else self._file.read_at(offset, length)
        if len(data) != length:
            raise self._corruption(offset, "the file is too short")
        return data

    def _corruption(self, offset: int, problem: str) -> CorruptionError:
        return CorruptionError(self.path, offset, problem, _ADVICE)

"""Keep snapshots from taking the disk space that the log needs.

A snapshot that can't be written is tried again later, but a log that can't be written ends the server.
"""

import errno
from collections.abc import Callable
from typing import Protocol, runtime_checkable

from rusd.environment import Disk
from rusd.member.storage.snapshot import CHUNK_BYTES, SnapshotName, SnapshotWriter


@runtime_checkable
class LimitedDisk(Protocol):
    """A disk that can become full, such as :class:`~rusd.environment.RealDisk`."""

    def shared_free_bytes(self, path: str, other: str) -> float:
        """Return the free bytes on two directories' shared disk, or infinity if they don't share one."""


class SparingWriter(SnapshotWriter):
    """A snapshot writer that gives up rather than leave too little space for the log in ``wal_directory``.

    It leaves ``reserve_bytes`` free, or ``reserve_factor`` times the snapshot's size if that is less.  This
    way a small snapshot can still be written to a nearly full disk, where it replaces large files after a
    compaction.
    """

    def __init__(
        self,
        disk: Disk,
        directory: str,
        name: SnapshotName,
        header: bytes,
        wal_directory: str,
        *,
        reserve_bytes: int = 32 * 1024 * 1024,
        reserve_factor: int = 4,
        reach: Callable[[str], object] = lambda _point: None,
    ) -> None:
        super().__init__(disk, directory, name, header, reach=reach)
        self._limited = disk if isinstance(disk, LimitedDisk) else None
        self._directories = directory, wal_directory
        self._header_bytes = len(header)
        self._reserve_bytes = reserve_bytes
        self._reserve_factor = reserve_factor

    def write(self, chunk: bytes) -> None:
        """Append a chunk.  Raises :class:`OSError` with ENOSPC if that would leave too little space."""
        if self._limited is not None:
            size = self._header_bytes + self.bytes_written + len(chunk)
            reserve = min(self._reserve_bytes, self._reserve_factor * size)
            # The writer holds back the header until the first chunk, and then less than CHUNK_BYTES.
            unwritten = min(size, len(chunk) + CHUNK_BYTES) if self.bytes_written else size
            if self._limited.shared_free_bytes(*self._directories) - unwritten < reserve:
                problem = "no space left on device for a snapshot, because the log needs the rest"
                raise OSError(errno.ENOSPC, f"{problem}; free some space", self._directories[0])
        super().write(chunk)

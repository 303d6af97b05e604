"""A disk in memory that can become full."""

import errno
import math
from contextlib import closing

from rusd.environment import DiskFile
from rusd.environment.memory import disk_error
from rusd.testing import FaultDisk, MemoryDisk


class SmallDisk(FaultDisk):
    """A disk whose files hold at most ``capacity`` bytes together.

    A write that needs more space fails with ENOSPC, after writing the part that fits.
    """

    def __init__(self, disk: MemoryDisk, capacity: float = math.inf) -> None:
        super().__init__(disk)
        self.capacity = capacity

    def used_bytes(self, path: str = "/") -> int:
        """Return the size of the file at ``path``, or of all files below it."""
        try:
            with closing(self.disk.open(path)) as file:
                return file.size()
        except IsADirectoryError:
            folder = path.rstrip("/")
            return sum(self.used_bytes(f"{folder}/{name}") for name in self.disk.list_directory(path))

    def shared_free_bytes(self, path: str = "/", other: str = "/") -> float:
        return self.capacity if self.capacity == math.inf else max(0, self.capacity - self.used_bytes())

    def open(self, path: str, *, create: bool = False) -> DiskFile:
        return _File(self, super().open(path, create=create))


class _File:
    def __init__(self, disk: SmallDisk, file: DiskFile) -> None:
        self._disk = disk
        self._file = file

    def __getattr__(self, name: str):
        return getattr(self._file, name)

    def write_at(self, offset: int, data: bytes) -> None:
        room = self._file.size() + self._disk.shared_free_bytes() - offset
        if len(data) <= room:
            self._file.write_at(offset, data)
            return
        if room > 0:
            self._file.write_at(offset, data[: int(room)])
        raise disk_error(errno.ENOSPC)

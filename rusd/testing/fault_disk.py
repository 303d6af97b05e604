"""A disk that fails on request.

:class:`FaultDisk` wraps any disk.  It can make the n-th write, sync or other change fail, or stop the
disk at that point, even in the middle of a write.  Reads work until the disk has stopped.
"""

import errno
from typing import Literal

import attrs

from rusd.environment import Disk, DiskFile
from rusd.environment.memory import disk_error

Operation = Literal["write", "sync", "truncate", "create", "rename", "remove", "sync_directory"]


class DiskStoppedError(OSError):
    """The test has stopped the disk, so every operation fails from now on."""


@attrs.define
class _Fault:
    operation: Operation | None  # None: any operation
    countdown: int
    error: OSError | None  # None: the disk stops
    written: int


class FaultDisk:
    """A :class:`~rusd.environment.Disk` that passes every operation on to ``disk``, except those that are
    planned to fail.

    Attributes:
        disk: The underlying disk.
        counts: How many times each operation was tried.
        is_stopped: Whether :meth:`stop_after` has stopped the disk.

    Example:
        import pytest
        from rusd.testing import FaultDisk, MemoryDisk

        disk = FaultDisk(MemoryDisk())
        disk.make_directory("/data")
        file = disk.open("/data/log", create=True)
        disk.fail("sync")
        with pytest.raises(OSError):
            file.sync()
    """

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        self.counts: dict[Operation, int] = dict.fromkeys(
            ("write", "sync", "truncate", "create", "rename", "remove", "sync_directory"), 0
        )
        self.is_stopped = False
        self._faults: list[_Fault] = []

    def fail(self, operation: Operation | None, nth: int = 1, error: OSError | None = None) -> None:
        """Make one operation raise an error instead of doing its work.

        Reads can't be targeted.  The operation "create" is ``open(path, create=True)``.

        Args:
            operation: The kind of operation, or None for any kind.
            nth: Which matching operation fails, counting from now.  ``fail("sync", 2)`` lets the next sync
                pass, and fails the second.
            error: The error to raise.  None means an :class:`OSError` with EIO.
        """
        self._faults.append(_Fault(operation, nth, error or disk_error(errno.EIO), 0))

    def stop_after(self, operation: Operation | None, nth: int = 1, *, written: int = 0) -> None:
        """Make one operation fail with EIO, and then stop the disk, so that all later operations fail too.

        Reads fail then too, and the disk can't be started again.  The data is still in :attr:`disk`.

        Args:
            operation: The kind of operation, or None for any kind.
            nth: Which matching operation fails, counting from now.  1 is the next one.
            written: If the operation is a write, the number of leading bytes that still reach the disk.  This
                is called a torn write.
        """
        self._faults.append(_Fault(operation, nth, None, written))

    def clear(self) -> None:
        """Drop all pending faults.  A stopped disk stays stopped."""
        self._faults.clear()

    # -- the contract of rusd.environment.Disk

    @property
    def wants_space_prepared(self) -> bool:
        return self.disk.wants_space_prepared

    def make_directory(self, path: str) -> None:
        self._check()
        self.disk.make_directory(path)

    def list_directory(self, path: str) -> list[str]:
        self._check()
        return self.disk.list_directory(path)

    def exists(self, path: str) -> bool:
        self._check()
        return self.disk.exists(path)

    def open(self, path: str, *, create: bool = False) -> DiskFile:
        self._check()
        if create:
            self._begin("create")
        return _FaultFile(self, self.disk.open(path, create=create))

    def rename(self, source: str, target: str) -> None:
        self._begin("rename")
        self.disk.rename(source, target)

    def remove(self, path: str) -> None:
        self._begin("remove")
        self.disk.remove(path)

    def sync_directory(self, path: str) -> None:
        self._begin("sync_directory")
        self.disk.sync_directory(path)

    def lock(self, path: str) -> DiskFile:
        self._check()
        return self.disk.lock(path)

    # -- helpers

    def _check(self) -> None:
        if self.is_stopped:
            raise DiskStoppedError(errno.EIO, "the disk was stopped by the test")

    def _begin(self, operation: Operation) -> None:
        self._check()
        self.counts[operation] += 1
        if (fault := self._due(operation)) is not None:
            self._inject(fault)

    def _begin_write(self, file: DiskFile, offset: int, data: bytes) -> None:
        self._check()
        self.counts["write"] += 1
        if (fault := self._due("write")) is not None:
            if fault.written:
                file.write_at(offset, data[: fault.written])
            self._inject(fault)

    def _due(self, operation: Operation) -> _Fault | None:
        due = None
        for fault in self._faults:
            if fault.operation in {None, operation}:
                fault.countdown -= 1
                if fault.countdown == 0:
                    due = fault
        return due

    def _inject(self, fault: _Fault) -> None:
        if fault.error is not None:
            raise fault.error
        self.is_stopped = True
        self._check()


class _FaultFile:
    """An open file on a :class:`FaultDisk`."""

    def __init__(self, disk: FaultDisk, file: DiskFile) -> None:
        self._disk = disk
        self._file = file

    def size(self) -> int:
        self._disk._check()
        return self._file.size()

    def read_at(self, offset: int, length: int) -> bytes:
        self._disk._check()
        return self._file.read_at(offset, length)

    def write_at(self, offset: int, data: bytes) -> None:
        self._disk._begin_write(self._file, offset, data)
        self._file.write_at(offset, data)

    def truncate(self, size: int) -> None:
        self._disk._begin("truncate")
        self._file.truncate(size)

    def sync(self) -> None:
        self._disk._begin("sync")
        self._file.sync()

    def close(self) -> None:
        self._file.close()

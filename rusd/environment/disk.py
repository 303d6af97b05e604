"""The file system interface, with positional reads and writes, and its real implementation."""

import errno
import fcntl
import math
import os
import sys
from typing import Protocol


class DiskFile(Protocol):
    """An open file.  Every method may raise :class:`OSError`."""

    def size(self) -> int:
        """Return the length of the file in bytes."""

    def read_at(self, offset: int, length: int) -> bytes:
        """Return ``length`` bytes from ``offset``, or fewer at the end of the file."""

    def write_at(self, offset: int, data: bytes) -> None:
        """Write all of ``data`` at ``offset``.  The file grows as needed."""

    def truncate(self, size: int) -> None:
        """Set the length of the file to ``size`` bytes."""

    def sync(self) -> None:
        """Wait until the file's contents and length are on stable storage (``fdatasync``)."""

    def close(self) -> None:
        """Close the file.  Writes since the last :meth:`sync` may still be lost in a crash."""


class Disk(Protocol):
    """A file system.  Paths are strings, either absolute or relative.  The methods raise :class:`OSError`.

    The server calls the methods both in its event loop and in worker threads.

    Example:
        import rusd.testing
        import trio


        class NoisyDisk(rusd.testing.MemoryDisk):
            def open(self, path, *, create=False):
                print("open", path)
                return super().open(path, create=create)

        async def main():
            environment = rusd.testing.make_environment(disk=NoisyDisk())
            async with rusd.serve(rusd.testing.local_config(data_dir="/data"), environment):
                pass

        trio.run(main)
    """

    @property
    def wants_space_prepared(self) -> bool:
        """Whether the server should fill its write-ahead log with zeros in advance.  This helps on disks
        where a sync is slower after the file has grown.
        """

    def make_directory(self, path: str) -> None:
        """Create the directory ``path`` with mode 0700, unless it already exists.  Missing parents are
        created too, with the system's default mode.
        """

    def list_directory(self, path: str) -> list[str]:
        """Return the names in ``path``, sorted."""

    def exists(self, path: str) -> bool:
        """Whether ``path`` names a file or a directory."""

    def open(self, path: str, *, create: bool = False) -> DiskFile:
        """Open a file for reading and writing.

        If ``create`` is true, the file must not exist yet, and is created with mode 0600.  Otherwise it must
        already exist.
        """

    def rename(self, source: str, target: str) -> None:
        """Atomically move ``source`` to ``target``, replacing any existing file.  The move is durable after
        :meth:`sync_directory`.
        """

    def remove(self, path: str) -> None:
        """Delete the file ``path``."""

    def sync_directory(self, path: str) -> None:
        """Wait until creations, renames and removals in ``path`` are on stable storage."""

    def lock(self, path: str) -> DiskFile:
        """Lock the file ``path`` until the returned file is closed.  Creates it if necessary.

        Raises :class:`BlockingIOError` if it is already locked.
        """


def sync_all(fd: int, name: str = "a file") -> None:
    """Wait until a file or directory is on stable storage.  ``name`` is used in error messages.

    Use this instead of ``os.fsync``, which on macOS leaves the data in the drive's cache.
    """
    try:
        _sync_all(fd)
    except OSError as error:
        raise _failed_sync(error, name) from error


def _sync_all(fd: int) -> None:
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            os.fsync(fd)  # fall back as Go does, because some file systems (e.g. SMB) have nothing better
    else:
        os.fsync(fd)


def sync_data(fd: int, name: str = "a file") -> None:
    """Like :meth:`DiskFile.sync`, for a descriptor.  Unlike ``os.fdatasync``, this is available on macOS."""
    if sys.platform == "darwin":
        sync_all(fd, name)
    else:
        try:
            os.fdatasync(fd)
        except OSError as error:
            raise _failed_sync(error, name) from error


def _failed_sync(error: OSError, name: str) -> OSError:
    """Return ``error`` with the operation and file name added, because "Invalid argument" is unhelpful."""
    text = f"cannot sync {name}: {error.strerror}"
    if error.errno in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP):
        text += "; this file system does not support fsync, so use a folder on a local disk"
    return OSError(error.errno, text)


class RealFile:
    """An operating system file.  It takes ownership of the descriptor ``fd``.

    If ``fsync`` is false, syncs do nothing.  ``name`` is used in error messages.
    """

    def __init__(self, fd: int, *, fsync: bool, name: str = "a file") -> None:
        self._fd = fd
        self._name = name
        self._fsync = fsync

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def read_at(self, offset: int, length: int) -> bytes:
        parts: list[bytes] = []
        while length > 0:
            part = os.pread(self._fd, length, offset)
            if not part:
                break
            parts.append(part)
            offset += len(part)
            length -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def write_at(self, offset: int, data: bytes) -> None:
        written = os.pwrite(self._fd, data, offset)
        while written < len(data):  # short writes are rare, but possible
            count = os.pwrite(self._fd, memoryview(data)[written:], offset + written)
            if count == 0:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            written += count

    def truncate(self, size: int) -> None:
        os.ftruncate(self._fd, size)

    def sync(self) -> None:
        if self._fsync:
            sync_data(self._fd, self._name)

    def close(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)


class RealDisk:
    """The real file system.

    If ``fsync`` is false (``--unsafe-no-fsync``), syncs do nothing.
    """

    def __init__(self, *, fsync: bool = True) -> None:
        self._fsync = fsync

    @property
    def wants_space_prepared(self) -> bool:
        return self._fsync

    def make_directory(self, path: str) -> None:
        os.makedirs(path, mode=0o700, exist_ok=True)

    def list_directory(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def open(self, path: str, *, create: bool = False) -> RealFile:
        flags = os.O_RDWR | os.O_CLOEXEC
        if create:
            flags |= os.O_CREAT | os.O_EXCL
        name = f"a file in {os.path.dirname(path) or os.curdir}"  # most files are renamed while they are open
        return RealFile(os.open(path, flags, 0o600), fsync=self._fsync, name=name)

    def rename(self, source: str, target: str) -> None:
        os.replace(source, target)

    def remove(self, path: str) -> None:
        os.unlink(path)

    def sync_directory(self, path: str) -> None:
        if not self._fsync:
            return
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            sync_all(fd, f"the folder {path}")
        finally:
            os.close(fd)

    def shared_free_bytes(self, path: str, other: str) -> float:
        """If the directories ``path`` and ``other`` are on the same disk, return that disk's free space in
        bytes.  Return infinity if they are on different disks, or if the disk doesn't report its size.
        """
        space = os.statvfs(path)
        if not space.f_blocks or os.stat(path).st_dev != os.stat(other).st_dev:  # ramfs reports no size
            return math.inf
        return float(space.f_bavail * space.f_frsize)

    def lock(self, path: str) -> RealFile:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.close(fd)
            raise
        return RealFile(fd, fsync=self._fsync)

"""A read-only view of the real disk."""

import fcntl
import os

from rusd.environment.disk import RealFile


class ReadOnlyDisk:
    """A disk that lets a tool open a data directory with the server's code, without modifying it.

    It works even on a read-only copy of the directory.

    The server's code writes to the directory during crash recovery.  This disk keeps file changes in memory
    until the file is closed, and discards directory changes.
    """

    wants_space_prepared = False

    def make_directory(self, path: str) -> None:
        pass

    def list_directory(self, path: str) -> list[str]:
        return sorted(os.listdir(path)) if os.path.exists(path) else []

    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def open(self, path: str, *, create: bool = False) -> _PatchedFile:
        return _PatchedFile(os.open(os.devnull if create else path, os.O_RDONLY | os.O_CLOEXEC))

    def rename(self, source: str, target: str) -> None:
        pass

    def remove(self, path: str) -> None:
        pass

    def sync_directory(self, path: str) -> None:
        pass

    def lock(self, path: str) -> _PatchedFile:
        """Take a shared lock, which excludes servers but not other readers.

        If the lock file doesn't exist, no server is running, and nothing is locked.
        """
        if not os.path.exists(path):
            return self.open(path, create=True)
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:
            os.close(fd)
            raise
        return _PatchedFile(fd)


class HeldFiles(ReadOnlyDisk):
    """A view of the files in ``directory`` that end with ``suffix``, all opened as one consistent set.

    They stay readable until :meth:`close`, even if a server deletes them.  Newer files are not listed.
    """

    def __init__(self, directory: str, suffix: str) -> None:
        self._held: dict[str, int] = {}
        try:
            while not self._open_all(directory, suffix):
                self.close()
        except BaseException:
            self.close()
            raise

    def _open_all(self, directory: str, suffix: str) -> bool:
        """Open the files.  Return False if one was created or deleted in the meantime."""
        names = _names(directory, suffix)
        try:
            for name in names:
                self._held[name] = os.open(os.path.join(directory, name), os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            if names == _names(directory, suffix):  # a broken link
                raise
            return False
        return names == _names(directory, suffix)

    def list_directory(self, path: str) -> list[str]:
        return list(self._held)

    def open(self, path: str, *, create: bool = False) -> _PatchedFile:
        return _PatchedFile(os.dup(self._held[os.path.basename(path)]))

    def close(self) -> None:
        """Close all files."""
        while self._held:
            os.close(self._held.popitem()[1])


def _names(directory: str, suffix: str) -> list[str]:
    return [name for name in ReadOnlyDisk().list_directory(directory) if name.endswith(suffix)]


class _PatchedFile:
    """A file whose modifications are kept in memory only."""

    def __init__(self, fd: int) -> None:
        self._file = RealFile(fd, fsync=False)
        self._size = self._stored = self._file.size()  # the real file is valid up to ``_stored``
        self._patches: list[tuple[int, bytes]] = []

    def size(self) -> int:
        return self._size

    def read_at(self, offset: int, length: int) -> bytes:
        end = min(offset + length, self._size)
        data = self._file.read_at(offset, min(end, self._stored) - offset).ljust(end - offset, b"\0")
        for at, patch in self._patches:
            start, stop = max(at, offset), min(at + len(patch), end)
            if start < stop:
                data = data[: start - offset] + patch[start - at : stop - at] + data[stop - offset :]
        return data

    def write_at(self, offset: int, data: bytes) -> None:
        self._patches.append((offset, data))
        self._size = max(self._size, offset + len(data))

    def truncate(self, size: int) -> None:
        self._size, self._stored = size, min(self._stored, size)
        self._patches = [(at, patch[: size - at]) for at, patch in self._patches if at < size]

    def sync(self) -> None:
        pass

    def close(self) -> None:
        self._file.close()

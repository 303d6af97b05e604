"""An in-memory disk that can simulate a power cut.

Servers with ``--data-dir :memory:`` use a :class:`MemoryDisk`, and so do tests.  It remembers which writes
were synced.  After :meth:`MemoryDisk.crash`, any subset of the other writes may be lost, in units of
512-byte pages and single directory entries.  Real file systems rarely lose that much, but their
documentation allows it.

There are two simplifications.  New directories are durable immediately.  A page that was written twice
since its last sync survives with its latest content or not at all.
"""

import errno
import os
import posixpath
from collections.abc import Callable, Collection
from typing import Literal

import attrs

from rusd.environment.blocks import Blocks

PAGE_BYTES = 512
_EMPTY_PAGE = bytes(PAGE_BYTES)


@attrs.frozen
class UnsyncedPage:
    """A 512-byte page that has been written but not synced.  ``path`` is the file's current name."""

    path: str
    page: int  # offset / 512


@attrs.frozen
class UnsyncedSize:
    """An unsynced change to a file's length."""

    path: str


@attrs.frozen
class UnsyncedName:
    """A create, rename or remove operation whose directory has not been synced.

    ``number`` distinguishes operations on the same path.
    """

    operation: Literal["create", "rename", "remove"]
    path: str  # for a rename, the new name
    number: int


Unsynced = UnsyncedPage | UnsyncedSize | UnsyncedName


class _Inode:
    """A file's current contents, plus the last synced contents of each page modified since then."""

    __slots__ = ("before", "can_crash", "data", "durable_size")

    def __init__(self, *, can_crash: bool) -> None:
        self.can_crash = can_crash
        self.data = Blocks()
        self.durable_size = 0
        self.before: dict[int, bytes] = {}

    def will_change(self, start: int, end: int) -> None:
        """Save the last synced contents of the pages between byte offsets ``start`` and ``end``."""
        if not self.can_crash:
            return
        first, last = start // PAGE_BYTES, -(-end // PAGE_BYTES)
        used = -(-self.data.size // PAGE_BYTES)
        for page in range(first, min(last, used)):
            if page not in self.before:
                old = self.data.read(page * PAGE_BYTES, PAGE_BYTES)
                self.before[page] = old.ljust(PAGE_BYTES, b"\0")
        new = range(max(first, used), last)
        if len(new) > len(self.before):  # thousands of pages when a server prepares its log file
            self.before = dict.fromkeys(new, _EMPTY_PAGE) | self.before
        else:
            for page in new:
                self.before.setdefault(page, _EMPTY_PAGE)

    def write(self, offset: int, data: bytes) -> None:
        self.will_change(offset, offset + len(data))
        self.data.write(offset, data)

    def truncate(self, size: int) -> None:
        if size < self.data.size:
            self.will_change(size, self.data.size)
        self.data.resize(size)

    def sync(self) -> None:
        self.before.clear()
        self.durable_size = self.data.size

    def after_crash(self, pages: Collection[int], *, keep_size: bool) -> _Inode:
        """Return the file's state after a power cut.  ``pages`` are the unsynced pages that survive."""
        kept = {page for page in pages if page in self.before}
        size = self.durable_size
        if keep_size:
            size = self.data.size
        elif kept:
            size = max(size, min(self.data.size, (max(kept) + 1) * PAGE_BYTES))
        new = _Inode(can_crash=self.can_crash)
        new.data = self.data.copy()
        new.data.resize(size)
        for page, old in self.before.items():
            start = page * PAGE_BYTES
            if page not in kept and start < size:
                new.data.write(start, old[: size - start])
        new.durable_size = size
        return new


@attrs.frozen
class _NameChange:
    item: UnsyncedName
    inode: _Inode | None  # the file with the new name, if there is one
    old_path: str | None = None  # the removed name, if any


class MemoryFile:
    """An open file on a :class:`MemoryDisk`.  Implements :class:`rusd.environment.DiskFile`."""

    def __init__(self, inode: _Inode, on_close: Callable[[], None] | None = None) -> None:
        self._inode: _Inode | None = inode
        self._on_close = on_close

    def size(self) -> int:
        return self._open().data.size

    def read_at(self, offset: int, length: int) -> bytes:
        return self._open().data.read(offset, length)

    def write_at(self, offset: int, data: bytes) -> None:
        self._open().write(offset, data)

    def truncate(self, size: int) -> None:
        self._open().truncate(size)

    def sync(self) -> None:
        self._open().sync()

    def close(self) -> None:
        self._inode = None
        if self._on_close is not None:
            self._on_close()
            self._on_close = None

    def _open(self) -> _Inode:
        if self._inode is None:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        return self._inode


class MemoryDisk:
    """An in-memory file system that tracks which changes a power cut could undo.

    It starts empty.  A power cut can undo writes until the file is synced, and changes to a file's name until
    its directory is synced.  New directories are durable immediately.

    Args:
        can_crash: If false, the disk is faster, because it does not keep files' previous contents.  It still
            tracks their names and lengths.  As a result, :meth:`unsynced` lists no pages, and :meth:`crash`
            doesn't restore old contents.  :meth:`copy` works in both cases.
    """

    def __init__(self, *, can_crash: bool = True) -> None:
        self._can_crash = can_crash
        self._directories: set[str] = {"/", "."}
        self._files: dict[str, _Inode] = {}
        self._durable_names: dict[str, _Inode] = {}
        self._changes: list[_NameChange] = []
        self._change_count = 0
        self._locked: set[str] = set()

    # -- the contract of rusd.environment.Disk

    @property
    def wants_space_prepared(self) -> bool:
        return self._can_crash  # preallocation matters only in crash tests

    def make_directory(self, path: str) -> None:
        path = posixpath.normpath(path)
        if path in self._files:
            raise disk_error(errno.EEXIST, path)
        while path and path not in self._directories:
            self._directories.add(path)
            path = posixpath.dirname(path) or "."

    def list_directory(self, path: str) -> list[str]:
        path = self._directory(path)
        names = [*self._files, *self._directories]
        return sorted(posixpath.basename(name) for name in names if _parent(name) == path and name != path)

    def exists(self, path: str) -> bool:
        path = posixpath.normpath(path)
        return path in self._files or path in self._directories

    def open(self, path: str, *, create: bool = False) -> MemoryFile:
        path = posixpath.normpath(path)
        if create:
            if self.exists(path):
                raise disk_error(errno.EEXIST, path)
            self._create(path)
        elif path in self._directories:
            raise disk_error(errno.EISDIR, path)
        return MemoryFile(self._inode(path))

    def rename(self, source: str, target: str) -> None:
        source, target = posixpath.normpath(source), posixpath.normpath(target)
        inode = self._inode(source)
        self._directory(_parent(target))
        del self._files[source]
        self._files[target] = inode
        self._note("rename", target, inode, source)

    def remove(self, path: str) -> None:
        path = posixpath.normpath(path)
        self._inode(path)
        del self._files[path]
        self._note("remove", path, None, path)

    def sync_directory(self, path: str) -> None:
        path = self._directory(path)
        waiting: list[_NameChange] = []
        for change in self._changes:
            if _parent(change.item.path) == path:
                _apply(self._durable_names, change)
            else:
                waiting.append(change)
        self._changes = waiting

    def lock(self, path: str) -> MemoryFile:
        path = posixpath.normpath(path)
        if path in self._locked:
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN), path)
        if path not in self._files:
            self._create(path)
        self._locked.add(path)
        return MemoryFile(self._files[path], lambda: self._locked.discard(path))

    # -- the power cut

    def allow_crash(self) -> None:
        """Track unsynced changes from now on, as ``can_crash=True`` does, so that :meth:`crash` works.

        Earlier writes count as synced.  Earlier changes to names and lengths still need to be synced.
        """
        self._can_crash = True
        for inode in self._files.values():
            inode.can_crash = True

    def unsynced(self) -> list[Unsynced]:
        """Return every change that a power cut could undo now, in a stable order.

        Each change has a ``path`` attribute, and is one of three kinds.

        An ``UnsyncedName`` represents a change to a directory entry.  Its ``operation`` is "create", "rename"
        or "remove".  For a rename, ``path`` is the new name.

        An ``UnsyncedPage`` represents the 512 bytes at offset ``page * 512``.  A disk with
        ``can_crash=False`` lists none of these.

        An ``UnsyncedSize`` represents a change to the file's length.
        """
        items: list[Unsynced] = [change.item for change in self._changes]
        for path, inode in sorted(self._files.items()):
            items += [UnsyncedPage(path, page) for page in sorted(inode.before)]
            if inode.data.size != inode.durable_size:
                items.append(UnsyncedSize(path))
        return items

    def crash(self, keep: Collection[Unsynced] = ()) -> MemoryDisk:
        """Return the disk as it would be after a power cut.

        This disk and its open files don't change, so a test can try many outcomes.

        If ``can_crash`` is false, only names and lengths revert.  Overwritten bytes keep their new content,
        and truncated ones come back as zeros.  Call :meth:`allow_crash` before the writes to avoid that.

        Args:
            keep: The changes from :meth:`unsynced` that survive.  By default, none do.  A page that survives
                has its latest content, and extends the file if it lies beyond the synced end.

        Returns:
            A new disk with the same ``can_crash``.  Everything on it is durable, and no file is locked.
        """
        kept = set(keep)
        names = dict(self._durable_names)
        for change in self._changes:
            if change.item in kept:
                _apply(names, change)
        pages: dict[int, list[int]] = {}
        sizes: set[int] = set()
        for path, inode in self._files.items():
            pages[id(inode)] = [page for page in inode.before if UnsyncedPage(path, page) in kept]
            if UnsyncedSize(path) in kept:
                sizes.add(id(inode))
        after = MemoryDisk(can_crash=self._can_crash)
        after._directories = set(self._directories)
        after._files = {
            path: inode.after_crash(pages.get(id(inode), ()), keep_size=id(inode) in sizes)
            for path, inode in names.items()
        }
        after._durable_names = dict(after._files)
        return after

    def copy(self) -> MemoryDisk:
        """Return a copy of the disk with all writes intact, as after a process is killed.

        Everything on the copy counts as synced.
        """
        return self.crash(self.unsynced())

    # -- helpers

    def _create(self, path: str) -> None:
        self._directory(_parent(path))
        self._files[path] = inode = _Inode(can_crash=self._can_crash)
        self._note("create", path, inode)

    def _note(
        self,
        operation: Literal["create", "rename", "remove"],
        path: str,
        inode: _Inode | None,
        old_path: str | None = None,
    ) -> None:
        self._change_count += 1
        item = UnsyncedName(operation, path, self._change_count)
        self._changes.append(_NameChange(item, inode, old_path))

    def _inode(self, path: str) -> _Inode:
        if path not in self._files:
            raise disk_error(errno.ENOENT, path)
        return self._files[path]

    def _directory(self, path: str) -> str:
        path = posixpath.normpath(path)
        if path not in self._directories:
            raise disk_error(errno.ENOENT, path)
        return path


def _apply(names: dict[str, _Inode], change: _NameChange) -> None:
    if change.old_path is not None:
        names.pop(change.old_path, None)
    if change.inode is not None:
        names[change.item.path] = change.inode


def _parent(path: str) -> str:
    return posixpath.dirname(path) or "."


def disk_error(number: int, path: str = "") -> OSError:
    """Return an :class:`OSError` with errno ``number`` and the operating system's message for it."""
    return OSError(number, os.strerror(number), path)

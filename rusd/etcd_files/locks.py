"""Acquire the file locks that etcd uses to protect its data."""

import contextlib
import fcntl
import os
import sys
from collections.abc import Iterator, Sequence

from rusd.environment import Disk, RealDisk

_FLOCK_BYTES = 64
"""An upper bound on the size of ``struct flock`` on any architecture."""


@contextlib.contextmanager
def locked(disk: Disk, paths: Sequence[str]) -> Iterator[None]:
    """Lock the database and log files, so that etcd can't start using them even if they are renamed.

    Raises :class:`BlockingIOError` if another process is using one of them, or another :class:`OSError`.
    """
    with contextlib.ExitStack() as held:
        for path in paths:
            if isinstance(disk, RealDisk):
                fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
                held.callback(os.close, fd)
                _lock(fd, is_log=path.endswith(".wal"))
            else:
                held.callback(disk.lock(path).close)
        yield


def _lock(fd: int, *, is_log: bool) -> None:
    """Lock ``fd`` the way etcd would.

    bbolt uses ``flock``.  On Linux, etcd locks its log with OFD locks, which don't conflict with ``flock``.
    """
    if sys.platform == "linux":
        if is_log:
            # The type comes first.  The zeros after it mean the whole file.
            request = fcntl.F_WRLCK.to_bytes(2, sys.byteorder).ljust(_FLOCK_BYTES, b"\0")
            fcntl.fcntl(fd, fcntl.F_OFD_SETLK, request)
            return
    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)

"""Creates files that only their owner can read, because they can hold a program's values."""

import contextlib
import os
import stat
from typing import Literal, TextIO

MODE = 0o600


def private(path: str, flags: int) -> int:
    """The ``opener`` for :func:`open` that gives a new or overwritten regular file mode 0600.

    Anything else keeps its mode, for example a FIFO or ``/dev/stdout``.
    """
    if flags & os.O_TRUNC and _is_replaceable(path):
        try:
            # A new file is safer than a new mode, because another user may still have the old file open.
            os.unlink(os.path.realpath(path))
        except OSError:  # the file is mounted, or its folder is read-only
            os.chmod(path, MODE)
    return os.open(path, flags, MODE)


def open_private(path: str | os.PathLike[str], mode: Literal["w", "a"]) -> TextIO:
    """Open a text file that only its owner can read.  Raises :class:`OSError`."""
    return open(path, mode, encoding="utf-8", opener=private)


def write_private(path: str | os.PathLike[str], content: bytes) -> None:
    """Write a file that only its owner can read.  Raises :class:`OSError`."""
    with open(path, "wb", opener=private) as file:
        file.write(content)


def _is_replaceable(path: str) -> bool:
    """Return whether ``path`` is a writable regular file, other than one that a shell has redirected to."""
    if not os.access(path, os.W_OK) or os.path.abspath(path).startswith(("/dev/fd/", "/proc/")):
        return False
    found = os.stat(path)
    for descriptor in (1, 2):
        with contextlib.suppress(OSError):  # it is closed
            if os.path.samestat(found, os.fstat(descriptor)):
                return False
    return stat.S_ISREG(found.st_mode)

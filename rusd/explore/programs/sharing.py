"""Evidence that two copies of a program can run at once, because it has nothing open but etcd."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Collection, Iterator
from pathlib import Path

_PRIVATE_FILES = ("/dev/null", "/dev/urandom", "/memfd:")


def is_self_contained(processes: Collection[int], ports: Collection[int], folder: str) -> bool:
    """Return whether ``processes`` have no socket and no file open that another copy would use too.

    They may be connected to ``ports``, and write to files in ``folder``.  Without Linux's ``/proc``, or
    without the right to read it, the answer is no.
    """
    private = (*_PRIVATE_FILES, os.path.realpath(folder) + "/")
    try:
        sockets = set(_shared_sockets(ports))
        for process in processes:
            for target, is_written in _open_files(process):
                # Java keeps its statistics in a file that is named after the process.
                is_shared = target.startswith("/") and not target.startswith(private)
                is_shared &= os.path.basename(target) != str(process)
                if target in sockets or (is_shared and is_written):
                    return False
    except OSError:
        return False
    return bool(processes)


def _open_files(process: int) -> Iterator[tuple[str, bool]]:
    """Yield the name of each open file or socket, and whether it is open for writing."""
    for link in Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # it has just been closed
            yield os.readlink(link), bool(link.lstat().st_mode & stat.S_IWUSR)


def _shared_sockets(ports: Collection[int]) -> Iterator[str]:
    """Yield the sockets of this machine that have an address, except for the connections to ``ports``."""
    for name in ("tcp", "tcp6", "udp", "udp6"):
        for row in _rows(name):
            if int(row[2].rpartition(":")[2], 16) not in ports:
                yield f"socket:[{row[9]}]"
    yield from (f"socket:[{row[6]}]" for row in _rows("unix") if row[7:])


def _rows(name: str) -> list[list[str]]:
    table = Path("/proc/net", name)
    lines = table.read_text(errors="replace").split("\n")[1:] if table.exists() else []
    return [row for row in map(str.split, lines) if row]

"""Checks whether two copies of a program can run concurrently, judging by its open files and sockets.

This is considered safe if the program has nothing open except its connections to etcd, what is in its own
folder, and listeners whose address differs in each run.
"""

import contextlib
import os
import re
import socket
import stat
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import NamedTuple

_PRIVATE_FILES = ("/dev/null", "/dev/urandom", "/memfd:")
_AUTOMATIC_NAME = re.compile(r"@[0-9a-f]{5}")
_UNCONNECTED = 1
_NO_PORT = 0
_REFERENCES_WITHOUT_PEER = 2


class Resource(NamedTuple):
    """Something that copies of a program may share.  ``use`` is a phrase such as "listens on port 80"."""

    use: str
    is_listener: bool = False


UNKNOWN = Resource("can't be checked for shared ports and files")


def shared_resources(processes: Collection[int], ports: Collection[int], folder: str) -> frozenset[Resource]:
    """Return the open sockets and files of ``processes`` that a second copy of the program might share.

    Connections to ``ports`` or among the processes don't count, nor does anything in ``folder``, or a file
    that is named after the pid, such as a JVM's statistics.  Without ``/proc``, this finds :data:`UNKNOWN`.
    """
    private = (*_PRIVATE_FILES, os.path.realpath(folder) + "/")
    try:
        files = [(process, *file) for process in processes for file in _open_files(process)]
        owners = {name: process for process, name, _ in files}
        found = {*_network_sockets(ports, owners), *_unix_sockets(private, owners)}
    except OSError:
        return frozenset([UNKNOWN])
    for process, name, is_claimed in files:
        is_private = name.startswith(private) or os.path.basename(name) == str(process)
        if is_claimed and name.startswith("/") and not is_private:
            found.add(Resource(f"writes or locks {name}"))
    return frozenset(found if processes else [UNKNOWN])


def _open_files(process: int) -> Iterator[tuple[str, bool]]:
    """Yield the name of each open file or socket, and whether it is locked or open for writing."""
    for link in Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # it has just been closed
            is_locked = "lock:" in Path(f"/proc/{process}/fdinfo", link.name).read_text()
            yield os.readlink(link), is_locked or bool(link.lstat().st_mode & stat.S_IWUSR)


def _network_sockets(ports: Collection[int], own: Collection[str]) -> Iterator[Resource]:
    for protocol in ("tcp", "udp"):
        rows = [row for row in _rows(protocol) + _rows(f"{protocol}6") if f"socket:[{row[9]}]" in own]
        ends = [[int(address.rpartition(":")[2], 16) for address in row[1:3]] for row in rows]
        listening = {local for local, remote in ends if remote == _NO_PORT}
        yield from (Resource(f"listens on port {port}", is_listener=True) for port in listening)
        for local, remote in ends:
            if remote not in ports and listening.isdisjoint((local, remote)):
                yield Resource(f"connects to port {remote}")


def _unix_sockets(private: tuple[str, ...], owners: dict[str, int]) -> Iterator[Resource]:
    rows = [row for row in _rows("unix") if f"socket:[{row[6]}]" in owners and not _leads_nowhere(row)]
    unnamed, outgoing = {int(row[6]) for row in rows if not row[7:]}, 0
    for row in rows:
        if name := " ".join(row[7:]):
            is_accepted = int(row[5], 16) != _UNCONNECTED and int(row[4], 16) != socket.SOCK_DGRAM
            outgoing -= is_accepted
            owner = owners[f"socket:[{row[6]}]"]
            path = name if name.startswith("@") else os.path.realpath(Path(f"/proc/{owner}/cwd", name))
            if not path.startswith(private):
                yield Resource(f"listens on {path}", is_listener=True)
        else:  # the table doesn't name the other end, but the two ends of a pair get consecutive numbers
            outgoing += unnamed.isdisjoint((int(row[6]) - 1, int(row[6]) + 1))
    if outgoing > 0:  # more connections than the processes have accepted themselves
        yield Resource("connects to a Unix socket")


def _leads_nowhere(row: list[str]) -> bool:
    """Return whether a Unix socket has neither a peer nor an explicitly chosen name.

    For example, a JVM keeps one half of a socket pair, and etcd's Go client has a socket for systemd's
    journal with a kernel-assigned name.
    """
    references, kind, is_connected = int(row[1], 16), int(row[4], 16), int(row[5], 16) != _UNCONNECTED
    if kind == socket.SOCK_DGRAM:
        return not is_connected and bool(_AUTOMATIC_NAME.fullmatch(" ".join(row[7:])))
    return not row[7:] and references == _REFERENCES_WITHOUT_PEER


def _rows(name: str) -> list[list[str]]:
    table = Path("/proc/net", name)
    lines = table.read_text(errors="replace").split("\n")[1:] if table.exists() else []
    return [row for row in map(str.split, lines) if row]

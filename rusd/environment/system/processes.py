"""Finds other processes by session, by port, or by mark.

A *mark* is a number that a process is tagged with, and that its descendants inherit.
"""

import contextlib
import os
import resource
import socket
import subprocess
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import NamedTuple
lazy import ctypes

lazy import psutil

from rusd.environment import system

MARK_VARIABLE = "RUSD_COMMAND"
"""The environment variable that holds a process's mark."""

_RLIMIT_LOCKS = 10
"""A resource limit that Linux has not enforced since 2.4, used to store a second copy of the mark.

It is needed because PostgreSQL and nginx overwrite their environment.  The limit can be set only after the
process has started, so the environment variable covers the time until then.
"""

_PR_SET_CHILD_SUBREAPER = 36


class Process(NamedTuple):
    """A process.  ``has_ended`` is true for a zombie, which has exited but has not been reaped yet."""

    pid: int
    name: str
    has_ended: bool


class Listed(NamedTuple):
    """A row of ``ps`` output.  ``time`` is the CPU time."""

    pid: int
    parent: int
    state: str
    time: str
    name: str


def set_mark(pid: int, mark: int) -> None:
    """Tag a process with ``mark``, which its descendants keep even if they clear their environment.

    Linux only.
    """
    if sys.platform == "linux":
        with contextlib.suppress(OSError, ValueError):  # the process exited, or its hard limit is lower
            resource.prlimit(pid, _RLIMIT_LOCKS, (mark, resource.prlimit(pid, _RLIMIT_LOCKS)[1]))


def find(session: int, mark: int, first: int = 0) -> list[Process]:
    """Return the processes that are in ``session`` or are tagged with ``mark``.  Pass 0 to ignore either one.

    ``first`` is the pid of the first process with the mark, and speeds up the search on Linux.  There, this
    reads ``/proc`` directly, because psutil would take three times as long for each run of the explorer.

    macOS hides the environment of protected programs such as its shell, and therefore their mark.  So without
    ``/proc``, the result also includes the process whose pid is ``session`` and, if ``mark`` is given, all
    descendants of the matching processes.
    """
    if system.HAS_PROC:
        return list(_find_in_proc(session, mark, first))
    if system.has_psutil():
        return list(_find_with_psutil(session, mark))
    return [Process(row.pid, row.name, row.state == "Z") for row in list_under(session)] if session else []


def _find_in_proc(session: int, mark: int, first: int) -> Iterator[Process]:
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):  # the process exited, or belongs to another user
            if _is_in(pid, session) or (mark and _has_mark(pid, mark, first)):
                name, _, rest = _read(pid, "stat").partition(b"(")[2].rpartition(b")")
                state, *fields = rest.split()
                has_ended = state in (b"Z", b"X") and fields[16] == b"1"  # a zombie may have live threads
                yield Process(pid, name.decode(errors="replace"), has_ended)


def _has_mark(pid: int, mark: int, first: int) -> bool:
    # prlimit fails for another user's process, even for root in a container.
    if b" %d " % mark in _read(pid, "limits"):
        return True
    return pid > first and f"{MARK_VARIABLE}={mark}".encode() in _read(pid, "environ").split(b"\0")


def _read(pid: int, name: str) -> bytes:
    with open(f"/proc/{pid}/{name}", "rb") as file:
        return file.read()


def _find_with_psutil(session: int, mark: int) -> Iterator[Process]:
    # psutil has raised SystemError for protected programs on macOS.
    unless_hidden = contextlib.suppress(psutil.Error, OSError, SystemError)
    pids = list(filter(None, psutil.pids()))
    found = [pid for pid in pids if pid == session or _is_in(pid, session)]
    children = defaultdict(list)
    for pid in pids if mark else ():
        with unless_hidden:
            process = psutil.Process(pid)
            children[process.ppid()].append(pid)
            if process.environ().get(MARK_VARIABLE) == str(mark):
                found.append(pid)
    for pid in found:  # the list grows during the loop
        found += children.pop(pid, ())
    for pid in set(found):
        name, has_ended = f"process {pid}", True
        with unless_hidden:
            process = psutil.Process(pid)
            has_ended = process.status() == psutil.STATUS_ZOMBIE
            name = process.name()
        yield Process(pid, name, has_ended)


def is_stopped(pid: int) -> bool:
    """Return whether a signal such as SIGSTOP has stopped the process."""
    with contextlib.suppress(OSError):
        if system.HAS_PROC:
            return _read(pid, "stat").rpartition(b") ")[2][:1] in (b"T", b"t")
        return any(row.pid == pid and row.state == "T" for row in list_under(pid))
    return False


def _is_in(pid: int, session: int) -> bool:
    try:
        return bool(session) and os.getsid(pid) == session
    except OSError:
        return False


def list_under(leader: int) -> list[Listed]:
    """Return the ``ps`` rows for the process ``leader``, its session and its descendants.

    psutil is unsuitable, because on macOS it reports even sleeping processes as running.
    """
    rows = list(_list_in_proc()) if system.HAS_PROC else _list_with_ps()
    found = [row for row in rows if row.pid == leader or _is_in(row.pid, leader)]
    for parent in found:  # the list grows during the loop
        found += [row for row in rows if row.parent == parent.pid and row not in found]
    return found


def _list_in_proc() -> Iterator[Listed]:
    """List all processes from ``/proc``, because small container images don't include ``ps``."""
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError, ValueError):  # the process exited
            name, _, rest = _read(pid, "stat").decode(errors="replace").partition("(")[2].rpartition(")")
            state, parent, *fields = rest.split()
            yield Listed(pid, int(parent), state, "+".join(fields[9:11]), name)


def _list_with_ps() -> list[Listed]:
    columns = [word for name in ("pid", "ppid", "state", "time", "comm") for word in ("-o", f"{name}=")]
    listing = subprocess.run(  # noqa: S603 - a constant
        ["/bin/ps", "-A", *columns], capture_output=True, text=True, errors="replace", check=False
    ).stdout
    return [
        Listed(int(words[0]), int(words[1]), words[2][0], words[3], os.path.basename("".join(words[4:])))
        for words in (line.strip().split(maxsplit=4) for line in listing.splitlines())
        if len(words) >= 4 and words[0].isdigit()
    ]


def owner_of_port(port: int, pids: Collection[int]) -> int | None:
    """Return the process among ``pids`` that has a TCP socket bound to the local ``port``, or None."""
    if system.HAS_PROC:  # psutil would reread the socket table for each process, which takes 9 ms
        name = _socket_at(port)
        return next((pid for pid in pids if _has_open(pid, name)), None) if name else None
    if not system.has_psutil():
        return None
    for pid in pids:
        with contextlib.suppress(psutil.Error, OSError):
            if any(
                each.laddr and each.laddr.port == port for each in psutil.Process(pid).net_connections("tcp")
            ):
                return pid
    return None


def knows_owners() -> bool:
    """Return whether :func:`owner_of_port` works on this system.

    This is checked with a test call, because a sandbox may block the lookup.
    """
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return owner_of_port(probe.getsockname()[1], [os.getpid()]) is not None


def _socket_at(port: int) -> str:
    suffix = f":{port:04X}"
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError), open(f"/proc/net/{table}") as lines:
            for fields in map(str.split, lines):
                if fields[1].endswith(suffix) and fields[9] != "0":
                    return f"socket:[{fields[9]}]"
    return ""


def _has_open(pid: int, name: str) -> bool:
    with contextlib.suppress(OSError):
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):  # it has just been closed
                if os.readlink(f"/proc/{pid}/fd/{descriptor}") == name:
                    return True
    return False


def adopt_orphans() -> None:
    """Become a subreaper, so that orphaned descendants become this process's children.  Linux only."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def signal_main_thread(pid: int, number: int) -> bool:
    """Send a signal to a process's main thread, and return whether it was sent.

    A signal sent to the whole process goes to another thread if the main thread is about to handle a signal.
    """
    tgkill = getattr(ctypes.CDLL(None), "tgkill", None)  # missing on macOS and musl
    return tgkill is not None and bool(tgkill(pid, pid, number) == 0)


def settle_after_fork() -> None:
    """Stop urllib and requests from querying macOS's proxy settings, which would crash a forked child."""
    if system.IS_MACOS and not any(
        name.lower().endswith("_proxy") and os.environ[name] for name in os.environ
    ):
        os.environ["no_proxy"] = "*"

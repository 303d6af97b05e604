"""Starts the commands of users for ``rusd explore`` and ``rusd chaos``, and ends all that they have started.

A command gets a session of its own.  A daemon leaves that session and loses its parent, so the processes of
a command also inherit two marks, by which they are found on Linux.
"""

from __future__ import annotations

import contextlib
import os
import resource
import secrets
import signal
import sys
import time
from collections.abc import Mapping
from typing import Any

_VARIABLE = "RUSD_COMMAND"

_RLIMIT_LOCKS = 10
"""A limit that Linux has not enforced since 2.4.  Its value is the second mark, because PostgreSQL and nginx
overwrite their variables.  It can be set only after the start, so the variable covers the first moment."""

_IS_LINUX = sys.platform == "linux"
_END_SECONDS = 2.0


class Family:
    """The processes of one command.  Start it with :meth:`options`, and pass its id to :meth:`adopt`."""

    def __init__(self) -> None:
        self.leader = 0
        """The id of the first process, until it is killed."""
        self._first = 0
        self._mark = (1 << 40) + secrets.randbits(40)

    @property
    def variables(self) -> dict[str, str]:
        """The variable that marks the processes."""
        return {_VARIABLE: str(self._mark)}

    def options(self, variables: Mapping[str, str]) -> dict[str, Any]:
        """Return arguments for :class:`subprocess.Popen`, with further ``variables`` for the command."""
        # Python would hold back what it prints to a pipe, and lose it if the command is stopped.
        environment = {"PYTHONUNBUFFERED": "1", **os.environ, **variables, **self.variables}
        return {"env": environment, "start_new_session": True}

    def adopt(self, pid: int) -> None:
        """Take note of the process that was started.  It leads a session."""
        self.leader = self._first = pid
        if sys.platform == "linux":
            with contextlib.suppress(OSError, ValueError):  # it has ended, or its hard limit is lower
                resource.prlimit(pid, _RLIMIT_LOCKS, (self._mark, resource.prlimit(pid, _RLIMIT_LOCKS)[1]))

    def forget_leader(self) -> None:
        """Rely on the marks alone, because the first process has ended and its id may be given to another."""
        if _IS_LINUX:
            self.leader = 0

    def send(self, number: int, *, daemons: bool = True) -> set[int]:
        """Send a signal to the session, and with ``daemons`` to those that left it.  Return their ids."""
        members = self._members(daemons)
        # A program may take a second SIGTERM as the order to quit at once.
        is_by_group = self.leader and (not _IS_LINUX or number == signal.SIGKILL)
        for pid in (-self.leader, *members) if is_by_group else members:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, number)
        return members

    def kill(self, *, daemons: bool = True) -> None:
        """Kill the processes, and wait a moment until they are gone and have freed their ports."""
        deadline = time.monotonic() + _END_SECONDS
        while self.send(signal.SIGKILL, daemons=daemons) and time.monotonic() < deadline:
            time.sleep(0.001)
        self.leader = 0  # the system may give its id to another process

    def _members(self, daemons: bool) -> set[int]:
        if not _IS_LINUX or not self._first:
            return set()
        pids = map(int, filter(str.isdigit, os.listdir("/proc")))
        return {pid for pid in pids if self._is_member(pid, daemons)}

    def _is_member(self, pid: int, daemons: bool) -> bool:
        try:
            if not (self.leader and os.getsid(pid) == self.leader) and not (daemons and self._has_mark(pid)):
                return False
            with open(f"/proc/{pid}/stat", "rb") as file:
                state, *fields = file.read().rpartition(b")")[2].split()
        except OSError:  # it has ended, or belongs to another user
            return False
        return state not in (b"Z", b"X") or fields[16] != b"1"  # the threads of a zombie may still end

    def _has_mark(self, pid: int) -> bool:
        # prlimit would refuse a process of another user, also to root in a container.
        with open(f"/proc/{pid}/limits", "rb") as file:
            if b" %d " % self._mark in file.read():
                return True
        if pid <= self._first:
            return False
        with open(f"/proc/{pid}/environ", "rb") as file:
            return f"{_VARIABLE}={self._mark}".encode() in file.read().split(b"\0")

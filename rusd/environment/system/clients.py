"""Finds the local programs that are connected to this process."""

import contextlib
import os
import re

lazy import psutil

from rusd.environment.network import join_address
from rusd.environment.system import has_psutil

_INTERPRETER = re.compile(r"(python|node|ruby|php|perl)[\d.]*")


def connected_programs() -> dict[tuple[str, int], str]:
    """Map a client's ``host:port`` and the server's port to a name such as ``patroni[4711]``.  This blocks.

    Other users' programs are missing, and macOS shows none unless this process runs as root.
    """
    if not has_psutil():
        return {}
    try:
        sockets = psutil.net_connections("tcp")
    except OSError, psutil.Error:
        return {}
    owners = {(_unmapped(*it.laddr), _unmapped(*it.raddr)): it.pid for it in sockets if it.laddr and it.raddr}
    own_pid, programs = os.getpid(), {}
    for (local, remote), pid in owners.items():
        if pid and owners.get((remote, local)) == own_pid:
            with contextlib.suppress(OSError, psutil.Error):
                process = psutil.Process(pid)
                name = _name(process.name(), process.cmdline())
                programs[join_address(*local), remote[1]] = f"{name}[{pid}]"
    return programs


def _unmapped(ip: str, port: int) -> tuple[str, int]:
    return ip.removeprefix("::ffff:"), port  # Java uses IPv6 sockets for IPv4


def _name(program: str, command: list[str]) -> str:
    """Return the name of a program, or of its script.  Its other arguments may be secret."""
    if program.endswith("MainThread") and command:  # Linux reports the main thread's name, which Node sets
        program = os.path.basename(command[0].partition(" ")[0])
    match command[1:]:
        case ["-m", script, *_] | [script, *_] if _INTERPRETER.fullmatch(program) and script[:1] != "-":
            program = os.path.basename(script)
    return program.encode(errors="replace").decode()

"""Finds the local programs that are connected to this process."""

from __future__ import annotations

import contextlib
import os
import re

from rusd.environment.network import join_address
from rusd.environment.system import has_psutil

_INTERPRETER = re.compile(r"(python|node|ruby|php|perl)[\d.]*")


def connected_programs() -> dict[str, str]:
    """Map each client's ``host:port`` to its program and process id, such as ``patroni[4711]``.  This blocks.

    Other users' programs are missing, and macOS shows none unless this process runs as root.
    """
    if not has_psutil():
        return {}
    import psutil

    try:
        sockets = psutil.net_connections("tcp")
    except OSError, psutil.Error:
        return {}
    owners = {(_address(*it.laddr), _address(*it.raddr)): it.pid for it in sockets if it.laddr and it.raddr}
    own_pid, programs = os.getpid(), {}
    for (local, remote), pid in owners.items():
        if pid and owners.get((remote, local)) == own_pid:
            with contextlib.suppress(OSError, psutil.Error):
                process = psutil.Process(pid)
                programs[local] = f"{_name(process.name(), process.cmdline()[1:])}[{pid}]"
    return programs


def _address(ip: str, port: int) -> str:
    return join_address(ip.removeprefix("::ffff:"), port)  # Java uses IPv6 sockets for IPv4


def _name(program: str, arguments: list[str]) -> str:
    """Return the name of a program, or of its script.  Its other arguments may be secret."""
    match arguments:
        case ["-m", script, *_] | [script, *_] if _INTERPRETER.fullmatch(program) and script[:1] != "-":
            program = os.path.basename(script)
    return program.encode(errors="replace").decode()

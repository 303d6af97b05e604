"""Restore a backup into a new cluster, with the server's own tool."""

import os
import subprocess
from pathlib import Path

import trio

from rusd.base.private_files import write_private
from rusd.testing.ports import free_ports
from rusd.testing.process import Program, this_rusd

from .cluster import Member
from .server import is_rusd

RESTORE_FLAGS = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls=")
"""The beginnings of a server's flags that ``snapshot restore`` needs too."""


def find_tool(server: Program) -> tuple[str, ...]:
    """Return the command for the ``rusdutl`` or ``etcdutl`` beside ``server``.

    Raises :class:`FileNotFoundError`.
    """
    if server.command == this_rusd().command:
        return (*server.command[:-1], "rusd.rusdutl")
    path = Path(server.command[0]).with_name("rusdutl" if is_rusd(server) else "etcdutl")
    if not os.access(path, os.X_OK):
        raise FileNotFoundError(f"there is no {path}")
    return (str(path),)


async def restore(server: Program, backup: bytes, folder: Path) -> Member:
    """Restore ``backup`` into a new ``folder``, and return the only member of the cluster, not yet launched.

    Raises :class:`OSError`, or :class:`subprocess.CalledProcessError` with the tool's output.
    """
    tool, file = find_tool(server), folder / "backup.db"
    client_port, peer_port = free_ports(2)
    member = Member(0, client_port, peer_port, peer_port, folder, folder.name, program=server)
    flags = [flag for flag in member.flags() if flag.startswith(RESTORE_FLAGS)]
    await trio.Path(folder).mkdir(0o700)
    await trio.to_thread.run_sync(write_private, file, backup)
    await trio.run_process(
        [*tool, "snapshot", "restore", file, *flags],
        env=server.variables(),
        capture_stdout=True,
        stderr=subprocess.STDOUT,
        process_group=0,  # so that Ctrl-C can't look like a failure of the tool
    )
    file.unlink()
    return member

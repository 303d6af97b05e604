"""Finds free ports for servers that can't choose their own."""

import contextlib
import itertools
import os
import random
import socket
from collections.abc import Mapping

from rusd.environment.system.ports import PORTS, reserve_fixed_port

_MAX_PARTS = 32
"""The maximum number of subranges that the ports are divided into.

If there are more pytest-xdist workers than this, they share subranges, because a smaller subrange could run
out of ports.
"""


def share_of_ports(variables: Mapping[str, str]) -> range:
    """Return the subrange of :data:`PORTS` for a process with these environment variables.

    Each pytest-xdist worker gets its own subrange, because a port that one worker has chosen looks free to
    the others until its server has started.
    """
    ports = range(*PORTS)
    worker = variables.get("PYTEST_XDIST_WORKER", "").removeprefix("gw")
    workers = variables.get("PYTEST_XDIST_WORKER_COUNT", "")
    if not (worker.isdecimal() and workers.isdecimal()):
        return ports
    parts = min(max(int(workers), 1), _MAX_PARTS)
    size = len(ports) // parts
    return ports[int(worker) % parts * size :][:size]  # a worker that replaces another gets a higher number


# Shuffled once, because a port that an earlier call has returned looks free until its server has started.
_share = share_of_ports(os.environ)
_candidates = itertools.cycle(random.Random().sample(_share, min(len(_share), 5000)))


def free_ports(count: int) -> list[int]:
    """Return ``count`` loopback TCP ports that are currently free.

    A server must get the same port again after it was stopped or killed.  So the ports are
    below the ephemeral range that the operating system uses for outgoing connections.  No connection can take
    them while the server is down.
    """
    found: list[int] = []
    while len(found) < count:
        port = next(_candidates)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            probe.close()
            reserve_fixed_port("127.0.0.1", port).close()  # outside Linux, a reserved port can be bound
            found.append(port)
    return found


def free_port() -> int:
    """Return one free port.  See :func:`free_ports`."""
    return free_ports(1)[0]

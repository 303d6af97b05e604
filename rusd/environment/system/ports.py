"""Keeps a server's ports reserved while it is down."""

import errno
import random
import socket
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from rusd.environment import system

PORTS = (11_000, 30_000)
"""The range to reserve ports from.  It is below the ephemeral port ranges of Linux and macOS."""

_ATTEMPTS = 100


def reserve_port(host: str = "127.0.0.1") -> socket.socket:
    """Reserve a free port on the IP address ``host``, and return the socket that holds the reservation.

    A server can still listen on this port if it sets SO_REUSEPORT, as ``--socket-reuse-port`` does.  On
    Linux, SO_REUSEADDR is enough, which every Go program sets.  While no server is listening, connections are
    refused.
    """
    if system.IS_LINUX:
        return _bind(host, 0, socket.SOCK_STREAM, socket.SO_REUSEADDR, socket.SO_REUSEPORT)
    for port in random.SystemRandom().sample(range(*PORTS), _ATTEMPTS):
        try:
            return reserve_fixed_port(host, port)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    raise OSError(errno.EADDRINUSE, f"no free port found between {PORTS[0]} and {PORTS[1]}")


def reserve_fixed_port(host: str, port: int, *, is_shared: bool = False) -> socket.socket:
    """Like :func:`reserve_port`, but for a specific ``port``.  Raises :class:`OSError` if it is in use.

    If ``is_shared`` is true, the port may already be reserved, as a cluster member's port is.
    """
    # SO_REUSEADDR ignores connections left over from an earlier server.  SO_REUSEPORT is set only after the
    # bind, because it would also ignore a running server, and clients would be split between two servers.
    sharing = [socket.SO_REUSEPORT] if is_shared else []
    try:
        # Try without SO_REUSEADDR first, because Linux remembers it for the port and lets the next bind
        # succeed.
        reserved = _bind(host, port, socket.SOCK_STREAM, *sharing)
    except OSError:
        reserved = _bind(host, port, socket.SOCK_STREAM, socket.SO_REUSEADDR, *sharing)
    if not system.IS_LINUX:
        # macOS silently drops connection attempts to a port that is bound but not listening (XNU's tcp_input,
        # state CLOSED), so a killed member's clients would hang.  Bind the UDP port with the same number
        # instead.  That blocks other reservations, but not a program that binds this exact TCP port.
        reserved.close()
        reserved = _bind(host, port, socket.SOCK_DGRAM, *sharing)
    # From now on, the same bind fails in other processes, even while no server is listening.
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, is_shared)
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    return reserved


@contextmanager
def ports_kept(addresses: Iterable[tuple[str, int]]) -> Iterator[None]:
    """Reserve a stopped server's ports for the duration of the block, on a best-effort basis."""
    with ExitStack() as reserved:
        for host, port in addresses:
            with suppress(OSError):  # for example on an in-memory network, whose ports stay free anyway
                reserved.enter_context(reserve_fixed_port(host, port, is_shared=True))
        yield


def _bind(host: str, port: int, kind: socket.SocketKind, *options: int) -> socket.socket:
    bound = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind)
    try:
        for option in options:
            bound.setsockopt(socket.SOL_SOCKET, option, 1)
        bound.bind((host, port))
    except OSError:
        bound.close()
        raise
    return bound

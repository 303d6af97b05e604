"""Byte streams over TCP and unix sockets, and the listeners and transports that create them."""

import contextlib
import errno
import os
import resource
import socket
import stat
from collections.abc import Mapping, Sequence
from typing import Any, Final, Protocol
from urllib.parse import unquote

import trio

from rusd.environment import system
from rusd.environment.dns_client import names_of

_KEEPALIVE_SECONDS = 30  # as in etcd

_ALL_IPV4 = "0.0.0.0"  # noqa: S104 - only where the user asks for it
_ALL_IPV6 = "::"

_NO_IPV6 = (errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EADDRNOTAVAIL, errno.ENOPROTOOPT, errno.EINVAL)
"""Error codes indicating that the system doesn't support IPv6 or dual-stack sockets."""

NOT_POLLABLE: Final = -1
"""The ``fileno()`` of a channel that has no descriptor: it is closed, in memory, or paused by a test."""


class Channel(Protocol):
    """One end of a connection, which sends and receives a stream of bytes.

    A channel is not meant to be shared: only the object that owns it should use it.

    The two ``try_`` methods never block, and the two ``wait_`` methods never transfer data.  If the
    connection breaks, the ``wait_`` methods return, and the ``try_`` methods raise :class:`OSError`.
    """

    @property
    def peer(self) -> str:
        """The remote address as ``host:port``, for log lines and access control.  For a unix socket, it is
        ``@``.
        """

    def fileno(self) -> int:
        """Return a descriptor to poll for readability, or a negative number if there is none."""

    def try_receive(self, limit: int) -> bytes | None:
        """Return up to ``limit`` bytes, ``b""`` at the end of the stream, or ``None`` if no bytes have
        arrived yet.
        """

    def try_send(self, data: bytes) -> int:
        """Send as much of ``data`` as fits, and return the number of bytes sent (0 if the buffer is full)."""

    async def wait_readable(self) -> None:
        """Wait until the channel is readable with :meth:`try_receive`.  Spurious wakeups are possible."""

    async def wait_writable(self) -> None:
        """Wait until the channel is writable with :meth:`try_send`.  Spurious wakeups are possible."""

    def stop_receiving(self) -> None:
        """Stop receiving.  A reader still gets any data that has already arrived, followed by the end of the
        stream.  A reader that is already waiting or polling wakes up.
        """

    def close(self) -> None:
        """Close both directions.  Pending and future waits raise :class:`trio.ClosedResourceError`."""


class Listener(Protocol):
    """An endpoint that accepts incoming connections."""

    @property
    def address(self) -> tuple[str, int]:
        """The host and actual port (even if 0 was requested), or ``(path, 0)`` for a unix socket."""

    @property
    def name(self) -> str:
        """The address for log lines: ``host:port``, or the path of a unix socket."""

    async def accept(self) -> Channel:
        """Wait for the next connection.  Raises :class:`OSError` if the system can't accept any more."""

    def try_accept(self) -> Channel | None:
        """Return the next pending connection, or None.  Raises the same errors as :meth:`accept`."""

    def close(self) -> None:
        """Stop listening.  A task in :meth:`accept` gets :class:`trio.ClosedResourceError`."""


class Transport(Protocol):
    """Creates listeners and connections.  Hosts and paths may be percent-encoded, as in URLs."""

    async def listen(self, host: str, port: int, *, reuse_port: bool = False) -> Listener:
        """Listen on ``host:port``.  Port 0 picks a free port.  Raises :class:`OSError`.

        As in Go, both ``0.0.0.0`` and ``::`` listen on all IPv4 and IPv6 addresses.  ``reuse_port`` sets
        SO_REUSEPORT, so that other processes that also set it can share the port.
        """

    async def connect(self, host: str, port: int) -> Channel:
        """Connect to ``host:port``.  Raises :class:`OSError`."""

    async def listen_unix(self, path: str) -> Listener:
        """Listen on a unix socket.  Raises :class:`OSError`.

        An existing file is replaced only if it is empty, or is a socket left behind by a process that exited.
        """

    async def connect_unix(self, path: str) -> Channel:
        """Connect to a unix socket.  Raises :class:`OSError`."""


class Resolver(Protocol):
    """Resolves host names to IP addresses, and back."""

    async def address(self, host: str) -> str:
        """Return the first IP address of ``host``.  Raises :class:`OSError`."""

    async def addresses(self, host: str) -> Sequence[str]:
        """Return all IP addresses of ``host``.  Raises :class:`OSError`."""

    async def names(self, address: str) -> Sequence[str]:
        """Return the host names of an IP address.  Raises :class:`OSError`."""


class SystemResolver:
    """The operating system's resolver, which uses the hosts file and DNS."""

    async def address(self, host: str) -> str:
        return (await self.addresses(host))[0]

    async def addresses(self, host: str) -> Sequence[str]:
        try:
            infos = await trio.socket.getaddrinfo(_decoded_host(host), None, type=socket.SOCK_STREAM)
        except UnicodeError as error:
            raise _bad_host(host, error) from None
        return [str(info[4][0]) for info in infos]

    async def names(self, address: str) -> Sequence[str]:
        return await trio.to_thread.run_sync(names_of, address, abandon_on_cancel=True)


class SocketChannel:
    """A connected, non-blocking socket.  ``peer`` is the remote address, as returned by ``socket.accept()``.
    The channel owns ``sock``, and closes it.
    """

    def __init__(self, sock: socket.socket, peer: Any) -> None:
        sock.setblocking(False)
        self._socket = sock
        # A client's unix socket is unnamed, which Go displays as "@".
        self._peer = join_address(_unmapped(peer[0]), peer[1]) if isinstance(peer, tuple) else "@"

    @property
    def peer(self) -> str:
        return self._peer

    def fileno(self) -> int:
        return self._socket.fileno()

    def try_receive(self, limit: int) -> bytes | None:
        try:
            return self._socket.recv(limit)
        except BlockingIOError, InterruptedError:
            return None

    def try_send(self, data: bytes) -> int:
        try:
            return self._socket.send(data)
        except BlockingIOError, InterruptedError:
            return 0

    async def wait_readable(self) -> None:
        await trio.lowlevel.wait_readable(self._open_socket())

    async def wait_writable(self) -> None:
        await trio.lowlevel.wait_writable(self._open_socket())

    def _open_socket(self) -> socket.socket:
        """Return the socket, or raise if it is closed.

        Trio would otherwise register descriptor -1 and fail.
        """
        if self._socket.fileno() < 0:
            raise trio.ClosedResourceError
        return self._socket

    def stop_receiving(self) -> None:
        with contextlib.suppress(OSError):  # already disconnected
            self._socket.shutdown(socket.SHUT_RD)

    def close(self) -> None:
        if self._socket.fileno() >= 0:
            trio.lowlevel.notify_closing(self._socket)
            self._socket.close()


class SocketListener:
    """A listening socket.  :attr:`address` contains ``host`` if you pass one, and otherwise the socket's IP
    address.  :attr:`name` is for log lines, and always shows the IP address.

    For example, a listener for ``0.0.0.0`` is bound to ``::``, so that it accepts both IPv4 and IPv6.
    """

    def __init__(self, sock: socket.socket, host: str = "") -> None:
        self._socket = sock
        name = sock.getsockname()
        self._bound = (str(name[0]), int(name[1])) if isinstance(name, tuple) else (str(name), 0)
        self._address = (host or self._bound[0], self._bound[1])

    @property
    def address(self) -> tuple[str, int]:
        return self._address

    @property
    def name(self) -> str:
        return join_address(*self._bound)

    async def accept(self) -> SocketChannel:
        await trio.lowlevel.checkpoint()  # so that a burst of connections can't starve other tasks
        while (channel := self.try_accept()) is None:
            await trio.lowlevel.wait_readable(self._socket)
        return channel

    def try_accept(self) -> SocketChannel | None:
        try:
            sock, peer = self._socket.accept()
        except BlockingIOError, InterruptedError, ConnectionAbortedError:
            return None
        except OSError:
            if self._socket.fileno() < 0:  # closed while no task was waiting for the socket
                raise trio.ClosedResourceError from None
            raise
        # On macOS, a TCP connection doesn't inherit the listener's idle time.
        if not system.IS_LINUX and isinstance(peer, tuple):
            with contextlib.suppress(OSError):  # the client may have reset the connection already
                _keep_alive(sock)
        return SocketChannel(sock, peer)

    def close(self) -> None:
        if self._socket.fileno() >= 0:
            trio.lowlevel.notify_closing(self._socket)
            self._socket.close()


class UnixListener(SocketListener):
    """A listening unix socket.  Closing it removes its file and the hard ``links`` to that file."""

    def __init__(self, sock: socket.socket, links: Sequence[str] = ()) -> None:
        super().__init__(sock)
        self._file = _identity(self.name)
        self._links = links

    @property
    def name(self) -> str:
        return self.address[0]

    def close(self) -> None:
        if self._file is not None:
            for path in (*self._links, self.name):
                # Another process may have removed the file and started listening on the same path.
                if _identity(path) == self._file:
                    with contextlib.suppress(OSError):
                        os.unlink(path)
        self._file = None
        super().close()


class SocketTransport:
    """A transport that uses the operating system's TCP and unix sockets.

    ``backlog`` is the maximum number of connections waiting to be accepted.  The system caps it at its own
    limit, which is the value that etcd uses.  If the backlog is full, a client waits a second before
    retrying.

    ``local_address`` is the source IP address for outgoing TCP connections.  By default, the system chooses
    it.  ``listening`` maps (host, port) to sockets that are already listening, which :meth:`listen` then
    adopts.
    """

    def __init__(
        self,
        *,
        backlog: int = 65535,
        local_address: str | None = None,
        listening: Mapping[tuple[str, int], socket.socket] | None = None,
    ) -> None:
        self._listening = dict(listening or {})
        self._backlog = backlog
        self._local_address = local_address

    async def listen(self, host: str, port: int, *, reuse_port: bool = False) -> SocketListener:
        if sock := self._listening.pop((host, port), None):
            sock.setblocking(False)
            _keep_alive(sock)
            sock.listen(self._backlog)
            return SocketListener(sock, host) if host == _ALL_IPV4 else SocketListener(sock)
        infos = await trio.socket.getaddrinfo(
            _decoded_host(host) or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        # "localhost" may be both ::1 and 127.0.0.1.  Like etcd, prefer IPv4.
        infos.sort(key=lambda info: info[0] != socket.AF_INET)
        family, _, _, _, address = infos[0]
        found = str(address[0])
        if found not in (_ALL_IPV4, _ALL_IPV6):
            return SocketListener(self._bind(family, address, reuse_port))
        try:
            return SocketListener(self._bind(socket.AF_INET6, (_ALL_IPV6, port), reuse_port), found)
        except OSError as error:
            if error.errno not in _NO_IPV6:
                raise
        return SocketListener(self._bind(socket.AF_INET, (_ALL_IPV4, port), reuse_port))

    def _bind(self, family: int, address: Any, reuse_port: bool) -> socket.socket:
        sock = socket.socket(family)
        try:
            sock.setblocking(False)
            if family == socket.AF_INET6:  # the default depends on the system
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if reuse_port:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            # On Linux, accepted connections inherit these options, which saves four system calls each.
            _disable_nagle(sock)
            _keep_alive(sock)
            sock.bind(address)
            sock.listen(self._backlog)
        except BaseException:
            sock.close()
            raise
        return sock

    async def connect(self, host: str, port: int) -> SocketChannel:
        try:
            stream = await trio.open_tcp_stream(_decoded_host(host), port, local_address=self._local_address)
        except UnicodeError as error:  # not a valid name, for example "a..b"
            raise _bad_host(host, error) from None
        # Trio's stream was only needed to connect, because it tries all addresses of the host.
        sock = socket.socket(fileno=stream.socket.detach())
        _disable_nagle(sock)
        return _connected(sock)

    async def listen_unix(self, path: str) -> UnixListener:
        await trio.lowlevel.checkpoint()
        paths = _socket_paths(path)
        first, *others = [each for each in paths if not _has_content(each)] or paths
        sock = socket.socket(socket.AF_UNIX)
        try:
            sock.setblocking(False)
            _remove_stale_socket(first)
            sock.bind(first)
            sock.listen(self._backlog)
        except BaseException:
            sock.close()
            raise
        for other in others:
            with contextlib.suppress(OSError):
                _remove_stale_socket(other)
                os.link(first, other)
        return UnixListener(sock, others)

    async def connect_unix(self, path: str) -> SocketChannel:
        paths = _socket_paths(path)
        stream = await trio.open_unix_socket(next(filter(_is_socket, paths), paths[0]))
        return _connected(socket.socket(fileno=stream.socket.detach()))


def _decoded_host(host: str) -> str:
    """Percent-decode a URL's host, such as ``fe80::1%25eth0``.  ``fe80::1%eth0`` is left unchanged."""
    address, percent, zone = host.partition("%25")
    if ":" not in host:
        return unquote(host)
    return f"{address}%{unquote(zone)}" if percent and zone and "%" not in address else host


def _socket_paths(path: str) -> list[str]:
    """Return the possible file names for a socket path from a URL: percent-decoded, and literal.

    etcd and its clients use the decoded name.  Other clients may use the literal one, so a socket gets both.
    A name whose directory doesn't exist is omitted.  If neither directory exists, the decoded name is used.
    """
    decoded = unquote(path, errors="surrogateescape")
    if decoded == path or "\0" in decoded:
        return [path]
    return [each for each in (decoded, path) if os.path.isdir(os.path.dirname(each) or ".")] or [decoded]


def _is_socket(path: str) -> bool:
    try:
        return stat.S_ISSOCK(os.stat(path).st_mode)
    except OSError, ValueError:
        return False


def _has_content(path: str) -> bool:
    return os.path.isdir(path) or (os.path.isfile(path) and os.path.getsize(path) > 0)


def _remove_stale_socket(path: str) -> None:
    """Remove ``path`` if it is an empty file, or a socket that no process is listening on.

    A killed process leaves its socket file behind, and ``mktemp`` creates an empty file.  A new socket can't
    bind to the path until the file is removed.
    """
    with contextlib.suppress(FileNotFoundError), socket.socket(socket.AF_UNIX) as probe:
        status = os.lstat(path)
        if stat.S_ISREG(status.st_mode) and not status.st_size:
            os.unlink(path)
            return
        if not stat.S_ISSOCK(os.stat(path).st_mode):
            raise FileExistsError(errno.EEXIST, "the path exists and is not a socket")
        probe.setblocking(False)
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            os.unlink(path)
        except BlockingIOError:
            pass  # there is a listener, with a full backlog


def _identity(path: str) -> tuple[int, int] | None:
    """Return the file's device and inode numbers, to detect later whether it was replaced."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _unmapped(host: str) -> str:
    """Convert an IPv4-mapped address from an IPv6 socket, such as ``::ffff:127.0.0.1``, to plain IPv4."""
    return host.removeprefix("::ffff:") if "." in host else host


def _bad_host(host: str, error: UnicodeError) -> OSError:
    return OSError(errno.EINVAL, f"bad host name {host!r}: {error}")


def raise_descriptor_limit() -> None:
    """Raise the open file limit to the hard limit, because each client needs a descriptor."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def descriptor_limit() -> int | None:
    """Return how many files and sockets this process may have open, or ``None`` if there is no limit."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if soft == resource.RLIM_INFINITY else soft


def _connected(sock: socket.socket) -> SocketChannel:
    try:
        peer = sock.getpeername()
    except OSError:  # already disconnected, which the first read reports
        peer = ("", 0)
    return SocketChannel(sock, peer)


def _disable_nagle(sock: socket.socket) -> None:
    """Disable Nagle's algorithm, so that small packets are sent without delay."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def _keep_alive(sock: socket.socket) -> None:
    """Enable TCP keepalive, because a machine that loses power doesn't close its connections."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    # The idle time is TCP_KEEPIDLE on Linux, and TCP_KEEPALIVE on macOS.
    for option in ("TCP_KEEPIDLE", "TCP_KEEPALIVE", "TCP_KEEPINTVL"):
        if hasattr(socket, option):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), _KEEPALIVE_SECONDS)


def join_address(host: str, port: int) -> str:
    """Return ``host:port``, with an IPv6 address in brackets: ``[::1]:2379``."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

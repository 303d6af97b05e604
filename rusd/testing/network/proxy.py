"""The network between the members: a TCP proxy in front of each member's peer port.

The members know only the addresses of the proxies, so all their traffic passes through this
module.  On a connection between A and B, data from A to B follows the rules of the link
A→B, and data from B to A follows the rules of B→A.  It does not matter which side opened the connection.  The
rules are in :mod:`rusd.testing.network.links`.

The proxy cannot lose, duplicate or reorder messages, because TCP does not do this either.
The simulation in ``tests/simulation`` can.
"""

import contextlib
import socket
import struct
from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

import attrs
import trio

from rusd.testing.network.links import BROKEN, PIECE_BYTES, Flow, Network, Way
from rusd.testing.network.sender import HEAD_BYTES, owner_of_port, read_head

AHEAD_BYTES = 1024 * 1024
HEAD_SECONDS = 5.0
APPLICATION = -1
"""The sender index that stands for the user's application."""


@attrs.define
class Directory:
    """The information that the proxy uses to tell which member opened a connection.

    ``ids`` maps hexadecimal member ids to member indexes, and is filled in as the ids become known.  ``pids``
    returns the process id of each running member.
    """

    ids: dict[str, int] = attrs.Factory(dict)
    pids: Callable[[], Mapping[int, int]] = dict


class Tap(Protocol):
    """An observer of one connection, which sees the data as the application does.

    It gets each request when the application sends it, and each response when the application receives it.
    """

    def from_client(self, data: bytes) -> None: ...

    def from_server(self, data: bytes) -> None: ...

    def client_left(self) -> None:
        """Called when the application closes its end."""

    def server_left(self) -> None:
        """Called when the member has closed its end, just before the application can notice that."""

    def close(self, *, refused: bool) -> None:
        """Called when the connection ends.  If it was ``refused``, nothing reached the member."""


@attrs.define(eq=False)
class Connection:
    """One connection through the proxy.

    ``near`` is the initiator's side, and ``far`` is the receiver's side.  If ``swallowing`` is true, the
    receiver is gone, and all data is dropped.
    """

    receiver: int
    near: trio.SocketStream
    far: trio.SocketStream | None = None
    sender: int | None = None
    scope: trio.CancelScope = attrs.Factory(trio.CancelScope)
    swallowing: bool = False
    tap: Tap | None = None
    refused: bool = False


class _ReadAhead:
    """Reads up to ``AHEAD_BYTES`` from the application while its link is blocked or slow.

    Otherwise the tap would find out too late that the application sent a call or gave up on it.
    """

    def __init__(self, stream: trio.SocketStream, tap: Tap) -> None:
        self._stream = stream
        self._tap = tap
        self._buffer = bytearray()
        self._has_ended = False
        self._is_broken = False
        self._changed = trio.lowlevel.ParkingLot()

    async def fill(self) -> None:
        """Read until the application closes its end."""
        try:
            while piece := await self._stream.receive_some(PIECE_BYTES):
                self._tap.from_client(piece)
                self._buffer += piece
                self._changed.unpark_all()
                while len(self._buffer) >= AHEAD_BYTES:
                    await self._changed.park()
        except trio.BrokenResourceError, trio.ClosedResourceError:
            self._is_broken = True
        self._tap.client_left()
        self._has_ended = True
        self._changed.unpark_all()

    async def receive_some(self, max_bytes: int) -> bytes:
        """Return the next bytes, as the stream itself would."""
        while not self._buffer and not self._has_ended:
            await self._changed.park()
        if not self._buffer and self._is_broken:
            raise trio.BrokenResourceError
        piece = bytes(self._buffer[:max_bytes])
        del self._buffer[:max_bytes]
        self._changed.unpark_all()
        return piece


class Proxy:
    """Runs every member's proxy, and injects faults into existing connections."""

    def __init__(self, network: Network, directory: Directory) -> None:
        self.network = network
        self.directory = directory
        self._connections: set[Connection] = set()
        self._open_tap: Callable[[int], Tap] | None = None

    def observe(self, open_tap: Callable[[int], Tap]) -> None:
        """Attach a tap to each new application connection.  ``open_tap`` receives the member's index."""
        self._open_tap = open_tap

    def close_taps(self) -> None:
        """Stop observing connections, including those that are still open."""
        self._open_tap = None
        for connection in self._connections:
            if connection.tap is not None:
                connection.tap.close(refused=False)

    async def serve(
        self,
        receiver: int,
        listener: trio.SocketListener,
        target_port: int,
        *,
        sender: int | None = None,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Forward connections from ``listener`` to ``target_port`` on member ``receiver``, until cancelled.

        All connections are attributed to ``sender``.  If that is None, each connection's sender is identified
        from its first bytes.
        """

        async def handle(stream: trio.SocketStream) -> None:
            connection = Connection(receiver, stream, sender=sender)
            if sender == APPLICATION and self._open_tap is not None:
                connection.tap = self._open_tap(receiver)
            self._connections.add(connection)
            try:
                with connection.scope:
                    await self._carry(connection, target_port)
            except BROKEN:
                pass  # one of the two ends has closed the connection
            finally:
                self._connections.discard(connection)
                if connection.tap is not None:
                    connection.tap.close(refused=connection.refused)
                for leg in (connection.near, connection.far):
                    if leg is not None:
                        leg.socket.close()

        async with trio.open_nursery() as nursery:
            task_status.started()
            await trio.serve_listeners(handle, [listener], handler_nursery=nursery)

    # -- faults -------------------------------------------------------------------------

    def reset(self, ways: Iterable[Way]) -> int:
        """Reset all connections on the links ``ways``.  Return how many were reset."""
        return self.drop(self._between(ways))

    def drop(self, connections: Iterable[Connection]) -> int:
        """Reset both ends of each of ``connections`` that is still open.  Return how many were reset."""
        broken = [one for one in connections if one in self._connections]
        for connection in broken:
            for leg in (connection.near, connection.far):
                if leg is not None:
                    _send_reset(leg)
            connection.scope.cancel()
        return len(broken)

    def half_open(self, ways: Iterable[Way]) -> list[Connection]:
        """Close the far end of all connections on the links ``ways``, without notifying the near end.

        Returns the connections.  The caller must end them with :meth:`drop`, as TCP keep-alive would in a
        real network.
        """
        broken = self._between(ways)
        for connection in broken:
            connection.swallowing = True
            if connection.far is not None:
                _send_reset(connection.far)
                connection.far.socket.close()
        return broken

    def _between(self, ways: Iterable[Way]) -> list[Connection]:
        wanted = set(ways)
        return [one for one in self._connections if (one.sender, one.receiver) in wanted]

    # -- forwarding ------------------------------------------------------------------------

    async def _carry(self, connection: Connection, target_port: int) -> None:
        head = b""
        if connection.sender is None:
            head = await self._identify(connection)
            if not head:
                return
        there = self.network.link(connection.sender, connection.receiver)

        async def to_far(piece: bytes) -> None:
            if connection.swallowing:
                return
            if connection.far is None:  # the head has arrived, even if it is empty
                connection.refused = True
                connection.far = await trio.open_tcp_stream("127.0.0.1", target_port)
                connection.refused = False
                nursery.start_soon(self._carry_back, connection, connection.far)
            await connection.far.send_all(piece)

        async with trio.open_nursery() as nursery:
            source: trio.SocketStream | _ReadAhead = connection.near
            if connection.tap is not None:
                source = _ReadAhead(connection.near, connection.tap)
                nursery.start_soon(
                    source.fill, name=f"read the application's calls to n{connection.receiver}"
                )
            has_eof = await Flow(there, source.receive_some, to_far).run(head)
            await _pass_end(connection, connection.far, has_eof=has_eof and not connection.swallowing)

    async def _carry_back(self, connection: Connection, far: trio.SocketStream) -> None:
        async def to_near(piece: bytes) -> None:
            if not connection.swallowing:
                if connection.tap is not None:
                    connection.tap.from_server(piece)
                await connection.near.send_all(piece)

        back = self.network.link(connection.receiver, connection.sender)
        has_eof = await Flow(back, far.receive_some, to_near).run()
        if not connection.swallowing:
            if connection.tap is not None:
                connection.tap.server_left()
            await _pass_end(connection, connection.near, has_eof=has_eof)

    async def _identify(self, connection: Connection) -> bytes:
        """Read from the connection until its sender is known, or cannot be found.  Return the data."""
        data = b""
        with trio.move_on_after(HEAD_SECONDS):
            while not (head := read_head(data)).complete and len(data) < HEAD_BYTES:
                piece = await connection.near.receive_some(PIECE_BYTES)
                if not piece:
                    return data
                data += piece
        head = read_head(data)
        connection.sender = self.directory.ids.get(head.sender)
        if connection.sender is None:
            port = connection.near.socket.getpeername()[1]
            connection.sender = owner_of_port(port, self.directory.pids())
        return data


async def _pass_end(connection: Connection, sink: trio.SocketStream | None, *, has_eof: bool) -> None:
    """Forward a half-close to ``sink``.  If the flow ended in any other way, close the whole connection."""
    with contextlib.suppress(*BROKEN):
        if has_eof and sink is not None:
            await sink.send_eof()
            return
    connection.scope.cancel()


def _send_reset(stream: trio.SocketStream) -> None:
    """Make the next ``close()`` reset the connection."""
    with contextlib.suppress(OSError, trio.ClosedResourceError):  # already closed
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


async def open_listeners(count: int) -> list[tuple[trio.SocketListener, int]]:
    """Open ``count`` listeners on free loopback ports.  Return them together with their ports."""
    opened = []
    for _ in range(count):
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        opened.append((listener, int(listener.socket.getsockname()[1])))
    return opened

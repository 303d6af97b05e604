"""An in-memory network that replaces real sockets.

Whole servers can run on it under Trio's mock clock.  With real sockets that clock would jump ahead while data
is in flight, because Trio can't see the data.  Connections are pairs of bounded buffers, and ports are
assigned sequentially, so tests are deterministic.

A :class:`MemoryTransport` is one network.  There is no name resolution: ``localhost`` is ``127.0.0.1``, and a
listener on ``0.0.0.0`` or ``::`` accepts connections to any host.

:meth:`MemoryTransport.machine` returns one machine's view of the network.  :meth:`MemoryTransport.part` cuts
links between machines, in one direction or both.  As with TCP, a partition doesn't lose data or close
connections: bytes are held until :meth:`MemoryTransport.heal`.  Set ``latency`` or ``bandwidth`` to delay
delivery.
"""

import errno
import math
import os
from collections import deque
from collections.abc import Callable, Iterable
from weakref import WeakSet

import trio

from rusd.environment.network import NOT_POLLABLE, join_address

BUFFER_BYTES = 64 * 1024
FIRST_PORT = 30000

_PACKET_BYTES = 16 * 1024
"""When the bandwidth is limited, data is delivered in packets of this size."""

_ANY = ("", "0.0.0.0", "::")  # noqa: S104 - compared with, not bound to


class Pipe:
    """One direction of a connection: bytes in a bounded buffer."""

    def __init__(
        self,
        capacity: int,
        link: tuple[str, str] = ("", ""),
        latency: Callable[[], float] | None = None,
        bandwidth: Callable[[], float] | None = None,
    ) -> None:
        self._capacity = capacity
        self._latency = latency
        self._bandwidth = bandwidth
        self._busy_until = -math.inf  # when the last written byte is transmitted, on Trio's clock
        self.link = link  # the machines: sender, receiver
        self.held = False  # whether the link is cut
        self._data = bytearray()
        self._arrivals: deque[tuple[float, int]] = deque()  # (arrival time, byte count)
        self._in_flight = 0  # bytes at the end of the data that have yet to arrive
        self.writer_closed = False
        self.reader_closed = False
        self.broken = False
        self.short_writes = 0
        self.changed = trio.lowlevel.ParkingLot()
        self.is_delayed = latency is not None or bandwidth is not None
        self.on_readable: Callable[[], None] | None = None

    def _notify(self) -> None:
        if self.changed:  # usually empty, and unpark_all() costs more than a write
            self.changed.unpark_all()
        if self.on_readable is not None and (self.reader_closed or self.readable):
            self.on_readable()

    @property
    def readable(self) -> bool:
        if self.broken or self.held:
            return self.broken
        if self._data:
            return not self.is_delayed or self._arrived() > 0
        return self.writer_closed

    @property
    def next_arrival(self) -> float:
        """When the next bytes arrive, on Trio's clock."""
        return self._arrivals[0][0] if self._arrivals and not self.held else float("inf")

    @property
    def writable(self) -> bool:
        return len(self._data) < self._capacity or self.reader_closed or self.broken

    def read(self, limit: int) -> bytes | None:
        if self.held:
            return None
        if arrived := self._arrived() if self.is_delayed else len(self._data):
            data = bytes(self._data[: min(limit, arrived)])
            del self._data[: len(data)]
            self._notify()
            return data
        return b"" if self.writer_closed and not self._data else None

    def write(self, data: bytes) -> int:
        room = self._capacity - len(self._data)
        taken = data[:room]
        self.short_writes += len(data) > room
        if taken:
            self._data += taken
            if self.is_delayed:
                self._plan_arrivals(len(taken))
            self._notify()
        return len(taken)

    def _plan_arrivals(self, size: int) -> None:
        latency = 0.0 if self._latency is None else self._latency()
        bandwidth = math.inf if self._bandwidth is None else self._bandwidth()
        packet_bytes = size if bandwidth == math.inf else _PACKET_BYTES
        for start in range(0, size, packet_bytes):
            packet = min(packet_bytes, size - start)
            self._busy_until = max(self._busy_until, trio.current_time()) + packet / bandwidth
            arrival = self._busy_until + latency
            if self._arrivals:  # bytes don't overtake each other
                arrival = max(arrival, self._arrivals[-1][0])
            self._arrivals.append((arrival, packet))
        self._in_flight += size

    def _arrived(self) -> int:
        """Return how many bytes can be read."""
        while self._arrivals and self._arrivals[0][0] <= trio.current_time():
            self._in_flight -= self._arrivals.popleft()[1]
        return len(self._data) - self._in_flight

    def _drop(self) -> None:
        self._data.clear()
        self._arrivals.clear()
        self._in_flight = 0

    def hold(self, *, held: bool) -> None:
        """Cut or restore the link.  Bytes written to a cut link are held until it is restored."""
        self.held = held
        self._notify()

    def close_reader(self) -> None:
        self.reader_closed = True
        self._drop()
        self._notify()

    def close_writer(self) -> None:
        self.writer_closed = True
        self._notify()

    def break_off(self) -> None:
        self.broken = True
        self._drop()
        self._notify()


class MemoryChannel:
    """One end of a connection.  Implements :class:`rusd.environment.Channel`.

    After one end is closed, the other end can read any data already sent, followed by end of stream.  Sending
    fails with a broken pipe error.
    """

    def __init__(self, incoming: Pipe, outgoing: Pipe, peer: str) -> None:
        self._incoming = incoming
        self._outgoing = outgoing
        self._peer = peer
        self._closed = False

    @property
    def peer(self) -> str:
        return self._peer

    def fileno(self) -> int:
        return NOT_POLLABLE

    def try_receive(self, limit: int) -> bytes | None:
        self._check()
        return self._incoming.read(limit)

    def try_send(self, data: bytes) -> int:
        self._check()
        if self._outgoing.reader_closed:
            raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE))
        return self._outgoing.write(data)

    def report_readable(self, callback: Callable[[], None] | None) -> bool:
        """Call ``callback`` whenever the channel changes and is readable, and now if it is readable.

        This takes the place of a descriptor for the server's poller.  None ends the reports.  Returns False,
        and does nothing, if delivery is delayed, because then a task has to wait for the right time.
        """
        pipe = self._incoming
        if pipe.is_delayed or (self._closed and callback is not None):
            return False
        pipe.on_readable = callback
        if callback is not None and pipe.readable:
            callback()
        return True

    async def wait_readable(self) -> None:
        await trio.lowlevel.checkpoint()
        while not self._closed and not self._incoming.readable:
            with trio.move_on_at(self._incoming.next_arrival):
                await self._incoming.changed.park()
        self._check_waited()

    async def wait_writable(self) -> None:
        await trio.lowlevel.checkpoint()
        while not self._closed and not self._outgoing.writable:
            await self._outgoing.changed.park()
        self._check_waited()

    def stop_receiving(self) -> None:
        self._incoming.close_writer()

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._incoming.close_reader()
        self._outgoing.close_writer()

    def reset(self) -> None:
        """Break the connection, so that both ends get an error."""
        self._incoming.break_off()
        self._outgoing.break_off()

    def _check(self) -> None:
        if self._closed:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        if self._incoming.broken:
            raise ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET))

    def _check_waited(self) -> None:
        if self._closed:
            raise trio.ClosedResourceError("another task closed this channel")


class MemoryListener:
    """An in-memory implementation of :class:`rusd.environment.Listener`."""

    def __init__(self, network: MemoryTransport, host: str, port: int, machine: str = "") -> None:
        self._network = network
        self._address = (host, port)
        self.machine = machine
        self._waiting: deque[MemoryChannel] = deque()
        self._changed = trio.lowlevel.ParkingLot()
        self._closed = False

    @property
    def address(self) -> tuple[str, int]:
        return self._address

    @property
    def name(self) -> str:
        host, port = self._address
        return join_address(host, port) if port else host

    async def accept(self) -> MemoryChannel:
        await trio.lowlevel.checkpoint()
        while (channel := self.try_accept()) is None:
            await self._changed.park()
        return channel

    def try_accept(self) -> MemoryChannel | None:
        if self._closed:
            raise trio.ClosedResourceError("this listener is closed")
        return self._waiting.popleft() if self._waiting else None

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._network.forget(self)
        for channel in self._waiting:  # connected, never accepted
            channel.reset()
        self._waiting.clear()
        self._changed.unpark_all()

    def enqueue(self, channel: MemoryChannel) -> None:
        """Queue an incoming connection for :meth:`accept`."""
        self._waiting.append(channel)
        self._changed.unpark()


class MemoryTransport:
    """An in-memory network.  It is a :class:`rusd.environment.Transport` that servers and clients share.

    It doesn't open sockets or resolve names: a host can be any string, and ``localhost`` stands for
    ``127.0.0.1``.  A listener on ``0.0.0.0``, ``::`` or ``""`` accepts connections to any host.

    Args:
        buffer_bytes: The maximum number of unread bytes in each direction of a connection.  Bytes that are
            still in flight count too.
        latency: A function that is called after each write, and returns the delivery delay in seconds.
        bandwidth: A function that returns the maximum throughput in bytes per second.  That limit applies to
            each connection and each direction separately.
    """

    def __init__(
        self,
        *,
        buffer_bytes: int = BUFFER_BYTES,
        latency: Callable[[], float] | None = None,
        bandwidth: Callable[[], float] | None = None,
    ) -> None:
        self._buffer_bytes = buffer_bytes
        self._bandwidth = bandwidth
        self._latency = latency
        self._listeners: dict[tuple[str, int], MemoryListener] = {}
        self._next_port = FIRST_PORT
        self._cut: frozenset[tuple[str, str]] = frozenset()
        self._pipes: WeakSet[Pipe] = WeakSet()  # one for each direction of each connection
        self._cut_changed = trio.lowlevel.ParkingLot()

    def machine(self, name: str) -> Machine:
        """Return the transport for a simulated machine called ``name``.  Connections that are made through
        this ``MemoryTransport`` itself come from a machine called ``""``.

        The result is a :class:`rusd.environment.Transport`.  Its listeners and connections belong to that
        machine for the purposes of :meth:`part` and :meth:`reset_connections`.  The name is not a host name:
        all machines share the same addresses.
        """
        return Machine(self, name)

    def part(self, links: Iterable[tuple[str, str]]) -> None:
        """Partition the network: cut the given ``links``, and restore all others.  A link is one-way, and is
        given as a pair of machine names.  For example, ``part([("a", "b")])`` holds back the bytes from a to
        b, but not those from b to a.

        Connections stay open, and no bytes are lost.  If either direction is cut, a connection attempt blocks
        until both are restored.  It is still refused immediately if nothing is listening on the address.
        """
        self._cut = frozenset(links)
        for pipe in self._pipes:
            pipe.hold(held=pipe.link in self._cut)
        self._cut_changed.unpark_all()

    def heal(self) -> None:
        """Restore all links.  Any data that was held back is delivered, and pending connection attempts
        complete.
        """
        self.part(())

    def count_short_writes(self) -> int:
        """Return how many writes did not fit into the buffers of the open connections that aren't cut.

        The number keeps changing while a backlog is delivered.
        """
        return sum(pipe.short_writes for pipe in self._pipes if not pipe.held)

    def reset_connections(self, one: str, other: str) -> None:
        """Break all connections between the machines called ``one`` and ``other``, in both directions.

        Unread bytes are lost, and both ends get a ``ConnectionResetError`` when they next send or receive.
        New connections are still possible.
        """
        for pipe in self._pipes:
            if set(pipe.link) == {one, other}:
                pipe.break_off()

    async def listen(
        self, host: str, port: int, *, reuse_port: bool = False, machine: str = ""
    ) -> MemoryListener:
        """Listen on ``host:port``.

        Args:
            host: Any string.  A listener on ``0.0.0.0``, ``::`` or ``""`` matches any host.
            port: The port.  Pass 0 to pick a free port above 30000, which you can read from the listener's
                ``address``.
            reuse_port: Ignored, so the address must be free.
            machine: The name of the machine that the listener belongs to, as with :meth:`machine`.

        Returns:
            A :class:`rusd.environment.Listener`.  Closing it frees the address.

        Raises:
            OSError: Another listener, on any machine, is already using the address (``EADDRINUSE``).  A
                wildcard listener needs exclusive use of its port.
        """
        await trio.lowlevel.checkpoint()
        host = _canonical(host)
        if port == 0:
            port = self._free_port()
        elif self._find(host, port) is not None or (host in _ANY and self._taken(port)):
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        return self._add_listener(host, port, machine)

    async def connect(self, host: str, port: int, *, machine: str = "") -> MemoryChannel:
        return await self._connect(_canonical(host), port, machine)

    async def listen_unix(self, path: str, *, machine: str = "") -> MemoryListener:
        await trio.lowlevel.checkpoint()
        if (path, 0) in self._listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        return self._add_listener(path, 0, machine)

    async def connect_unix(self, path: str, *, machine: str = "") -> MemoryChannel:
        return await self._connect(path, 0, machine)

    def _add_listener(self, host: str, port: int, machine: str) -> MemoryListener:
        listener = self._listeners[host, port] = MemoryListener(self, host, port, machine)
        return listener

    async def _connect(self, host: str, port: int, machine: str) -> MemoryChannel:
        """Connect to a TCP address, or to the unix socket ``host`` if ``port`` is 0."""
        await trio.lowlevel.checkpoint()
        while True:
            listener = self._find(host, port)
            if listener is None:
                raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
            links = {(machine, listener.machine), (listener.machine, machine)}
            if not links & self._cut:
                break
            await self._cut_changed.park()  # as with TCP, the attempt just hangs
        there = Pipe(self._buffer_bytes, (machine, listener.machine), self._latency, self._bandwidth)
        back = Pipe(self._buffer_bytes, (listener.machine, machine), self._latency, self._bandwidth)
        self._pipes |= {there, back}
        client = join_address("127.0.0.1", self._free_port()) if port else "@"
        listener.enqueue(MemoryChannel(there, back, client))
        return MemoryChannel(back, there, join_address(host, port) if port else host)

    def forget(self, listener: MemoryListener) -> None:
        """Free the address of ``listener``.  A listener calls this when it is closed."""
        self._listeners.pop(listener.address, None)

    def _find(self, host: str, port: int) -> MemoryListener | None:
        for name in (host, *_ANY):
            listener = self._listeners.get((name, port))
            if listener is not None:
                return listener
        return None

    def _taken(self, port: int) -> bool:
        return any(taken == port for _, taken in self._listeners)

    def _free_port(self) -> int:
        while True:
            self._next_port += 1
            if not self._taken(self._next_port):
                return self._next_port


class Machine:
    """One machine's view of a :class:`MemoryTransport`.  Implements :class:`rusd.environment.Transport`."""

    def __init__(self, network: MemoryTransport, name: str) -> None:
        self._network = network
        self._name = name

    async def listen(self, host: str, port: int, *, reuse_port: bool = False) -> MemoryListener:
        return await self._network.listen(host, port, reuse_port=reuse_port, machine=self._name)

    async def connect(self, host: str, port: int) -> MemoryChannel:
        return await self._network.connect(host, port, machine=self._name)

    async def listen_unix(self, path: str) -> MemoryListener:
        return await self._network.listen_unix(path, machine=self._name)

    async def connect_unix(self, path: str) -> MemoryChannel:
        return await self._network.connect_unix(path, machine=self._name)


def _canonical(host: str) -> str:
    return "127.0.0.1" if host == "localhost" else host

"""Wrappers for client listeners and connections, which an outage can cut or silence.

The server sees all listeners as one, so their connections share the same TLS settings, limits and paths.  A
named client's peer address looks like ``worker@127.0.0.1:40012``, or ``worker#1@127.0.0.1:40012`` on its
second endpoint.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote, unquote

import trio

from rusd.environment import Channel, Listener
lazy from rusd.rpc.grpc import Call
lazy from rusd.rpc.net import HttpRequest


class Origin(NamedTuple):
    """The address that a connection arrived on: a client's name and the index of one of its endpoints."""

    client: str = ""
    endpoint: int = 0

    def __str__(self) -> str:
        return quote(self.client, safe="") + (f"#{self.endpoint}" if self.endpoint else "")


OWN = Origin()
"""The server's own address."""


def origin_of(call: Call | HttpRequest) -> Origin:
    """Return the address that ``call`` arrived on."""
    if "@" not in call.peer:
        return OWN
    client, _, number = call.peer.rpartition("@")[0].partition("#")
    return Origin(unquote(client), int(number) if number.isdecimal() else 0)


class Peer(str):
    """A client's address, which also knows the ``number`` of its connection.

    The server hands this object on to each call.  Two of them are equal only for the same connection, because
    the system gives a port to other programs: later, or at once for a connection to another member.
    """

    number = 0

    def __eq__(self, other: object) -> bool:
        return str.__eq__(self, other) is True and self.number == getattr(other, "number", self.number)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = str.__hash__


def connection_number(peer: str) -> int:
    """Return the number of the connection that a call's ``peer`` belongs to, or 0 if it has none."""
    return peer.number if isinstance(peer, Peer) else 0


class Listeners:
    """Combines several listeners into one.

    The combined listener has the same address as the listener ``first``.  ``is_silent`` returns whether
    output to a client is currently blocked.  ``on_connection`` is called with the client's name for each new
    connection, and ``on_close`` when the server shuts down.  ``numbers`` numbers the connections.
    """

    def __init__(
        self,
        first: Listener,
        is_silent: Callable[[str], bool],
        on_connection: Callable[[str], None],
        on_close: Callable[[], None],
        numbers: Iterator[int],
    ) -> None:
        self.address, self.name = first.address, first.name
        self.is_closed = False
        self.connections: set[Connection] = set()
        """The connections that are open."""
        self.clients: set[str] = set()
        """The names of the clients that have opened a connection."""
        self.opened: Counter[str] = Counter()
        """How many connections each client has opened."""
        self._is_silent = is_silent
        self._on_connection = on_connection
        self._on_close = on_close
        self._numbers = numbers
        self._listeners = {OWN: first}
        self._accepted: deque[Channel] = deque()
        self._waiting = trio.CancelScope()

    def sibling(self, listener: Listener) -> Listeners:
        """Wrap a listener that the server serves separately.  Its connections are listed here too."""
        other = Listeners(listener, self._is_silent, self._on_connection, self._on_close, self._numbers)
        other.connections, other.clients, other.opened = self.connections, self.clients, self.opened
        return other

    def listens_at(self, origin: Origin) -> bool:
        """Return whether connections to this address are accepted."""
        return origin in self._listeners

    def add(self, origin: Origin, listener: Listener) -> None:
        """Start accepting connections from ``listener``, and label them with ``origin``."""
        self._listeners[origin] = listener
        self._waiting.cancel()

    def remove(self, origin: Origin) -> None:
        """Close this address's listener, if it has one.  Existing connections stay open."""
        if (listener := self._listeners.pop(origin, None)) is not None:
            listener.close()

    async def accept(self) -> Channel:
        await trio.lowlevel.checkpoint()
        while (channel := self.try_accept()) is None:
            async with trio.open_nursery() as nursery:
                self._waiting = nursery.cancel_scope
                for origin, listener in self._listeners.items():
                    nursery.start_soon(self._accept_one, origin, listener, name=f"accept at {listener.name}")
                await trio.sleep_forever()  # because an outage may have closed all listeners
        return channel

    def try_accept(self) -> Channel | None:
        if self.is_closed:
            raise trio.ClosedResourceError
        if self._accepted:
            return self._accepted.popleft()
        for origin, listener in self._listeners.items():
            if (channel := listener.try_accept()) is not None:
                return self._connection(origin, listener, channel)
        return None

    def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self._waiting.cancel()
        for origin in list(self._listeners):
            self.remove(origin)
        while self._accepted:
            self._accepted.pop().close()
        self._on_close()

    async def _accept_one(self, origin: Origin, listener: Listener) -> None:
        with suppress(OSError, trio.ClosedResourceError):  # try_accept raises them if they persist
            self._accepted.append(self._connection(origin, listener, await listener.accept()))
        self._waiting.cancel()

    def _connection(self, origin: Origin, listener: Listener, channel: Channel) -> Connection:
        number, port = next(self._numbers), listener.address[1]
        connection = Connection(number, origin, port, channel, self.connections.discard)
        connection.set_silent(self._is_silent(origin.client))
        self.connections.add(connection)
        self.clients.add(origin.client)
        self.opened[origin.client] += 1
        self._on_connection(origin.client)
        return connection


class Connection:
    """Wraps a client's ``channel`` so that an outage can cut or silence it.

    ``origin`` is the address that it arrived on, and ``port`` is the port of that address.  ``on_close`` is
    called when the server closes it.
    """

    def __init__(
        self, number: int, origin: Origin, port: int, channel: Channel, on_close: Callable[[Connection], None]
    ) -> None:
        self.client = origin.client
        self.peer = Peer(f"{origin}@{channel.peer}" if origin.client else channel.peer)
        self.peer.number = number
        self.ends = channel.peer, port
        self.fileno, self.stop_receiving = channel.fileno, channel.stop_receiving
        self.wait_readable = channel.wait_readable
        self._channel = channel
        self._on_close = on_close
        self.is_cut = False
        self._is_silent = False
        self._writers: set[trio.CancelScope] = set()

    def cut(self) -> None:
        """Stop all traffic, which causes the server to close the connection.

        Only the server may close it, because it must first remove the socket from its poller.
        """
        self.is_cut = True
        self._channel.stop_receiving()
        self._wake_writers()

    def set_silent(self, is_silent: bool) -> None:
        """Block or unblock all output to the client, including ping acknowledgements."""
        self._is_silent = is_silent
        self._wake_writers()

    def try_receive(self, limit: int) -> bytes | None:
        return b"" if self.is_cut else self._channel.try_receive(limit)

    def try_send(self, data: bytes) -> int:
        if self.is_cut:
            raise ConnectionResetError
        return 0 if self._is_silent else self._channel.try_send(data)

    async def wait_writable(self) -> None:
        if self.is_cut:
            raise ConnectionResetError
        with trio.CancelScope() as scope:
            self._writers.add(scope)
            try:
                if self._is_silent:
                    await trio.sleep_forever()
                await self._channel.wait_writable()
            finally:
                self._writers.remove(scope)

    def close(self) -> None:
        self._on_close(self)
        self.set_silent(False)
        self._channel.close()

    def _wake_writers(self) -> None:
        for scope in self._writers:
            scope.cancel()

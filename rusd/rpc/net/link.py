"""Moves bytes between a socket and a sans-IO HTTP/2 connection.

Each read callback receives once, parses a limited number of frames, and sends once.  Output that doesn't fit
into the socket is handed to a writer task, which exists only while there is unsent output.

For backpressure, a server stops reading while more than ``output_bytes`` are unsent, so a client that never
reads its responses can't request more.  A client that reads nothing for ``stall_timeout`` is disconnected.

Exceptions from a read callback never propagate.  A socket error closes the connection; any other error is
logged and closes it too.
"""

import math
import sys
from collections.abc import Callable
from typing import Final, Protocol

import trio

from rusd.base.logs import Logger
from rusd.base.tasks.signal import Signal
from rusd.environment import Channel, Clock
from rusd.environment.network import NOT_POLLABLE
from rusd.rpc.grpc.deadlines import Deadline, Deadlines
from rusd.rpc.grpc.server import ServerConnection
from rusd.rpc.http2 import Connection
from rusd.rpc.net.limits import ConnectionLimits
from rusd.rpc.net.poller import Poller
from rusd.rpc.net.slots import has_unsent_bytes

_FLUSH_BYTES: Final = 1 << 20
"""The maximum size of one flush.

The writer task sends the rest, so a fast reader can't hog the event loop.
"""


class Engine(Protocol):
    """The gRPC side of the connection, client or server."""

    @property
    def http2(self) -> Connection: ...

    def receive(self, data: bytes, max_frames: int) -> bool:
        """Parse and handle ``data``.  Return whether complete frames remain to be parsed."""

    def lost(self) -> None:
        """Drop all calls, because the connection is gone."""


class Link:
    """Connects ``channel``, which it owns, to a gRPC ``engine``.

    :meth:`run` is the reader task.  The writer task is started in ``nursery`` when needed.
    """

    def __init__(
        self,
        channel: Channel,
        engine: Engine,
        nursery: trio.Nursery,
        *,
        clock: Clock,
        deadlines: Deadlines,
        limits: ConnectionLimits,
        log: Logger,
        poller: Poller | None = None,
    ) -> None:
        self._channel = channel
        self._poller = poller
        self._engine = engine
        self._server = engine if isinstance(engine, ServerConnection) else None
        self._http2 = engine.http2
        self._sender = engine.http2.sender
        self._nursery = nursery
        self._clock = clock
        self._deadlines = deadlines
        self._limits = limits
        self._log = log.of_module(__name__)
        self._left: list[bytes] = []  # output that didn't fit into the socket
        self._left_bytes = 0
        # A client never pauses reading.  If both ends paused until they could send, they would deadlock.
        self._pause_bytes = sys.maxsize if limits.two_way or self._server is None else limits.output_bytes
        self._reads_before_stall = 0
        self._writing = False
        self._stall: Deadline | None = None  # set as long as the writer runs
        self._room = Signal()
        self._flushing = False
        self._closed = False
        self._more = False  # whether complete frames remain after the poller's last read callback
        self.reads = 0
        """The number of read callbacks so far."""
        self.relieved = 0
        """How many times a full socket has accepted more data, which shows that the peer is reading."""
        self.on_kept: Callable[[], None] | None = None
        """Called when output has to be buffered because the socket is full."""
        self.close_when: Callable[[], bool] | None = None
        """Called whenever all output has been sent.  If it returns true, the connection closes."""
        engine.http2.initiate()

    # -- reading -----------------------------------------------------------------------

    async def run(self, initial: bytes = b"") -> None:
        """Serve the connection until either side closes it.  ``initial`` is data that was already read."""
        try:
            more = self._process(initial)
            while True:
                poller = self._poller
                if self.paused:
                    # This is deliberately not a `while`.  The writer immediately refills the buffer if there
                    # is more to send, so we would not read from a slow client again until everything was
                    # sent.
                    await self._room.wait()
                    poller = None  # for the same reason: its callback would pause again without reading
                if self._http2.closed or self._closed:
                    break
                if more:
                    await trio.lowlevel.checkpoint()
                    more = self._process(b"")
                elif poller is not None and await poller.monitor(self._channel, self._read):
                    more = self._more
                elif data := await self._receive():
                    more = self._process(data)
                else:
                    break
            if self._http2.closed:
                await self._say_goodbye()
        finally:
            self._engine.lost()
            self.flush()
            self.close()
            self._http2.abandon()  # break its reference cycle with the engine

    async def _receive(self) -> bytes:
        """Wait for data and return it.  Return ``b""`` if the connection is closed or broken."""
        try:
            while True:
                await self._channel.wait_readable()
                data = self._channel.try_receive(self._limits.receive_bytes)
                if data is not None:
                    return data
        except OSError, trio.ClosedResourceError:
            return b""

    def _read(self) -> bool:
        """Read from the socket and process the data.  This is the read callback that the poller calls.

        Returns False if the reader task must take over.
        """
        if self._left_bytes > self._pause_bytes:  # `paused`, inlined
            self._more = False
            return False
        try:
            data = self._channel.try_receive(self._limits.receive_bytes)
        except OSError:
            data = b""
        if data is None:
            self._more = False
            # If a test has paused the server, the reader task takes over, because the poller would spin.
            return self._channel.fileno() > NOT_POLLABLE
        if not data:
            self.close()
            return False
        self._more = self._process(data, self._poller)
        return not (self._more or self._http2.closed or self._closed)

    def _process(self, data: bytes, poller: Poller | None = None) -> bool:
        """Parse ``data``, call the handlers, and send.  Return whether complete frames remain.

        If ``poller`` is given, it batches the send, and possibly the handler calls, with those of other
        connections.
        """
        if self._closed:
            return False
        self.reads += 1
        server = self._server
        try:
            if server is None or poller is None:
                more = self._engine.receive(data, self._limits.turn_frames)
            else:
                more = server.parse(data, self._limits.turn_frames)
                if server.requests and not more and poller.serve_soon(self):
                    return False
                server.serve()
        except Exception as error:
            self._fail(error)
            return False
        sender = self._sender
        if sender.out or sender.queued_bytes or self.close_when is not None:  # often there is no output yet
            if poller is not None and not more:
                poller.flush_soon(self)
            else:
                self.flush()
        return more

    def serve(self) -> bool:
        """Call the handlers that were deferred to the poller's batch.  Return whether a flush is needed."""
        if self._server is None or self._closed:
            return False
        try:
            self._server.serve()
        except Exception as error:
            self._fail(error)
        return bool(self._sender.out) or self._sender.queued_bytes > 0 or self.close_when is not None

    def _fail(self, error: Exception) -> None:
        self._log.error("connection failed", remote_addr=self._channel.peer, error=error)
        self.close()

    async def _say_goodbye(self) -> None:
        """Discard input briefly, because closing with unread data can destroy our in-flight GOAWAY."""
        deadline = self._clock.monotonic() + self._limits.goodbye_timeout
        entry = self._deadlines.add(deadline, self.close)
        try:
            while not self._closed and await self._receive():
                pass
        finally:
            self._deadlines.cancel(entry)

    # -- writing ---------------------------------------------------------------------------

    @property
    def left_bytes(self) -> int:
        """The number of buffered bytes that have not been written to the socket yet."""
        return self._left_bytes

    @property
    def paused(self) -> bool:
        """Whether reading is paused because too much output is buffered."""
        return self._left_bytes > self._pause_bytes

    def is_sending(self) -> bool:
        """Return whether output is undelivered: blocked on flow control, buffered here, or in the kernel."""
        return self._sender.queued_bytes > 0 or self._left_bytes > 0 or has_unsent_bytes(self._channel)

    def flush(self) -> None:
        """Send as much as possible without blocking, and leave the rest to the writer task."""
        if self._closed or self._flushing:
            return
        self._flushing = True  # because data_to_send may call a stream that writes, and flushes
        try:
            if self._left:
                self._collect()
                return
            sender = self._sender
            room = _FLUSH_BYTES
            while (sender.out or sender.queued_bytes) and (data := sender.data_to_send()):
                sent = self._channel.try_send(data) if room > 0 else 0
                room -= sent
                if sent < len(data):
                    self._keep(data[sent:])
                    self._begin_writing()
                    return
            if self.close_when is not None and self.close_when():
                self.close()
        except OSError:
            self.close()
        except Exception as error:
            self._fail(error)
        finally:
            self._flushing = False

    def _keep(self, data: bytes) -> None:
        """Buffer ``data`` until the socket is writable."""
        self._left.append(data)
        self._left_bytes += len(data)
        if self.on_kept is not None:
            self.on_kept()

    def _begin_writing(self) -> None:
        """Start the writer task, unless it is already running."""
        if not self._writing:
            self._writing = True
            self._watch_progress()
            self._nursery.start_soon(self._write, name=f"write to {self._channel.peer}")

    def _collect(self) -> None:
        """Fill the output buffer from the sender, up to ``output_bytes``.

        The rest stays in the stream queues.
        """
        while self._left_bytes <= self._limits.output_bytes and (data := self._sender.data_to_send()):
            self._keep(data)

    async def _write(self) -> None:
        try:
            while self._left:
                await self._channel.wait_writable()
                self._write_some()
                self.flush()  # send anything queued in the meantime
        except OSError, trio.ClosedResourceError:
            self.close()
        finally:
            self._writing = False
            if self._stall is not None:
                self._deadlines.cancel(self._stall)
                self._stall = None
            self._room.set()

    def _write_some(self) -> None:
        data = self._left[0] if len(self._left) == 1 else b"".join(self._left)
        sent = self._channel.try_send(data)
        rest = data[sent:]
        self._left = [rest] if rest else []
        self._left_bytes = len(rest)
        if sent:
            self.relieved += 1
            self._watch_progress()
        if not self.paused:
            self._room.set()

    def _watch_progress(self) -> None:
        if self._stall is not None:
            self._deadlines.cancel(self._stall)
        self._reads_before_stall = self.reads
        deadline = self._clock.monotonic() + self._limits.stall_timeout
        if deadline < math.inf:
            self._stall = self._deadlines.add(deadline, self._on_stalled)

    def _on_stalled(self) -> None:
        if self._limits.two_way and self.reads != self._reads_before_stall:
            self._watch_progress()
            return
        self._log.warn("closing a connection whose writes are stalled", remote_addr=self._channel.peer)
        self.close()

    # -- closing --------------------------------------------------------------------------------

    def close(self) -> None:
        """Close the socket.  :meth:`run` returns soon after."""
        if self._closed:
            return
        self._closed = True
        self._left.clear()
        self._left_bytes = 0
        if self._poller is not None:
            self._poller.forget(self._channel)
        self._channel.close()
        self._room.set()

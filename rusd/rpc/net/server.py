"""Serves a listener: accepts connections, detects their protocols, and shuts them down gracefully.

Each connection has its own task, and an error in one connection closes only that connection.  After a
listener error, such as running out of file descriptors, the server waits and retries.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Protocol as Interface

import trio

from rusd.base.logs import Logger
from rusd.base.tasks.gradual import Gradual
from rusd.base.tasks.signal import Signal
from rusd.base.values import frozen
from rusd.environment import Channel, Clock, Environment, Listener
from rusd.rpc.grpc.budget import Budget
from rusd.rpc.grpc.deadlines import Deadline, Deadlines
from rusd.rpc.grpc.registry import Registry
from rusd.rpc.grpc.request_checks import CallFilter
from rusd.rpc.grpc.server_call import SlowCalls
from rusd.rpc.net.flusher import Flusher
from rusd.rpc.net.grpc_connection import GrpcConnection
from rusd.rpc.net.http import HttpHandler
from rusd.rpc.net.limits import ConnectionLimits
from rusd.rpc.net.pace import Pace
from rusd.rpc.net.poller import Poller
from rusd.rpc.net.slots import Slots
from rusd.rpc.net.sniff import Protocol, WaitReadable, receive_some, sniff, wait_readable
from rusd.rpc.net.timer import Timer
from rusd.rpc.net.tls import TlsListener

_ACCEPTED_AT_ONCE = 16
_ACCEPTING_SECONDS = 0.0003
"""The time budget for accepting connections per event loop iteration, so that other clients aren't delayed.
"""
_ACCEPT_BACKOFF_SECONDS = 0.05
_ACCEPT_BACKOFF_LIMIT_SECONDS = 1.0
_WARNING_SECONDS = 60.0
_IDLE_CHECK_SECONDS = 0.25


async def _wait_in_poller(poller: Poller, channel: Channel) -> None:
    """Wait until ``channel`` is readable.  ``poller`` limits how many channels are woken at a time."""
    if not await poller.monitor(channel, _end_waiting):
        await channel.wait_readable()


def _streams_ended_at_once() -> int:
    return 32


def _end_waiting() -> bool:
    return False


class _Connection(Interface):
    def drain(self) -> None:
        """Finish the requests in progress, then close the connection."""

    def is_busy(self) -> bool:
        """Return whether a request or stream on this connection is being handled."""

    def is_transferring(self) -> bool:
        """Return whether a request is partly received, or a response is not fully delivered."""

    def activity(self) -> int:
        """Return a counter that increases whenever the client uses this connection."""

    def close(self) -> None:
        """Close the connection immediately."""


class _NewConnection:
    """A connection whose protocol is still being detected.  Closing it cancels the detection."""

    def __init__(self, deadlines: Deadlines, clock: Clock, timeout: float) -> None:
        self.scope = trio.CancelScope()
        self.waits_for_server = False  # for the next step of its TLS handshake
        self._deadlines = deadlines
        self._clock = clock
        self._timeout = timeout
        self._entry: Deadline | None = None
        self._steps = 0

    def start_timeout(self) -> None:
        """Close the connection after the timeout.  It runs in two halves, so that a pause can't use it up."""
        is_second_half = self._entry is not None
        action = self.close if is_second_half else self.start_timeout
        self._entry = self._deadlines.add(self._clock.monotonic() + self._timeout / 2, action)

    def stop_timeout(self) -> None:
        if self._entry is not None:
            self._deadlines.cancel(self._entry)
        self._entry = None

    async def wait_in_handshake(self, poller: Poller, channel: Channel) -> None:
        """Wait for the client's next message."""
        if not self._steps:  # the wait for the first step, which can be long, is not the client's fault
            self.start_timeout()
        self._steps += 1
        self.waits_for_server = False
        await _wait_in_poller(poller, channel)
        self.waits_for_server = True

    def drain(self) -> None:
        self.scope.cancel()

    def is_busy(self) -> bool:
        return self.waits_for_server

    def is_transferring(self) -> bool:
        return False

    def activity(self) -> int:
        return self._steps

    def close(self) -> None:
        self.scope.cancel()


@frozen
class _Client:
    """A new connection whose protocol is known.  ``first`` is the data that was read to detect it."""

    protocol: Protocol
    channel: Channel
    first: bytes
    is_secure: bool = False
    identity: str | None = None


class Server:
    """Serves one listener's connections: HTTP/2 goes to ``registry``, HTTP/1.1 to ``http``.

    Run :meth:`serve` in a nursery.  Cancel it to stop immediately, or call :meth:`drain` for a graceful
    shutdown, after which :meth:`serve` returns.  Either ``registry`` or ``http`` may be ``None`` to serve
    only one protocol.  Several listeners may share a ``poller``, which the caller must then run, and
    ``slots``, which overrides ``limits.max_connections``.

    If ``tls`` is given, connections are encrypted.  If ``plain`` is also true, the same port accepts
    plaintext too.
    """

    def __init__(  # noqa: PLR0917 - one composition root calls this
        self,
        registry: Registry | None,
        http: HttpHandler | None,
        environment: Environment,
        log: Logger,
        limits: ConnectionLimits,
        flusher: Flusher,
        *,
        poller: Poller | None = None,
        budget: Budget | None = None,
        call_filter: CallFilter | None = None,
        slow_calls: SlowCalls | None = None,
        tls: TlsListener | None = None,
        plain: bool = True,
        slots: Slots | None = None,
    ) -> None:
        self.registry = registry
        self._http = http
        self._clock = environment.clock
        self._log = log.of_module(__name__)
        self.limits = limits
        self._flusher = flusher
        self.call_filter = call_filter or CallFilter()
        self.slow_calls = slow_calls
        self._tls = tls
        self.plain = plain
        """Whether clients may connect without TLS."""
        self.budget = budget or Budget(limits.buffered_bytes)
        """The memory budget for clients.  Several listeners may share one."""
        self._timer = Timer(environment.clock, log)
        self._gradual = Gradual()
        self._poller = poller or Poller(now=environment.clock.monotonic)
        self._runs_poller = poller is None
        monotonic = environment.clock.monotonic
        self._pace = Pace(monotonic, limits.newcomers_per_second)
        self._newcomers = Poller(now=monotonic, pace=Pace(monotonic, limits.newcomers_per_second).next)
        # A separate poller, so that clients in mid-handshake don't wait behind newly connected ones.
        self._handshakes = Poller(now=monotonic, pace=Pace(monotonic, limits.newcomers_per_second).next)
        self._helpers: trio.Nursery | None = None
        self._streams: Poller | None = None  # see _stream_poller
        self._accepting = trio.CancelScope()
        self._connections: dict[_Connection, None] = {}
        self._serving = 0  # open connections, including those of unknown protocol
        self._ended = Signal()  # tells drain that a connection has ended
        self._slots = slots or Slots(limits.max_connections)
        self._room = self._slots.subscribe()  # tells the accept loop that a slot is free
        self._next_warning = 0.0  # the earliest time to log that all slots are taken
        self.is_draining = False
        """Whether :meth:`drain` was called."""

    @property
    def traffic(self) -> str:
        """The protocols that this listener serves: ``grpc``, ``http``, or ``grpc+http``."""
        if self.registry is None:
            return "http"
        return "grpc" if self._http is None else "grpc+http"

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return self._serving

    async def serve(
        self, listener: Listener, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Accept and serve until cancelled or drained.  Closes ``listener``."""
        try:
            async with trio.open_nursery() as helpers:
                self._helpers = helpers
                helpers.start_soon(self._timer.run, name=f"timeouts at {listener.name}")
                helpers.start_soon(self._flusher.run, name=f"send responses at {listener.name}")
                helpers.start_soon(self._gradual.run, name=f"end many streams at {listener.name}")
                helpers.start_soon(self._newcomers.run, name=f"new connections at {listener.name}")
                if self._tls is not None:
                    helpers.start_soon(self._handshakes.run, name=f"TLS handshakes at {listener.name}")
                if self._runs_poller:
                    helpers.start_soon(self._poller.run, name=f"read requests at {listener.name}")
                async with trio.open_nursery() as connections:
                    task_status.started()
                    with self._accepting:
                        await self._accept(listener, connections)
                    listener.close()
                helpers.cancel_scope.cancel()
        finally:
            listener.close()

    def end_leaderless(self) -> None:
        """End the streams that require a leader.  Called when the cluster has had none for a while."""
        for connection in list(self._connections):
            if isinstance(connection, GrpcConnection):
                connection.end_leaderless()

    async def drain(self, deadline: float) -> None:
        """Stop accepting connections, and shut down the open ones gracefully.

        Watches and other open-ended calls end immediately with UNAVAILABLE, so that their clients reconnect
        elsewhere.  Other calls have until ``deadline`` to finish.  Any remaining connections are then closed.
        """
        self.is_draining = True
        self._accepting.cancel()
        for connection in list(self._connections):
            connection.drain()
        with trio.CancelScope() as waiting:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._cancel_at, deadline, waiting)
                while self._serving:
                    await self._ended.wait()
                nursery.cancel_scope.cancel()
        for connection in list(self._connections):
            connection.close()

    async def _cancel_at(self, deadline: float, scope: trio.CancelScope) -> None:
        await self._clock.sleep_until(deadline)
        scope.cancel()

    # -- accepting --------------------------------------------------------------------------

    async def _accept(self, listener: Listener, connections: trio.Nursery) -> None:
        """Accept incoming connections, and start serving a few of them in each event loop iteration.

        With TLS, the newest connection is served first, so that a new client doesn't wait behind thousands of
        earlier ones, which may have stalled.
        """
        monotonic = self._clock.monotonic
        slots = self._slots
        backoff = _ACCEPT_BACKOFF_SECONDS
        waiting: deque[Channel] = deque()
        try:
            while True:
                while slots.is_full and not waiting:
                    await self._wait_for_room(listener)
                try:
                    if waiting:
                        await trio.lowlevel.checkpoint()
                    else:
                        waiting.append(await listener.accept())
                        slots.take()
                    end = monotonic() + _ACCEPTING_SECONDS
                    for _ in range(_ACCEPTED_AT_ONCE):
                        if slots.is_full or (channel := listener.try_accept()) is None:
                            break
                        waiting.append(channel)
                        slots.take()
                        if monotonic() > end:
                            break
                    backoff = _ACCEPT_BACKOFF_SECONDS
                except trio.ClosedResourceError:
                    return
                except OSError as error:
                    if not waiting:  # otherwise serve the queued connections, which may free resources
                        self._log.warn("failed to accept a connection; waiting", error=error)
                        await self._clock.sleep_until(self._clock.monotonic() + backoff)
                        backoff = min(2 * backoff, _ACCEPT_BACKOFF_LIMIT_SECONDS)
                for _ in range(min(self._pace.next(), len(waiting))):
                    self._serving += 1
                    channel = waiting.popleft() if self._tls is None else waiting.pop()
                    connections.start_soon(self._serve_channel, channel, name=f"connection of {channel.peer}")
        finally:
            for channel in waiting:
                channel.close()
                slots.give_back()

    async def _wait_for_room(self, listener: Listener) -> None:
        """Wait until a connection slot may be free.  If allowed, close an idle connection to free one."""
        slots, now = self._slots, self._clock.monotonic()
        if now >= self._next_warning:
            self._next_warning = now + _WARNING_SECONDS
            self._log.warn(
                "too many connections; raise the limit on open files (ulimit -n) to allow more",
                address=listener.name,
                limit=slots.limit,
            )
        if not slots.closes_idle:
            await self._room.wait()
            return
        slots.make_room(now)
        entry = self._timer.deadlines.add(now + _IDLE_CHECK_SECONDS, self._room.set)
        try:
            await self._room.wait()
        finally:
            self._timer.deadlines.cancel(entry)

    async def _serve_channel(self, channel: Channel) -> None:
        """Serve one connection until it closes.  Errors don't propagate."""
        try:
            await self._serve_protocol(channel)
        except OSError, trio.ClosedResourceError:
            pass  # the client disconnected or timed out
        except Exception as error:
            self._log.error("connection failed", remote_addr=channel.peer, error=error)
        finally:
            channel.close()
            self._serving -= 1
            self._ended.set()
            self._slots.give_back()

    async def _serve_protocol(self, channel: Channel) -> None:
        """Detect the client's protocol, and serve the connection with it."""
        client = None
        new = _NewConnection(self._timer.deadlines, self._clock, self.limits.first_bytes_timeout)
        try:
            with new.scope, self._listed(new):
                client = await self._detect_protocol(channel, new)
        finally:
            new.stop_timeout()
        if client is None or client.protocol is Protocol.NONE:
            return
        if client.protocol is Protocol.HTTP2 and self.registry is not None:
            await self._serve_grpc(client, self.registry)
        elif client.protocol is Protocol.HTTP2 and client.is_secure:
            # The handshake has offered HTTP/2, which curl and Prometheus then use for ordinary requests.
            await self._serve_grpc(client, Registry())
        elif client.protocol is Protocol.HTTP1 and self._http is not None:
            await self._serve_http(client, self._http)
        else:
            self._log.warn(
                "rejected connection on client endpoint",
                remote_addr=channel.peer,
                protocol=client.protocol.value,
            )

    async def _detect_protocol(self, channel: Channel, new: _NewConnection) -> _Client | None:
        """Detect the protocol, with a TLS handshake if needed.  Return None if the client was refused.

        ``new.scope`` is cancelled if the client takes too long.
        """
        protocol, first = await self._sniff(channel, partial(_wait_in_poller, self._newcomers), new)
        if self._tls is None or protocol is Protocol.NONE:
            return _Client(protocol, channel, first)
        if protocol is Protocol.TLS:
            new.waits_for_server = True
            wait = partial(new.wait_in_handshake, self._handshakes)
            secured = await self._tls.accept(channel, first, new.scope, wait)
            new.waits_for_server = False
            new.stop_timeout()
            if secured is None:
                return None
            protocol, first = await self._sniff(secured, wait_readable, new)
            return _Client(protocol, secured, first, is_secure=True, identity=secured.identity)
        if not self.plain:
            self._tls.report_refusal(channel, "tls: first record does not look like a TLS handshake")
            return None
        return _Client(protocol, channel, first)

    async def _sniff(
        self, channel: Channel, wait: WaitReadable, new: _NewConnection
    ) -> tuple[Protocol, bytes]:
        # The first byte has no deadline, because pools open their connections ahead of time.
        first = await receive_some(channel, wait)
        if not first:
            return Protocol.NONE, first
        new.start_timeout()
        found = await sniff(channel, wait, first)
        new.stop_timeout()
        return found

    async def _serve_grpc(self, client: _Client, registry: Registry) -> None:
        async with trio.open_nursery() as nursery:
            connection = GrpcConnection(
                client.channel,
                registry,
                nursery,
                clock=self._clock,
                deadlines=self._timer.deadlines,
                flusher=self._flusher,
                limits=self.limits,
                budget=self.budget,
                log=self._log,
                poller=self._poller,
                gradual=self._gradual,
                call_filter=self.call_filter,
                slow_calls=self.slow_calls,
                identity=client.identity,
                # As in etcd, only TLS connections may mix gRPC with other requests.
                http=self._http if client.is_secure else None,
            )
            with self._listed(connection):
                await connection.run(client.first)
        connection.dispose()

    async def _serve_http(self, client: _Client, handler: HttpHandler) -> None:
        # Imported lazily, because many servers receive only gRPC.
        from rusd.rpc.net.http1 import HttpConnection  # noqa: PLC0415

        connection = HttpConnection(
            client.channel,
            handler,
            clock=self._clock,
            deadlines=self._timer.deadlines,
            limits=self.limits,
            log=self._log,
            budget=self.budget,
            secure=client.is_secure,
            identity=client.identity,
            stream_poller=self._stream_poller,
        )
        with self._listed(connection):
            await connection.run(client.first)

    def _stream_poller(self) -> Poller:
        """Return the poller that detects disconnects on HTTP/1.1 streams.  It is created on first use."""
        if self._streams is None:
            assert self._helpers is not None
            self._streams = Poller(now=self._clock.monotonic, pace=_streams_ended_at_once)
            self._helpers.start_soon(self._streams.run, name="detect closed HTTP streams")
        return self._streams

    @contextmanager
    def _listed(self, connection: _Connection) -> Iterator[None]:
        """Register ``connection`` for the duration of the block, so that :meth:`drain` can shut it down."""
        self._connections[connection] = None
        self._slots.add(connection, self._clock.monotonic())
        if self.is_draining:
            connection.drain()
        try:
            yield
        finally:
            del self._connections[connection]
            self._slots.discard(connection)

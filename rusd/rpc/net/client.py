"""A gRPC client for Trio that uses a single connection.

    async with connect(environment, host, port, log) as client:
        answer = await client.unary("/package.Service/Method", request.SerializeToString(), timeout=5)
        async with client.stream("/package.Service/Stream") as stream:
            await stream.send(...)
            payload = await stream.receive()      # None after the last one

Payloads are encoded messages.  A call that fails raises :class:`rusd.rpc.grpc.StatusError`.  If the
connection is lost, or the server ends it, its calls fail with UNAVAILABLE.  The client doesn't reconnect,
because only the caller knows how long to back off.
"""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from types import TracebackType

import trio

from rusd.base.logs import Logger
from rusd.base.tasks.signal import Signal
from rusd.base.values import frozen
from rusd.environment import Channel, Clock, Environment, join_address
from rusd.rpc.grpc.client import ClientCall, ClientConnection
from rusd.rpc.grpc.deadlines import Deadlines
from rusd.rpc.grpc.metadata import Metadata
from rusd.rpc.grpc.status import Code, StatusError
from rusd.rpc.http2 import ErrorCode, Settings
from rusd.rpc.net.limits import ConnectionLimits
from rusd.rpc.net.link import Link
from rusd.rpc.net.poller import Poller
from rusd.rpc.net.timer import Timer
from rusd.rpc.net.tls import HTTP2, TlsDialer
from rusd.rpc.net.watchdog import Watchdog

Pairs = Iterable[tuple[str, bytes]]

DEFAULT_LIMITS = ConnectionLimits(
    max_request_bytes=2**31 - 1 - 512 * 1024,  # etcd's clients accept messages of any size
    stream_window=1024 * 1024,
    connection_window=4 * 1024 * 1024,
)


@frozen
class Answer:
    """The response to a unary call, with its metadata.

    Attributes:
        payload: The encoded message.
        headers: The metadata at the start of the server's response.  ``get(name)`` returns the first value of
            a name as bytes, or None.  ``pairs()`` yields all names and values.
        trailers: The metadata at the end of the server's response, with the same methods as ``headers``.
    """

    payload: bytes
    headers: Metadata
    trailers: Metadata


class ClientStream:
    """A streaming call, used as an async context manager.

    Leaving the block cancels the call if it is still open.  One task may send while another receives.
    """

    def __init__(self, call: ClientCall) -> None:
        self._call = call
        self._progress = Signal()
        self._writable = Signal()
        call.on_progress = self._on_progress

    def _on_progress(self) -> None:
        self._progress.set()
        self._writable.set()

    async def send(self, payload: bytes) -> None:
        """Send a message, then wait while the send queue is full.  Does nothing if the call has ended."""
        await trio.lowlevel.checkpoint_if_cancelled()
        self._call.send(payload)
        if self._call.writable:
            await trio.lowlevel.cancel_shielded_checkpoint()
        while not self._call.writable:
            await self._writable.wait()

    def send_nowait(self, payload: bytes) -> None:
        """Send a message without waiting, even if the send queue is full.

        The caller must keep the queue bounded.
        """
        self._call.send(payload)

    def end(self) -> None:
        """Half-close the stream: tell the server that no more messages follow.  Receiving still works."""
        self._call.end()

    async def receive(self) -> bytes | None:
        """Return the next message, or ``None`` if the call has succeeded and has no more messages.

        Raises :class:`StatusError` if the call has failed.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        payload = self._call.take()
        if payload is not None:
            await trio.lowlevel.cancel_shielded_checkpoint()
            return payload
        while not self._call.ended:
            await self._progress.wait()
            payload = self._call.take()
            if payload is not None:
                return payload
        if self._call.error is not None:
            raise self._call.error.again()
        return None

    @property
    def has_ended(self) -> bool:
        """Whether the call has ended, with or without an error.  There may still be messages to receive."""
        return self._call.ended

    @property
    def headers(self) -> Metadata:
        """The server's initial metadata, which is empty until it arrives.

        It arrives no later than the first message.
        """
        return self._call.headers

    @property
    def trailers(self) -> Metadata:
        """The server's trailing metadata.  It is empty until the call has ended."""
        return self._call.trailers

    def cancel(self) -> None:
        """Cancel the call.

        If it was still open, :meth:`receive` then raises an error with the code CANCELLED.
        """
        self._call.cancel()

    async def __aenter__(self) -> ClientStream:
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._call.cancel()
        self._call.on_progress = None  # break the reference cycle with the call


class _ServerTraffic:
    """Reports a server's activity to the :class:`~rusd.rpc.net.watchdog.Watchdog`.

    The server counts as alive when it sends data, and also when it reads data that was backed up.  With a
    large backlog, our ping is queued behind that data, so its acknowledgement is late.
    """

    def __init__(self, link: Link) -> None:
        self._link = link

    @property
    def reads(self) -> int:
        return self._link.reads + self._link.relieved

    @property
    def paused(self) -> bool:
        return self._link.paused


class Client:
    """A gRPC client that uses a single connection.  Create one with :func:`connect`."""

    def __init__(self, clock: Clock, authority: str, limits: ConnectionLimits, deadlines: Deadlines) -> None:
        self.monotonic = clock.monotonic
        self.engine = ClientConnection(
            self,
            deadlines,
            authority=authority,
            max_receive_bytes=limits.max_receive_bytes,
            settings=Settings(initial_window_size=limits.stream_window),
            connection_window=limits.connection_window,
            output_limit=limits.output_bytes,
        )
        self.link: Link | None = None
        self.watchdog: Watchdog | None = None
        self.has_timed_out = False

    async def unary(
        self, path: str, payload: bytes, metadata: Pairs = (), timeout: float | None = None
    ) -> bytes:
        """Make a unary call: send one request and return the response.

        Args:
            path: The method, such as ``"/etcdserverpb.KV/Put"``.
            payload: The encoded request.
            metadata: The headers to send, as (name, value) pairs.
            timeout: The timeout in seconds.  If it expires, the call fails with DEADLINE_EXCEEDED.  None
                means no limit.

        Returns:
            The encoded response.

        Raises:
            rusd.rpc.grpc.StatusError: The call failed.  The error has a gRPC ``code`` and a ``message``.  If
                the connection is lost, the code is UNAVAILABLE.
        """
        return (await self.call(path, payload, metadata, timeout)).payload

    async def call(
        self, path: str, payload: bytes, metadata: Pairs = (), timeout: float | None = None
    ) -> Answer:
        """Like :meth:`unary`, but return the response together with its metadata."""
        call = self.engine.start(path, metadata, timeout)
        call.send_last(payload)
        async with ClientStream(call) as stream:
            response = await stream.receive()
            if response is not None and await stream.receive() is not None:
                raise StatusError(
                    Code.INTERNAL,
                    "cardinality violation: expected <EOF> for non server-streaming RPCs, "
                    "but received another message",
                )
        if response is None:
            raise StatusError(
                Code.INTERNAL,
                "cardinality violation: received no response message from non-server-streaming RPC",
            )
        return Answer(response, call.headers, call.trailers)

    def stream(self, path: str, metadata: Pairs = (), timeout: float | None = None) -> ClientStream:
        """Start a streaming call.  Use the result with ``async with``.

        ``path``, ``metadata`` and ``timeout`` are the same as for :meth:`unary`.

        Raises:
            rusd.rpc.grpc.StatusError: The connection is not accepting new calls.  The code is UNAVAILABLE.
        """
        stream = ClientStream(self.engine.start(path, metadata, timeout))
        self.wrote()
        return stream

    def wrote(self) -> None:
        if self.link is not None:
            self.link.flush()

    @property
    def held_bytes(self) -> int:
        """The number of bytes that are queued for sending, but not yet written to the socket."""
        left = self.link.left_bytes if self.link is not None else 0
        return self.engine.http2.sender.queued_bytes + left

    def end(self, code: ErrorCode, reason: str) -> None:
        """Close the connection.  Open calls fail with an error that contains ``reason``.

        The :class:`Watchdog` calls this when the server misses a deadline, for example to answer a ping.
        """
        self.has_timed_out = True
        self.engine.lost(f"connection error: {reason}")
        if self.link is not None:
            self.link.close()

    def dispose(self) -> None:
        """Break this client's reference cycles, so that it is freed without the garbage collector."""
        if self.watchdog is not None:
            self.watchdog.stop()
        self.watchdog = self.link = None
        self.engine.dispose()


class _Connection(AbstractAsyncContextManager[Client]):
    """The context manager returned by :func:`connect` and :func:`over`.  It owns the connection's tasks."""

    def __init__(
        self,
        environment: Environment,
        open_channel: Callable[[], Awaitable[Channel]],
        authority: str,
        log: Logger,
        limits: ConnectionLimits,
        *,
        poller: Poller | None = None,
        watched: bool = False,
    ) -> None:
        self._environment = environment
        self._open_channel = open_channel
        self._authority = authority
        self._log = log
        self._limits = limits
        self._poller = poller
        self._watched = watched
        self._manager = trio.open_nursery()
        self._nursery: trio.Nursery | None = None
        self._client: Client | None = None
        self._timer: Timer | None = None

    async def __aenter__(self) -> Client:
        clock = self._environment.clock
        channel = await self._open_channel()
        nursery = self._nursery = await self._manager.__aenter__()
        timer = self._timer = Timer(clock, self._log)
        client = self._client = Client(clock, self._authority, self._limits, timer.deadlines)
        link = client.link = Link(
            channel,
            client.engine,
            nursery,
            clock=clock,
            deadlines=timer.deadlines,
            limits=self._limits,
            log=self._log,
            poller=self._poller,
        )
        if self._watched:
            client.watchdog = Watchdog(
                client.engine.http2,
                _ServerTraffic(link),
                clock=clock,
                deadlines=timer.deadlines,
                limits=self._limits,
                wrote=client.wrote,
                end=client.end,
                give_up=lambda reason: client.end(ErrorCode.NO_ERROR, reason),
            )
            client.watchdog.start()
        nursery.start_soon(timer.run, name="timeouts")
        nursery.start_soon(link.run, name="read responses")
        return client

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._nursery is None or self._client is None:
            raise RuntimeError("not entered")
        self._nursery.cancel_scope.cancel()
        try:
            # Don't pass the body's exception to the nursery, which would wrap it in a group.  The tasks are
            # an implementation detail.
            await self._manager.__aexit__(None, None, None)
        finally:
            self._client.dispose()
            if self._timer is not None:
                self._timer.deadlines.on_earlier = None  # break another reference cycle
            self._nursery = self._client = self._timer = None


def connect(
    environment: Environment,
    host: str,
    port: int,
    log: Logger,
    limits: ConnectionLimits = DEFAULT_LIMITS,
    *,
    dialer: TlsDialer | None = None,
) -> AbstractAsyncContextManager[Client]:
    """Return an async context manager that connects to a gRPC server and yields a :class:`Client`.  Requires
    Trio.

    The client doesn't reconnect if the connection is lost.  To limit how long connecting may take, use a
    cancel scope.

    Args:
        environment: The network and the clock.
        host: The server's host.
        port: The server's port.
        log: The logger for connection problems.
        limits: Message and buffer size limits.  By default, a response can be up to 2 GiB.
        dialer: If given, the connection uses TLS.

    Raises:
        OSError: The connection could not be established.

    Example:
        import rusd.testing
        import trio
        from etcdpb import rpc_pb2
        from rusd.base.logs import make_logger
        from rusd.rpc.net import connect

        async def main():
            environment = rusd.real_environment()
            log = make_logger(environment.log_sink, environment.clock)
            request = rpc_pb2.PutRequest(key=b"greeting", value=b"hello")
            async with rusd.testing.Etcd() as etcd:
                async with connect(environment, etcd.host, etcd.port, log) as client:
                    answer = await client.unary("/etcdserverpb.KV/Put", request.SerializeToString())
            print(rpc_pb2.PutResponse.FromString(answer).header.revision)

        trio.run(main)
    """

    async def open_channel() -> Channel:
        channel = await environment.transport.connect(host, port)
        return channel if dialer is None else await dialer.secure(channel, host, HTTP2)

    return _Connection(environment, open_channel, join_address(host, port), log, limits)


def over(
    channel: Channel,
    environment: Environment,
    authority: str,
    log: Logger,
    *,
    limits: ConnectionLimits,
    poller: Poller | None = None,
) -> AbstractAsyncContextManager[Client]:
    """Like :func:`connect`, but take ownership of a ``channel`` that is already connected.

    The connection is closed if the server is silent for longer than ``limits`` allows.  ``authority`` is the
    value of the ``:authority`` header.  If ``poller`` is given, it is used to read from the connection.
    """

    async def connected() -> Channel:
        return channel

    return _Connection(environment, connected, authority, log, limits, poller=poller, watched=True)

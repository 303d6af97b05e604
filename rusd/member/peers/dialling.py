"""Connecting to a peer."""

import math
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial

import trio

from rusd.base.tasks.together import with_background
from rusd.environment import Channel
from rusd.member.peers.address import PeerAddress, address_of
from rusd.member.peers.context import HTTP2_ADVICE, PROBE_PATH, PeerContext
from rusd.member.replica.peers import PeerError
from rusd.raft import NOBODY
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import ClientStream
from rusd.rpc.net.client import Client, over
from rusd.rpc.net.tls import HTTP2, NO_PROTOCOL_ALERT


class ExtraAttempts:
    """Rate-limits the extra connection attempts made while a TLS handshake with ``peer`` is slow.

    All connections to the peer share it, because one attempt is enough to find out that the peer is back.
    """

    def __init__(self, peer: int, context: PeerContext) -> None:
        self.interval = context.timing.connect_timeout / 2
        self._peer = peer
        self._context = context
        self._next = -math.inf

    async def wait_needed(self) -> None:
        """Wait until extra attempts are worthwhile.

        They aren't while a third member is the leader, because two followers don't exchange messages.
        """
        context = self._context
        while context.leader_id() not in (NOBODY, context.identity.member_id, self._peer):
            await context.sleep_until(context.now() + self.interval)

    async def wait_allowed(self) -> None:
        """Wait until the caller may make an attempt."""
        while self._context.now() < self._next:
            await self._context.sleep_until(self._next)
        self._next = self._context.now() + self.interval


class Dialling(AbstractAsyncContextManager[Client]):
    """A context manager that connects to ``url``.  Raises :class:`PeerError` or :class:`OSError`."""

    def __init__(self, url: str, context: PeerContext, extra: ExtraAttempts | None = None) -> None:
        self._url = url
        self._extra = extra or ExtraAttempts(NOBODY, context)
        self._context = context
        self._connection: AbstractAsyncContextManager[Client] | None = None

    async def __aenter__(self) -> Client:
        context = self._context
        environment = context.environment
        address = address_of(self._url)
        try:
            with context.within(context.timing.connect_timeout):
                channel = await address.open(environment.transport, context.dialer)
            if address.secure:
                channel = await _Handshakes(address, context, self._extra).secure(channel)
        except OSError as error:
            reason = _reason(error)
            if reason == NO_PROTOCOL_ALERT:
                reason = f"the server does not support HTTP/2 ({reason}); {HTTP2_ADVICE}"
            raise PeerError(f"{self._url}: {reason}") from None
        self._connection = over(
            channel,
            environment,
            address.authority,
            context.log,
            limits=context.limits,
            poller=context.poller,
        )
        return await self._connection.__aenter__()

    async def __aexit__(self, *exc_info: object) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.__aexit__(None, None, None)


async def probe(peer: int, url: str, context: PeerContext) -> str:
    """Check that ``peer`` responds at ``url``.  Return an error message, or "" on success."""
    try:
        async with Dialling(url, context) as client:
            call = client.engine.start(PROBE_PATH, context.metadata(peer))
            call.send_last(b"")
            with context.within(context.timing.read_timeout):
                async with ClientStream(call) as stream:
                    await stream.receive()
    except StatusError as refusal:
        return f"{url}: {refusal.message}"
    except (PeerError, OSError) as error:
        return str(error) or f"{url}: i/o timeout"
    return ""


class _Handshakes:
    """Races a possibly slow TLS handshake against short attempts on new connections.

    The first handshake may be stuck because a proxy dropped its bytes.  The extra attempts reach the peer as
    soon as the proxy forwards traffic again, without waiting for ``handshake_timeout``.
    """

    def __init__(self, address: PeerAddress, context: PeerContext, extra: ExtraAttempts) -> None:
        self._address = address
        self._extra = extra
        self._context = context
        self._secured: list[Channel] = []

    async def secure(self, channel: Channel) -> Channel:
        """Start a TLS handshake on ``channel``, and return whichever connection completes one first.

        Raises :class:`OSError` if the handshake on ``channel`` fails.
        """
        try:
            with trio.CancelScope() as race:
                await with_background(partial(self._try_others, race), partial(self._try_first, channel))
            return self._secured.pop(0)
        finally:
            for unused in self._secured:
                unused.close()

    async def _try_first(self, channel: Channel) -> None:
        with self._context.within(self._context.timing.handshake_timeout):
            self._secured.append(await self._address.start_tls(channel, self._context.dialer, HTTP2))

    async def _try_others(self, race: trio.CancelScope) -> None:
        context, extra = self._context, self._extra
        earliest = context.now() + extra.interval
        await extra.wait_needed()
        await context.sleep_until(earliest)
        while not self._secured:
            await extra.wait_allowed()
            with suppress(OSError), context.within(extra.interval):
                self._secured.append(
                    await self._address.connect(context.environment.transport, context.dialer, HTTP2)
                )
        race.cancel()


def _reason(error: OSError) -> str:
    """Return the operating system's error message, which Trio nests in the per-attempt errors."""
    cause = error.__cause__
    if isinstance(cause, ExceptionGroup) and isinstance(cause.exceptions[0], OSError):
        error = cause.exceptions[0]
    return (error.strerror or str(error)).lower()

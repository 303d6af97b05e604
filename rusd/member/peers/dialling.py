"""Connecting to a peer."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager

from rusd.member.peers.address import address_of
from rusd.member.peers.context import PeerContext
from rusd.member.replica.peers import PeerError
from rusd.rpc.net.client import Client, over
from rusd.rpc.net.tls import HTTP2


class Dialling(AbstractAsyncContextManager[Client]):
    """Connects to ``url`` when it is entered.  Raises :class:`PeerError` and :class:`OSError`."""

    def __init__(self, url: str, context: PeerContext) -> None:
        self._url = url
        self._context = context
        self._connection: AbstractAsyncContextManager[Client] | None = None

    async def __aenter__(self) -> Client:
        context = self._context
        environment = context.environment
        address = address_of(self._url)
        try:
            with context.within(context.timing.connect_timeout):
                channel = await address.open(environment.transport, context.dialer)
            with context.within(context.timing.handshake_timeout):
                channel = await address.start_tls(channel, context.dialer, HTTP2)
        except OSError as error:
            raise PeerError(f"{self._url}: {_reason(error)}") from None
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


def _reason(error: OSError) -> str:
    """Return the operating system's message.  Trio has it in the errors of the individual attempts."""
    cause = error.__cause__
    if isinstance(cause, ExceptionGroup) and isinstance(cause.exceptions[0], OSError):
        error = cause.exceptions[0]
    return (error.strerror or str(error)).lower()

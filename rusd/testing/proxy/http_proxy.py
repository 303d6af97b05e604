"""Forwards the fault proxy's non-RPC HTTP/1.1 requests, such as health checks and metrics.

Each request uses its own connection to etcd.
"""

import attrs
import h11
import trio

from rusd.api.responses import text_response
from rusd.base.tasks.together import wait_any
from rusd.config import Url
from rusd.environment import Channel, Transport, join_address
from rusd.rpc.net import HttpRequest, HttpResponse
from rusd.rpc.net.tls import HTTP1, TlsDialer

_RECEIVE_BYTES = 64 * 1024

_CONNECTION_HEADERS = frozenset(
    (b"connection", b"content-length", b"expect", b"keep-alive", b"transfer-encoding", b"upgrade")
)
"""Headers that apply to a single connection, and are not forwarded."""


@attrs.frozen
class HttpForwarder:
    """Forwards HTTP requests to ``upstream``.  ``dialer`` is used if the upstream has TLS."""

    upstream: Url
    transport: Transport
    dialer: TlsDialer | None = None

    async def forward(self, request: HttpRequest) -> HttpResponse:
        """Forward ``request``, and return etcd's response or an error response that says what failed."""
        if request.wants_websocket:
            return text_response(501, "the fault proxy supports WebSockets only under /v3/")
        responses: list[HttpResponse] = []

        async def fetch() -> None:
            responses.append(await self._respond(request))

        await wait_any(fetch, request.wait_closed)  # because etcd may take a long time to respond
        return responses[0] if responses else text_response(499, "the client closed the connection")

    async def _respond(self, request: HttpRequest) -> HttpResponse:
        try:
            exchange = await self._connect()
            try:
                return await exchange.begin(request)
            except BaseException:
                exchange.close()
                raise
        except (OSError, trio.ClosedResourceError, h11.RemoteProtocolError) as error:
            return text_response(502, f"the fault proxy can't reach etcd at {self.upstream}: {error}")

    async def _connect(self) -> _Exchange:
        channel: Channel = await self.transport.connect(self.upstream.host, self.upstream.port)
        if self.upstream.is_tls and self.dialer is not None:
            channel = await self.dialer.secure(channel, self.upstream.host, HTTP1)
        return _Exchange(channel, join_address(self.upstream.host, self.upstream.port))


class _Exchange:
    """One request and its response.  The response body is read from this object."""

    def __init__(self, channel: Channel, authority: str) -> None:
        self._channel = channel
        self._authority = authority.encode()
        self._h11 = h11.Connection(h11.CLIENT)

    def close(self) -> None:
        self._channel.close()

    async def begin(self, request: HttpRequest) -> HttpResponse:
        """Send ``request``, and return the response with this object as its body."""
        headers = [(name, value) for name, value in request.headers if name not in _CONNECTION_HEADERS]
        headers += [(b"connection", b"close"), (b"content-length", b"%d" % len(request.body))]
        if request.header(b"host") is None:  # HTTP/1.0, which load balancers use for health checks
            headers.append((b"host", self._authority))
        events = (
            h11.Request(method=request.method, target=request.target, headers=headers),
            h11.Data(data=request.body),
            h11.EndOfMessage(),
        )
        await self._send(b"".join(self._h11.send(event) or b"" for event in events))
        while not isinstance(event := await self._next_event(), h11.Response):
            pass  # an informational response
        # The proxy's HTTP server adds its own Date header.
        kept = [pair for pair in event.headers if pair[0] not in _CONNECTION_HEADERS and pair[0] != b"date"]
        return HttpResponse(event.status_code, kept, self)

    def __aiter__(self) -> _Exchange:
        return self

    async def __anext__(self) -> bytes:
        event = await self._next_event()
        if isinstance(event, h11.Data):
            return bytes(event.data)
        raise StopAsyncIteration

    async def aclose(self) -> None:
        self.close()
        await trio.lowlevel.checkpoint()

    async def _send(self, data: bytes) -> None:
        while data:
            data = data[self._channel.try_send(data) :]
            if data:
                await self._channel.wait_writable()

    async def _next_event(self) -> h11.Event:
        while True:
            event = self._h11.next_event()
            if isinstance(event, h11.Event):
                return event
            await self._channel.wait_readable()
            data = self._channel.try_receive(_RECEIVE_BYTES)
            if data is not None:
                self._h11.receive_data(data)

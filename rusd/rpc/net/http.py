"""Request and response types shared by the HTTP/1.1 connection and its handlers."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Protocol

import trio

from rusd.base.values import frozen

Header = tuple[bytes, bytes]


@frozen
class HttpRequest:
    """An HTTP request.  ``body`` is complete unless ``receive_body`` is set.

    ``target`` is the path and query as they were sent.  Header names are in lower case.
    """

    method: str
    target: str
    headers: Sequence[Header]
    body: bytes
    peer: str
    wait_closed: Callable[[], Awaitable[None]] = trio.sleep_forever
    """Waits until the client closes the connection.  A long-running handler should run this concurrently with
    its work, and stop if it returns.
    """
    secure: bool = False
    """Whether the request arrived over TLS."""
    identity: str | None = None
    """The common name of the client's certificate, which the server has verified."""
    receive_body: Callable[[], Awaitable[bytes]] | None = None
    """Returns the next bytes of a body that is still arriving, or ``b""`` at its end.

    ``body`` is then empty.  See ``ConnectionLimits.open_body_paths``.
    """
    is_abandoned: Callable[[], bool] | None = None
    """Returns whether the client has disconnected, even if the handler has not been told yet."""
    hold: Callable[[int], None] | None = None
    """Charges bytes to the connection until the response ends.  Set only if requests share a connection."""
    admit: Callable[[HttpRequest], bool] | None = None
    """Counts a long call towards the limit on open calls until the response ends, or returns False if there
    is no room.  Set only for HTTP/1.1, because HTTP/2 counts every request.
    """

    @property
    def path(self) -> str:
        """The path without the query."""
        return self.target.partition("?")[0]

    @property
    def query(self) -> str:
        """The part after the ``?``, or an empty string."""
        return self.target.partition("?")[2]

    def header(self, name: bytes) -> bytes | None:
        """Return the first value of the header ``name``, which must be in lower case."""
        for key, value in self.headers:
            if key == name:
                return value
        return None

    @property
    def wants_websocket(self) -> bool:
        """Whether the client is asking to upgrade the connection to WebSocket."""
        return (
            self.method == "GET"
            and _has_token(self.header(b"connection"), b"upgrade")
            and _has_token(self.header(b"upgrade"), b"websocket")
        )


def _has_token(value: bytes | None, token: bytes) -> bool:
    """Return whether a comma-separated header value contains ``token``, ignoring case."""
    return token in [part.strip() for part in (value or b"").lower().split(b",")]


class Parts(Protocol):
    """A streamed response body, such as an async generator."""

    def __aiter__(self) -> AsyncIterator[bytes]: ...

    async def __anext__(self) -> bytes: ...

    async def aclose(self) -> None:
        """Release the body's resources.  Called exactly once, even if the body was never iterated."""


@frozen
class HttpResponse:
    """An HTTP response.  A streamed body is sent in chunks, each as soon as it is produced.

    ``held_bytes`` is the memory that a streamed body uses.  It is charged to the server's memory budget.

    If ``whole_lines`` is true, each line is one HTTP/1.1 chunk, or starts a new HTTP/2 frame, however the
    body is cut into parts.  etcd sends each message of a stream in one chunk, and etcd3gw relies on that.
    The headers are sent with the first part.

    ``is_finite`` says that a streamed body never waits for events.  It is then sent in full, even to a client
    that has closed its sending side, as netcat does.
    """

    status: int
    headers: Sequence[Header] = ()
    body: bytes | Parts = b""
    held_bytes: int = 0
    whole_lines: bool = False
    is_finite: bool = False


class WebSocket(Protocol):
    """An open WebSocket.  One task may receive while another sends."""

    async def receive(self) -> bytes | None:
        """Return the next message, or ``None`` once the client has closed the connection.

        Text messages are returned as UTF-8.
        """

    async def send(self, text: str, *, last: bool = True) -> None:
        """Send a text message, or a fragment of one if ``last`` is false.

        Waits until the client has read most of it.  Raises :class:`OSError` if the connection is lost.
        """

    async def send_lines(self, text: str) -> None:
        """Like :meth:`send`, with a message for each line.  Text after the last newline is a fragment."""

    def hold(self, size: int) -> None:
        """Report to the server's memory budget that the caller now holds ``size`` bytes for this client."""


@frozen
class WebSocketResponse:
    """A response that accepts a WebSocket upgrade.

    ``converse`` is called with the open socket, which is closed when it returns.  It must keep receiving,
    because that is how it detects a disconnect.  ``subprotocol`` is one of the client's offered subprotocols,
    or ``None``.
    """

    converse: Callable[[WebSocket], Awaitable[None]]
    subprotocol: str | None = None


HttpHandler = Callable[[HttpRequest], Awaitable[HttpResponse | WebSocketResponse]]

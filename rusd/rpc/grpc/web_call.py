"""Plain HTTP requests on a gRPC connection.

Over TLS, programs such as curl also use HTTP/2 for ordinary requests like ``GET /health``.  These arrive on
the same port as gRPC calls, and are distinguished by their content type.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final  # noqa: TID251

from rusd.rpc.grpc.metadata import Header
from rusd.rpc.grpc.registry import CallCounts, HandlerKind, Method
from rusd.rpc.grpc.server_call import ServerCall
from rusd.rpc.http2 import encode_static

if TYPE_CHECKING:
    from rusd.rpc.grpc.server import ServerConnection


def _nothing(*_: object) -> None:
    """A placeholder handler.  The network layer has the real handler for plain HTTP requests."""


_METHOD: Final = Method("", HandlerKind.TASK, bytes, _nothing, CallCounts())


class WebCall(ServerCall):
    """A plain HTTP request.  The host responds with :meth:`begin`, :meth:`send_part` and :meth:`end`.

    ``body`` holds the complete body, unless it exceeded ``max_bytes``, in which case ``too_large`` is set.
    If ``is_streamed`` is set, the host instead reads the body with :meth:`take`, and sets ``on_body`` to be
    notified of new data.
    """

    __slots__ = ("_complete", "_max_bytes", "body", "headers", "is_streamed", "on_body", "too_large")

    def __init__(
        self, connection: ServerConnection, stream_id: int, headers: list[Header], max_bytes: int
    ) -> None:
        super().__init__(connection, stream_id, _METHOD, headers, deadline=None, encoding=b"", block=b"")
        self.headers = headers
        self.path = dict(headers).get(b":path", b"").decode("latin-1")
        self.body = bytearray()
        self._max_bytes = max_bytes
        self._complete = False
        self.served = True  # so that the connection does not look for gRPC messages in the body
        self.too_large = False
        self.is_streamed = False
        self.on_body: Callable[[], None] | None = None

    def start_streamed(self) -> None:
        """Start the handler now, while the request body is still arriving."""
        self.is_streamed = True
        self.connection.start_web(self)

    def take(self, limit: int) -> bytes:
        """Remove and return up to ``limit`` bytes of a streamed body.

        The client gets its flow-control credit back for these bytes.
        """
        data = bytes(self.body[:limit])
        del self.body[:limit]
        connection = self.connection
        connection.held.change_partial(-len(data))
        connection.http2.acknowledge(self.stream_id, len(data))
        connection.wrote()
        return data

    def receive(self, data: bytes, end_stream: bool) -> None:
        connection = self.connection
        if end_stream:
            self.ended = True
        if self.is_streamed:
            self.body += data
            connection.held.change_partial(len(data))
            if self.on_body is not None:
                self.on_body()
            return
        connection.http2.acknowledge(self.stream_id, len(data))
        if self._complete:
            return
        self.body += data
        connection.held.change_partial(len(data))
        if not self.open:  # the memory budget closed the connection
            return
        self.too_large = len(self.body) > self._max_bytes
        if end_stream or self.too_large:
            self._complete = True
            connection.start_web(self)

    def begin(self, headers: Sequence[Header]) -> None:
        """Set the headers of the response, ``:status`` first.  They are sent with the first part."""
        self.block = encode_static(headers)

    def end(self) -> None:
        """End the response."""
        self.connection.finish_web(self)

    def release(self) -> None:
        super().release()
        self.connection.held.change_partial(-len(self.body))
        if self.is_streamed:
            self.connection.http2.acknowledge(self.stream_id, len(self.body))
        self.on_body = None
        self.body = bytearray()

"""A connection's role, and the callbacks that report received frames."""

from enum import Enum
from typing import Final, Protocol

Headers = list[tuple[bytes, bytes]]


class Role(Enum):
    """Which side of the connection this is."""

    CLIENT = "client"
    SERVER = "server"


class Events(Protocol):
    """Callbacks invoked by a :class:`~rusd.rpc.http2.connection.Connection`.  No event objects are created.

    The callbacks are called only from within ``receive`` (``on_window`` also from within ``data_to_send``).
    They may send, reset and acknowledge, but must not call ``receive`` themselves.
    """

    def on_headers(self, stream_id: int, headers: Headers, end_stream: bool) -> None:
        """A valid request or response has begun, or its trailers have arrived.

        Informational responses are reported too.
        """

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        """A DATA frame arrived.  Call ``acknowledge`` with its length once the data is consumed."""

    def on_reset(self, stream_id: int, error_code: int) -> None:
        """The stream was reset, either by the peer or because we detected a stream error.

        In the second case, our RST_STREAM is already queued.  A client also gets this callback, with
        REFUSED_STREAM, for each stream that the server's GOAWAY left unprocessed.
        """

    def on_window(self, stream_id: int) -> None:
        """The stream's queued bytes have fallen below the low-water mark again."""

    def on_ping(self) -> None:
        """The peer sent a ping.  The connection acknowledges it automatically."""

    def on_ping_ack(self, payload: bytes) -> None:
        """The peer acknowledged a ping."""

    def on_goaway(self, last_stream_id: int, error_code: int, debug: bytes) -> None:
        """The peer sent GOAWAY, and accepts no new streams.  Streams up to ``last_stream_id`` continue."""

    def on_closed(self, error_code: int, reason: str) -> None:
        """We detected a connection error.  GOAWAY is queued, and nothing more is parsed or sent."""


class _IgnoreEvents:
    def on_headers(self, stream_id: int, headers: Headers, end_stream: bool) -> None: ...
    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None: ...
    def on_reset(self, stream_id: int, error_code: int) -> None: ...
    def on_window(self, stream_id: int) -> None: ...
    def on_ping(self) -> None: ...
    def on_ping_ack(self, payload: bytes) -> None: ...
    def on_goaway(self, last_stream_id: int, error_code: int, debug: bytes) -> None: ...
    def on_closed(self, error_code: int, reason: str) -> None: ...


IGNORE_EVENTS: Final[Events] = _IgnoreEvents()
"""No-op callbacks that replace the real ones after a connection is closed."""

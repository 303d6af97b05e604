"""Graceful shutdown of a server connection (RFC 9113 §6.8).

This takes two steps, because requests may be in flight.  First, the server warns the client with a GOAWAY
that has the highest possible stream id, followed by a ping.  Once the ping is acknowledged, a second GOAWAY
gives the real last stream id.  The server waits at most ``PING_SECONDS`` for an acknowledgement.

After the last response, the server sends another ping and waits for it.  If a socket is closed while incoming
data is unread or still arriving, TCP sends a reset, which can destroy the end of a response that the client
has not read yet.
"""

from collections.abc import Callable
from typing import Final

from rusd.rpc.grpc.deadlines import Deadline, Deadlines
from rusd.rpc.grpc.lingering import Lingering
from rusd.rpc.http2 import Connection, ErrorCode

PING_SECONDS: Final = 5.0
"""How long to wait for a ping to be acknowledged.  grpc-go's server uses the same value."""

_LAST_POSSIBLE_STREAM: Final = 2**31 - 1
_PING: Final = b"rusd-bye"


class Draining:
    """The graceful shutdown state of one connection.  ``wrote`` is called when there is output to send."""

    def __init__(
        self, http2: Connection, lingering: Lingering, deadlines: Deadlines, wrote: Callable[[], None]
    ) -> None:
        self.started = False
        """Whether the first GOAWAY has been sent."""
        self.refusing = False
        """Whether the second GOAWAY, with the real last stream id, has been sent.

        Later streams are ignored.
        """
        self._http2 = http2
        self._lingering = lingering
        self._deadlines = deadlines
        self._wrote = wrote
        self._unanswered: Deadline | None = None  # the timeout of the outstanding ping
        self._sent = 0  # the value of Sender.sent at the last ping
        self._read = -1  # how much of that the client is known to have read

    def start(self) -> None:
        """Send the first GOAWAY.  Call :meth:`ping` next."""
        self.started = True
        self._http2.goaway(ErrorCode.NO_ERROR, last_stream_id=_LAST_POSSIBLE_STREAM)

    def on_ping_ack(self, payload: bytes) -> None:
        """Handle a ping acknowledgement.  It is ignored unless it is for this object's ping."""
        if payload == _PING and self._unanswered is not None:
            self._on_ack_or_timeout()

    def has_been_read(self, now: float) -> bool:
        """Return whether the client has read everything sent to it.  If that is unknown, ping to find out."""
        if self._read == self._http2.sender.sent:
            return True
        if self._unanswered is None:
            self.ping(now)
        return False

    def stop(self) -> None:
        """Cancel the ping timeout, for example because the connection is gone."""
        if self._unanswered is not None:
            self._deadlines.cancel(self._unanswered)
            self._unanswered = None

    def ping(self, now: float) -> None:
        """Send a ping, whose acknowledgement confirms that the client has read everything sent so far."""
        self._sent = self._http2.sender.sent
        self._http2.ping(_PING)
        self._unanswered = self._deadlines.add(now + PING_SECONDS, self._on_ack_or_timeout)
        self._wrote()

    def _on_ack_or_timeout(self) -> None:
        """Advance the shutdown after the ping was acknowledged or timed out."""
        self.stop()
        self._read = self._sent
        if not self.refusing:
            self.refusing = True
            self._http2.goaway(ErrorCode.NO_ERROR)
            self._lingering.stop_all()
        self._wrote()

"""Streams that stay open after the response, because the client is still sending.

That is legal, but needs a limit.

RFC 9113 §8.1 allows a server to reset a stream right after the response if the client has not half-closed.
That breaks clients that half-close in a separate frame, so we accept and discard their data for a while.
"""

from rusd.rpc.grpc.bounds import BOUNDS, Bounds
from rusd.rpc.http2 import Connection, ErrorCode


class Lingering:
    """Tracks streams whose response has been sent, but whose client has not half-closed yet."""

    __slots__ = ("_bounds", "_http2", "_streams")

    def __init__(self, http2: Connection, bounds: Bounds = BOUNDS) -> None:
        self._bounds = bounds
        self._http2 = http2
        self._streams: dict[int, int] = {}  # stream id → bytes received since the response; oldest first

    def __contains__(self, stream_id: object) -> bool:
        return stream_id in self._streams

    def add(self, stream_id: int) -> None:
        """Start tracking a stream whose response has been sent.

        If too many streams are now tracked, call :meth:`stop` for the oldest.
        """
        self._streams[stream_id] = 0
        if len(self._streams) > self._bounds.lingering_streams:
            self.stop(next(iter(self._streams)))

    def receive(self, stream_id: int, length: int, end_stream: bool) -> None:
        """Discard ``length`` bytes from the client, and stop the stream if it has exceeded its limit."""
        self._http2.acknowledge(stream_id, length)
        received = self._streams.get(stream_id)
        if received is None:
            return
        if end_stream:
            del self._streams[stream_id]
        elif received + length > self._bounds.lingering_bytes:
            self.stop(stream_id)
        else:
            self._streams[stream_id] = received + length

    def discard(self, stream_id: int) -> None:
        """Stop tracking a closed stream.  Does nothing if it isn't tracked."""
        self._streams.pop(stream_id, None)

    def stop(self, stream_id: int) -> None:
        """Stop tracking a stream, and reset it so that the client stops sending.

        The stream is not reset if part of its response is still queued, because that part would be lost.
        """
        del self._streams[stream_id]
        if not self._http2.sender.queued(stream_id):  # a reset would drop the rest of the response
            self._http2.sender.reset_stream(stream_id, ErrorCode.NO_ERROR)

    def stop_all(self) -> None:
        """Call :meth:`stop` for every tracked stream."""
        for stream_id in list(self._streams):
            self.stop(stream_id)

    def clear(self) -> None:
        """Forget all streams, because the connection is gone."""
        self._streams.clear()

    def check(self) -> None:
        """Assert that the number of tracked streams is within the limit."""
        assert len(self._streams) <= self._bounds.lingering_streams, "too many lingering streams"

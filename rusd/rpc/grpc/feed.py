"""Feeds: client-streaming calls that are served by a callback instead of a task.

An ordinary stream handler is a task, so each message costs a task switch, and its output can't be sent in the
same read callback.  A feed's handler is instead called with each message as soon as it is parsed.  Members
receive Raft messages this way.

A feed has no backpressure of its own: its messages are consumed as fast as they can be read.
"""

from rusd.rpc.grpc.call import Feed
from rusd.rpc.grpc.framing import PREFIX_SIZE
from rusd.rpc.grpc.server_call import StreamCall
from rusd.rpc.grpc.status import Code, StatusError


class FeedCall(StreamCall):
    """The server side of a client-streaming call that passes each message to a :class:`Feed`."""

    __slots__ = ("_feed",)

    _feed: Feed | None

    def start(self) -> None:
        """Call the handler to get its :class:`Feed`, then send the response headers or an error status."""
        self._feed = None
        connection = self.connection
        try:
            self._feed = self.method.handler(self, self.end)
        except StatusError as error:
            self.end(error)
            return
        except Exception as bug:
            connection.crash(self, bug)
            return
        self.headers_sent = True
        connection.sender.send_encoded_headers(self.stream_id, self.block)
        connection.wrote()
        if self.ended:
            connection.finish(self)

    def end(self, error: StatusError) -> None:
        """End the call with ``error``.  Does nothing if it has already ended."""
        self.connection.fail(self, error)

    def receive(self, data: bytes, end_stream: bool) -> None:
        if end_stream:
            self.ended = True
        if self.is_one_message(data):
            self.connection.http2.acknowledge(self.stream_id, len(data))
            self._deliver(data[PREFIX_SIZE:])
        else:
            self.reader.feed(data)
            self._take_all()
            self._report_held()
        if not self.open:
            return
        self._acknowledge()
        if end_stream:
            self._finish()

    def _take_all(self) -> None:
        try:
            while self.open and (payload := self.reader.next_message()) is not None:
                self._deliver(payload)
        except StatusError as error:
            self.end(error)

    def _deliver(self, payload: bytes) -> None:
        feed = self._feed
        if feed is None:
            return
        try:
            feed.receive(payload)
        except StatusError as error:
            self.end(error)
        except Exception as bug:
            self.connection.crash(self, bug)

    def _finish(self) -> None:
        if self.reader.inside_message:
            self.end(StatusError(Code.INTERNAL, "unexpected EOF"))
        else:
            self.connection.finish(self)

    def release(self) -> None:
        super().release()
        feed, self._feed = self._feed, None
        if feed is not None:
            feed.ended()

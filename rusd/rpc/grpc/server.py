"""The server side of a gRPC connection, which turns HTTP/2 events into handler calls and sends the responses.

A unary call takes this path:

1. :meth:`ServerConnection.on_headers` validates the headers and creates a
   :class:`~rusd.rpc.grpc.server_call.ServerCall`.
2. :meth:`~ServerConnection.on_data` receives the message.
3. :meth:`~ServerConnection.serve` passes it to :meth:`~ServerConnection.dispatch`, which decodes it and calls
   the handler.
4. :meth:`~ServerConnection.answer` or :meth:`~ServerConnection.fail` ends the call.

This is sans-IO: bytes go through :attr:`ServerConnection.http2`, and a :class:`Host` provides the sockets,
tasks and clock.  Requests are validated as in grpc-go's server transport, in the same order and with the same
messages.  As in grpc-go, a unary call is handled as soon as its first message is complete, whether or not the
client half-closes.
"""

from collections.abc import Callable
from typing import Final, Protocol
from urllib.parse import unquote

from google.protobuf.message import DecodeError

from rusd.rpc.grpc.bounds import BOUNDS, Bounds
from rusd.rpc.grpc.budget import CallLimit, Holdings
from rusd.rpc.grpc.call import Call, LongAnswer, PendingAnswer
from rusd.rpc.grpc.deadlines import Deadlines
from rusd.rpc.grpc.draining import Draining
from rusd.rpc.grpc.feed import FeedCall
from rusd.rpc.grpc.framing import (
    PREFIX,
    PREFIX_SIZE,
    frame,
    is_compressed,
    prefix,
    supported_encoding,
    unsupported_encoding,
)
from rusd.rpc.grpc.keepalive import TOO_MANY_PINGS, PingPolicy
from rusd.rpc.grpc.lingering import Lingering
from rusd.rpc.grpc.metadata import Header, decode_timeout
from rusd.rpc.grpc.registry import HandlerKind, Method, Registry
from rusd.rpc.grpc.request_checks import (
    GRPC,
    OK_TRAILERS_BLOCK,
    CallFilter,
    is_grpc,
    no_leader,
    refusal,
    reply_type,
    response_block,
    server_stopped,
    status_trailers,
    wants_leader,
)
from rusd.rpc.grpc.server_call import (
    LARGE_RESPONSE_BYTES,
    NOT_PROTOBUF,
    USUAL_REQUEST_BYTES,
    ServerCall,
    SlowCalls,
    StreamCall,
)
from rusd.rpc.grpc.shortcut import ShortcutCall
from rusd.rpc.grpc.status import Code, StatusError, deadline_exceeded, unexpected_error
from rusd.rpc.grpc.web_call import WebCall
from rusd.rpc.http2 import Connection, ErrorCode, Role, Settings

DEFAULT_MAX_RECEIVE_BYTES: Final = 1572864 + 512 * 1024
"""etcd's default ``--max-request-bytes``, plus its allowance for gRPC overhead."""

DEFAULT_CONNECTION_WINDOW: Final = 1024 * 1024

# Module-level aliases for the hot path, because accessing an enum member takes two lookups.
_TASK: Final = HandlerKind.TASK
_STREAM: Final = HandlerKind.STREAM
_FEED: Final = HandlerKind.FEED
_OK: Final = Code.OK
_unpack_prefix: Final = PREFIX.unpack_from

_COUNTED_REFUSALS: Final = (Code.UNAVAILABLE, Code.FAILED_PRECONDITION, Code.RESOURCE_EXHAUSTED)
"""The codes of refusals that depend on the server's state.  etcd's metrics don't count invalid headers."""

_DECOMPRESSED_BYTES_PER_CALLBACK: Final = 64 * 1024
"""A read callback ends after decompressing this many bytes, the same amount that it reads from the socket.

Without this limit, gzip could multiply the work per callback by 1,000.
"""

_RESET_TASKS_PER_CALLBACK: Final = 16
"""A read callback ends after cancelling this many handler tasks, because each takes up to 0.3 ms to end."""

_USUAL_HEADER_BYTES: Final = 2048
"""Headers up to this size are covered by the fixed cost per stream, and not charged to the memory budget."""

_YIELDED_ITERATIONS: Final = 4
"""The number of event loop iterations that a stream's task needs to start and to handle one request."""

_TOO_MANY_CALLS: Final = (
    "the server has too many open calls, and this connection is among those with the most: "
    "close the streams that are not needed, or put several watches on one stream"
)

ForEach = Callable[[list[ServerCall], Callable[[ServerCall], None]], None]
"""A function that applies an action to each call in a list, either immediately or in the background."""


class Host(Protocol):
    """The owner of a :class:`ServerConnection`, which provides the sockets, tasks and clock."""

    def monotonic(self) -> float:
        """Return the monotonic time in seconds."""

    def start(self, call: ServerCall) -> None:
        """Run the call's handler in a task, then call the connection's ``finish``, ``answer`` or ``fail``."""

    def start_long(self, call: ServerCall, answer: LongAnswer) -> None:
        """Run ``answer`` in a task, which sends it in parts and then calls ``finish``."""

    def wrote(self) -> None:
        """Schedule a flush, because output was queued outside the connection's read callback."""

    def grew(self) -> None:
        """Report the connection's memory use to the budget, because it has grown by ``grain_bytes``."""

    def end(self, code: ErrorCode, reason: str) -> None:
        """Disconnect a misbehaving client: send GOAWAY, call ``lost``, and close the socket soon."""

    def crashed(self, call: ServerCall, error: Exception) -> None:
        """Log that a handler raised something other than :class:`StatusError`."""


class ServerConnection:
    """The server side of one client's connection.  Implements :class:`rusd.rpc.http2.Events`.

    The owner passes received bytes to :meth:`receive`, then sends the result of
    ``http2.sender.data_to_send``.

    ``web_bytes`` is the maximum body size for non-gRPC requests; 0 rejects such requests.  Requests for
    ``open_body_paths`` are handled while their body is still arriving.  If ``sends_pieces`` is true, streams
    send each piece of a large message separately (:func:`~rusd.rpc.grpc.framing.piecewise`).

    Ending thousands of streams takes seconds.  If ``gradually`` is given, :meth:`drain`,
    :meth:`end_leaderless` and :meth:`lost` use that function to spread the work over time.
    """

    # Without slots, attribute access is slow on objects with 30 or more attributes.
    __slots__ = (
        "__weakref__",
        "_blocks",
        "_call_filter",
        "_call_limit",
        "_calls",
        "_decompressed",
        "_draining",
        "_dropped_at_once",
        "_gradually",
        "_host",
        "_in_read_callback",
        "_last_stream_id",
        "_lingering",
        "_now",
        "_open_body_paths",
        "_ping_policy",
        "_registry",
        "_reset_tasks",
        "_slow_calls",
        "_unarmed",
        "_web_bytes",
        "_yielded_iterations",
        "_yielding",
        "deadlines",
        "flood",
        "held",
        "http2",
        "identity",
        "is_lost",
        "max_receive_bytes",
        "peer",
        "requests",
        "sender",
        "sends_pieces",
        "streams_go_first",
    )

    def __init__(
        self,
        registry: Registry,
        host: Host,
        deadlines: Deadlines,
        *,
        peer: str = "",
        identity: str | None = None,
        max_receive_bytes: int = DEFAULT_MAX_RECEIVE_BYTES,
        settings: Settings = Settings(),  # noqa: B008 - frozen
        connection_window: int = DEFAULT_CONNECTION_WINDOW,
        output_limit: int | None = None,
        ping_policy: PingPolicy | None = None,
        call_filter: CallFilter | None = None,
        slow_calls: SlowCalls | None = None,
        web_bytes: int = 0,
        bounds: Bounds = BOUNDS,
        sends_pieces: bool = False,
        open_body_paths: frozenset[str] = frozenset(),
        call_limit: CallLimit | None = None,
        gradually: ForEach | None = None,
    ) -> None:
        self._open_body_paths = open_body_paths
        self._call_limit = call_limit or CallLimit()
        self._gradually = gradually
        self._dropped_at_once = bounds.dropped_at_once
        self._calls: dict[int, ServerCall] = {}
        self.sends_pieces = sends_pieces
        self.peer = peer
        self.identity = identity
        self.max_receive_bytes = max_receive_bytes
        self.deadlines = deadlines
        self.http2 = Connection(
            Role.SERVER, self, settings, connection_window, output_limit=output_limit, now=host.monotonic
        )
        self.sender = self.http2.sender
        self.held = Holdings(self.sender, host.grew, bounds, self._calls)
        self.is_lost = False
        self._reset_tasks = 0  # handler tasks that the client has cancelled in this read callback
        self.flood = ""
        """The reason why HTTP/2 flood protection closed the connection, or "" if it didn't."""
        self._registry = registry
        self._host = host
        self._now = host.monotonic
        self._lingering = Lingering(self.http2, bounds)
        self._draining = Draining(self.http2, self._lingering, deadlines, host.wrote)
        self._ping_policy = ping_policy
        self._call_filter = call_filter or CallFilter()
        self._slow_calls = slow_calls
        self._web_bytes = web_bytes
        self.requests: list[tuple[ServerCall, bytes]] = []
        """The unary calls, with their requests, that are waiting for :meth:`serve`."""
        self._unarmed: list[ServerCall] = []  # new calls whose deadline is not in the heap yet
        self.streams_go_first = False
        """Whether the next unary call must let the stream tasks run first.

        This is set when a request is queued for a stream's task.  Otherwise a put, which needs no task, would
        overtake a watch request that was sent before it.
        """
        self._yielding: tuple[ServerCall, bytes] | None = None  # that call, and its request
        self._yielded_iterations = 0
        self._in_read_callback = False
        self._last_stream_id = 0
        self._decompressed = 0  # bytes since decompression last cut a read callback short
        self._blocks = {GRPC: response_block(GRPC)}

    # -- the read callback ---------------------------------------------------------------

    def receive(self, data: bytes = b"", max_frames: int = 256) -> bool:
        """Process received data.  Return whether to call this again, after letting other tasks run.

        Handlers are called from within this method.  The owner must flush their responses afterwards.
        """
        more = self.parse(data, max_frames)
        self.serve()
        return more

    def parse(self, data: bytes, max_frames: int) -> bool:
        """Run the parsing half of :meth:`receive`, with the same return value.  Call :meth:`serve` next.

        Unary requests are only collected here, because it is faster to run each step for many calls in a row;
        see :mod:`rusd.rpc.net.poller`.  To preserve ordering, any other event on a call dispatches the
        collected requests first.  A connection error discards them.
        """
        self._in_read_callback = True
        self._reset_tasks = 0
        if self._yielding is not None and not self._resume(*self._yielding):
            max_frames = 0
        more = self.http2.receive(data, max_frames)
        self._in_read_callback = False
        return more or self._yielding is not None

    def serve(self) -> None:
        """Run the second half of :meth:`receive`: call the handlers for the collected :attr:`requests`."""
        self._in_read_callback = True
        self._dispatch_requests()
        self._in_read_callback = False
        if len(self.sender.streams) > self.held.max_streams:
            self.held.check_growth()
        if self._unarmed:
            # Set timers only now, because most calls are answered immediately and never need one.
            for call in self._unarmed:
                if call.open and call.deadline is not None:
                    call.entry = self.deadlines.add(call.deadline, call.expire)
            self._unarmed.clear()

    def _dispatch_requests(self) -> None:
        requests, self.requests = self.requests, []
        for call, payload in requests:
            if call.open:
                self.dispatch(call, payload)

    def _resume(self, call: ServerCall, payload: bytes) -> bool:
        """Dispatch a deferred unary call if the stream tasks have had time to run.

        Returns False if the call still has to wait.
        """
        self._yielded_iterations += 1
        if self._yielded_iterations < _YIELDED_ITERATIONS:
            return False
        self._yielding, self._yielded_iterations, self.streams_go_first = None, 0, False
        if call.open:
            self.dispatch(call, payload)
        return True

    def count_decompressed(self, size: int) -> None:
        """Count ``size`` decompressed bytes, and end the read callback if the total exceeds the limit."""
        self._decompressed += size
        if self._decompressed > _DECOMPRESSED_BYTES_PER_CALLBACK:
            self._decompressed = 0
            self.http2.end_turn()

    def wrote(self) -> None:
        """Schedule a flush of newly queued output, unless the read callback is about to flush anyway."""
        if not self._in_read_callback:
            self._host.wrote()

    # -- requests ------------------------------------------------------------------------

    def on_headers(self, stream_id: int, headers: list[Header], end_stream: bool) -> None:  # noqa: PLR0912
        if stream_id <= self._last_stream_id:
            if end_stream:  # trailers; only their END_STREAM flag matters
                self.on_data(stream_id, b"", True)
            return
        self._last_stream_id = stream_id
        fields = dict(headers)
        content_type = fields.get(b"content-type", b"")
        call_limit = self._call_limit
        if call_limit.open >= call_limit.limit and not call_limit.allows(len(self._calls)):
            error = StatusError(Code.RESOURCE_EXHAUSTED, _TOO_MANY_CALLS)
            self._abort(stream_id, headers, b"200" if is_grpc(content_type) else b"429", error, end_stream)
            return
        block = self._blocks.get(content_type)
        if block is None or not self.http2.request_is_common:
            if self._handle_unusual_request(stream_id, headers, content_type, end_stream):
                return
            block = self._block_for(content_type)
        deadline = None
        if b"grpc-timeout" in fields:
            try:
                seconds = decode_timeout(fields[b"grpc-timeout"])
            except StatusError as malformed:
                self._abort(stream_id, headers, b"400", malformed, end_stream)
                return
            if seconds <= 0:
                self._abort(stream_id, headers, b"200", deadline_exceeded(), end_stream)
                return
            deadline = self._now() + seconds
        path = fields[b":path"]
        method = self._registry.methods.get(path)
        allowed = self._call_filter.allowed_paths
        if (
            method is None
            or (allowed is not None and path not in allowed)
            or (method.open_ended and self._draining.started)
        ):
            self._abort(stream_id, headers, b"200", self._unavailable(path, method), end_stream, content_type)
            return
        encoding = fields.get(b"grpc-encoding", b"")
        if encoding:
            if not supported_encoding(encoding):
                self._abort(
                    stream_id, headers, b"200", unsupported_encoding(encoding), end_stream, content_type
                )
                return
            if is_compressed(encoding):
                block = response_block(content_type, encoding)
        call: ServerCall
        # In compiled code, instantiating a class by name is ten times faster than through a variable.
        if method.shortcut is not None:
            call = ShortcutCall(self, stream_id, method, headers, deadline, encoding, block)
        elif method.kind is _STREAM:
            call = StreamCall(self, stream_id, method, headers, deadline, encoding, block)
        elif method.kind is _FEED:
            call = FeedCall(self, stream_id, method, headers, deadline, encoding, block)
        else:
            call = ServerCall(self, stream_id, method, headers, deadline, encoding, block)
        self._calls[stream_id] = call
        call_limit.open += 1
        method.counts.started += 1
        if b"client-api-version" in fields:
            method.counts.count_version(fields[b"client-api-version"])
        if deadline is not None:
            self._unarmed.append(call)
        if isinstance(call, StreamCall):
            call.served = True
            call.ended = end_stream
            self._dispatch_requests()
            if call.open:  # sending a response can close the connection
                call.start()
        elif end_stream:
            call.receive(b"", True)
        if self.http2.request_header_bytes > _USUAL_HEADER_BYTES:
            call.hold(self.http2.request_header_bytes)

    def _handle_unusual_request(
        self, stream_id: int, headers: list[Header], content_type: bytes, end_stream: bool
    ) -> bool:
        """Handle a request that is plain HTTP, is invalid, or requires a leader when there is none.

        Returns False if it is none of these, so that it should be served as a normal gRPC call.
        """
        if self._web_bytes and not is_grpc(content_type):
            web = self._calls[stream_id] = WebCall(self, stream_id, headers, self._web_bytes)
            self._call_limit.open += 1
            self._dispatch_requests()
            if end_stream and web.open:
                web.receive(b"", True)
            elif web.open and unquote(web.path.partition("?")[0]) in self._open_body_paths:
                web.start_streamed()
            if self.http2.request_header_bytes > _USUAL_HEADER_BYTES:
                web.hold(self.http2.request_header_bytes)
            return True
        refused = refusal(headers)
        if refused is not None:
            self._abort(stream_id, headers, *refused, end_stream)
            return True
        if wants_leader(headers) and not self._call_filter.has_leader():
            self._abort(stream_id, headers, b"200", no_leader(), end_stream, content_type)
            return True
        return False

    def _unavailable(self, path: bytes, method: Method | None) -> StatusError:
        """Return the error for a method that is unknown or can't be called right now."""
        if method is None:
            return self._registry.missing(path)
        allowed = self._call_filter.allowed_paths
        if allowed is not None and path not in allowed:
            return self._call_filter.refusal()
        return server_stopped()

    def start_handler(self, call: StreamCall) -> None:
        """Start a stream's handler in a task."""
        self._host.start(call)

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        call = self._calls.get(stream_id)
        if call is None:
            self._lingering.receive(stream_id, len(data), end_stream)
            return
        size = len(data) - PREFIX_SIZE
        if call.partial is None and not call.served and size >= 0:
            # Nearly every unary request is one message in one frame.
            flag, length = _unpack_prefix(data)
            if not flag and length == size and size <= self.max_receive_bytes:
                call.ended = end_stream
                if not end_stream:
                    self.http2.acknowledge(stream_id, len(data))
                call.served = True
                self.requests.append((call, data[PREFIX_SIZE:]))
                # Without END_STREAM, the next frame could close the stream before the call is notified.
                if self.streams_go_first or not end_stream:
                    self._dispatch_requests()
                return
        if self.requests:
            self._dispatch_requests()
        if call.open:
            call.receive(data, end_stream)

    def start_web(self, call: WebCall) -> None:
        """Start the handler for a non-gRPC request in a task."""
        self._host.start(call)

    def finish_web(self, call: WebCall) -> None:
        """End the response to a non-gRPC request."""
        if not call.open:
            return
        self._close(call)
        if not call.headers_sent:
            self.sender.send_encoded_headers(call.stream_id, call.block)
        self.sender.send_data(call.stream_id, b"", end_stream=True)
        if not call.ended:
            self._lingering.add(call.stream_id)
        self.wrote()

    def dispatch(self, call: ServerCall, payload: bytes) -> None:
        """Decode a unary call's complete request, and pass it to the handler."""
        call.served = True
        if self.streams_go_first:
            self._yielding = (call, payload)
            self.http2.end_turn()
            return
        method, size = call.method, len(payload)
        method.counts.received += 1
        method.counts.received_bytes += size
        if size > USUAL_REQUEST_BYTES:
            call.hold_request(size)
            if not call.open:  # the memory budget closed the connection
                return
        try:
            request = method.decode(payload)
        except DecodeError:
            text = f"grpc: error unmarshalling request: {NOT_PROTOBUF}"
            self.fail(call, StatusError(Code.INTERNAL, text))
            return
        call.request = request
        if self._slow_calls is not None:
            call.began = self._now()
        if method.kind is _TASK:
            self._host.start(call)
            return
        try:
            answer = method.handler(call, request)
        except StatusError as error:
            self.fail(call, error)
            return
        except Exception as bug:
            self.crash(call, bug)
            return
        if type(answer) is bytes:
            self.answer(call, answer)
        elif isinstance(answer, PendingAnswer):
            if answer.payload is None and answer.error is None and call.open:
                call.pending = answer
                answer.on_settled = call.settle
            elif answer.settled:
                call.settle(answer)
            else:  # the call was closed in its own handler
                answer.give_up()
        elif isinstance(answer, LongAnswer):
            self.start_long(call, answer)
        else:
            self.crash(call, TypeError(f"a handler returned {type(answer).__name__} instead of a response"))

    # -- responses -----------------------------------------------------------------------

    def answer(self, call: ServerCall, payload: bytes) -> None:
        """Complete a unary call successfully, with the encoded response ``payload``."""
        if not call.open:
            return
        size = len(payload)  # do this first, so that a payload of the wrong type fails early
        head = prefix(size)
        stream_id = call.stream_id
        counts = call.method.counts
        counts.sent += 1
        counts.sent_bytes += size
        self._close(call, _OK, size, payload)
        if call.encoding:
            head, payload = b"", frame(payload, call.encoding)
        sender = self.sender
        if size < LARGE_RESPONSE_BYTES:
            unsent = sender.send_message(stream_id, call.block, head + payload, OK_TRAILERS_BLOCK)
        else:
            sender.send_encoded_headers(stream_id, call.block)
            sender.send_data(stream_id, head)
            sender.send_data(stream_id, payload)
            sender.send_encoded_headers(stream_id, OK_TRAILERS_BLOCK, end_stream=True)
            unsent = size
        if not call.ended:
            self._lingering.add(stream_id)
        if unsent:
            self.held.check_growth()  # this may end the connection
        if not self._in_read_callback:
            self._host.wrote()

    def start_long(self, call: ServerCall, answer: LongAnswer) -> None:
        """Start a task that sends a unary response in parts."""
        self._host.start_long(call, answer)

    def finish(self, call: ServerCall) -> None:
        """End a stream with status OK, or a unary call after its :class:`LongAnswer` has been sent."""
        if not call.open:
            return
        block = OK_TRAILERS_BLOCK if call.headers_sent else call.block + OK_TRAILERS_BLOCK
        self._close(call, _OK)
        self.sender.send_encoded_headers(call.stream_id, block, end_stream=True)
        if not call.ended:
            self._lingering.add(call.stream_id)
        self.wrote()

    def fail(self, call: ServerCall, error: StatusError) -> None:
        """End a call with ``error``."""
        if not call.open:
            return
        if call.headers_sent and not isinstance(call, StreamCall):
            # The response is partly sent.  The client would report trailers in mid-message as "unexpected
            # EOF".
            self._reset(call, ErrorCode.INTERNAL_ERROR)
            return
        headers = status_trailers(error)
        if not call.headers_sent:
            headers = [(b":status", b"200"), (b"content-type", reply_type(call.content_type)), *headers]
        call.failure = error.message
        on_unread = self._call_filter.on_unread
        if on_unread is not None and call.request is None and call.method.kind is not _STREAM:
            on_unread(call, error)
        self._close(call, error.code)
        self._send_last(call.stream_id, headers)
        if not call.ended:
            self._lingering.add(call.stream_id)
            if error.code is Code.RESOURCE_EXHAUSTED:  # most likely a large request, so stop it now
                self._lingering.stop(call.stream_id)
        self.wrote()

    def crash(self, call: ServerCall, error: Exception) -> None:
        """Log an unexpected exception from a handler, and fail the call."""
        self._host.crashed(call, error)
        self.fail(call, unexpected_error(error))

    def expire(self, call: ServerCall) -> None:
        """End a call whose deadline has passed, and cancel its handler."""
        if not call.open:
            return
        if call.headers_sent and (not isinstance(call, StreamCall) or self.sender.queued(call.stream_id)):
            # The client has given up, so the rest of the response is useless.  A client that sees this reset
            # after its deadline reports "deadline exceeded".  grpc-go's clients and servers work the same
            # way.
            self._reset(call, ErrorCode.CANCEL)
        else:
            self.fail(call, deadline_exceeded())
        call.drop()

    def end_leaderless(self) -> None:
        """End the streams that require a leader.  Called when the cluster has had none for a while."""
        streams: list[ServerCall] = [
            call for call in self._calls.values() if isinstance(call, StreamCall) and call.needs_leader
        ]
        self._for_each(streams, self._end_without_leader)

    def _end_without_leader(self, call: ServerCall) -> None:
        if call.open:
            self.fail(call, no_leader())
            call.drop()

    def _for_each(self, calls: list[ServerCall], action: Callable[[ServerCall], None]) -> None:
        if self._gradually is not None:
            self._gradually(calls, action)
            return
        for call in calls:
            action(call)

    def _reset(self, call: ServerCall, code: ErrorCode) -> None:
        """Abort a partly sent response with RST_STREAM."""
        self._close(call)
        self.sender.reset_stream(call.stream_id, code)
        self.wrote()

    def note_answered(self, call: ServerCall, size: int, answer: bytes = b"") -> None:
        """Time a unary call, and report it if it took too long.  See :class:`SlowCalls` for the arguments."""
        slow = self._slow_calls
        if slow is not None and call.began:
            seconds, call.began = self._now() - call.began, 0.0
            if (histograms := call.method.counts.seconds) is not None:
                (histograms[1] if size else histograms[0]).observe(seconds)
            if seconds > slow.limit:
                slow.report(call, seconds, size, answer)

    def _close(
        self, call: ServerCall, code: Code = Code.CANCELLED, size: int = 0, answer: bytes = b""
    ) -> None:
        """Clean up a finished call.

        For a successful unary call, ``answer`` is the encoded response and ``size`` is its length in bytes.
        """
        call.method.counts.ended[code] += 1
        if call.began:
            self.note_answered(call, size, answer)
        del self._calls[call.stream_id]
        self._call_limit.open -= 1
        call.release()

    def _abort(  # noqa: PLR0917 - the request, and then the response
        self,
        stream_id: int,
        request: list[Header],
        status: bytes,
        error: StatusError,
        ended: bool,
        content_type: bytes = GRPC,
    ) -> None:
        """Reject a request before a call object has been created for it."""
        path = dict(request).get(b":path", b"")
        if error.code in _COUNTED_REFUSALS:
            self._registry.count_refusal(path, request, error.code)
        if (on_unread := self._call_filter.on_unread) is not None:
            on_unread(Call(path.decode(errors="replace"), None, self.peer, None, request), error)
        headers = [(b":status", status), (b"content-type", reply_type(content_type))]
        self._send_last(stream_id, [*headers, *status_trailers(error)])
        if not ended:
            self._lingering.add(stream_id)

    def _send_last(self, stream_id: int, headers: list[Header]) -> None:
        """End a stream by sending ``headers``.

        If the headers exceed the client's size limit, the stream is reset instead, as in grpc-go.
        """
        if self.sender.peer_accepts(headers):
            self.sender.send_headers(stream_id, headers, end_stream=True)
        else:
            self.sender.reset_stream(stream_id, ErrorCode.INTERNAL_ERROR)

    def _block_for(self, content_type: bytes) -> bytes:
        block = self._blocks.get(content_type)
        if block is None:
            block = response_block(content_type)
            if content_type == b"application/grpc+proto":  # the only other common content type
                self._blocks[content_type] = block
        return block

    # -- other HTTP/2 events -------------------------------------------------------------

    def on_reset(self, stream_id: int, error_code: int) -> None:
        self._dispatch_requests()
        self._lingering.discard(stream_id)
        call = self._calls.get(stream_id)
        if call is not None:
            if call.on_cancelled is not None:
                self._reset_tasks += 1
                if self._reset_tasks >= _RESET_TASKS_PER_CALLBACK:
                    self.http2.end_turn()
            self.drop(call)

    def on_window(self, stream_id: int) -> None:
        call = self._calls.get(stream_id)
        if call is not None:
            call.unblock()

    def on_ping(self) -> None:
        self._dispatch_requests()  # sending a response resets the ping limit
        if self.http2.closed:
            return
        policy, sender = self._ping_policy, self.sender
        if policy and policy.is_one_too_many(self._now(), len(sender.streams), sender.sent):
            self._host.end(ErrorCode.ENHANCE_YOUR_CALM, TOO_MANY_PINGS)

    def on_ping_ack(self, payload: bytes) -> None:
        self._draining.on_ping_ack(payload)

    def on_goaway(self, last_stream_id: int, error_code: int, debug: bytes) -> None:
        """Do nothing: a client that sends GOAWAY finishes its calls and then closes the connection."""

    def on_closed(self, error_code: int, reason: str) -> None:
        if error_code == ErrorCode.ENHANCE_YOUR_CALM:
            self.flood = reason
        self.lost()

    # -- closing -------------------------------------------------------------------------

    def lost(self) -> None:
        """Drop the calls, because the connection is gone or soon will be.

        If ``gradually`` was given, some of the :attr:`calls` may still be open afterwards.
        """
        calls, self.is_lost = self.calls, True
        self.requests, self._yielding = [], None
        self._lingering.clear()
        self._draining.stop()
        if self._gradually is not None and len(calls) > self._dropped_at_once:
            self._gradually(calls, self.drop)
            # Streams and running tasks are slow to drop.  Their handlers can check Call.is_abandoned.
            calls = [call for call in calls if call.on_cancelled is None and not isinstance(call, StreamCall)]
        for call in calls:
            self.drop(call)

    @property
    def calls(self) -> list[ServerCall]:
        """The open calls."""
        return list(self._calls.values())

    def drop(self, call: ServerCall) -> None:
        """End a call that the client abandoned, and cancel its handler."""
        if call.open:
            self._close(call)
            call.drop()

    def drain(self) -> None:
        """Start a graceful shutdown: send GOAWAY, end open-ended calls, and let the other calls finish."""
        if self._draining.started:
            return
        self._draining.start()  # before the calls end, so that the client retries them on another connection
        self._for_each([call for call in self._calls.values() if call.method.open_ended], self._end_for_stop)
        self._draining.ping(self._now())

    def _end_for_stop(self, call: ServerCall) -> None:
        if not call.open:
            return
        if self.sender.queued(call.stream_id):
            # The status would be queued behind messages that the client may never read.  gRPC clients also
            # treat this reset as UNAVAILABLE.
            self._reset(call, ErrorCode.REFUSED_STREAM)
        else:
            self.fail(call, server_stopped())
            if self._draining.refusing and call.stream_id in self._lingering:  # added after stop_all()
                self._lingering.stop(call.stream_id)
        call.drop()

    @property
    def drained(self) -> bool:
        """Whether the graceful shutdown is complete, and the client has read all responses.

        Once all responses are sent, reading this property pings the client to confirm that.
        """
        if not self._draining.refusing or self._calls or self.sender.streams:
            return False
        return self._draining.has_been_read(self._now())

    @property
    def open_calls(self) -> int:
        """The number of calls that have not ended yet."""
        return len(self._calls)

    def has_served_call(self) -> bool:
        """Return whether an open call has reached its handler, or is about to."""
        return any(call.served for call in self._calls.values())

    def check(self) -> None:
        """Assert the invariants of the call table."""
        for stream_id, call in self._calls.items():
            assert call.open, "a closed call is still listed"
            assert call.stream_id == stream_id, "a call is listed under another stream"
            assert stream_id not in self._lingering, "an open call is listed as lingering"
            if isinstance(call, StreamCall):
                call.check()
        self._lingering.check()

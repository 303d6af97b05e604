"""HTTP/1.1 connections, which carry the JSON gateway and the health checks.

h11 parses all requests except the simplest (:class:`~rusd.rpc.net.http1_head.SimpleHead`).  This module adds
the socket, the limits, and the responses to requests that are malformed or too large.  All others go to an
:data:`~rusd.rpc.net.http.HttpHandler`.
"""

import math
import re
import select
import sys
from collections import deque
from collections.abc import Callable
from contextlib import aclosing, suppress

import h11
import trio

from rusd.base.logs import Logger
from rusd.environment import Channel, Clock
from rusd.rpc.grpc.bounds import BOUNDS
from rusd.rpc.grpc.budget import EVICTION_REASON, Budget, CallLimit
from rusd.rpc.grpc.deadlines import Deadline, Deadlines
from rusd.rpc.net.http import Header, HttpHandler, HttpRequest, HttpResponse, Parts, WebSocketResponse
from rusd.rpc.net.http1_head import Head, Received
from rusd.rpc.net.http1_response import LAST_CHUNK, has_length, response_head
from rusd.rpc.net.limits import ConnectionLimits
from rusd.rpc.net.poller import Poller
from rusd.rpc.net.slots import has_unsent_bytes
lazy from rusd.rpc.net.websocket import FrameStream, HandshakeError  # only browsers need it

_PLAIN_TEXT: Header = (b"content-type", b"text/plain; charset=utf-8")
_CHUNKED_PIECE_BYTES = 1024
"""Limits the length of a chunked body's size and trailer lines, which h11 can take quadratic time to parse.
"""

_LARGE_CHUNK_BYTES = 1 << 20
_SIMPLE_BODY_BYTES = 64 * 1024
_CONTINUE = h11.InformationalResponse(status_code=100, reason=b"Continue", headers=[])
_LONGEST_REASON = 200
_TOO_LARGE = (413, 414, 431)
_PLAIN_CALLS, _WEBSOCKET_CALLS, _TLS_CALLS = 2, 4, 4
"""How many open calls of 10 KiB a connection counts as.  A watch takes 25 or 45 KiB, and TLS 35 KiB more."""
_WHOLE_URL = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://(?:[^/?@]*@)?([^/?]*)/?(.*)")
"""Splits an absolute-form target, as sent to proxies, into the host and the rest (RFC 9112 §3.2.2)."""


class _TooLargeError(Exception):
    """A request body exceeds ``ConnectionLimits.max_body_bytes``."""


class _Chunk:
    """The parts of one chunk.  They are not joined, because a large copy would block the event loop."""

    def __init__(self) -> None:
        self.parts: deque[bytes] = deque()
        self.size = 0
        self.has_warned = False  # that a line of this response was split


class HttpConnection:
    """Serves one HTTP/1.1 connection.  Implements :class:`rusd.rpc.grpc.budget.Holder`.

    ``stream_poller`` returns the poller that detects disconnects while a request is answered.  It wakes only
    a few connections at a time.
    """

    def __init__(
        self,
        channel: Channel,
        handler: HttpHandler,
        *,
        clock: Clock,
        deadlines: Deadlines,
        limits: ConnectionLimits,
        log: Logger,
        budget: Budget | None = None,
        secure: bool = False,
        identity: str | None = None,
        stream_poller: Callable[[], Poller] | None = None,
    ) -> None:
        self._stream_poller = stream_poller
        self._monitoring_poller: Poller | None = None
        self._channel = channel
        self._handler = handler
        self._clock = clock
        self._deadlines = deadlines
        self._limits = limits
        self._log = log
        self._budget = budget
        self._call_limit = CallLimit() if budget is None else budget.calls
        self._counted_calls = 0
        self._secure = secure
        self._identity = identity
        self._held_bytes = 0  # the size of the partial request body or the response
        self._received = Received(max_bytes=limits.max_header_bytes, max_headers=limits.max_header_lines)
        self._request_bytes = 0  # the size of the head, plus the body once it is complete
        self._stalled_bytes = 0  # output that is blocked on a full socket
        self._reported_bytes = 0
        self._keeps_alive = False  # the client wants to send another request after this one
        self._reads_chunks = False  # the client supports HTTP/1.1
        self._idle = True  # waiting for the first byte of a request
        self._answering = False  # a complete request has been received
        self._draining = False
        self._has_ended = False  # the client will send nothing more, or the server has closed the connection
        self._reads = 0

    async def run(self, initial: bytes) -> None:
        """Serve requests until either side closes the connection.

        ``initial`` is data that was already read.
        """
        self._received.add(initial)
        try:
            while not self._draining and await self._serve_one():
                if self._received:  # pipelined requests must not starve other clients
                    await trio.lowlevel.checkpoint()
        except OSError, trio.ClosedResourceError:
            pass  # the client has closed the connection
        finally:
            self._channel.close()
            self._count_calls(0)
            if self._budget is not None:
                self._budget.forget(self)

    def drain(self) -> None:
        """Close the connection as soon as the current request is answered."""
        self._draining = True
        if self._idle:
            self.close()

    def is_busy(self) -> bool:
        """Return whether a request is being answered."""
        return self._answering

    def is_transferring(self) -> bool:
        """Return whether a request is partly received, or a response is not fully delivered."""
        return not self._idle or has_unsent_bytes(self._channel)

    def activity(self) -> int:
        """Return the number of reads from the socket so far."""
        return self._reads

    def close(self) -> None:
        """Close the connection immediately."""
        self._has_ended = True
        if self._monitoring_poller is not None:
            self._monitoring_poller.forget(self._channel)
        self._channel.close()

    # -- memory accounting ----------------------------------------------------------------

    def weigh(self) -> int:
        """Return the number of bytes buffered for this client."""
        return self._request_bytes + self.largest() + len(self._received)

    def largest(self) -> int:
        """Return the size of the largest buffered response.  HTTP/1.1 has only one at a time."""
        return max(self._held_bytes, self._stalled_bytes)

    def unread(self) -> int:
        """Return the size of all buffered responses, in bytes."""
        return self.largest()

    def evict(self) -> None:
        """Close the connection, because the memory budget is exceeded and this client uses the most."""
        assert self._budget is not None
        limit = self._budget.describe_limit()
        self._log.warn(
            "closing a connection", remote_addr=self._channel.peer, reason=EVICTION_REASON, limit=limit
        )
        self._budget = None  # the budget no longer tracks this connection
        self.close()

    def _hold(self, size: int) -> None:
        """Record how many bytes are buffered for a partly received request body or an unsent response.

        If the connection's total is large, it is reported to the memory budget.
        """
        self._held_bytes = size
        if self._budget is not None and max(self._reported_bytes, self.weigh()) >= BOUNDS.grain_bytes:
            self._reported_bytes = self.weigh()
            self._budget.report(self, self._reported_bytes)

    def _admit(self, request: HttpRequest) -> bool:
        """Count the request as open calls.  If there is no room, close the connection after the response."""
        calls = _WEBSOCKET_CALLS if request.wants_websocket else _PLAIN_CALLS
        calls += _TLS_CALLS if self._secure else 0
        if not self._call_limit.allows_own_connection(calls):
            self._keeps_alive = False
            return False
        self._count_calls(calls)
        return True

    def _count_calls(self, calls: int) -> None:
        self._call_limit.open += calls - self._counted_calls
        self._call_limit.open_alone += calls - self._counted_calls
        self._counted_calls = calls

    # -- one request ------------------------------------------------------------------

    async def _serve_one(self) -> bool:
        """Receive and answer one request.  Return whether the connection can be reused."""
        self._idle, self._answering = True, False
        try:
            request = await self._receive_request()
            if request is None:
                return False
            self._answering = True
            response = await self._call_handler(request)
        except h11.RemoteProtocolError as error:
            # h11's stack frames refer to the error.  Without this, the cycle would keep the connection alive.
            error.__traceback__ = None
            await self._refuse(error.error_status_hint, str(error))
            return False
        except _TooLargeError:
            await self._refuse(413, "request body too large")
            return False
        if isinstance(response, WebSocketResponse):
            await self._converse(request, response)
            return False
        self._hold(len(response.body) if isinstance(response.body, bytes) else response.held_bytes)
        await self._respond(request, response)
        self._request_bytes = 0
        self._hold(0)
        self._count_calls(0)
        return self._keeps_alive

    async def _receive_request(self) -> HttpRequest | None:
        if not self._received and not await self._receive_more():  # an idle connection has no deadline
            return None
        head = self._received.take_head()
        simple = None if head is None else head.simple
        if head is None or simple is None or simple.length > min(len(self._received), _SIMPLE_BODY_BYTES):
            return await self._receive_in_time(head)
        self._idle = False
        self._keeps_alive, self._reads_chunks = simple.keeps_alive, True
        return self._request(head, simple.method, simple.target, self._received.take(simple.length))

    async def _receive_in_time(self, head: Head | None) -> HttpRequest | None:
        """Receive the rest of a request, and close the connection if that takes too long.

        ``head`` is the parsed request line and headers, or None if they have not fully arrived yet.
        """
        entry = self._deadlines.add(self._clock.monotonic() + self._limits.http_idle_timeout, self.close)
        try:
            while head is None:
                if not await self._receive_more():
                    return None
                head = self._received.take_head()
            self._request_bytes = head.size
            simple = head.simple
            if simple is None or simple.length > _SIMPLE_BODY_BYTES:
                return await self._receive_with_h11(head)
            self._idle = False
            while len(self._received) < simple.length:  # many clients send the body in a second packet
                if not await self._receive_more():
                    return await self._receive_with_h11(head)  # let h11 raise the error
        finally:
            self._deadlines.cancel(entry)
        self._keeps_alive, self._reads_chunks = simple.keeps_alive, True
        return self._request(head, simple.method, simple.target, self._received.take(simple.length))

    async def _receive_with_h11(self, head: Head) -> HttpRequest | None:
        parser = h11.Connection(h11.SERVER, _CHUNKED_PIECE_BYTES)
        parser.receive_data(head.for_h11)
        line = parser.next_event()
        if not isinstance(line, h11.Request):
            return None
        self._idle = False
        if line.method == b"CONNECT":
            raise h11.RemoteProtocolError("CONNECT is not supported", error_status_hint=405)
        body = bytearray()
        is_chunked = any(name == b"transfer-encoding" for name, _ in line.headers)
        piece_bytes = _CHUNKED_PIECE_BYTES if is_chunked else self._limits.receive_bytes
        while isinstance(event := await self._next_event(parser, piece_bytes), h11.Data):
            body += event.data
            self._hold(len(body))
            if len(body) > self._limits.max_body_bytes:
                raise _TooLargeError
        self._received.put_back(parser.trailing_data[0])
        self._reads_chunks = line.http_version >= b"1.1"
        self._keeps_alive = self._reads_chunks and not head.asks_to_close
        return self._request(head, line.method.decode("ascii"), line.target.decode("ascii"), bytes(body))

    async def _next_event(self, parser: h11.Connection, piece_bytes: int) -> h11.Event:
        while True:
            event = parser.next_event()
            if isinstance(event, h11.Event):
                return event
            if event is h11.PAUSED:
                raise h11.RemoteProtocolError("unexpected data")
            if parser.they_are_waiting_for_100_continue:
                await self._send_all(parser.send(_CONTINUE))
            if not self._received:
                await self._receive_more()
            parser.receive_data(self._received.take(piece_bytes))  # b"" is the end

    def _request(self, head: Head, method: str, target: str, body: bytes) -> HttpRequest:
        if len(body) > self._limits.max_body_bytes:
            raise _TooLargeError
        self._request_bytes = head.size + len(body)  # kept until the response ends, which a watch never does
        self._hold(0)
        headers = head.headers
        if not target.startswith("/") and (url := _WHOLE_URL.fullmatch(target)):
            target = f"/{url[2]}"
            headers = [(b"host", url[1].encode()), *(field for field in headers if field[0] != b"host")]
        return HttpRequest(
            method,
            target,
            headers,
            body,
            self._channel.peer,
            self._wait_closed,
            self._secure,
            self._identity,
            is_abandoned=self._is_abandoned,
            admit=self._admit,
        )

    async def _receive_more(self, *, is_ready: bool = False) -> bool:
        """Wait for more bytes.  Return False if the client has closed the connection."""
        data = self._channel.try_receive(self._limits.receive_bytes) if is_ready else None
        while data is None:
            await self._channel.wait_readable()
            data = self._channel.try_receive(self._limits.receive_bytes)
        self._reads += 1
        self._has_ended = not data
        self._received.add(data)
        self._hold(self._held_bytes)
        return bool(data)

    async def _wait_closed(self) -> None:
        """Wait until the client closes the connection, buffering any requests that it sends in the meantime.

        If it sends too much to buffer, the connection is closed.
        """
        with suppress(OSError, trio.ClosedResourceError):
            while len(self._received) <= self._limits.max_body_bytes:
                if not await self._receive_more(is_ready=await self._wait_in_poller()):
                    return  # the client may still be reading, as netcat does
        self.close()

    def _is_abandoned(self) -> bool:
        """Return whether the client has closed the connection, which the poller may report only later."""
        descriptor = self._channel.fileno()
        if sys.platform == "linux" and descriptor >= 0 and not self._has_ended:
            # Unlike a read, this sees the end behind unread bytes, and takes no frames from a WebSocket.
            poll = select.poll()
            poll.register(descriptor, select.POLLRDHUP)
            return bool(poll.poll(0))
        return self._has_ended

    async def _call_handler(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        try:
            return await self._handler(request)
        except Exception as error:
            self._log.error("http handler failed", path=request.target, error=error)
            return HttpResponse(500, [_PLAIN_TEXT], b"Internal Server Error\n")

    # -- the response ----------------------------------------------------------------------

    async def _respond(self, request: HttpRequest, response: HttpResponse) -> None:
        body = response.body
        if not isinstance(body, bytes):
            if request.method != "HEAD":
                await self._stream(response, body)
                return
            await body.aclose()
            body = b""
        head = self._head(response, len(body))
        await self._send_all(head if request.method == "HEAD" else head + body)

    async def _stream(self, response: HttpResponse, body: Parts) -> None:
        """Send a body of unknown length.  Cancel an endless one when the client closes the connection."""
        is_complete = False
        try:
            async with trio.open_nursery() as nursery, aclosing(body) as parts:
                if not response.is_finite:
                    nursery.start_soon(self._cancel_when_closed, nursery.cancel_scope)
                try:
                    await self._send_parts(response, parts)
                    is_complete = True
                except OSError, trio.ClosedResourceError:
                    # The client disconnected.  In an exception group, the error would keep the connection in
                    # memory until the next garbage collection.
                    self.close()
                nursery.cancel_scope.cancel()
        except* Exception as error:
            # The status has been sent.  Closing in the middle of the body is how HTTP/1.1 reports an error.
            self._log.error("http handler failed", error=error)
            self.close()
        self._keeps_alive = self._keeps_alive and is_complete

    async def _send_parts(self, response: HttpResponse, parts: Parts) -> None:
        head = self._head(response, None)
        is_chunked = self._reads_chunks and not has_length(response.headers)
        if not (is_chunked and response.whole_lines):  # otherwise, the head is sent with the first line
            await self._send_all(head)
            head = b""
        if not is_chunked:
            async for part in parts:
                await self._send_all(part)
                del part  # a watch may wait for days
            return
        chunk = _Chunk()
        async for part in parts:
            if response.whole_lines:
                await self._send_lines(head, part, chunk)
            elif part:  # an empty chunk would end the body
                await self._send_all(b"%x\r\n%b\r\n" % (len(part), part))
            head = b""
            del part
        if chunk.size:
            await self._send_chunk(chunk)
        await self._send_all(head + LAST_CHUNK)

    async def _send_lines(self, head: bytes, part: bytes, unfinished: _Chunk) -> None:
        """Send ``head``, and a chunk for each line that ends in ``part``.  ``unfinished`` keeps the rest."""
        *lines, rest = part.split(b"\n")
        if lines and unfinished.size:
            self._extend(unfinished, lines.pop(0) + b"\n")
            await self._send_chunk(unfinished)
        chunks = b"".join([head] + [b"%x\r\n%b\n\r\n" % (len(line) + 1, line) for line in lines])
        del lines  # the client may have stopped reading
        await self._send_all(chunks)
        if not rest:
            return
        self._extend(unfinished, rest)
        # When memory is low, splitting a line is better than an eviction, because most clients can cope.
        if self._is_memory_low():
            if not unfinished.has_warned:
                self._log.warn("memory is low; sending a message in several chunks, which etcd3gw can't read")
            unfinished.has_warned = True
            await self._send_chunk(unfinished)

    def _extend(self, chunk: _Chunk, part: bytes) -> None:
        chunk.parts.append(part)
        chunk.size += len(part)
        self._hold(self._held_bytes + len(part))

    def _is_memory_low(self) -> bool:
        return self._budget is not None and self._budget.exceeds(self._budget.limit * 3 // 4)

    async def _send_chunk(self, chunk: _Chunk) -> None:
        """Send and empty ``chunk``, yielding to the event loop after each part if it is large."""
        await self._send_all(b"%x\r\n" % chunk.size)
        while chunk.parts:
            await self._send_all(chunk.parts[0])
            self._hold(self._held_bytes - len(chunk.parts.popleft()))
            if chunk.size > _LARGE_CHUNK_BYTES:
                await trio.lowlevel.checkpoint()
        await self._send_all(b"\r\n")
        chunk.size = 0

    async def _cancel_when_closed(self, scope: trio.CancelScope) -> None:
        await self._wait_closed()
        scope.cancel()

    async def _wait_in_poller(self) -> bool:
        """Wait until the channel is readable or closed.  Return False immediately if no poller can watch it.

        The poller wakes a few connections at a time, because a proxy may close thousands of watches
        simultaneously.
        """
        if self._stream_poller is None or self._has_ended:  # the end of a TLS stream is reported only once
            return False
        self._monitoring_poller = self._stream_poller()
        return await self._monitoring_poller.monitor(self._channel, lambda: False)

    async def _wait_for_frames(self) -> None:
        await self._wait_in_poller()
        await self._channel.wait_readable()  # raises if the channel was closed meanwhile

    async def _converse(self, request: HttpRequest, response: WebSocketResponse) -> None:
        """Upgrade the connection to WebSocket, and run the handler until it returns."""
        early = self._received.take(len(self._received))
        try:
            stream = FrameStream(
                request,
                early,
                self._channel,
                send_all=self._send_all,
                limits=self._limits,
                report=self._hold,
                wait_readable=self._wait_for_frames,
                close=self.close,
            )
        except HandshakeError as error:
            await self._refuse(400, str(error))
            return
        async with trio.open_nursery() as nursery:
            websocket = await stream.accept(nursery, response.subprotocol)
            try:
                await response.converse(websocket)
            except* OSError, trio.ClosedResourceError:
                self.close()
            except* Exception as error:
                self._log.error("http handler failed", path=request.target, error=error)
            await websocket.close()
            nursery.cancel_scope.cancel()
        websocket.dispose()
        # Read for a moment, because closing a socket with unread bytes can destroy what was sent last.
        deadline = self._clock.monotonic() + self._limits.goodbye_timeout
        entry = self._deadlines.add(deadline, self.close)
        try:
            await stream.skip_to_close()
        finally:
            self._deadlines.cancel(entry)

    async def _refuse(self, status: int, reason: str) -> None:
        """Reject a request without calling the handler, and mark the connection for closing."""
        body = reason[:_LONGEST_REASON].encode()  # h11 quotes a malformed line, however long it is
        self._keeps_alive = False
        await self._send_all(self._head(HttpResponse(status, [_PLAIN_TEXT]), len(body)) + body)
        if status in _TOO_LARGE:
            await self._skip_rest()

    async def _skip_rest(self) -> None:
        """Read and discard the rest of the client's request, for a limited time.

        Many clients don't read the response until they have sent everything.
        """
        entry = self._deadlines.add(self._clock.monotonic() + self._limits.goodbye_timeout, self.close)
        try:
            while await self._receive_more():
                self._received.take(len(self._received))
        finally:
            self._deadlines.cancel(entry)

    def _head(self, response: HttpResponse, length: int | None) -> bytes:
        """Return the status line and headers.  ``length`` is the body size, or None if it is unknown."""
        if self._draining:
            self._keeps_alive = False
        return response_head(
            response, length, self._clock.time(), is_last=not self._keeps_alive, may_chunk=self._reads_chunks
        )

    async def _send_all(self, data: bytes) -> None:
        stall: Deadline | None = None
        try:
            while data:
                sent = self._channel.try_send(data)
                data = data[sent:]
                if data:
                    if stall is not None:
                        self._deadlines.cancel(stall)
                    deadline = self._clock.monotonic() + self._limits.stall_timeout
                    if deadline < math.inf:
                        stall = self._deadlines.add(deadline, self.close)
                    self._stalled_bytes = len(data)
                    self._hold(self._held_bytes)
                    await self._channel.wait_writable()
        finally:
            self._stalled_bytes = 0
            if stall is not None:
                self._deadlines.cancel(stall)

"""The JSON gateway: etcd's API for clients without gRPC, for example curl and web pages.

``POST /v3/kv/put`` with a JSON body calls ``KV/Put``, and so on; :mod:`rusd.api.gateway.paths` has the table.
 A stream is answered with one line for each message::

    {"result":{"header":{...},"created":true}}
    {"result":{"header":{...},"events":[...]}}

Web pages can use a WebSocket instead.  Each of its messages is one request, or one such line.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import unquote

import attrs
import trio

from etcdpb import rpc_pb2
from rusd.api.gateway.internal_calls import CLIENT_NAME
from rusd.api.gateway.paths import METHODS, Method
from rusd.api.gateway.protojson import JsonError, JsonReader, encode, encode_elements, has_more_values
from rusd.api.gateway.routes import MOST_VALUES
from rusd.base.tasks.together import wait_any
from rusd.environment import LimitedThreads
from rusd.rpc.grpc import Code, StatusError
from rusd.rpc.grpc.metadata import decode_binary, decode_timeout
from rusd.rpc.http2.hpack import FIELD_OVERHEAD
from rusd.rpc.net import HttpRequest, HttpResponse
from rusd.rpc.net.http import WebSocket, WebSocketResponse
from rusd.store.mvcc.nesting import parse

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from rusd.api.gateway.internal_calls import InternalCalls
    from rusd.base.tasks.long_work import LongWork
    from rusd.environment import Threads
    from rusd.rpc.net import ClientStream
    from rusd.rpc.net.http import Header

Texts = AsyncGenerator[tuple[str, bool], None]
"""JSON messages in parts, each with whether its message ends there."""

LARGE_BYTES = 16 * 1024
"""Converting a message of this size takes about a millisecond.  Larger ones are converted in slices."""

SMALL_REQUEST_BYTES = 1024
"""Reading a request of this size takes a few milliseconds at most.  Larger ones are read in a thread."""

_SENT_AT_ONCE = 100
_SLICE_PIECES = 4096
_SLICE_CHARACTERS = 256 * 1024

_JSON: Header = (b"Content-Type", b"application/json")
_GRPC: Header = (b"Grpc-Metadata-Content-Type", b"application/grpc")

_HTTP_STATUS = {
    Code.CANCELLED: 499,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.UNAUTHENTICATED: 401,
}
"""The HTTP status for a gRPC status.  It is 500 for all others."""


@attrs.frozen
class _Call:
    """A method, with what the HTTP headers say about the call.  ``timeout`` is in seconds."""

    method: Method
    metadata: Sequence[tuple[str, bytes]]
    timeout: float | None


class JsonGateway:
    """The HTTP handler of the paths under ``/v3/``.  A request may have ``most_values`` JSON values."""

    def __init__(
        self, calls: InternalCalls, work: LongWork, threads: Threads, most_values: int = MOST_VALUES
    ) -> None:
        self._most_values = most_values
        self._calls = calls
        self._work = work
        self._threads = LimitedThreads(
            threads, 1
        )  # more would only wait for each other, and for Python's lock

    async def __call__(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        """Answer one request."""
        method = METHODS.get(unquote(request.path))
        if request.wants_websocket:
            offered = (request.header(b"sec-websocket-protocol") or b"").startswith(b"Bearer")
            return WebSocketResponse(partial(self._converse, request, method), "Bearer" if offered else None)
        if method is None:
            return _error_response(_unknown_path())
        if request.method != "POST":
            return _error_response(StatusError(Code.UNIMPLEMENTED, "Method Not Allowed"))
        responses: list[HttpResponse] = []

        async def answer() -> None:
            responses.append(await self._answer(method, request))

        # A call may wait for long, for example for a lock.  It ends when its client has gone.
        try:
            await wait_any(answer, request.wait_closed)
        except BaseException:  # a cancellation, which comes in an exception group
            if responses and isinstance(body := responses[0].body, _Body):  # the caller will never get it
                await body.aclose()
            raise
        return responses[0] if responses else _error_response(StatusError(Code.CANCELLED, "context canceled"))

    async def _answer(self, method: Method, request: HttpRequest) -> HttpResponse:
        """Make the call, and return its answer, or the beginning of its stream."""
        try:
            call = _make_call(method, request.headers, request.peer)
            if method.is_stream:
                return await self._begin_stream(call, request.body)
            payload = await self._unary(call, request.body)
        except StatusError as error:
            return _error_response(error)
        texts = self._text(method, payload)
        first = await anext(texts)
        body = _Body(first, texts)
        if not first[1]:
            return HttpResponse(200, [_JSON, _GRPC], body, held_bytes=len(payload))
        await body.aclose()
        return HttpResponse(200, [_JSON, _GRPC], first[0].encode())

    async def _unary(self, call: _Call, body: bytes) -> bytes:
        """Call a method that has one answer, and return that."""
        method = call.method
        requests = await self._read(body, method)
        data = requests[0].SerializeToString() if requests else b""
        del requests  # the call may wait for long, and the limit on memory doesn't count this copy
        async with self._calls.client() as client:
            return await client.unary(method.path, data, call.metadata, call.timeout)

    async def _read(self, body: bytes, method: Method, *, ignores_rest: bool = False) -> Sequence[Message]:
        """Return the requests in ``body``.  Raises :class:`StatusError` if it is malformed."""
        if len(body) <= SMALL_REQUEST_BYTES:
            return _read(body, method, ignores_rest, self._most_values)
        return await self._threads.run(_read, body, method, ignores_rest, self._most_values)

    @asynccontextmanager
    async def _open(self, call: _Call) -> AsyncIterator[ClientStream]:
        """Begin a call with a stream of answers."""
        async with (
            self._calls.client() as client,
            client.stream(call.method.path, call.metadata, call.timeout) as stream,
        ):
            yield stream

    async def _begin_stream(self, call: _Call, body: bytes) -> HttpResponse:
        """Send all requests in ``body``, and wait for the first answer.

        If an error comes instead, it decides about the HTTP status.
        """
        try:
            requests = await self._read(body, call.method, ignores_rest=True)
        except StatusError as error:
            if call.method.takes_stream:
                return _error_response(error, in_stream=True)
            raise
        async with AsyncExitStack() as resources:
            stream = await resources.enter_async_context(self._open(call))
            if not requests and not call.method.takes_stream:
                requests = [call.method.request()]
            # All of them are queued, because the server may stop reading until its answers are taken.  The
            # size of the body is limited, and so is the queue.
            for number, request in enumerate(requests, 1):
                stream.send_nowait(request.SerializeToString())
                if number % _SENT_AT_ONCE == 0:
                    await trio.lowlevel.checkpoint()
            stream.end()
            lines = self._lines(call.method, stream)
            resources.push_async_callback(lines.aclose)
            try:
                first = await anext(lines)
            except StopAsyncIteration:
                return HttpResponse(200)
            except StatusError as error:
                return _error_response(error, in_stream=True)
            parts = _Body(first, lines, "\n", resources.pop_all())
            return HttpResponse(200, [_JSON, _GRPC], parts, whole_lines=True)
        raise AssertionError("the resources don't suppress exceptions")

    async def _lines(self, method: Method, stream: ClientStream) -> Texts:
        """Yield a line for each answer in ``stream``.  Raises :class:`StatusError`."""
        while (payload := await stream.receive()) is not None:
            before = '{"result":'
            in_pieces = not payload and method.response is rpc_pb2.WatchResponse
            async with aclosing(self._backlog(stream) if in_pieces else self._text(method, payload)) as texts:
                async for text, last in texts:
                    yield f"{before}{text}{'}' if last else ''}", last
                    before = ""

    async def _text(self, method: Method, payload: bytes) -> Texts:
        """Convert an answer of ``method`` to JSON."""
        pieces = encode(parse(method.response, payload))
        if len(payload) <= LARGE_BYTES:
            yield "".join(pieces), True
            return
        while text := await self._slice(pieces):
            yield text, False
        yield "", True

    async def _backlog(self, stream: ClientStream) -> Texts:
        """Convert a watch response that comes :func:`~rusd.rpc.grpc.framing.piecewise` to JSON.

        Raises :class:`ConnectionAbortedError` if the stream ends within it, because no text can follow half
        a line.
        """
        try:
            head = rpc_pb2.WatchResponse.FromString(await stream.receive() or b"")
            yield "".join(encode(head)).removesuffix("}"), False
            before = ',"events":['
            while piece := await stream.receive():
                pieces = encode_elements(rpc_pb2.WatchResponse.FromString(piece).events, before)
                while text := await self._slice(pieces):
                    yield text, False
                before = ","
        except StatusError as error:
            raise ConnectionAbortedError(error.message) from None
        yield "]}", True

    async def _slice(self, pieces: Iterator[str]) -> str:
        async with self._work.turn():
            return _next_slice(pieces)

    # -- WebSocket ------------------------------------------------------------------------------

    async def _converse(self, request: HttpRequest, method: Method | None, websocket: WebSocket) -> None:
        """Serve the WebSocket that ``request`` has opened, until the call or the client ends it."""
        to_call, messages = trio.open_memory_channel[bytes](0)
        is_stream = method is not None and method.is_stream
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_receive_all, websocket, to_call, nursery.cancel_scope)
            try:
                if method is None:
                    raise _unknown_path()
                call = _make_call(method, _websocket_headers(request), request.peer)
                if is_stream:
                    await self._converse_in_stream(call, messages, websocket)
                else:
                    message = await messages.receive()
                    messages.close()
                    payload = await self._unary(call, message)
                    websocket.hold(len(payload))
                    await _send_all(websocket, self._text(method, payload))
            except StatusError as error:
                await websocket.send(_error_text(error, in_stream=is_stream))
            nursery.cancel_scope.cancel()

    async def _converse_in_stream(
        self, call: _Call, messages: trio.MemoryReceiveChannel[bytes], websocket: WebSocket
    ) -> None:
        """Pass requests and answers on in both directions."""
        failure: StatusError | None = None

        async def forward() -> None:
            nonlocal failure
            try:
                async for message in messages:
                    for request in await self._read(message, call.method):
                        await stream.send(request.SerializeToString())
                    if not call.method.takes_stream:
                        stream.end()
                        messages.close()
                        return
            except StatusError as error:  # malformed JSON
                failure = error.again()  # the original would refer to this frame, which would be a cycle
                stream.cancel()

        async with self._open(call) as stream, trio.open_nursery() as nursery:
            nursery.start_soon(forward)
            try:
                await _send_all(websocket, self._lines(call.method, stream))
            except StatusError as error:
                failure = failure or error.again()
            nursery.cancel_scope.cancel()
        if failure is not None:
            await websocket.send(_error_text(failure, in_stream=True))


class _Body:
    """The body of a response: ``first`` and the other parts of ``texts``, with ``end`` after each message.

    It owns ``resources``, which :meth:`aclose` closes.
    """

    def __init__(
        self, first: tuple[str, bool], texts: Texts, end: str = "", resources: AsyncExitStack | None = None
    ) -> None:
        self._first: tuple[str, bool] | None = first
        self._texts = texts
        self._end = end
        self._resources = resources

    def __aiter__(self) -> _Body:
        return self

    async def __anext__(self) -> bytes:
        if self._first is not None:
            (text, last), self._first = self._first, None
        else:
            try:
                text, last = await anext(self._texts)
            except StatusError as error:  # with it, the generator has ended
                text, last = _error_text(error, in_stream=True), True
        return f"{text}{self._end if last else ''}".encode()

    async def aclose(self) -> None:
        try:
            await self._texts.aclose()
        finally:
            if self._resources is not None:
                await self._resources.aclose()


def _next_slice(pieces: Iterator[str]) -> str:
    """Join as many ``pieces`` as one turn of the event loop may take."""
    slice_: list[str] = []
    size = 0
    for piece in pieces:
        slice_.append(piece)
        size += len(piece)
        if size >= _SLICE_CHARACTERS or len(slice_) >= _SLICE_PIECES:
            break
    return "".join(slice_)


async def _receive_all(
    websocket: WebSocket, to_call: trio.MemorySendChannel[bytes], scope: trio.CancelScope
) -> None:
    """Pass on what the client sends, and cancel ``scope`` once it has closed the connection.

    If the call takes no more messages, drop them.
    """
    while (message := await websocket.receive()) is not None:
        with suppress(trio.BrokenResourceError):
            await to_call.send(message)
    scope.cancel()


async def _send_all(websocket: WebSocket, texts: Texts) -> None:
    async with aclosing(texts):
        async for text, last in texts:
            await websocket.send(text, last=last)


# -- requests -------------------------------------------------------------------------------------


def _read(body: bytes, method: Method, ignores_rest: bool, most_values: int) -> Sequence[Message]:
    """Return the requests in ``body``: all of them, or the first one if ``method`` takes only one.

    Raises :class:`StatusError` if it is malformed.  With ``ignores_rest``, malformed text after a request
    only ends the stream of requests, as in etcd.
    """
    if has_more_values(body, most_values):
        text = (
            f"the request has more than {most_values} JSON values; send smaller ones, or raise --max-txn-ops"
        )
        raise StatusError(Code.RESOURCE_EXHAUSTED, text)
    messages: list[Message] = []
    try:
        reader = JsonReader(body)
        while (message := reader.read(method.request)) is not None:
            messages.append(message)
            if not method.takes_stream:
                break
    except JsonError as error:
        if not (messages and ignores_rest):
            raise StatusError(Code.INVALID_ARGUMENT, str(error)) from None
    return messages


_METADATA_PREFIX = b"grpc-metadata-"
_METADATA_NAME = re.compile(rb"[0-9a-z_.-]+")
_PRINTABLE = re.compile(rb"[ -~]*")
_TOKEN_COOKIE = re.compile(rb'; *+token="?([^;"]*)')
_METADATA_BYTES = 40 * 1024
_READ_BY_SERVER = frozenset(("authorization", "token", "hasleader", "client-api-version"))
_NO_METADATA = frozenset(
    (
        b"connection",
        b"content-length",
        b"content-type",
        b"host",
        b"keep-alive",
        b"proxy-connection",
        b"transfer-encoding",
        b"upgrade",
    )
)


def _make_call(method: Method, headers: Sequence[Header], peer: str) -> _Call:
    """Return the call that the ``headers`` of the client ``peer`` describe.

    ``Authorization`` has the client's token, ``Grpc-Timeout`` the time after which it gives up, and
    ``Grpc-Metadata-NAME`` any other metadata.  Raises :class:`StatusError` if one of them is malformed.
    """
    metadata: list[tuple[str, bytes]] = []
    timeout: float | None = None
    for name, value in headers:
        if name == b"authorization":
            metadata.append(("authorization", value))
        elif name == b"grpc-timeout" and value:
            try:
                timeout = decode_timeout(value) or None
            except StatusError:
                text = f"invalid grpc-timeout: {value.decode(errors='replace')}"
                raise StatusError(Code.INVALID_ARGUMENT, text) from None
        elif name.startswith(_METADATA_PREFIX):
            key = name.removeprefix(_METADATA_PREFIX)
            if _METADATA_NAME.fullmatch(key) and key not in _NO_METADATA and _PRINTABLE.fullmatch(value):
                metadata.append((key.decode(), _binary(name, value) if key.endswith(b"-bin") else value))
    if "@" in peer[1:]:  # a client that a test has named; a lone @ is a unix socket
        return _Call(
            method, [(CLIENT_NAME, peer.rpartition("@")[0].encode()), *_shortened(metadata)], timeout
        )
    return _Call(method, _shortened(metadata), timeout)


def _binary(name: bytes, value: bytes) -> bytes:
    try:
        return decode_binary(name, value)
    except StatusError as error:
        reason = error.message.rpartition(": ")[2]
        text = f"invalid binary header {name.decode().title()}: {reason}"
        raise StatusError(Code.INVALID_ARGUMENT, text) from None


def _shortened(metadata: Sequence[tuple[str, bytes]]) -> Sequence[tuple[str, bytes]]:
    """Return as much of ``metadata`` as a gRPC call may have, because HTTP allows far larger headers.

    The server reads only a few short values.  No valid token is so long that it is cut.
    """
    if sum(len(name) + len(value) + FIELD_OVERHEAD for name, value in metadata) <= _METADATA_BYTES:
        return metadata
    known = [(name, value[: _METADATA_BYTES // 4]) for name, value in metadata if name in _READ_BY_SERVER]
    return list(dict(reversed(known)).items())


def _websocket_headers(request: HttpRequest) -> Sequence[Header]:
    """Return the headers of a request for a WebSocket, with the token as a web page can send it.

    A page can't set ``Authorization``.  It offers the subprotocols ``Bearer`` and the token, or has the
    token in a cookie.
    """
    token: bytes | None = None
    _, bearer, offered = (request.header(b"sec-websocket-protocol") or b"").partition(b"Bearer,")
    if bearer:
        token = offered.strip()
    if cookie := _TOKEN_COOKIE.search(b";" + (request.header(b"cookie") or b"")):
        token = cookie[1].strip()
    if token is None:
        return request.headers
    return [(b"authorization", b"Bearer " + token)]


# -- errors ---------------------------------------------------------------------------------------


def _unknown_path() -> StatusError:
    return StatusError(Code.NOT_FOUND, "Not Found")


def _error_text(error: StatusError, *, in_stream: bool = False) -> str:
    """Return an error as JSON.  In a stream, it is one of the lines."""
    status: dict[str, object] = {"code": int(error.code)}
    if error.message:
        status["message"] = error.message
    return json.dumps({"error": status} if in_stream else status, separators=(",", ":"), ensure_ascii=False)


def _error_response(error: StatusError, *, in_stream: bool = False) -> HttpResponse:
    headers = [_JSON]
    if error.code is Code.UNAUTHENTICATED:
        headers.append((b"WWW-Authenticate", error.message.encode("ascii", "replace")))
    text = _error_text(error, in_stream=in_stream) + ("\n" if in_stream else "")
    return HttpResponse(_HTTP_STATUS.get(error.code, 500), headers, text.encode(errors="replace"))

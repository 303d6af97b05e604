"""The JSON gateway: etcd's API for clients without gRPC, for example curl and web pages.

``POST /v3/kv/put`` with a JSON body calls ``KV/Put``, and so on; :mod:`rusd.api.gateway.paths` has the table.
A streaming response has one line per message::

    {"result":{"header":{...},"created":true}}
    {"result":{"header":{...},"events":[...]}}

Web pages can use a WebSocket instead.  Each of its messages is one request, or one such line.
"""

import json
import re
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, closing, suppress
from functools import partial
from typing import NamedTuple
from urllib.parse import unquote

import trio

from rusd.api.gateway.json_lines import LARGE_BYTES, LineConverter, Lines
from rusd.api.gateway.json_requests import OpenBody, RequestReader, StreamedRequests
from rusd.api.gateway.paths import METHODS, Method
from rusd.api.gateway.protojson import encode
from rusd.api.gateway.routes import MAX_VALUES
from rusd.rpc.grpc import Code, StatusError
from rusd.rpc.grpc.metadata import decode_binary, decode_timeout, to_headers
from rusd.rpc.http2.hpack import FIELD_OVERHEAD
from rusd.rpc.net import HttpRequest, HttpResponse
from rusd.rpc.net.http import WebSocket, WebSocketResponse
from rusd.store.mvcc.nesting import parse
lazy from rusd.api.gateway.internal_calls import InternalCalls
lazy from rusd.base.tasks.long_work import LongWork
lazy from rusd.environment import Threads
lazy from rusd.rpc.net.http import Header
lazy from rusd.rpc.net.local_call import LocalCall

Texts = AsyncGenerator[tuple[str, bool]]
"""Chunks of JSON text, each paired with a flag that is true if the chunk ends a message."""

_WAITING_CALL_BYTES = 8 * 1024
"""The additional memory that a waiting Lock, Campaign or Observe call needs if it is made in JSON."""

_LONG_METHODS = ("/Watch", "/Lock", "/Campaign", "/Observe", "/Snapshot")
"""The calls that can stay open indefinitely over HTTP/1.1.  A lease's renewal ends with its body."""

_SLICE_PIECES = 1024
_SLICE_CHARACTERS = 256 * 1024

_JSON: Header = (b"Content-Type", b"application/json")
_HEADERS = (_JSON, (b"Grpc-Metadata-Content-Type", b"application/grpc"))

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
"""Maps gRPC status codes to HTTP status codes.  Unlisted codes map to 500."""


class _CallOptions(NamedTuple):
    """A call's gRPC headers and its timeout in seconds."""

    headers: Sequence[Header]
    timeout: float | None


class JsonGateway:
    """The HTTP handler for ``/v3/``.  ``max_values`` limits the number of JSON values per request."""

    def __init__(
        self, calls: InternalCalls, work: LongWork, threads: Threads, max_values: int = MAX_VALUES
    ) -> None:
        self._calls = calls.calls
        self._max_body_bytes = calls.server.limits.max_body_bytes
        self._work = work
        self._converter = LineConverter()
        self._reader = RequestReader(threads, max_values)

    async def __call__(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        """Handle one HTTP request."""
        method = METHODS.get(unquote(request.path))
        if request.wants_websocket:
            offered = (request.header(b"sec-websocket-protocol") or b"").startswith(b"Bearer")
            return WebSocketResponse(
                partial(self._serve_websocket, request, method), "Bearer" if offered else None
            )
        if method is None:
            return _error_response(_unknown_path())
        if request.method != "POST":
            return _error_response(StatusError(Code.UNIMPLEMENTED, "Method Not Allowed"))
        try:
            options = _call_options(request.headers)
            if method.path.endswith(_LONG_METHODS):
                _admit(request)
            if method.is_stream:
                return await self._begin_stream(method, options, request)
            payload = await self._unary(method, options, request)
        except StatusError as error:
            return _error_response(error)
        if len(payload) <= LARGE_BYTES:
            return HttpResponse(200, _HEADERS, _small_text(method, payload).encode())
        body = _large_body(self._text(method, payload))
        return HttpResponse(200, _HEADERS, body, held_bytes=len(payload), is_finite=True)

    def _begin(self, method: Method, options: _CallOptions, request: HttpRequest) -> LocalCall:
        """Create the call for ``request``.  Raises :class:`StatusError`."""
        call = self._calls.begin(method.path, options.headers, request.peer, options.timeout)
        if call.method.open_ended and not method.takes_stream:
            call.is_client_gone, call.charge_connection = request.is_abandoned, request.hold
            call.hold(_WAITING_CALL_BYTES + len(request.body))
        return call

    async def _unary(self, method: Method, options: _CallOptions, request: HttpRequest) -> bytes:
        """Call a unary method and return its response.  The call is aborted if the client disconnects."""
        requests, error = await self._reader.read(request.body, method)
        if error is not None:
            raise error.again()
        call = self._begin(method, options, request)
        try:
            call.start_unary(requests.pop() if requests else b"")
            payload = await call.next_response(request.wait_closed)
        finally:
            call.close()
        assert isinstance(payload, bytes)
        return payload

    async def _begin_stream(
        self, method: Method, options: _CallOptions, request: HttpRequest
    ) -> HttpResponse:
        """Start the call and wait for its first response.  An error before that sets the HTTP status."""
        requests, error = await self._reader.read(request.body, method)
        if error is not None and not requests:  # as in etcd, malformed text after a request is ignored
            return _error_response(error, in_stream=method.takes_stream)
        if not requests and not method.takes_stream:
            requests = [b""]
        try:
            call = self._begin(method, options, request)
        except StatusError as refusal:
            return _error_response(refusal, in_stream=True)
        next_text = None
        if request.receive_body is not None:
            next_text = OpenBody(request.receive_body, call.hold, self._max_body_bytes).next_text
        call.start_stream(StreamedRequests(self._reader, method, requests, next_text).receive)
        has_response = False
        try:
            # After the first response, the connection detects a disconnect by itself.
            has_response = await call.wait_for_response(request.wait_closed)
        except StatusError as failure:
            return _error_response(failure, in_stream=True)
        finally:
            if not has_response:
                call.close()
        if not has_response:
            return HttpResponse(200)
        body = _StreamBody(call, Lines(self._converter, method, call))
        return HttpResponse(200, _HEADERS, body, whole_lines=True)

    async def _text(self, method: Method, payload: bytes) -> Texts:
        """Convert the response of a unary ``method`` to JSON, in slices if it is large."""
        if len(payload) <= LARGE_BYTES:
            yield _small_text(method, payload), True
            return
        pieces = encode(parse(method.response, payload))
        del payload  # the clients' limit counts only one copy
        while True:
            async with self._work.turn():
                text = _next_slice(pieces)
            yield text, not text
            if not text:
                return

    # -- WebSocket ------------------------------------------------------------------------------

    async def _serve_websocket(
        self, request: HttpRequest, method: Method | None, websocket: WebSocket
    ) -> None:
        """Serve the WebSocket opened by ``request``, until the call or the client ends it."""
        to_call, messages = trio.open_memory_channel[bytes](0)
        is_stream, is_cut = method is not None and method.is_stream, False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_receive_all, websocket, to_call, nursery.cancel_scope)
            try:
                _admit(request)
                if method is None:
                    raise _unknown_path()
                options = _call_options(_websocket_headers(request))
                if is_stream:
                    await self._serve_websocket_stream(method, options, request.peer, messages, websocket)
                else:
                    message = await messages.receive()
                    messages.close()
                    # This request has no wait_closed, which would read the WebSocket's bytes.
                    posted = HttpRequest(
                        "POST", request.target, (), message, request.peer, is_abandoned=request.is_abandoned
                    )
                    payload = await self._unary(method, options, posted)
                    websocket.hold(len(payload))
                    await _send_all(websocket, self._text(method, payload))
            except StatusError as error:
                with suppress(ConnectionError):
                    await websocket.send(_error_text(error, in_stream=is_stream))
            except ConnectionError:  # in the nursery's exception group, it would be part of a reference cycle
                is_cut = True
            nursery.cancel_scope.cancel()
        if is_cut:
            raise ConnectionAbortedError  # closes the connection without a Close frame

    async def _serve_websocket_stream(
        self,
        method: Method,
        options: _CallOptions,
        peer: str,
        messages: trio.MemoryReceiveChannel[bytes],
        websocket: WebSocket,
    ) -> None:
        """Relay requests and responses between a WebSocket and a streaming call."""
        if method.takes_stream:
            requests = StreamedRequests(self._reader, method, (), messages.receive, is_strict=True)
        else:
            found, error = await self._reader.read(await messages.receive(), method)
            messages.close()
            if error is not None:
                raise error.again()
            requests = StreamedRequests(self._reader, method, found or [b""])
        with closing(self._calls.begin(method.path, options.headers, peer, options.timeout)) as call:
            call.start_stream(requests.receive)
            lines = Lines(self._converter, method, call)
            while text := await lines.next_text():
                await websocket.send_lines(text)
                del text  # a watch may wait for days


class _StreamBody:
    """The response body of a streaming call.  If the call fails, the error is the last line."""

    def __init__(self, call: LocalCall, lines: Lines) -> None:
        self._call = call
        self._lines = lines
        self._has_failed = False

    def __aiter__(self) -> _StreamBody:
        return self

    async def __anext__(self) -> bytes:
        try:
            text = "" if self._has_failed else await self._lines.next_text()
        except StatusError as error:
            text, self._has_failed = _error_text(error, in_stream=True) + "\n", True
        if not text:
            raise StopAsyncIteration
        return text.encode()

    async def aclose(self) -> None:
        self._call.close()


async def _large_body(texts: Texts) -> AsyncGenerator[bytes]:
    async with aclosing(texts):
        async for text, _ in texts:
            yield text.encode()


def _small_text(method: Method, payload: bytes) -> str:
    return "".join(encode(parse(method.response, payload)))


def _next_slice(pieces: Iterator[str]) -> str:
    """Join as many ``pieces`` as fit in one time slice."""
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
    """Forward the client's messages to the call, and cancel ``scope`` when the client disconnects.

    Messages are dropped once the call stops accepting them.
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


def _call_options(headers: Sequence[Header]) -> _CallOptions:
    """Extract a call's gRPC metadata and timeout from the HTTP ``headers``.

    ``Authorization`` carries the client's token, ``Grpc-Timeout`` its timeout, and ``Grpc-Metadata-NAME`` any
    other metadata.  Raises :class:`StatusError` if one of them is malformed.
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
    return _CallOptions(to_headers(_shortened(metadata)) if metadata else (), timeout)


def _binary(name: bytes, value: bytes) -> bytes:
    try:
        return decode_binary(name, value)
    except StatusError as error:
        reason = error.message.rpartition(": ")[2]
        text = f"invalid binary header {name.decode().title()}: {reason}"
        raise StatusError(Code.INVALID_ARGUMENT, text) from None


def _shortened(metadata: Sequence[tuple[str, bytes]]) -> Sequence[tuple[str, bytes]]:
    """Trim ``metadata`` to gRPC's size limit, because HTTP allows much larger headers.

    The server reads only a few short values, and no valid token is long enough to be truncated.
    """
    if sum(len(name) + len(value) + FIELD_OVERHEAD for name, value in metadata) <= _METADATA_BYTES:
        return metadata
    known = [(name, value[: _METADATA_BYTES // 4]) for name, value in metadata if name in _READ_BY_SERVER]
    return list(dict(reversed(known)).items())


def _websocket_headers(request: HttpRequest) -> Sequence[Header]:
    """Return the headers for a WebSocket call, turning a web page's token into ``Authorization``.

    A page can't set that header itself.  Instead, it offers ``Bearer`` and the token as subprotocols, or
    sends the token in a cookie.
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


def _admit(request: HttpRequest) -> None:
    """Count ``request`` towards the limit on open calls.  Raises :class:`StatusError` above that limit."""
    if request.admit is not None and not request.admit(request):
        advice = "close the streams that are not needed, or put several watches on one stream"
        raise StatusError(Code.RESOURCE_EXHAUSTED, f"the server has too many open calls: {advice}")


def _unknown_path() -> StatusError:
    return StatusError(Code.NOT_FOUND, "Not Found")


def _error_text(error: StatusError, *, in_stream: bool = False) -> str:
    """Format ``error`` as JSON.  If ``in_stream`` is true, format it as a line of a streaming response."""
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

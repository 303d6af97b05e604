"""Maps gRPC method paths to their request types and handlers.

A registry is populated once, when the server is built, and is read-only afterwards.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from enum import Enum
from typing import Any, Final

from google.protobuf.message import Message

from rusd.base.histogram import Histogram
from rusd.rpc.grpc.call import Call, Feed, LongAnswer, PendingAnswer, Requests, Responses, Shortcut
from rusd.rpc.grpc.metadata import Header
from rusd.rpc.grpc.quote import quote
from rusd.rpc.grpc.status import Code, StatusError


class HandlerKind(Enum):
    """How a handler runs."""

    INLINE = "inline"  # unary; a plain function, called in the connection's read callback
    TASK = "task"  # unary; an async function, run in its own task
    STREAM = "stream"  # streaming; an async function, run in its own task
    FEED = "feed"  # client-streaming; a plain function, called for each message in the read callback


RequestType = type[Message] | Callable[[bytes], Any]
"""How to decode a request: a protobuf message class, or a function that raises the same errors as one."""

InlineHandler = Callable[[Call, Any], bytes | PendingAnswer | LongAnswer]
TaskHandler = Callable[[Call, Any], Awaitable[bytes]]
StreamHandler = Callable[[Call, Requests, Responses], Awaitable[None]]
FeedHandler = Callable[[Call, Callable[[StatusError], None]], Feed]

_VERSION: Final = re.compile(rb"[\w.+-]{1,32}")
_MAX_VERSIONS: Final = 16
"""The number of client versions that are counted separately.  Further ones count as unknown."""


class CallCounts:
    """Call and message counters for one method, which are exported as metrics.

    ``ended`` holds the number of finished calls for each status code.  The byte counters count message bytes.
    ``versions`` counts the calls that state their client's API version.  If a unary method's calls are timed,
    ``seconds`` has the durations of the failed and of the successful ones.
    """

    __slots__ = (
        "ended",
        "received",
        "received_bytes",
        "seconds",
        "sent",
        "sent_bytes",
        "started",
        "versions",
    )

    def __init__(self) -> None:
        self.started = 0
        self.ended = [0] * len(Code)
        self.received = 0
        self.received_bytes = 0
        self.sent = 0
        self.sent_bytes = 0
        self.versions: dict[bytes, int] = {}
        self.seconds: tuple[Histogram, Histogram] | None = None

    def count_version(self, version: bytes) -> None:
        """Count a call with this value of the header ``client-api-version``."""
        if version in self.versions:
            self.versions[version] += 1
        elif len(self.versions) < _MAX_VERSIONS and _VERSION.fullmatch(version):
            self.versions[version] = 1


class Method:
    """A registered gRPC method.

    ``decode`` parses a request from bytes, and raises :class:`google.protobuf.message.DecodeError` on
    failure.  See :meth:`Registry.stream` for ``single_request``, ``open_ended`` and ``shortcut``.
    """

    # Not an attrs class, because attribute access on those is ten times slower in the compiled build, and
    # each call reads ten attributes.
    __slots__ = ("counts", "decode", "handler", "kind", "open_ended", "path", "shortcut", "single_request")

    def __init__(
        self,
        path: str,
        kind: HandlerKind,
        decode: Callable[[bytes], Any],
        handler: Callable[..., Any],
        counts: CallCounts,
        *,
        single_request: bool = False,
        open_ended: bool = False,
        shortcut: Shortcut | None = None,
    ) -> None:
        self.path = path
        self.kind = kind
        self.decode = decode
        self.handler = handler
        self.counts = counts
        self.single_request = single_request
        self.open_ended = open_ended
        self.shortcut = shortcut


class Registry:
    """A server's gRPC methods, by path."""

    def __init__(self) -> None:
        self.methods: dict[bytes, Method] = {}
        """The methods, keyed by the value of the ``:path`` header.  Treat this as read-only."""
        self._services: set[bytes] = set()

    def inline(self, path: str, request_type: RequestType, handler: InlineHandler) -> None:
        """Register a synchronous handler for the unary method ``path``.

        The handler returns the encoded response, a :class:`PendingAnswer` if it isn't ready yet, or a
        :class:`LongAnswer` if it is large.  It may raise :class:`StatusError`, and must not block.
        """
        self._add(Method(path, HandlerKind.INLINE, _decoder(request_type), handler, CallCounts()))

    def task(
        self,
        path: str,
        request_type: RequestType | None,
        handler: TaskHandler,
        *,
        open_ended: bool = False,
    ) -> None:
        """Register an async handler for the unary method ``path``.  It returns the encoded response.

        If ``request_type`` is None, the handler receives raw bytes.  For ``open_ended``, see :meth:`stream`.
        """
        decode = _decoder(request_type)
        self._add(Method(path, HandlerKind.TASK, decode, handler, CallCounts(), open_ended=open_ended))

    def stream(
        self,
        path: str,
        request_type: RequestType | None,
        handler: StreamHandler,
        *,
        single_request: bool = False,
        open_ended: bool = False,
        shortcut: Shortcut | None = None,
    ) -> None:
        """Register a handler for the streaming method ``path``.

        The call ends with status OK when the handler returns.

        Set ``single_request`` for server-streaming methods.  A client that doesn't send exactly one message
        then gets the same error as from grpc-go.

        Set ``open_ended`` for calls that may last forever, such as a watch or waiting for a lock.  At
        shutdown, the server doesn't wait for these calls, but ends them with UNAVAILABLE so that clients
        switch to another server.

        A ``shortcut`` must give the same responses as ``handler``.  It avoids starting a task as long as no
        request has to wait.

        If ``request_type`` is None, the handler receives raw bytes.
        """
        decode = _decoder(request_type)
        self._add(
            Method(
                path,
                HandlerKind.STREAM,
                decode,
                handler,
                CallCounts(),
                single_request=single_request,
                open_ended=open_ended,
                shortcut=shortcut,
            )
        )

    def feed(self, path: str, handler: FeedHandler) -> None:
        """Register a client-streaming method whose raw messages are handled directly in the read callback.

        ``handler(call, end)`` is called once per call.  It returns a :class:`~rusd.rpc.grpc.call.Feed`, or
        raises :class:`StatusError`.  ``end`` can be called at any time to end the call with a status.
        Response headers are sent immediately, to tell the client that the call was accepted.  The client may
        keep sending indefinitely.
        """
        self._add(Method(path, HandlerKind.FEED, bytes, handler, CallCounts(), open_ended=True))

    def wrap_handlers(
        self, wrap: Callable[[Method], Callable[..., Any]], *, keep_shortcuts: bool = False
    ) -> None:
        """Replace each method's handler with ``wrap(method)``.

        A method with a new handler loses its shortcut, because calls would bypass the wrapper.  Pass
        ``keep_shortcuts`` if the shortcuts do the wrapper's work themselves.
        """
        for method in self.methods.values():
            before = method.handler
            method.handler = wrap(method)
            if method.handler is not before and not keep_shortcuts:
                method.shortcut = None

    def count_refusal(self, path: bytes, headers: Sequence[Header], code: Code) -> None:
        """Count a call that was refused before it reached its handler, unless its method is unknown."""
        if (method := self.methods.get(path)) is not None:
            method.counts.started += 1
            method.counts.ended[code] += 1
            method.counts.count_version(dict(headers).get(b"client-api-version", b""))
            if method.kind in (HandlerKind.INLINE, HandlerKind.TASK):  # etcd reads a unary request first
                method.counts.received += 1

    def missing(self, path: bytes) -> StatusError:
        """Return grpc-go's error for a ``path`` that isn't registered."""
        service, slash, method = path.removeprefix(b"/").rpartition(b"/")
        if not slash or not path.startswith(b"/"):
            return StatusError(Code.UNIMPLEMENTED, f"malformed method name: {quote(path)}")
        shown = service.decode("utf-8", "replace")
        if service not in self._services:
            return StatusError(Code.UNIMPLEMENTED, f"unknown service {shown}")
        name = method.decode("utf-8", "replace")
        return StatusError(Code.UNIMPLEMENTED, f"unknown method {name} for service {shown}")

    def _add(self, method: Method) -> None:
        path = method.path.encode()
        service, slash, name = path.removeprefix(b"/").rpartition(b"/")
        if not (path.startswith(b"/") and service and slash and name):
            raise ValueError(
                f"a method's path must have the form /package.Service/Method, not {method.path!r}"
            )
        if path in self.methods:
            raise ValueError(f"{method.path} is already registered")
        self.methods[path] = method
        self._services.add(service)


def _decoder(request_type: RequestType | None) -> Callable[[bytes], Any]:
    if request_type is None:
        return bytes
    decode: Callable[[bytes], Any] = getattr(request_type, "FromString", request_type)
    return decode

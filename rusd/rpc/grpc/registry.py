"""Which function answers which method: paths, request types, handlers.

A registry is filled once, when the server is put together, and then only read.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Any

from google.protobuf.message import Message

from rusd.rpc.grpc.call import Call, Feed, LongAnswer, PendingAnswer, Requests, Responses, Shortcut
from rusd.rpc.grpc.quote import quote
from rusd.rpc.grpc.status import Code, StatusError


class HandlerKind(Enum):
    """How a handler runs."""

    INLINE = "inline"  # a plain function of one request, called in the connection's turn
    TASK = "task"  # an async function of one request, in a task of its own
    STREAM = "stream"  # an async function of many requests and answers, in a task of its own
    FEED = "feed"  # a plain function of each of many requests, called in the connection's turn


RequestType = type[Message] | Callable[[bytes], Any]
"""How to decode a request: a type of protobuf, or a function that raises the same errors."""

InlineHandler = Callable[[Call, Any], bytes | PendingAnswer | LongAnswer]
TaskHandler = Callable[[Call, Any], Awaitable[bytes]]
StreamHandler = Callable[[Call, Requests, Responses], Awaitable[None]]
FeedHandler = Callable[[Call, Callable[[StatusError], None]], Feed]


class CallCounts:
    """How often one method was called, and with what result.  The metrics read these numbers.

    ``ended`` has the number of calls for each status code.  The bytes are those of messages.
    """

    __slots__ = ("ended", "received", "received_bytes", "sent", "sent_bytes", "started")

    def __init__(self) -> None:
        self.started = 0
        self.ended = [0] * len(Code)
        self.received = 0
        self.received_bytes = 0
        self.sent = 0
        self.sent_bytes = 0


class Method:
    """One registered method.

    ``decode`` makes a request of its bytes, and raises :class:`google.protobuf.message.DecodeError` if it
    can't.  ``single_request``, ``open_ended`` and ``shortcut`` are explained at :meth:`Registry.stream`.
    """

    # Written out, because the compiled build reads the attributes of attrs classes ten times as slowly, and
    # each call reads ten of them.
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
    """The methods of a server, by path."""

    def __init__(self) -> None:
        self.methods: dict[bytes, Method] = {}
        """The methods by path, as it stands in a request's headers.  Only to be read."""
        self._services: set[bytes] = set()

    def inline(self, path: str, request_type: RequestType, handler: InlineHandler) -> None:
        """Answer the unary method ``path`` with a plain function.

        It returns the encoded answer, a :class:`PendingAnswer` for one that comes later or a
        :class:`LongAnswer` for a large one, or raises :class:`StatusError`.  It must not wait.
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
        """Answer the unary method ``path`` with an async function that returns the encoded answer.

        Without a ``request_type`` it gets the bytes as they came.  For ``open_ended`` see :meth:`stream`.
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
        """Answer the streaming method ``path``; the status is OK when ``handler`` returns.

        ``single_request`` is for methods that stream only their answers.  A client that sends no message or
        several gets the error that grpc-go has for it.

        ``open_ended`` is for calls that may last for ever, for example a watch, or waiting for a lock.  A
        server that stops does not wait for them, but ends them with UNAVAILABLE, so that clients turn to
        another one.

        A ``shortcut`` must answer as ``handler`` would.  It saves the task while no request has to wait.

        Without a ``request_type`` messages are the bytes as they came.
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
        """Take the messages of the method ``path``, as bytes, each in the turn in which it comes.

        ``handler(call, end)`` is called once for a call.  It returns a :class:`~rusd.rpc.grpc.call.Feed`, or
        raises :class:`StatusError`.  ``end`` ends the call with a status, at any time.  The client is told at
        once that its call was accepted.  It may send for as long as it likes.
        """
        self._add(Method(path, HandlerKind.FEED, bytes, handler, CallCounts(), open_ended=True))

    def wrap_handlers(
        self, wrap: Callable[[Method], Callable[..., Any]], *, keep_shortcuts: bool = False
    ) -> None:
        """Replace the handler of each method by the one that ``wrap`` returns for the method.

        A method with a new handler loses its shortcut, because calls would bypass the wrapper.  Pass
        ``keep_shortcuts`` if the shortcuts do the wrapper's work themselves.
        """
        for method in self.methods.values():
            before = method.handler
            method.handler = wrap(method)
            if method.handler is not before and not keep_shortcuts:
                method.shortcut = None

    def missing(self, path: bytes) -> StatusError:
        """Return the error for a ``path`` that has no method, in grpc-go's words."""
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
            raise ValueError(f"a method's path is /package.Service/Method, not {method.path!r}")
        if path in self.methods:
            raise ValueError(f"{method.path} is registered already")
        self.methods[path] = method
        self._services.add(service)


def _decoder(request_type: RequestType | None) -> Callable[[bytes], Any]:
    if request_type is None:
        return bytes
    decode: Callable[[bytes], Any] = getattr(request_type, "FromString", request_type)
    return decode

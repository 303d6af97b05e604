"""The types that a handler uses to inspect a call and respond to it.

An *inline* handler receives a :class:`Call` and the request, and returns the encoded response.  It returns a
:class:`PendingAnswer` if the response isn't ready yet, and a :class:`LongAnswer` if it is too large to build
or send in one event loop iteration.  A *stream* handler receives :class:`Requests` and :class:`Responses`
instead.

This module does no I/O.  :mod:`rusd.rpc.net.streams` implements the protocols.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

from rusd.rpc.grpc.framing import Payload
from rusd.rpc.grpc.metadata import Header, Metadata, from_headers
from rusd.rpc.grpc.status import StatusError


class Call:
    """One call, as its handler sees it.

    ``path``      ``/package.Service/Method``
    ``peer``      the client as ``host:port``
    ``deadline``  when the client gives up, on the server's clock; ``None`` if there is no deadline
    ``identity``  the common name of the client's certificate, which the server has verified; ``None`` without
                  a certificate.  etcd uses it as the user name when access control is on.
    ``user``      the user that a unary call's auth token belongs to, if the service has looked it up
    ``login``     an object that keeps the server from forgetting the call's token until the call ends
    ``cancelled`` whether the response is no longer needed, because the client disconnected or reset the
                  call, or the deadline passed
    """

    __slots__ = (
        "_headers",
        "_metadata",
        "cancelled",
        "deadline",
        "identity",
        "is_client_gone",
        "login",
        "on_cancelled",
        "path",
        "peer",
        "user",
    )

    def __init__(
        self,
        path: str = "",
        metadata: Metadata | None = None,
        peer: str = "",
        deadline: float | None = None,
        headers: Sequence[Header] = (),
    ) -> None:
        self.path = path
        self.peer = peer
        self.deadline = deadline
        self.identity: str | None = None
        self.user: Any = None
        self.login: object = None
        self.cancelled = False
        self.on_cancelled: Callable[[], None] | None = None  # set by the task that runs the handler
        self.is_client_gone: Callable[[], bool] | None = None  # set if the call is made for another one
        self._metadata = metadata
        self._headers = list(headers)

    def header(self, name: bytes) -> bytes | None:
        """Return a header's first value, without the cost of building :attr:`metadata`."""
        for each, value in self._headers:
            if each == name:
                return value
        return None

    @property
    def metadata(self) -> Metadata:
        """The client's metadata.  It is built lazily, because most handlers don't need it."""
        if self._metadata is None:
            self._metadata = from_headers(self._headers)
        return self._metadata

    @property
    def is_congested(self) -> bool:
        """Whether a lot of response data is queued for this client.

        If so, a handler should return a :class:`LongAnswer`, which uses less memory than a fully built
        response.
        """
        return False

    @property
    def is_local(self) -> bool:
        """Whether the caller is an in-process task that converts each response, such as the JSON gateway."""
        return False

    def is_abandoned(self) -> bool:
        """Return whether the call is cancelled, or is about to be because its client has disconnected.

        Thousands of calls are cancelled gradually.  A handler checks this if it must not succeed meanwhile.
        """
        return self.cancelled or (self.is_client_gone is not None and self.is_client_gone())

    def hold(self, size: int) -> None:
        """Charge ``size`` bytes to the memory budget until the call ends.  A negative size releases bytes.

        This may close the connection (:mod:`rusd.rpc.grpc.budget`).  The request itself is already counted.
        """

    def drop(self) -> None:
        """Mark the call as cancelled, and notify its handler."""
        self.cancelled = True
        if self.on_cancelled is not None:
            self.on_cancelled()


class AnswerParts(Protocol):
    """The writer that a :class:`LongAnswer` uses to send its response in parts."""

    def begin(self, size: int) -> None:
        """Start a response whose total length is ``size`` bytes.

        Errors can't be reported after this point.  The client would only see an aborted response.
        """

    def keep(self, size: int) -> None:
        """Report that the sender needs ``size`` further bytes of memory until the response has been read."""

    async def send(self, part: bytes) -> None:
        """Send the next part of the response, then wait until the client can take more.

        This is a checkpoint.
        """


class LongAnswer:
    """A unary response that is computed and sent by a separate task.

    ``send`` is called once.  It must either call ``begin`` with the size and send the whole response, or
    raise :class:`StatusError` before it calls ``begin``.  It is cancelled if the call is.

    Set ``is_large`` for a large response.  A connection sends only a few of those at a time.  Other responses
    spend most of their time waiting, so their number isn't limited.
    """

    __slots__ = ("is_large", "send")

    def __init__(self, send: Callable[[AnswerParts], Awaitable[None]], *, is_large: bool = False) -> None:
        self.send = send
        self.is_large = is_large


class PendingAnswer:
    """A future for a unary response.  It uses a callback, so no task has to wait for it.

    It is completed once, by :meth:`settle` or :meth:`fail`.  Later attempts are ignored.
    """

    __slots__ = ("error", "on_settled", "payload")

    def __init__(self) -> None:
        self.payload: bytes | LongAnswer | None = None
        self.error: StatusError | None = None
        self.on_settled: Callable[[PendingAnswer], None] | None = None
        """Called with this future when it completes.  Set it only while :attr:`settled` is false."""

    @property
    def settled(self) -> bool:
        return self.payload is not None or self.error is not None

    def settle(self, payload: bytes | LongAnswer) -> None:
        """Complete the call successfully, with the encoded response ``payload``."""
        if self.payload is None and self.error is None:
            self.payload = payload
            if self.on_settled is not None:
                self.on_settled(self)

    def fail(self, error: StatusError) -> None:
        """Fail the call with ``error``."""
        if self.payload is None and self.error is None:
            self.error = error
            if self.on_settled is not None:
                self.on_settled(self)

    def give_up(self) -> None:
        """Signal that the caller has stopped waiting, so that a subclass can free the request.

        The future still completes: immediately with an error if its work is abandoned, and otherwise as
        usual.
        """

    def result(self) -> bytes | LongAnswer:
        """Return the response of a completed future, or raise its :class:`StatusError`."""
        if self.error is not None:
            raise self.error.again()
        if self.payload is None:
            raise RuntimeError("the response is not ready yet")
        return self.payload


class RelayedAnswer(PendingAnswer):
    """A future that stands in for the future ``source``, so that a wrapper can observe the response.

    The wrapper completes it after ``source`` has completed.  :meth:`give_up` is forwarded to ``source``.
    """

    __slots__ = ("_source", "is_given_up")

    def __init__(self, source: PendingAnswer) -> None:
        super().__init__()
        self._source = source
        self.is_given_up = False

    def give_up(self) -> None:
        self.is_given_up = True
        self._source.give_up()


class Feed(Protocol):
    """Callbacks that receive the messages of a client-streaming call, which may stay open indefinitely."""

    def receive(self, payload: bytes) -> None:
        """Handle the next message.  This runs in the connection's read callback, so it must not block.

        Raise :class:`StatusError` to end the call.
        """

    def ended(self) -> None:
        """Called when either side has ended the call.  No more messages follow."""


class Shortcut:
    """A fast path that answers a stream's requests, one response each, without starting the handler's task.

    ``accepts(call)`` is called when the stream opens.  If it returns False, the handler starts immediately.
    ``answer(call, request)`` returns the encoded response, or None to leave this request and all later ones
    to the handler.  Neither may block, and both may raise :class:`StatusError`.  If the client half-closes
    before the handler has started, the call ends with status OK.
    """

    __slots__ = ("accepts", "answer")

    def __init__(self, accepts: Callable[[Call], bool], answer: Callable[[Call, Any], bytes | None]) -> None:
        self.accepts = accepts
        self.answer = answer


class EndOfRequests(Exception):  # noqa: N818 - an end, not an error
    """The client has sent its last message."""


class Requests(Protocol):
    """The receiving side of a streaming call, used by a handler to read the client's messages."""

    async def receive(self) -> Any:
        """Return the next message.  This is a checkpoint.

        Raises :class:`EndOfRequests` after the last message, and :class:`StatusError` if the client sent
        invalid data.
        """

    async def receive_rest(self, take: Callable[[Any], bool]) -> Any:
        """Pass each message to ``take``, and return the first one that it declines.  This is a checkpoint.

        ``take`` runs in the connection's read callback, and returns whether it handled the message.  This
        avoids a task switch for messages that can be handled without waiting.  Exceptions from ``take`` and
        from :meth:`receive` are raised here.
        """


class Responses(Protocol):
    """The sending side of a streaming call.  Messages are passed encoded, without gRPC's length prefix."""

    @property
    def writable(self) -> bool:
        """Whether the send queue is short enough to accept more messages."""

    @property
    def may_batch(self) -> bool:
        """Whether pending messages may be merged.  False while a test is holding messages back."""

    def send_nowait(self, payload: bytes) -> None:
        """Queue a message.  The queue is unbounded, so the caller should check :attr:`writable` first."""

    def send_many_nowait(self, payloads: Sequence[Payload]) -> None:
        """Queue messages, in order."""

    def on_writable(self, callback: Callable[[], None]) -> None:
        """Register ``callback`` to run whenever :attr:`writable` becomes true, and when the call ends."""

    async def send(self, payload: bytes) -> None:
        """Queue a message, then wait until :attr:`writable` is true.  This is a checkpoint."""

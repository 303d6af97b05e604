"""Reads a JSON call's requests, which may arrive up front or while responses are being sent."""

import re
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

import trio

from rusd.api.gateway.protojson import JsonError, JsonReader, has_more_values
from rusd.environment import LimitedThreads
from rusd.rpc.grpc import Code, StatusError
lazy from rusd.api.gateway.paths import Method
lazy from rusd.environment import Threads

SMALL_REQUEST_BYTES = 1024
"""Reading a request of this size takes a few milliseconds at most, whatever it contains."""

_PLAIN_REQUEST_BYTES = 64 * 1024
_PLAIN_REQUEST_VALUES = 100
"""A request within both of these limits is also fast to parse.  All others are parsed in a thread."""

_STRUCTURE = re.compile(rb'\\.?|["{}]', re.DOTALL)


class RequestReader:
    """Converts JSON to serialized protobuf requests.  Each input may have up to ``max_values`` values."""

    def __init__(self, threads: Threads, max_values: int) -> None:
        self._threads = LimitedThreads(threads, 1)  # more threads would only wait for the GIL
        self._max_values = max_values

    async def read(self, text: bytes, method: Method) -> tuple[list[bytes], StatusError | None]:
        """Parse ``text`` up to the first malformed request.  Return the requests and the error, if any.

        If ``method`` takes only one request, the text after it is ignored.
        """
        if len(text) <= SMALL_REQUEST_BYTES or (
            len(text) <= _PLAIN_REQUEST_BYTES and sum(map(text.count, b"{[,")) <= _PLAIN_REQUEST_VALUES
        ):
            return self._read(text, method)
        return await self._threads.run(self._read, text, method)

    def _read(self, text: bytes, method: Method) -> tuple[list[bytes], StatusError | None]:
        requests: list[bytes] = []
        if has_more_values(text, self._max_values):
            problem = f"the request has more than {self._max_values} JSON values"
            advice = "send smaller requests, or raise --max-txn-ops"
            return requests, StatusError(Code.RESOURCE_EXHAUSTED, f"{problem}; {advice}")
        try:
            reader = JsonReader(text)
            while (message := reader.read(method.request)) is not None:
                requests.append(message.SerializeToString())
                if not method.takes_stream:
                    break
        except JsonError as error:
            return requests, StatusError(Code.INVALID_ARGUMENT, str(error))
        return requests, None


class StreamedRequests:
    """Supplies the requests for a streaming call.

    ``requests`` holds the ones that are already parsed.  Later ones are parsed from ``next_text``, which
    returns complete JSON values, or None at the end.  As in etcd, malformed text after the first request
    ends the input silently.  If ``is_strict`` is true, it raises an error instead.
    """

    def __init__(
        self,
        reader: RequestReader,
        method: Method,
        requests: Sequence[bytes] = (),
        next_text: Callable[[], Awaitable[bytes | None]] | None = None,
        *,
        is_strict: bool = False,
    ) -> None:
        self._reader = reader
        self._method = method
        self._requests = deque(requests)
        self._next_text = next_text  # None once the input has ended
        self._is_strict = is_strict
        self._is_new = True
        self._has_begun = bool(requests)
        self._text: bytes | None = None  # kept during parsing, which can be cancelled

    async def receive(self) -> bytes | None:
        """Return the next request.  This is a :data:`~rusd.rpc.net.local_call.RequestSource`."""
        if self._is_new:  # the handler's task has only just started, so other tasks have had their turn
            self._is_new = False
            await trio.lowlevel.checkpoint_if_cancelled()
        else:
            await trio.lowlevel.checkpoint()
        while not self._requests and self._next_text is not None:
            if self._text is None:
                self._text = await self._next_text()
            if self._text is None:
                self._next_text = None
                break
            requests, error = await self._reader.read(self._text, self._method)
            self._text = None
            self._has_begun = self._has_begun or bool(requests)
            if error is not None:
                self._next_text = None
                if self._is_strict or not self._has_begun:
                    raise error.again()
            self._requests += requests
        return self._requests.popleft() if self._requests else None


class OpenBody:
    """Splits a streamed request body into complete JSON objects of at most ``max_bytes`` each.

    ``receive_some`` returns the next bytes of the body, or ``b""`` at the end.  ``hold`` is called with each
    change in the number of bytes buffered for an incomplete object.
    """

    def __init__(
        self, receive_some: Callable[[], Awaitable[bytes]], hold: Callable[[int], None], max_bytes: int
    ) -> None:
        self._receive_some = receive_some
        self._hold = hold
        self._max_bytes = max_bytes
        self._text = bytearray()
        self._scanned = 0
        self._depth = 0
        self._in_string = False

    async def next_text(self) -> bytes | None:
        """Return the next objects, or None at the end.  Text that is not an object is returned unchanged."""
        while data := await self._receive_some():
            self._text += data
            self._hold(len(data))
            if end := self._scan():
                return self._take(end)
            if len(self._text) > self._max_bytes:
                raise StatusError(Code.RESOURCE_EXHAUSTED, "request body too large")
        return self._take(len(self._text)) or None

    def _take(self, end: int) -> bytes:
        text = bytes(self._text[:end])
        del self._text[:end]
        self._scanned = max(0, self._scanned - end)
        self._hold(-end)
        return text

    def _scan(self) -> int:
        """Scan the new bytes, and return the offset where the last complete object ends, or 0."""
        text, end = self._text, 0
        start, self._scanned = self._scanned, len(text)
        for found in _STRUCTURE.finditer(text, start):
            token = found[0]
            if token == b"\\":  # the escaped character has not arrived yet
                self._scanned -= 1
            elif token == b'"':
                self._in_string = not self._in_string
            elif token == b"{" and not self._in_string:
                self._depth += 1
            elif token == b"}" and not self._in_string:
                self._depth -= 1
                end = found.end() if self._depth <= 0 else end
        # Outside an object, there can be only white space, or text that the reader will refuse.
        return len(text) if self._depth <= 0 else end

"""Converts the responses of streaming calls to lines of JSON, fast enough to keep up with the writers.

One event loop iteration can apply hundreds of writes, so a stream must send many responses per iteration.
All streams share one time slice of about 2.5 ms for that, because there can be thousands of them.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Generator, Iterator
from functools import partial

from etcdpb import rpc_pb2
from rusd.api.gateway.protojson import encode, encode_elements
from rusd.base.tasks.shared_slice import SharedSlice
from rusd.store.mvcc.nesting import parse
from rusd.store.watch.encoding import message_size
lazy from rusd.api.gateway.paths import Method
lazy from rusd.rpc.grpc.framing import Payload
lazy from rusd.rpc.net.local_call import LocalCall

LARGE_BYTES = 16 * 1024
"""Converting a message of this size takes about a millisecond.  Larger ones are converted in slices."""

_QUEUE_BYTES = (512, LARGE_BYTES)
"""Streams wait in three queues, by how much they have to convert, so that large ones delay no renewal."""

_URGENT_MICROSECONDS = 20_000
"""How long a partly converted line goes before other streams.  It is enough for 1.5 MB with ``prev_kv``.

If a thousand watchers converted a large event in turns, all would hold their copies of it at the same time.
"""

# Estimated costs in pure Python.
_SEND_MICROSECONDS = 50
_PARSE_MICROSECONDS = 6
_PIECE_MICROSECONDS = 2
_ENCODED_PER_MICROSECOND = 256  # characters
_COPIED_PER_MICROSECOND = 512


class LineConverter:
    """The time slice of all streams, and a cache of their latest lines.

    The watchers of one key usually get identical responses, so each is converted only once.
    """

    def __init__(self, max_cached_characters: int = 1 << 20) -> None:
        self.slice = SharedSlice(queues=len(_QUEUE_BYTES) + 1)
        self._lines: dict[tuple[str, bytes], str] = {}
        self._max_characters = self._room = max_cached_characters

    def convert(self, method: Method, payload: bytes) -> tuple[str, int]:
        """Return the line for a small response, and the estimated microseconds to make and send it."""
        line = self._lines.get((method.path, payload))
        if line is not None:
            return line, _PIECE_MICROSECONDS + len(line) // _COPIED_PER_MICROSECOND
        pieces = list(encode(parse(method.response, payload)))
        line = f'{{"result":{"".join(pieces)}}}\n'
        if self._room < len(line):
            self._lines, self._room = {}, self._max_characters
        self._lines[method.path, payload] = line
        self._room -= len(line)
        cost = _PARSE_MICROSECONDS + _PIECE_MICROSECONDS * len(pieces)
        return line, cost + len(line) // _ENCODED_PER_MICROSECOND


class Lines:
    """The JSON text of one streaming ``call``, with a line for each response."""

    __slots__ = ("_call", "_converter", "_decoded", "_large", "_large_bytes", "_method", "_texts", "_urgent")

    def __init__(self, converter: LineConverter, method: Method, call: LocalCall) -> None:
        self._converter = converter
        self._method = method
        self._call = call
        self._large: Iterator[str] | None = None  # the rest of a line that is partly converted
        self._large_bytes = 0
        self._decoded = 0  # the size of its largest piece, which stays decoded until the line ends
        self._urgent = 0  # the rest of that line's _URGENT_MICROSECONDS
        self._texts: list[str] = []

    async def next_text(self) -> str:
        """Return the next lines, of which the last may be incomplete, or "" at the end of the stream.

        Raises :class:`~rusd.rpc.grpc.StatusError`, but never in the middle of a line.  If the memory budget
        ends the call there, this raises :class:`ConnectionAbortedError`.
        """
        while not self._texts:
            if self._large is not None and self._call.is_evicted:
                raise ConnectionAbortedError
            if self._large is None and not await self._call.wait_for_response():
                return ""
            run, queue = self._converter.slice.run, self._queue()
            if self._large is not None and self._urgent > 0:
                await run(partial(self._continue_large, self._large), queue=queue, is_urgent=True)
            else:
                await run(partial(self._convert_some, queue), queue=queue)
        texts, self._texts = self._texts, []
        return "".join(texts)

    def _queue(self) -> int:
        return bisect_left(_QUEUE_BYTES, self._call.unread()) if self._large is None else len(_QUEUE_BYTES)

    def _convert_some(self, queue: int, microseconds: int) -> int:
        if queue < self._queue() == len(_QUEUE_BYTES):  # much more has arrived while this job waited
            return 1
        used = 0
        while used < microseconds:
            if self._large is not None:
                used += self._continue_large(self._large, microseconds - used)
            elif (payload := self._call.take_response()) is None:
                break
            elif isinstance(payload, bytes) and len(payload) <= LARGE_BYTES:
                line, cost = self._converter.convert(self._method, payload)
                self._texts.append(line)
                used += cost
            else:
                self._begin_large(payload)
        return used + _SEND_MICROSECONDS

    def _begin_large(self, payload: Payload) -> None:
        self._large_bytes, self._urgent = message_size(payload), _URGENT_MICROSECONDS
        self._decoded = len(payload) if isinstance(payload, bytes) else max(map(len, payload))
        self._call.hold_response(self._large_bytes)
        if not self._call.is_evicted:
            rest = payload if isinstance(payload, bytes) else deque(payload)
            self._large = pieces = _pieces(self._method, rest)
            self._call.on_evicted = pieces.close  # frees the decoded copy, even if the client never reads

    def _continue_large(self, pieces: Iterator[str], microseconds: int) -> int:
        used = 0
        for piece in pieces:
            self._texts.append(piece)
            handed_over = min(len(piece), self._large_bytes - self._decoded)  # the connection counts the text
            self._large_bytes -= handed_over
            self._call.hold_response(-handed_over)
            used += _PIECE_MICROSECONDS + len(piece) // _ENCODED_PER_MICROSECOND
            if used >= microseconds:
                self._urgent -= used
                return used
        if self._call.is_evicted:  # the line was cut, so end the slice and let next_text() raise
            return microseconds
        self._large = None
        self._call.hold_response(-self._large_bytes)
        return used


def _pieces(method: Method, payload: bytes | deque[bytes]) -> Generator[str]:
    yield '{"result":'
    yield from encode(parse(method.response, payload)) if isinstance(payload, bytes) else _backlog(payload)
    yield "}\n"


def _backlog(pieces: deque[bytes]) -> Iterator[str]:
    """Yield the JSON for a watch response.  The first piece is its head, and the rest are whole events.

    Each piece is removed when it is converted, because the memory budget stops counting it then.
    """
    yield "".join(encode(rpc_pb2.WatchResponse.FromString(pieces.popleft()))).removesuffix("}")
    before = ',"events":['
    while pieces:
        yield from encode_elements(rpc_pb2.WatchResponse.FromString(pieces.popleft()).events, before)
        before = ","
    yield "]}"

"""A call as a test sees it: its method, its client, and the keys that it reads and writes."""

import codecs
import json
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, Literal

from google.protobuf.message import DecodeError, Message

from rusd.base.values import frozen
from rusd.control.methods import METHODS, RANGES, request_type
from rusd.store.mvcc.index import contains, prefix_end
from rusd.store.mvcc.nesting import parse

SHOWN_BYTES = 200

_TO_THE_END = b"\0"
_MAX_FORGOTTEN_RANGES = 100

FORGOTTEN = (
    "the server has forgotten older calls of this test. To keep more, raise the environment variable "
    "RUSD_MAX_CALLS (default: 10000). If the older calls don't matter, call clear_calls() before the step "
    "that you check"
)


class InconclusiveError(AssertionError):
    """The kit can't say that a call was never made, because such a call has failed, has no response yet, or
    may have been forgotten.  The message says what to change.
    """


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=not text.isprintable())


def show(
    data: bytes, max_bytes: int = SHOWN_BYTES, quote: Callable[[str], str] = _quoted, must_quote: bool = False
) -> str:
    """Format a key or value on one line, truncated to ``max_bytes`` and quoted if it could be misread.

    The default format must not change, because users' baselines for the explorer contain it.
    """
    try:
        text, _ = codecs.utf_8_decode(data[:max_bytes], "strict", len(data) <= max_bytes)  # whole characters
    except UnicodeDecodeError:
        text = repr(data[:max_bytes])
    else:
        if must_quote or not text or not text.isprintable() or " " in text:
            text = quote(text)
    return text if len(data) <= max_bytes else f"{text}… ({len(data)} bytes)"


@frozen
class KeyRange:
    """A single key, or the range from ``key`` (inclusive) to ``end`` (exclusive, etcd's ``range_end``)."""

    key: bytes
    end: bytes = b""

    @classmethod
    def of_prefix(cls, prefix: bytes) -> KeyRange:
        """Return the range that covers all keys starting with ``prefix``."""
        return cls(prefix or b"\0", prefix_end(prefix))

    def contains(self, key: bytes) -> bool:
        """Return whether ``key`` is in this range."""
        return contains(self.key, self.end, key)

    def overlaps(self, other: KeyRange) -> bool:
        """Return whether the two ranges have any key in common."""
        first = max(self.key, other.key)
        return self.contains(first) and other.contains(first)

    def __str__(self) -> str:
        return self.describe(show)

    def describe(self, show_key: Callable[[bytes], str]) -> str:
        """Return ``a`` for one key, ``a*`` for a prefix, and ``a..c`` or ``a..`` for other ranges."""
        if not self.end:
            return show_key(self.key)
        if self.end == _TO_THE_END:
            return "*" if self.key in (b"", b"\0") else f"{show_key(self.key)}.."
        if self == self.of_prefix(self.key):
            return f"{show_key(self.key)}*"
        return f"{show_key(self.key)}..{show_key(self.end)}"


@frozen
class Access:
    """The keys and leases that a request refers to.

    ``kind`` is "write" if the request can change a key, and "read" if it only queries keys.  ``reads``
    includes comparisons and watches.  For a Txn, all branches are included.
    """

    kind: Literal["read", "write", ""] = ""
    reads: tuple[KeyRange, ...] = ()
    writes: tuple[KeyRange, ...] = ()
    leases: tuple[int, ...] = ()


class SeenCall(str):
    """A call that a server received.  It is a ``str`` with the method name, so ``call == "KV/Put"`` works."""

    __slots__ = ("_access", "_request", "client", "has_succeeded", "is_refused", "number", "served_number")

    _access: Access | None
    _request: Message | bytes  # bytes in the proxy, which forwards requests without decoding them
    client: str
    """The name of the address that the client connected to, or "" for the server's own address."""
    has_succeeded: bool | None
    """Whether the client got a response without an error, its watch, or its place in a lock's queue.

    It is None until that is known.
    """
    is_refused: bool
    """Whether the server refused this call so early that no fault could hit it."""
    number: int
    """The call's sequence number in the timeline, assigned on arrival."""
    served_number: int
    """Its number when a member began to serve it, or to inject a fault into it.  Until then, 0."""

    def __new__(cls, name: str, request: Message | bytes, client: str = "") -> SeenCall:
        call = super().__new__(cls, name)
        call._access = None
        call._request = request
        call.client = client
        call.has_succeeded, call.is_refused = None, False
        call.number = call.served_number = 0
        return call

    @property
    def request(self) -> Any:
        """The request as etcd's protobuf message, such as a ``PutRequest``.  A malformed one is empty."""
        request = self._request
        if isinstance(request, bytes):
            kind = request_type(self)
            try:
                request = parse(kind, request)
            except DecodeError:
                request = kind()
            self._request = request
        return request

    @property
    def access(self) -> Access:
        """The keys and leases that the request refers to."""
        if self._access is None:
            self._access = _access(self, self.request)
        return self._access

    @property
    def is_range(self) -> bool:
        """Whether this is ``KV/Range`` or ``KV/RangeStream``."""
        return self in RANGES


class ForgottenCalls:
    """A summary of evicted calls: the latest one's number, and key ranges that cover all their keys."""

    def __init__(self) -> None:
        self.last_number = 0
        self.ranges: set[tuple[bytes, bytes]] = set()

    def add(self, number: int, access: Access) -> None:
        """Add a call.  If there are too many ranges, merge them into one, which also covers their gaps."""
        self.last_number = number
        for keys in access.reads + access.writes:
            self.ranges.add((keys.key, keys.end))
        if len(self.ranges) > _MAX_FORGOTTEN_RANGES:
            ends = [end or key + b"\0" for key, end in self.ranges]
            self.ranges = {(min(self.ranges)[0], _TO_THE_END if _TO_THE_END in ends else max(ends))}


class CallLog:
    """A log of the most recent calls, limited to ``max_calls`` calls and ``max_bytes`` of request data.

    ``test_began`` returns the number of the last call before the current test.
    """

    def __init__(self, max_calls: int, max_bytes: int, test_began: Callable[[], int] = lambda: 0) -> None:
        self._test_began = test_began
        self._max_calls = max_calls
        self._max_bytes = max_bytes
        self._calls: deque[SeenCall] = deque()
        self._sizes: deque[int] = deque()  # request sizes on arrival, because handlers modify requests
        self._bytes = 0
        self.total = 0
        """The total number of calls ever added."""
        self.last_cleared = 0
        """The timeline's number at the latest :meth:`clear`."""
        self._forgotten: defaultdict[tuple[str, str, str], ForgottenCalls] = defaultdict(ForgottenCalls)

    @property
    def forgotten(self) -> dict[tuple[str, str, str], ForgottenCalls]:
        """This test's calls that were evicted since :meth:`clear`, by method, client and ``Access.kind``."""
        began = self._test_began()
        return {key: calls for key, calls in self._forgotten.copy().items() if calls.last_number > began}

    @property
    def calls(self) -> list[SeenCall]:
        """The calls, oldest first.  Safe to read from any thread."""
        return list(self._calls)

    def after(self, total: int) -> list[SeenCall]:
        """Return the calls added since :attr:`total` had the given value, except any already evicted."""
        return list(islice(reversed(self._calls), self.total - total))[::-1]

    def add(self, call: SeenCall, size: int) -> None:
        """Append a call, evicting old ones if necessary.  ``size`` is the request's size in bytes."""
        self.total += 1
        self._calls.append(call)
        self._sizes.append(size)
        self._bytes += size
        while len(self._calls) > self._max_calls or self._bytes > self._max_bytes:
            self._summarize(self._calls[0])  # first, so that another thread can't miss the call
            self._calls.popleft()
            self._bytes -= self._sizes.popleft()

    def _summarize(self, call: SeenCall) -> None:
        if call in METHODS:
            try:
                access = call.access
            except RecursionError:  # a deeply nested Txn must not fail the call that evicts it
                access = Access("write", writes=(KeyRange.of_prefix(b""),))
            forgotten = self._forgotten[str(call), call.client, access.kind]
            if forgotten.last_number <= self._test_began():  # these keys are an earlier test's
                forgotten.ranges = set()
            forgotten.add(call.number, access)

    def clear(self, last_number: int = 0) -> None:
        """Forget all calls.  ``last_number`` is the timeline's current number."""
        self.last_cleared = last_number
        self._calls.clear()
        self._sizes.clear()
        self._forgotten.clear()
        self._bytes = 0


def _access(name: str, request: Any) -> Access:  # noqa: PLR0911 - one for each kind of request
    match name:
        case "KV/Range" | "KV/RangeStream":
            return Access("read", reads=(KeyRange(request.key, request.range_end),))
        case "KV/Put":
            return Access("write", writes=(KeyRange(request.key),), leases=_leases(request.lease))
        case "KV/DeleteRange":
            return Access("write", writes=(KeyRange(request.key, request.range_end),))
        case "KV/Txn":
            return _txn_access(request)
        case "Watch/Watch" if request.HasField("create_request"):
            create = request.create_request
            return Access(reads=(KeyRange(create.key or b"\0", create.range_end),))
        case "Lease/LeaseRevoke":
            return Access("write", leases=(request.ID,))
        case "Lease/LeaseGrant" | "Lease/LeaseKeepAlive" | "Lease/LeaseTimeToLive":
            return Access(leases=_leases(request.ID))
        case "Lock/Lock" | "Election/Campaign":
            queue = _queue(request.name)
            return Access("write", reads=queue, writes=queue, leases=_leases(request.lease))
        case "Lock/Unlock":
            return Access("write", writes=(KeyRange(request.key),))
        case "Election/Proclaim" | "Election/Resign":
            own = (KeyRange(request.leader.key),)
            return Access("write", reads=own, writes=own, leases=_leases(request.leader.lease))
        case "Election/Leader":
            return Access("read", reads=_queue(request.name))
        case "Election/Observe":
            return Access(reads=_queue(request.name))
    return Access()


def _txn_access(txn: Any) -> Access:
    parts = list(_txn_parts(txn))
    writes = tuple(keys for part in parts for keys in part.writes)
    reads = tuple(keys for part in parts for keys in part.reads)
    leases = tuple(lease for part in parts for lease in part.leases)
    return Access("write" if writes else "read", reads, writes, leases)


def _txn_parts(txn: Any) -> Iterator[Access]:
    yield Access(reads=tuple(KeyRange(compare.key, compare.range_end) for compare in txn.compare))
    for operation in (*txn.success, *txn.failure):
        name, request = inner_call(operation)
        if name == "KV/Txn":
            yield from _txn_parts(request)
        else:
            yield _access(name, request)


def inner_call(operation: Any) -> tuple[str, Any]:
    """Return a Txn operation's method and request.  The method is "" if the operation is empty."""
    field = operation.WhichOneof("request")
    return (_OPERATIONS[field], getattr(operation, field)) if field else ("", operation)


_OPERATIONS = {
    "request_range": "KV/Range",
    "request_put": "KV/Put",
    "request_delete_range": "KV/DeleteRange",
    "request_txn": "KV/Txn",
}


def _queue(name: bytes) -> tuple[KeyRange, ...]:
    """Return the key ranges of a lock or election: its name, and the prefix of its waiters' keys."""
    return KeyRange(name), KeyRange.of_prefix(name + b"/")


def _leases(lease: int) -> tuple[int, ...]:
    return (lease,) if lease else ()

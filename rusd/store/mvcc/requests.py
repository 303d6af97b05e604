"""The requests that the store evaluates, decoded from protobuf's wire format.

These classes replace the protobuf messages of the same names.  Reading a field of a protobuf message takes
about 500 instructions, and a compare-and-swap reads forty fields.  In the compiled build, these classes save
a third of the instructions for a compare-and-swap, and a sixth for a put or get (callgrind,
``benchmarks/load`` with four connections and 64 streams).

This module decodes only the *usual form* of a message, which is how protobuf itself serializes it.  Messages
with unknown fields, duplicate fields or overlong varints are first normalized by protobuf, which also rejects
invalid input.  So the result always matches protobuf's.  Transactions are normalized by
:mod:`rusd.store.mvcc.nesting`, because they can be too deep or too wide for protobuf.
"""

from collections.abc import Iterator
from typing import Final

from google.protobuf.message import DecodeError, Message

from etcdpb import rpc_pb2
from rusd.base.compiling import mypyc_attr
from rusd.base.steps import Steps, TimeBudget, discard_steps
from rusd.base.wire import LENGTH_DELIMITED, VARINT
from rusd.store.mvcc.nesting import MAX_DEPTH, TooDeepError, TooManyFieldsError, parse, parse_known

# etcdserverpb.RangeRequest.SortOrder and SortTarget
ORDER_NONE: Final = 0
ORDER_ASCEND: Final = 1
ORDER_DESCEND: Final = 2
SORT_BY_KEY: Final = 0
SORT_BY_VERSION: Final = 1
SORT_BY_CREATE: Final = 2
SORT_BY_MOD: Final = 3
SORT_BY_VALUE: Final = 4

# etcdserverpb.Compare.CompareResult and CompareTarget
EQUAL: Final = 0
GREATER: Final = 1
LESS: Final = 2
NOT_EQUAL: Final = 3
TARGET_VERSION: Final = 0
TARGET_CREATE: Final = 1
TARGET_MOD: Final = 2
TARGET_VALUE: Final = 3
TARGET_LEASE: Final = 4

FORMAT_1_DEPTH: Final = 49
"""The maximum :attr:`TxnRequest.depth` in log format 1.  Release 0.1.0 can't decode anything deeper."""

_NO_LIMIT: Final = 1 << 50

_MAX_IN_ALL: Final = 40
"""The limit on operations and comparisons across all nesting levels, as a multiple of ``max_ops``.

etcd limits only the operations along each path from the outermost transaction to an innermost one.  So a 2
MiB message could hold 500,000 of them, and would block the event loop for a third of a second.
"""

_FIELDS_PER_OPERATION: Final = 3
"""The fields allowed per operation: the operation itself, its request, and one unknown field."""

_AT_ONCE: Final = 512
"""How many operations and comparisons are decoded or checked per step, which takes about a millisecond."""


class _UnusualFormError(Exception):
    """The message is invalid, or is not serialized the way protobuf would serialize it."""


@mypyc_attr(acyclic=True)
class Request:
    """Base class for decoded requests.

    ``encoded`` is the serialized message.  It is ``b""`` for an operation inside a transaction, and for a
    truncated transaction.
    """

    __slots__ = ("encoded",)

    def __init__(self) -> None:
        self.encoded = b""


@mypyc_attr(acyclic=True)
class RangeRequest(Request):
    """``etcdserverpb.RangeRequest``."""

    __slots__ = (
        "count_only",
        "key",
        "keys_only",
        "limit",
        "max_create_revision",
        "max_mod_revision",
        "min_create_revision",
        "min_mod_revision",
        "range_end",
        "revision",
        "serializable",
        "sort_order",
        "sort_target",
    )

    def __init__(  # noqa: PLR0917  in the order of the fields in the message
        self,
        key: bytes,
        range_end: bytes = b"",
        limit: int = 0,
        revision: int = 0,
        sort_order: int = ORDER_NONE,
        sort_target: int = SORT_BY_KEY,
        serializable: bool = False,
        keys_only: bool = False,
        count_only: bool = False,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
    ) -> None:
        self.encoded = b""
        self.key = key
        self.range_end = range_end
        self.limit = limit
        self.revision = revision
        self.sort_order = sort_order
        self.sort_target = sort_target
        self.serializable = serializable
        self.keys_only = keys_only
        self.count_only = count_only
        self.min_mod_revision = min_mod_revision
        self.max_mod_revision = max_mod_revision
        self.min_create_revision = min_create_revision
        self.max_create_revision = max_create_revision


@mypyc_attr(acyclic=True)
class PutRequest(Request):
    """``etcdserverpb.PutRequest``."""

    __slots__ = ("ignore_lease", "ignore_value", "key", "lease", "prev_kv", "value")

    def __init__(  # noqa: PLR0917
        self,
        key: bytes,
        value: bytes = b"",
        lease: int = 0,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
    ) -> None:
        self.encoded = b""
        self.key = key
        self.value = value
        self.lease = lease
        self.prev_kv = prev_kv
        self.ignore_value = ignore_value
        self.ignore_lease = ignore_lease


@mypyc_attr(acyclic=True)
class DeleteRangeRequest(Request):
    """``etcdserverpb.DeleteRangeRequest``."""

    __slots__ = ("key", "prev_kv", "range_end")

    def __init__(self, key: bytes, range_end: bytes = b"", prev_kv: bool = False) -> None:
        self.encoded = b""
        self.key = key
        self.range_end = range_end
        self.prev_kv = prev_kv


@mypyc_attr(acyclic=True)
class Compare:
    """``etcdserverpb.Compare``.

    The operand is ``value`` for :data:`TARGET_VALUE`, and ``number`` for the other targets.  An operand that
    is missing or belongs to another target is treated as ``b""`` or 0.
    """

    __slots__ = ("key", "number", "range_end", "result", "target", "value")

    def __init__(  # noqa: PLR0917
        self,
        result: int,
        target: int,
        key: bytes,
        number: int = 0,
        value: bytes = b"",
        range_end: bytes = b"",
    ) -> None:
        self.result = result
        self.target = target
        self.key = key
        self.number = number
        self.value = value
        self.range_end = range_end


@mypyc_attr(acyclic=True)
class TxnRequest(Request):
    """``etcdserverpb.TxnRequest``.  An operation is None if the client left it empty.

    ``size`` is the total number of comparisons and operations, including nested ones.  ``depth`` is the
    nesting depth, or 0 if there are no nested transactions.  See :func:`decode_txn` for ``is_cut``.
    """

    __slots__ = ("compare", "depth", "failure", "is_cut", "size", "success")

    def __init__(self, compare: list[Compare], success: list[Operation], failure: list[Operation]) -> None:
        self.encoded = b""
        self.compare = compare
        self.success = success
        self.failure = failure
        self.size = 0
        self.depth = 0
        self.is_cut = False


Operation = RangeRequest | PutRequest | DeleteRangeRequest | TxnRequest | None
"""``etcdserverpb.RequestOp``."""


class WideTxn(Request):
    """A transaction that is too large to decode, check or free in one event loop iteration.

    After decoding, ``depth`` is the nesting depth of its :class:`TxnRequest`.
    """

    __slots__ = ("_decoded", "depth")

    def __init__(self, encoded: bytes, depth: int = 0) -> None:
        self.encoded = encoded
        self.depth = depth
        self._decoded: TxnRequest | None = None

    def decode_steps(self, budget: TimeBudget, max_ops: int = _NO_LIMIT) -> Steps[TxnRequest]:
        """Incremental version of :func:`decode_txn`.  The result is cached for later calls."""
        request = self._decoded
        if request is None:
            try:
                request = yield from _whole_txn_steps(self.encoded, max_ops * _MAX_IN_ALL, budget)
            except TooDeepError:
                request = _too_deep()
            except TooManyFieldsError:
                request = _cut(max_ops + 1)
            self._decoded, self.encoded, self.depth = request, request.encoded, request.depth
        return request

    def free_steps(self, budget: TimeBudget) -> Steps[None]:
        """Incrementally free the result of :meth:`decode_steps`."""
        waiting = [] if self._decoded is None else [self._decoded]
        self._decoded = None
        while waiting:
            request = waiting.pop()
            yield from discard_steps([request.compare], budget)
            for branch in (request.success, request.failure):
                while branch:
                    operation = branch.pop()
                    if isinstance(operation, TxnRequest):
                        waiting.append(operation)
                    if budget.spend(0.25):
                        yield


def pieces(request: TxnRequest) -> Iterator[TxnRequest]:
    """Yield all comparisons and operations in ``request`` in order, grouped into small, flat transactions.

    This is for checks that examine both branches.  Each piece is small enough to check in one step.
    """
    piece = TxnRequest([], [], [])
    waiting: list[Iterator[Compare | Operation]] = [iter([request])]
    while waiting:
        for part in waiting[-1]:
            if piece.size == _AT_ONCE:
                yield piece
                piece = TxnRequest([], [], [])
            piece.size += 1
            if isinstance(part, TxnRequest):
                waiting += [iter(part.failure), iter(part.success), iter(part.compare)]
                break
            if isinstance(part, Compare):
                piece.compare.append(part)
            else:
                piece.success.append(part)
        else:
            waiting.pop()
    yield piece


def as_message(request: Request | Message) -> Message:
    """Convert a top-level request to a protobuf message, for code that describes arbitrary requests."""
    if not isinstance(request, Request):
        return request
    if isinstance(request, PutRequest):
        return rpc_pb2.PutRequest.FromString(request.encoded)
    if isinstance(request, RangeRequest):
        return rpc_pb2.RangeRequest.FromString(request.encoded)
    if isinstance(request, DeleteRangeRequest):
        return rpc_pb2.DeleteRangeRequest.FromString(request.encoded)
    try:
        return parse(rpc_pb2.TxnRequest, request.encoded)
    except DecodeError:  # an old entry with the tag 0, see _txn
        return rpc_pb2.TxnRequest()


def decode_range(data: bytes) -> RangeRequest:
    """Decode a ``RangeRequest``.  Raises :class:`google.protobuf.message.DecodeError`."""
    try:
        request = _range(data, 0, len(data))
    except _UnusualFormError, IndexError:
        data = _in_usual_form(rpc_pb2.RangeRequest, data)
        request = _range(data, 0, len(data))
    request.encoded = data
    return request


def decode_put(data: bytes) -> PutRequest:
    """Decode a ``PutRequest``.  Raises :class:`google.protobuf.message.DecodeError`."""
    try:
        request = _put(data, 0, len(data))
    except _UnusualFormError, IndexError:
        data = _in_usual_form(rpc_pb2.PutRequest, data)
        request = _put(data, 0, len(data))
    request.encoded = data
    return request


def decode_delete_range(data: bytes) -> DeleteRangeRequest:
    """Decode a ``DeleteRangeRequest``.  Raises :class:`google.protobuf.message.DecodeError`."""
    try:
        request = _delete_range(data, 0, len(data))
    except _UnusualFormError, IndexError:
        data = _in_usual_form(rpc_pb2.DeleteRangeRequest, data)
        request = _delete_range(data, 0, len(data))
    request.encoded = data
    return request


def decode_txn(data: bytes, max_ops: int = _NO_LIMIT) -> TxnRequest:
    """Decode a ``TxnRequest``.  Raises :class:`google.protobuf.message.DecodeError`.

    The service refuses a transaction with more than ``max_ops`` operations.  So decoding stops as soon as
    that limit is exceeded, and returns a truncated request with ``is_cut`` set.  Otherwise, a client could
    keep the event loop busy with 100,000 operations before its login is even checked.

    A transaction that is nested too deeply is also truncated, and its ``depth`` exceeds :data:`MAX_DEPTH`.
    """
    try:
        return _whole_txn(data, max_ops, max_ops * _MAX_IN_ALL)
    except TooDeepError:
        if max_ops == _NO_LIMIT:
            raise
        return _too_deep()
    except TooManyFieldsError:
        if max_ops == _NO_LIMIT:
            raise
        return _cut(max_ops + 1)


def decode_txn_lazily(data: bytes, max_ops: int = _NO_LIMIT) -> TxnRequest | WideTxn:
    """Like :func:`decode_txn`, but return an undecoded :class:`WideTxn` if one step is not enough."""
    if len(data) <= 4 * _AT_ONCE:  # a valid operation has more than four bytes
        return decode_txn(data, max_ops)
    try:
        request = _whole_txn(data, min(max_ops, _AT_ONCE), min(max_ops * _MAX_IN_ALL, _AT_ONCE))
    except TooManyFieldsError:
        return WideTxn(data)
    except DecodeError:
        return decode_txn(data, max_ops)
    return WideTxn(data) if request.is_cut else request


def _whole_txn(data: bytes, max_ops: int, room: int) -> TxnRequest:
    try:
        request = _compare_and_swap(data) if data and max_ops > 0 else None
        if request is None:
            request = _txn(data, 0, len(data), 0, max_ops, room)
    except _UnusualFormError, IndexError:
        data = parse_known(rpc_pb2.TxnRequest, data, room * _FIELDS_PER_OPERATION).SerializeToString()
        try:
            request = _txn(data, 0, len(data), 0, max_ops, room)
        except _UnusualFormError, IndexError:  # protobuf discards unknown fields only down to 64 levels
            raise TooManyFieldsError("a deeply nested transaction has too many unknown fields") from None
    if not request.is_cut:  # the unread part may be invalid, so it must not be decoded for logging
        request.encoded = data
    return request


def _whole_txn_steps(data: bytes, room: int, budget: TimeBudget) -> Steps[TxnRequest]:
    for is_first_try in (True, False):
        if not is_first_try:
            data = parse_known(rpc_pb2.TxnRequest, data, room * _FIELDS_PER_OPERATION).SerializeToString()
            yield
        try:
            request = yield from _txn_steps(data, 0, len(data), 0, room, budget)
        except _UnusualFormError, IndexError:
            if room >= _NO_LIMIT:  # only entries from release 0.1.0 can be non-canonical, see _txn
                return decode_txn(data)
        else:
            request.encoded = data
            return request
    raise TooManyFieldsError("a deeply nested transaction has too many unknown fields")


def _too_deep() -> TxnRequest:
    request = _cut(0)
    request.depth = MAX_DEPTH + 1
    return request


def _cut(operations: int) -> TxnRequest:
    """Return a placeholder for a transaction that was not fully decoded."""
    request = TxnRequest([], [None] * operations, [])
    request.is_cut = True
    return request


def _in_usual_form(kind: type[Message], data: bytes) -> bytes:
    message = kind.FromString(data)
    message.DiscardUnknownFields()
    return message.SerializeToString()


# Each function below decodes the message in ``data`` from ``position`` to ``end``.  A message in the usual
# form has its fields in ascending order.  So the common fields are tried in sequence, which takes half the
# time of a loop.  For the rest, each tag is compared with the previous one to detect duplicate fields.
# Reading past the end of ``data`` raises an IndexError.

_NUMBER_1: Final = 1 << 3 | VARINT  # the tag of a number in field 1
_NUMBER_2: Final = 2 << 3 | VARINT
_BYTES_1: Final = 1 << 3 | LENGTH_DELIMITED
_BYTES_2: Final = 2 << 3 | LENGTH_DELIMITED
_BYTES_3: Final = 3 << 3 | LENGTH_DELIMITED
_BYTES_7: Final = 7 << 3 | LENGTH_DELIMITED
_BYTES_64: Final = b"\x82\x04"

_OPERAND_TARGETS: Final = {
    4 << 3 | VARINT: TARGET_VERSION,
    5 << 3 | VARINT: TARGET_CREATE,
    6 << 3 | VARINT: TARGET_MOD,
    8 << 3 | VARINT: TARGET_LEASE,
}
"""Maps the tag of a comparison's numeric operand to the target that it belongs to."""


def _range(data: bytes, position: int, end: int) -> RangeRequest:  # noqa: PLR0912  one for each field
    request = RangeRequest(b"")
    if position < end and data[position] == _BYTES_1:
        start, position = _span(data, position + 1, end)
        request.key = data[start:position]
    if position < end and data[position] == _BYTES_2:
        start, position = _span(data, position + 1, end)
        request.range_end = data[start:position]
    last = 0
    while position < end:
        tag = data[position]
        field = tag >> 3
        if tag <= last:
            raise _UnusualFormError
        last = tag
        number, position = _number(data, position + 1)
        if tag & 7 != VARINT:
            raise _UnusualFormError
        if field == 3:
            request.limit = number
        elif field == 4:
            request.revision = number
        elif field == 5:
            request.sort_order = _enum(number)
        elif field == 6:
            request.sort_target = _enum(number)
        elif field == 7:
            request.serializable = number != 0
        elif field == 8:
            request.keys_only = number != 0
        elif field == 9:
            request.count_only = number != 0
        elif field == 10:
            request.min_mod_revision = number
        elif field == 11:
            request.max_mod_revision = number
        elif field == 12:
            request.min_create_revision = number
        elif field == 13:
            request.max_create_revision = number
        else:
            raise _UnusualFormError
    if position != end:
        raise _UnusualFormError
    return request


def _put(data: bytes, position: int, end: int) -> PutRequest:
    request = PutRequest(b"")
    if position < end and data[position] == _BYTES_1:
        start, position = _span(data, position + 1, end)
        request.key = data[start:position]
    if position < end and data[position] == _BYTES_2:
        start, position = _span(data, position + 1, end)
        request.value = data[start:position]
    last = 0
    while position < end:
        tag = data[position]
        field = tag >> 3
        if tag <= last:
            raise _UnusualFormError
        last = tag
        number, position = _number(data, position + 1)
        if tag & 7 != VARINT:
            raise _UnusualFormError
        if field == 3:
            request.lease = number
        elif field == 4:
            request.prev_kv = number != 0
        elif field == 5:
            request.ignore_value = number != 0
        elif field == 6:
            request.ignore_lease = number != 0
        else:
            raise _UnusualFormError
    if position != end:
        raise _UnusualFormError
    return request


def _delete_range(data: bytes, position: int, end: int) -> DeleteRangeRequest:
    request = DeleteRangeRequest(b"")
    last = 0
    while position < end:
        tag = data[position]
        if tag <= last:
            raise _UnusualFormError
        last = tag
        if tag == 3 << 3 | VARINT:
            number, position = _number(data, position + 1)
            request.prev_kv = number != 0
            continue
        start, position = _span(data, position + 1, end)
        if tag == _BYTES_1:
            request.key = data[start:position]
        elif tag == _BYTES_2:
            request.range_end = data[start:position]
        else:
            raise _UnusualFormError
    if position != end:
        raise _UnusualFormError
    return request


def _compare(data: bytes, position: int, end: int) -> Compare:
    compare = Compare(0, 0, b"")
    if position < end and data[position] == _NUMBER_1:
        number, position = _number(data, position + 1)
        compare.result = _enum(number)
    if position < end and data[position] == _NUMBER_2:
        number, position = _number(data, position + 1)
        compare.target = _enum(number)
    if position < end and data[position] == _BYTES_3:
        start, position = _span(data, position + 1, end)
        compare.key = data[start:position]
    tag = data[position] if position < end else 0
    if tag in _OPERAND_TARGETS:
        number, position = _number(data, position + 1)
        if compare.target == _OPERAND_TARGETS[tag]:
            compare.number = number
    elif tag == _BYTES_7:
        start, position = _span(data, position + 1, end)
        if compare.target == TARGET_VALUE:
            compare.value = data[start:position]
    if position < end and data.startswith(_BYTES_64, position):
        start, position = _span(data, position + 2, end)
        compare.range_end = data[start:position]
    if position != end:
        raise _UnusualFormError
    return compare


_COMPARE: Final = 1 << 3 | LENGTH_DELIMITED
_SUCCESS: Final = 2 << 3 | LENGTH_DELIMITED
_FAILURE: Final = 3 << 3 | LENGTH_DELIMITED
_NESTED: Final = 4 << 3 | LENGTH_DELIMITED


def _compare_and_swap(data: bytes) -> TxnRequest | None:
    """Decode a Txn with one comparison and at most one operation per branch, or return None.

    Most Kubernetes and lock transactions have this shape.  They don't need to be checked against the limits,
    which saves a fifth of the decoding time.
    """
    end = len(data)
    if data[0] != _COMPARE:
        return None
    start, position = _span(data, 1, end)
    request = TxnRequest([_compare(data, start, position)], [], [])
    if position < end and data[position] == _SUCCESS:
        start, position = _span(data, position + 1, end)
        if start == position or data[start] == _NESTED:
            return None
        request.success.append(_operation(data, start, position, 0, 0, 0))
    if position < end and data[position] == _FAILURE:
        start, position = _span(data, position + 1, end)
        if start == position or data[start] == _NESTED:
            return None
        request.failure.append(_operation(data, start, position, 0, 0, 0))
    if position < end:
        return None
    request.size = 1 + len(request.success) + len(request.failure)
    return request


def _txn(  # noqa: PLR0917
    data: bytes, position: int, end: int, level: int, max_ops: int, room: int
) -> TxnRequest:
    """Decode a transaction at nesting depth ``level``.

    ``room`` limits its total number of operations and comparisons, including nested ones.
    """
    if level > MAX_DEPTH:
        raise TooDeepError(f"a transaction is nested more than {MAX_DEPTH} levels deep")
    request = TxnRequest([], [], [])
    size = longest = count = last = 0
    while position < end:
        tag = data[position]
        if tag != last:
            if tag < last or tag not in (_COMPARE, _SUCCESS, _FAILURE):
                raise _UnusualFormError
            last = tag
            count = 0
        elif not tag and room < _NO_LIMIT:  # release 0.1.0 read this as `failure`, so logs may contain it
            raise _UnusualFormError
        count += 1
        size += 1
        longest = count if count > longest else longest  # max() takes five times as long
        if longest > max_ops or size > room:
            return _cut(max_ops + 1)
        start, position = _span(data, position + 1, end)
        if tag == _COMPARE:
            request.compare.append(_compare(data, start, position))
            continue
        operation: Operation = None
        if not request.is_cut:
            # The limit applies to the total across all nesting levels; see rusd.api.services.validate.
            operation = _operation(data, start, position, level, max_ops - longest, room - size)
            if isinstance(operation, TxnRequest):
                size += operation.size
                request.depth = max(request.depth, operation.depth + 1)
                request.is_cut = operation.is_cut
        if tag == _SUCCESS:
            request.success.append(operation)
        else:
            request.failure.append(operation)
    request.size = size
    return request


def _txn_steps(  # noqa: PLR0917
    data: bytes, position: int, end: int, level: int, room: int, budget: TimeBudget
) -> Steps[TxnRequest]:
    """Incremental version of :func:`_txn`.  Raises :class:`TooManyFieldsError` if ``room`` is exceeded."""
    if level > MAX_DEPTH:
        raise TooDeepError(f"a transaction is nested more than {MAX_DEPTH} levels deep")
    request = TxnRequest([], [], [])
    last = 0
    while position < end:
        tag = data[position]
        if tag < last or tag not in (_COMPARE, _SUCCESS, _FAILURE):
            raise _UnusualFormError
        last = tag
        request.size += 1
        if request.size > room:
            raise TooManyFieldsError("a transaction has too many operations")
        start, position = _span(data, position + 1, end)
        branch = request.success if tag == _SUCCESS else request.failure
        if tag == _COMPARE:
            request.compare.append(_compare(data, start, position))
        elif start < position and data[start] == _NESTED:
            start, stop = _span(data, start + 1, position)
            if stop != position:
                raise _UnusualFormError
            nested = yield from _txn_steps(data, start, stop, level + 1, room - request.size, budget)
            request.size += nested.size
            request.depth = max(request.depth, nested.depth + 1)
            branch.append(nested)
        else:
            branch.append(_operation(data, start, position, level, 0, 0))
        if budget.spend(2):
            yield
    return request


def _operation(  # noqa: PLR0917
    data: bytes, position: int, end: int, level: int, max_ops: int, room: int
) -> Operation:
    if position == end:
        return None
    tag = data[position]
    start, position = _span(data, position + 1, end)
    if position != end:  # a field after this one would replace it
        raise _UnusualFormError
    if tag == _BYTES_1:
        return _range(data, start, end)
    if tag == _BYTES_2:
        return _put(data, start, end)
    if tag == _BYTES_3:
        return _delete_range(data, start, end)
    if tag == _NESTED:
        return _txn(data, start, end, level + 1, max_ops, room)
    raise _UnusualFormError


def _span(data: bytes, position: int, end: int) -> tuple[int, int]:
    """Read the length prefix at ``position``, and return the start and end offsets of the content."""
    length = data[position]
    if length < 128:
        start = position + 1
    elif data[position + 1] < 128:  # values up to 16 KiB need no call
        length += (data[position + 1] - 1) * 128
        start = position + 2
    else:
        length, start = _number(data, position)
        if length < 0 or start - position > 5:  # protobuf refuses these
            raise _UnusualFormError
    stop = start + length
    if stop > end:
        raise _UnusualFormError
    return start, stop


def _number(data: bytes, position: int) -> tuple[int, int]:
    """Decode the signed 64-bit varint at ``position``, and return its value and end offset."""
    value = data[position]
    position += 1
    if value < 128:
        return value, position
    value &= 0x7F
    shift = 7
    while True:
        octet = data[position]
        position += 1
        value |= (octet & 0x7F) << shift
        if octet < 128:
            break
        shift += 7
        if shift > 63:
            raise _UnusualFormError
    if shift == 63 and value >= 1 << 63:  # comparing with such a large number takes longer than all the rest
        if value >= 1 << 64:
            raise _UnusualFormError
        value -= 1 << 64
    return value, position


def _enum(number: int) -> int:
    """Return ``number`` after checking that it fits in a 32-bit enum."""
    if not -(1 << 31) <= number < 1 << 31:
        raise _UnusualFormError
    return number

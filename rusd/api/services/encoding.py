"""Encodes state machine results as ``etcdserverpb`` messages.

The store keeps each ``KeyValue`` as an encoded field.  So a response is just a header concatenated with these
fields, and no protobuf message has to be built.  ``tests/api/services/test_encoding.py`` compares the results
with protobuf's.

For results that are :func:`large`, a second function builds a
:class:`~rusd.api.services.long_message.LongMessage` in steps.
"""

from typing import Final

from rusd.api.services.header import revision_only
from rusd.api.services.long_message import LongMessage
from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import Steps, TimeBudget
from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint, varint_field, varint_heads
from rusd.store.mvcc import DeleteResult, PutResult, RangeResult, Record, TxnResult

_RANGE_MORE: Final = tag(3, VARINT)
_RANGE_COUNT: Final = tag(4, VARINT)
_DELETE_DELETED: Final = tag(2, VARINT)
_DELETE_PREV_KVS: Final = tag(3, LENGTH_DELIMITED)
_TXN_SUCCEEDED: Final = tag(2, VARINT)
_TXN_RESPONSES: Final = tag(3, LENGTH_DELIMITED)
_OP_RANGE: Final = tag(1, LENGTH_DELIMITED)
_OP_PUT: Final = tag(2, LENGTH_DELIMITED)
_OP_DELETE_RANGE: Final = tag(3, LENGTH_DELIMITED)
_OP_TXN: Final = tag(4, LENGTH_DELIMITED)
_EMPTY_HEADER: Final = revision_only(0)
_SUCCEEDED: Final = varint_field(_TXN_SUCCEEDED, 1)
_COUNT_OF_ONE: Final = varint_field(_RANGE_COUNT, 1)
_PLAIN_PUT_HEADS: Final = varint_heads(
    lambda revision: length_delimited(_TXN_RESPONSES, length_delimited(_OP_PUT, revision_only(revision)))
)

Result = RangeResult | PutResult | DeleteResult | TxnResult | None


def large(result: Result, sizes: Sizes = SIZES) -> bool:
    """Return whether the response for ``result`` is too large to encode in one time slice."""
    count = 0
    if isinstance(result, RangeResult):
        count = len(result.records)
    elif isinstance(result, DeleteResult):
        count = len(result.previous)
    elif isinstance(result, TxnResult):
        count = result.weight
    return count > 1 and (count > sizes.large_records or record_bytes(result) > sizes.large_bytes)


def record_bytes(result: Result) -> int:
    """Return the total size of the records in ``result``.  Use this only if there are few records."""
    match result:
        case RangeResult(records=records, keys_only=True):
            return sum([len(record.key) for record in records])
        case RangeResult(records=records) | DeleteResult(previous=records):
            return sum([len(record.field) for record in records])
        case PutResult(previous=previous):
            return 0 if previous is None else len(previous.field)
        case TxnResult(responses=responses):
            return sum(map(record_bytes, responses))
    return 0


def range_response(header: bytes, result: RangeResult) -> bytes:
    """Encode a ``RangeResponse``."""
    if result.keys_only:
        parts = [record.field_without_value for record in result.records]
    else:
        parts = [record.field for record in result.records]
    return b"".join(
        (header, *parts, varint_field(_RANGE_MORE, result.more), varint_field(_RANGE_COUNT, result.count))
    )


def key_response(header: bytes, record: Record | None) -> bytes:
    """Encode the ``RangeResponse`` for a single key."""
    return header if record is None else b"".join((header, record.field, _COUNT_OF_ONE))


def long_range_response(header: bytes, result: RangeResult, budget: TimeBudget) -> Steps[LongMessage]:
    """Encode a large ``RangeResponse``."""
    message = LongMessage()
    message.add(header)
    yield from message.add_records(result.records, budget, keys_only=result.keys_only)
    message.add(varint_field(_RANGE_MORE, result.more) + varint_field(_RANGE_COUNT, result.count))
    return message


def put_response(header: bytes, result: PutResult) -> bytes:
    """Encode a ``PutResponse``."""
    return header if result.previous is None else header + result.previous.field


def long_put_response(header: bytes, result: PutResult, budget: TimeBudget) -> Steps[LongMessage]:
    """Encode a ``PutResponse`` without copying its previous value."""
    message = LongMessage()
    message.add(header)
    if result.previous is not None:
        yield from message.add_records((result.previous,), budget)
    return message


def delete_response(header: bytes, result: DeleteResult) -> bytes:
    """Encode a ``DeleteRangeResponse``."""
    # Records are stored as field 2.  Here they are field 3, so the first byte, which is the tag, is replaced.
    previous = [_DELETE_PREV_KVS + record.field[1:] for record in result.previous]
    return b"".join((header, varint_field(_DELETE_DELETED, result.deleted), *previous))


def long_delete_response(header: bytes, result: DeleteResult, budget: TimeBudget) -> Steps[LongMessage]:
    """Encode a large ``DeleteRangeResponse``."""
    message = LongMessage()
    message.add(header + varint_field(_DELETE_DELETED, result.deleted))
    yield from message.add_records(result.previous, budget, _DELETE_PREV_KVS)
    return message


def txn_response(header: bytes, result: TxnResult) -> bytes:
    """Encode a ``TxnResponse``.  The headers of its nested responses hold only the revision."""
    parts = [header, _SUCCEEDED if result.succeeded else b""]
    # Without a previous value, the response to a put holds only the revision.  Encoding it once saves 3 % of
    # a Txn with 100 puts (benchmark "growth").
    plain_put, revision = b"", -1
    for response in result.responses:
        if isinstance(response, PutResult) and response.previous is None:
            if response.revision != revision:
                revision = response.revision
                encoded = varint(revision)
                plain_put = _PLAIN_PUT_HEADS[len(encoded)] + encoded
            parts.append(plain_put)
        else:
            parts.append(length_delimited(_TXN_RESPONSES, _op_response(response)))
    return b"".join(parts)


def long_txn_response(header: bytes, result: TxnResult, budget: TimeBudget) -> Steps[LongMessage]:
    """Encode a large ``TxnResponse``."""
    message = LongMessage()
    message.add(header + varint_field(_TXN_SUCCEEDED, result.succeeded))
    for response in result.responses:
        if budget.spend(4):
            yield
        if isinstance(response, PutResult | DeleteResult) and not response.previous:
            message.add(length_delimited(_TXN_RESPONSES, _op_response(response)))
            continue
        operation = LongMessage()
        match response:
            case RangeResult():
                inner = yield from long_range_response(revision_only(response.revision), response, budget)
                operation.add_field(_OP_RANGE, inner)
            case PutResult():
                inner = yield from long_put_response(revision_only(response.revision), response, budget)
                operation.add_field(_OP_PUT, inner)
            case DeleteResult():
                inner = yield from long_delete_response(revision_only(response.revision), response, budget)
                operation.add_field(_OP_DELETE_RANGE, inner)
            case TxnResult():
                inner = yield from long_txn_response(_EMPTY_HEADER, response, budget)
                operation.add_field(_OP_TXN, inner)
        message.add_field(_TXN_RESPONSES, operation)
    message.free_later(result.responses)
    return message


def _op_response(result: Result) -> bytes:
    # `match` would take three times as long to find the class.
    if isinstance(result, PutResult):
        return length_delimited(_OP_PUT, put_response(revision_only(result.revision), result))
    if isinstance(result, RangeResult):
        return length_delimited(_OP_RANGE, range_response(revision_only(result.revision), result))
    if isinstance(result, DeleteResult):
        return length_delimited(_OP_DELETE_RANGE, delete_response(revision_only(result.revision), result))
    if isinstance(result, TxnResult):
        return length_delimited(_OP_TXN, txn_response(_EMPTY_HEADER, result))
    return b""

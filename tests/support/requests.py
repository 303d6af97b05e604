"""Convert protobuf messages, which are easy to write in a test, to the server's decoded requests."""

from typing import Any

from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.base.wire import length_delimited
from rusd.store.mvcc.requests import Compare, decode_delete_range, decode_put, decode_range, decode_txn

_DECODERS: dict[type[Message], Any] = {
    rpc_pb2.RangeRequest: decode_range,
    rpc_pb2.PutRequest: decode_put,
    rpc_pb2.DeleteRangeRequest: decode_delete_range,
    rpc_pb2.TxnRequest: decode_txn,
}

PUT_IN_TXN = b"\x12\x05\x12\x03\x0a\x01k"
"""A ``TxnRequest`` that puts the key ``k``."""


def nested_txn(depth: int, innermost: bytes = PUT_IN_TXN) -> bytes:
    """Return a ``TxnRequest`` with ``depth`` levels of nested transactions."""
    for _ in range(depth):
        innermost = length_delimited(b"\x12", length_delimited(b"\x22", innermost))
    return innermost


def decoded(message: Message) -> Any:
    """Return the server's decoded form of a request.  Except for KV requests, that is the message itself."""
    decode = _DECODERS.get(type(message))
    return message if decode is None else decode(message.SerializeToString())


def decoded_compare(compare: rpc_pb2.Compare) -> Compare:
    """Return the server's decoded form of a transaction's comparison."""
    return decode_txn(rpc_pb2.TxnRequest(compare=[compare]).SerializeToString()).compare[0]

"""Bad bytes raise DecodeError with each of protobuf's implementations, because rusd catches only that."""

import pytest
from google.protobuf.message import DecodeError

from etcdpb import rpc_pb2
from rusd.base.wire import varint


def nested(levels: int) -> bytes:
    """Return a transaction with ``levels`` nested transactions."""
    data = b""
    for _ in range(levels):
        operation = b"\x22" + varint(len(data)) + data
        data = b"\x12" + varint(len(operation)) + operation
    return data


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        (rpc_pb2.AuthenticateRequest, b"\x0a\x01\xff"),
        (rpc_pb2.PutRequest, b"\x0a\x01a\x00"),
        (rpc_pb2.TxnRequest, nested(51)),
        (rpc_pb2.TxnRequest, nested(1000)),
        (rpc_pb2.PutRequest, b"\x7b" * 5000 + b"\x7c" * 5000),
    ],
    ids=["text that is not UTF-8", "the tag 0", "deep messages", "very deep messages", "very deep groups"],
)
def test_bad_bytes_raise_decode_error(kind, data: bytes) -> None:
    with pytest.raises(DecodeError):
        kind.FromString(data)


def test_a_hundred_levels_are_read() -> None:
    assert rpc_pb2.TxnRequest.FromString(nested(50)).SerializeToString() == nested(50)

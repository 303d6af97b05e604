"""Transactions that are very deep or have very many fields."""

import pytest
from google.protobuf.message import DecodeError

from etcdpb import rpc_pb2
from rusd.api.services import validate
from rusd.base.steps import ENDLESS, finish
from rusd.base.wire import length_delimited
from rusd.rpc.grpc import StatusError
from rusd.store.mvcc.nesting import MAX_DEPTH, TooManyFieldsError, parse, parse_known
from rusd.store.mvcc.requests import (
    FORMAT_1_DEPTH,
    WideTxn,
    as_message,
    decode_txn,
    decode_txn_lazily,
    pieces,
)
from tests.support.requests import PUT_IN_TXN, nested_txn
from tests.support.work import counted

UNKNOWN = b"\x28\x00"
MEBIBYTE = 1 << 20


def decode_lazily(data: bytes, *max_ops: int):
    request = decode_txn_lazily(data, *max_ops)
    return finish(request.decode_steps(ENDLESS, *max_ops)) if isinstance(request, WideTxn) else request


@pytest.fixture(params=[decode_txn, decode_lazily])
def decode(request):
    return request.param


def refusal(decode, data: bytes, max_ops: int) -> str | None:
    try:
        validate.check_txn(decode(data, max_ops), max_ops)
    except StatusError as error:
        return error.message
    return None


@pytest.mark.parametrize("depth", [0, 31, 32, 49, 50, 51, 127, MAX_DEPTH])
@pytest.mark.parametrize("unknown", [b"", UNKNOWN, b"\x2b" + UNKNOWN + b"\x2c"])
def test_a_deep_transaction_is_decoded_without_its_unknown_fields(decode, depth: int, unknown: bytes) -> None:
    put = length_delimited(
        b"\x12", length_delimited(b"\x12", b"\x0a\x01k" + unknown.replace(b"\x28", b"\x78"))
    )
    request = decode(nested_txn(depth, unknown + put), 1000)
    assert request.depth == depth
    assert request.encoded == as_message(request).SerializeToString() == nested_txn(depth)


def test_format_1_has_the_transactions_that_protobuf_can_parse() -> None:
    rpc_pb2.TxnRequest.FromString(nested_txn(FORMAT_1_DEPTH))
    with pytest.raises(DecodeError):
        rpc_pb2.TxnRequest.FromString(nested_txn(FORMAT_1_DEPTH + 1))


@pytest.mark.parametrize("depth", [MAX_DEPTH + 1, 3_000])
@pytest.mark.parametrize("before", [b"", UNKNOWN])
def test_too_much_nesting_is_refused_with_the_limit(decode, depth: int, before: bytes) -> None:
    data = before + nested_txn(depth)
    assert refusal(decode, data, 128) == "etcdserver: too many operations in txn request"
    assert "at most 200 levels" in (refusal(decode, data, 100_000) or "")
    for unlimited in (decode_txn, lambda data: parse(rpc_pb2.TxnRequest, data)):
        with pytest.raises(DecodeError, match="more than 200 levels"):
            unlimited(data)


@pytest.mark.parametrize("unknown", [b"", UNKNOWN])
@pytest.mark.parametrize("count", [170, 171, 1000])
def test_the_pieces_of_a_wide_transaction_have_each_part_once_and_in_order(
    count: int, unknown: bytes
) -> None:
    """Permissions are checked piece by piece."""
    keys = [b"%04d" % number for number in range(3 * count)]
    compare, puts = [{"key": key} for key in keys], [{"request_put": {"key": key}} for key in keys]
    inner = {"request_txn": {"compare": compare[1:count], "failure": puts[count : 2 * count]}}
    message = rpc_pb2.TxnRequest(compare=compare[:1], success=[inner], failure=puts[2 * count :])
    found = list(pieces(decode_lazily(message.SerializeToString() + unknown, 10_000)))
    assert [part.key for piece in found for part in (*piece.compare, *piece.success)] == keys
    assert all(len(piece.compare) + len(piece.success) <= piece.size <= 512 for piece in found)


@pytest.mark.parametrize("count", [1, 600])
def test_the_tag_0_is_refused_but_still_read_from_a_log(decode, count: int) -> None:
    data = (b"\x00" + PUT_IN_TXN[1:]) * count
    with pytest.raises(DecodeError):
        decode(data, 1000)
    request = decode(data)
    assert len(request.failure) == count
    assert as_message(request) == rpc_pb2.TxnRequest()


@pytest.mark.parametrize(
    "field",
    [
        b"\x0a\x00",
        b"\x12\x00",
        b"\x92\x00\x00",
        b"\x12\x02\x12\x00",
        b"\x12\x02" + UNKNOWN,
        b"\x1a\x00\x12\x00",
    ],
)
def test_protobuf_is_not_asked_to_make_a_message_of_each_odd_field(decode, field: bytes) -> None:
    data = UNKNOWN + field * (2 * MEBIBYTE // len(field))
    with counted() as work, pytest.raises(TooManyFieldsError):
        parse_known(rpc_pb2.TxnRequest, data, 300)
    assert work.calls < 20 * 300
    assert refusal(decode, data, 8) == "etcdserver: too many operations in txn request"


@pytest.mark.parametrize("fields", [b"\x0a\x00\x12\x00", b"\x22\x02" + UNKNOWN])
def test_the_requests_that_replace_each_other_in_an_operation_are_counted(decode, fields: bytes) -> None:
    data = length_delimited(b"\x12", fields * (MEBIBYTE // 2))
    assert refusal(decode, data, 8) == "etcdserver: too many operations in txn request"


@pytest.mark.parametrize("field", [UNKNOWN, b"\x2a\x00", b"\x2b\x2c", b"\x2d\0\0\0\0", b"\xa8\x06\x01"])
def test_any_number_of_unknown_fields_is_skipped_with_little_work(field: bytes) -> None:
    with counted() as work:
        request = decode_txn(PUT_IN_TXN + field * (MEBIBYTE // len(field)), 8)
    assert request.encoded == PUT_IN_TXN
    assert work.calls < 20_000


@pytest.mark.parametrize(
    "data", [b"\x2b" * MEBIBYTE + b"\x2c" * MEBIBYTE, b"\x2b\x34", b"\x2b", b"\x2c"], ids=len
)
def test_groups_that_are_too_deep_or_unterminated_are_refused(data: bytes) -> None:
    with counted() as work, pytest.raises(DecodeError):
        decode_txn(data, 8)
    assert work.calls < 20_000
